//! The step from an HTTP request to the method of a service.
//!
//! tonic frames, limits and decompresses requests, except those of [`plain`] calls. It sees them without their types,
//! so its code exists once and not once for each method. Responses are framed by [`crate::reply`].

use std::sync::Arc;

use bytes::{Buf, Bytes};
use futures::future::BoxFuture;
use futures::stream::BoxStream;
use http::HeaderMap;
use prost::Message;
use tonic::body::Body;
use tonic::codec::{BufferSettings, CompressionEncoding, DecodeBuf, Decoder};
use tonic::metadata::MetadataValue;
use tonic::{Request, Response, Status, Streaming};

use super::{Kind, plain};
use crate::budget::{Account, Charge, Share, account};
use crate::reply::{Encoding, Replier, Reply, charged};
use crate::routing::headers::header;
use crate::routing::request_router::ResponseFuture;
use crate::services::Services;

/// The code that answers a method.
#[derive(Clone, Copy)]
pub(crate) enum Handler {
    Unary(Untyped<Bytes, Reply>),
    ServerStream(Untyped<Bytes, Replies>),
    BidiStream(Untyped<Streaming<Bytes>, Replies>),
    /// A generated server of tonic, which frames its messages itself. They are all small.
    Generated(Kind, fn(&Services, http::Request<Body>) -> ResponseFuture),
}

/// A method that takes its requests as bytes.
type Untyped<In, Out> = fn(Arc<Services>, Request<In>) -> BoxFuture<'static, Result<Response<Out>, Status>>;
type Replies = BoxStream<'static, Result<Reply, Status>>;

impl Handler {
    pub(super) const fn kind(self) -> Kind {
        match self {
            Handler::Unary(_) => Kind::Unary,
            Handler::ServerStream(_) => Kind::ServerStream,
            Handler::BidiStream(_) => Kind::BidiStream,
            Handler::Generated(kind, _) => kind,
        }
    }

    /// Answers a request whose messages may have `max_bytes`.
    pub(crate) fn call(
        self,
        services: &Arc<Services>,
        max_bytes: usize,
        mut request: http::Request<Body>,
    ) -> ResponseFuture {
        let (services, account) = (Arc::clone(services), Arc::clone(account(request.extensions())));
        if let Handler::Unary(method) = self
            && let Some(message) = plain::take_message(&mut request, max_bytes)
        {
            let answer = method(
                Arc::clone(&services),
                Request::from_http(request.map(|_| message)),
            );
            return Box::pin(async move {
                let (node, account, encoding) = (&services.node, &account, Encoding::Plain);
                let response = async {
                    Replier {
                        node,
                        account,
                        encoding,
                    }
                    .unary(answer.await?)
                    .await
                };
                Ok(response.await.unwrap_or_else(Status::into_http))
            });
        }
        Box::pin(async move {
            let response = self
                .decode_and_call(&services, &account, max_bytes, request)
                .await;
            Ok(response.unwrap_or_else(Status::into_http))
        })
    }

    async fn decode_and_call(
        self,
        services: &Arc<Services>,
        account: &Arc<Account>,
        max_bytes: usize,
        request: http::Request<Body>,
    ) -> Result<http::Response<Body>, Status> {
        let compression = compression(request.headers())?;
        let (node, encoding) = (&services.node, encoding(request.headers()));
        let replier = Replier {
            node,
            account,
            encoding,
        };
        let messages = |body| Streaming::new_request(UntypedDecoder, body, compression, Some(max_bytes));
        let services = Arc::clone(services);
        Ok(match self {
            Handler::Unary(method) => {
                let (request, _charge) = only_message(request.map(messages), compression).await?;
                replier.unary(method(services, request).await?).await?
            }
            Handler::ServerStream(method) => {
                let (request, _charge) = only_message(request.map(messages), compression).await?;
                replier.stream(method(services, request).await?)
            }
            Handler::BidiStream(method) => {
                replier.stream(method(services, Request::from_http(request.map(messages))).await?)
            }
            Handler::Generated(_, server) => {
                let Ok(response) = server(&services, request).await;
                response.map(|body| charged(body, account.charge(Share::Streams, TONIC_BYTES)))
            }
        })
    }
}

/// Reads a request of one message. The charge is for what decompressing it has added.
async fn only_message(
    request: http::Request<Streaming<Bytes>>,
    compression: Option<CompressionEncoding>,
) -> Result<(Request<Bytes>, Option<Charge>), Status> {
    let (head, mut messages) = request.into_parts();
    // The text is that of tonic's generated servers.
    let message = messages
        .message()
        .await?
        .ok_or_else(|| Status::internal("Missing request message."))?;
    let reserve = |_| account(&head.extensions).reserve_or_refuse(Share::Requests, 2 * message.len());
    let charge = compression.map(reserve).transpose()?;
    messages.trailers().await?;
    Ok((
        Request::from_http(http::Request::from_parts(head, message)),
        charge,
    ))
}

/// The compression of a request's messages.
fn compression(headers: &HeaderMap) -> Result<Option<CompressionEncoding>, Status> {
    match header(headers, "grpc-encoding").map(http::HeaderValue::as_bytes) {
        None | Some(b"identity") => Ok(None),
        Some(b"gzip") => Ok(Some(CompressionEncoding::Gzip)),
        Some(other) => {
            let problem = format!(
                "quorate: unsupported compression algorithm {}; use gzip",
                other.escape_ascii()
            );
            let (mut status, accepted) = (
                Status::unimplemented(problem),
                MetadataValue::from_static("gzip,identity"),
            );
            status.metadata_mut().insert("grpc-accept-encoding", accepted);
            Err(status)
        }
    }
}

/// The compression of the responses. The router has removed the header unless the request is compressed.
fn encoding(headers: &HeaderMap) -> Encoding {
    let accepted = header(headers, "grpc-accept-encoding").and_then(|accepted| accepted.to_str().ok());
    match accepted.is_some_and(|accepted| accepted.split(',').any(|name| name.trim() == "gzip")) {
        true => Encoding::Gzip,
        false => Encoding::Plain,
    }
}

/// Decodes the message of a request. The error is that of tonic's generated servers.
pub(super) fn decode<M: Message + Default>(request: Request<Bytes>) -> Result<Request<M>, Status> {
    let (metadata, extensions, bytes) = request.into_parts();
    let message = M::decode(bytes).map_err(|error| Status::internal(error.to_string()))?;
    Ok(Request::from_parts(metadata, extensions, message))
}

struct UntypedDecoder;

impl Decoder for UntypedDecoder {
    type Item = Bytes;
    type Error = Status;

    fn decode(&mut self, buffer: &mut DecodeBuf<'_>) -> Result<Option<Bytes>, Status> {
        Ok(Some(buffer.copy_to_bytes(buffer.remaining())))
    }

    fn buffer_settings(&self) -> BufferSettings {
        BufferSettings::new(FIRST_BYTES, usize::MAX)
    }
}

/// The buffer of a request begins small, because most messages are.
const FIRST_BYTES: usize = 512;
/// The buffers of a call that a generated server answers.
const TONIC_BYTES: usize = 16 << 10;
