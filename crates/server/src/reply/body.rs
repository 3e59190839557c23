//! The HTTP responses that carry replies, framed as gRPC.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use futures::stream::BoxStream;
use futures::{FutureExt, StreamExt};
use http::header::CONTENT_TYPE;
use http::{HeaderMap, HeaderValue};
use http_body::{Body as HttpBody, Frame, SizeHint};
use tonic::body::Body;
use tonic::{Response, Status};

use super::gzip::Gzip;
use super::layout::{Draft, Layout};
use super::pieces::LongMessage;
use super::{AnyMessage, Content, EventBatch, Reply};
use crate::budget::{Account, Charge};
use crate::node::Node;
use crate::routing::call::PREFIX;

/// The compression of messages.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Encoding {
    Plain,
    Gzip,
}

/// Turns the replies to one call into its HTTP response.
pub(crate) struct Replier<'a> {
    pub(crate) node: &'a Arc<Node>,
    pub(crate) account: &'a Arc<Account>,
    pub(crate) encoding: Encoding,
}

type Replies = BoxStream<'static, Result<Reply, Status>>;

impl Replier<'_> {
    /// The response with one message. The metadata is sent as it is, so it must not use gRPC's reserved names.
    pub(crate) async fn unary(&self, response: Response<Reply>) -> Result<http::Response<Body>, Status> {
        let (metadata, reply, _) = response.into_parts();
        let (first, pieces) = match self.encode_at_once(&reply) {
            Some(whole) => (whole, None),
            // Boxed, so that the future of every call does not grow by this.
            None => Box::pin(self.begin(reply)).await?,
        };
        let rest = pieces.map(|pieces| self.rest(Some(pieces), futures::stream::empty().boxed()));
        Ok(self.respond(metadata.into_headers(), Some(first), rest))
    }

    /// The response with a stream of messages.
    pub(crate) fn stream(&self, response: Response<Replies>) -> http::Response<Body> {
        let (metadata, replies, _) = response.into_parts();
        self.respond(metadata.into_headers(), None, Some(self.rest(None, replies)))
    }

    /// Encodes a message that is in memory, if that is quick and there is room.
    fn encode_at_once(&self, reply: &Reply) -> Option<Bytes> {
        let reserve = |bytes| self.account.try_reserve(self.account.response_share(), bytes);
        match &reply.content {
            Content::Whole(message) => {
                let length = Some(message.encoded_len()).filter(|length| self.is_quick(*length))?;
                self.encode(message.as_ref(), length, reserve(PREFIX + length)?)
                    .ok()
            }
            Content::Batch(batch) => self.encode_batch(batch, reserve(batch.bytes)?).ok(),
            Content::Long(_) => None,
        }
    }

    /// Waits for the memory of a message, and returns its first piece with the maker of the others.
    async fn begin(&self, Reply { content, charge }: Reply) -> Result<(Bytes, Option<LongMessage>), Status> {
        let draft = match content {
            Content::Long(draft) => *draft,
            Content::Batch(batch) => {
                let room = self
                    .account
                    .reserve(self.account.response_share(), batch.bytes)
                    .await;
                return Ok((self.encode_batch(&batch, room)?, None));
            }
            Content::Whole(message) => {
                let length = message.encoded_len();
                let room = self
                    .account
                    .reserve(self.account.response_share(), PREFIX + length)
                    .await;
                if self.is_quick(length) {
                    return Ok((self.encode(message.as_ref(), length, room)?, None));
                }
                let mut bytes = Vec::with_capacity(length);
                message.append_to(&mut bytes);
                Draft::Measured(Layout::encoded(bytes))
            }
        };
        let mut pieces = LongMessage::new(self.node, self.account, draft);
        drop(charge);
        let first = pieces.first(self.encoding).await?;
        Ok((first, Some(pieces).filter(|pieces| !pieces.is_done())))
    }

    fn is_quick(&self, length: usize) -> bool {
        self.encoding == Encoding::Plain || length <= QUICK_GZIP_BYTES
    }

    fn encode(&self, message: &dyn AnyMessage, length: usize, charge: Charge) -> Result<Bytes, Status> {
        let mut bytes = Vec::with_capacity(PREFIX + length);
        self.append_framed(&mut bytes, length, |bytes| message.append_to(bytes))?;
        let memory = bytes.capacity();
        Ok(charge.until_sent(bytes, memory))
    }

    fn encode_batch(&self, batch: &EventBatch, charge: Charge) -> Result<Bytes, Status> {
        let mut bytes = Vec::with_capacity(batch.bytes);
        for (length, append) in batch.messages() {
            self.append_framed(&mut bytes, length, append)?;
        }
        let memory = bytes.capacity();
        Ok(charge.until_sent(bytes, memory))
    }

    /// Appends one gRPC message with its prefix. `append` writes the `length` bytes of the uncompressed message.
    #[inline]
    fn append_framed(
        &self,
        bytes: &mut Vec<u8>,
        length: usize,
        append: impl FnOnce(&mut Vec<u8>),
    ) -> Result<(), Status> {
        bytes.extend_from_slice(&prefix(Encoding::Plain, length)?);
        let start = bytes.len();
        append(bytes);
        if self.encoding == Encoding::Gzip {
            let plain = bytes.split_off(start);
            let mut gzip = Gzip::default();
            gzip.compress(&plain, bytes);
            gzip.finish(bytes);
            let prefix = prefix(Encoding::Gzip, bytes.len() - start)?;
            bytes[start - PREFIX..start].copy_from_slice(&prefix);
        }
        Ok(())
    }

    /// The remaining pieces of one message, and then those of all `replies`.
    fn rest(
        &self,
        pieces: Option<LongMessage>,
        replies: Replies,
    ) -> BoxStream<'static, Result<Bytes, Status>> {
        let rest = Rest {
            node: Arc::clone(self.node),
            account: Arc::clone(self.account),
            encoding: self.encoding,
            pieces,
            replies: replies.fuse(),
            next: None,
        };
        let step = async |mut rest: Rest| Some((rest.next().await.transpose()?, rest));
        futures::stream::unfold(rest, step).boxed()
    }

    fn respond(
        &self,
        mut headers: HeaderMap,
        first: Option<Bytes>,
        rest: Option<BoxStream<'static, Result<Bytes, Status>>>,
    ) -> http::Response<Body> {
        headers.insert(CONTENT_TYPE, tonic::metadata::GRPC_CONTENT_TYPE);
        if self.encoding == Encoding::Gzip {
            headers.insert("grpc-encoding", HeaderValue::from_static("gzip"));
        }
        let has_ended = false;
        let mut response = http::Response::new(Body::new(Frames {
            first,
            rest,
            has_ended,
        }));
        *response.headers_mut() = headers;
        response
    }
}

/// The part of a response that is made as its client reads.
struct Rest {
    node: Arc<Node>,
    account: Arc<Account>,
    encoding: Encoding,
    pieces: Option<LongMessage>,
    replies: futures::stream::Fuse<Replies>,
    /// A reply that was taken, and did not fit into the last piece.
    next: Option<Result<Reply, Status>>,
}

impl Rest {
    async fn next(&mut self) -> Result<Option<Bytes>, Status> {
        self.pieces.take_if(|pieces| pieces.is_done());
        if let Some(pieces) = &mut self.pieces {
            // Not every piece waits for a thread, and other calls must get their turn.
            tokio::task::yield_now().await;
            return Box::pin(pieces.next()).await.map(Some);
        }
        if self.next.is_none() {
            self.next = self.replies.next().await;
        }
        let Some(reply) = self.next.take().transpose()? else {
            return Ok(None);
        };
        let (node, account, encoding) = (&self.node, &self.account, self.encoding);
        let replier = Replier {
            node,
            account,
            encoding,
        };
        let Some(first) = replier.encode_at_once(&reply) else {
            let first;
            (first, self.pieces) = Box::pin(replier.begin(reply)).await?;
            return Ok(Some(first));
        };
        // Small messages that are ready leave in one frame, which saves work at both ends.
        let (mut bytes, mut batch) = (first.len(), vec![first]);
        while bytes < BATCH_BYTES {
            self.next = self.replies.next().now_or_never().flatten();
            let Some(Ok(reply)) = &self.next else { break };
            let Some(next) = replier.encode_at_once(reply) else {
                break;
            };
            bytes += next.len();
            batch.push(next);
            self.next = None;
        }
        Ok(match batch.len() {
            1 => batch.pop(),
            _ => Some(account.charge_response(batch.concat().into())),
        })
    }
}

/// The body of a call: its pieces, and then its status.
struct Frames {
    first: Option<Bytes>,
    rest: Option<BoxStream<'static, Result<Bytes, Status>>>,
    has_ended: bool,
}

impl HttpBody for Frames {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        if self.has_ended {
            return Poll::Ready(None);
        }
        let next = match (self.first.take(), &mut self.rest) {
            (None, Some(rest)) => ready!(rest.poll_next_unpin(context)),
            (first, _) => first.map(Ok),
        };
        let mut trailers = match next {
            Some(Ok(piece)) => return Poll::Ready(Some(Ok(Frame::data(piece)))),
            Some(Err(_)) | None => HeaderMap::with_capacity(1),
        };
        (self.rest, self.has_ended) = (None, true);
        match next {
            Some(Err(status)) => status.add_header(&mut trailers)?,
            Some(Ok(_)) | None => drop(trailers.insert(Status::GRPC_STATUS, HeaderValue::from_static("0"))),
        }
        Poll::Ready(Some(Ok(Frame::trailers(trailers))))
    }
}

/// Charges the pieces of a body that was made elsewhere until they are sent, and keeps `call` until its end.
pub(crate) fn charged(body: Body, call: Charge) -> Body {
    Body::new(Charged { body, call })
}

struct Charged {
    body: Body,
    call: Charge,
}

impl HttpBody for Charged {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let frame = ready!(Pin::new(&mut self.body).poll_frame(context));
        let charge = |frame: Frame<Bytes>| frame.map_data(|piece| self.call.account().charge_response(piece));
        Poll::Ready(frame.map(|frame| frame.map(charge)))
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

/// The bytes before a message of this length.
pub(crate) fn prefix(encoding: Encoding, length: usize) -> Result<[u8; PREFIX], Status> {
    let Ok(announced) = u32::try_from(length) else {
        let problem = format!(
            "quorate: response size of {length} bytes exceeds the gRPC limit of 4 GiB; request \
                 fewer keys"
        );
        return Err(Status::resource_exhausted(problem));
    };
    let [a, b, c, d] = announced.to_be_bytes();
    Ok([u8::from(encoding == Encoding::Gzip), a, b, c, d])
}

/// The most bytes that are compressed on the connection's thread.
pub(super) const QUICK_GZIP_BYTES: usize = 4 << 10;
/// Small messages are collected until they have this many bytes.
const BATCH_BYTES: usize = 16 << 10;
