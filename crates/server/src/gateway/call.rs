//! One request through the gateway: reads the body, calls the method, and writes the response.

use std::sync::Arc;
use std::time::Duration;

use axum::response::IntoResponse;
use bytes::Bytes;
use futures::StreamExt;
use futures::stream::BoxStream;
use http::{HeaderMap, HeaderName, HeaderValue, Request, Response, Version, header};
use http_body::Frame;
use hyper::body::{Body as _, Incoming};
use quorate_etcd_json::{JsonObjects, Route, Streams};
use tokio::sync::{Mutex, oneshot};
use tonic::body::Body;
use tonic::{Extensions, Status};

use super::answers::{Answers, Ended};
use super::body::{BodyError, BodyLimits, Pieces, discard, read_whole};
use super::error;
use crate::budget::{Account, Charge, Share, account};
use crate::gateway::GATEWAY_MARK;
use crate::reply::{Encoding, prefix};
use crate::routing::call::Reserved;
use crate::routing::request_router::{InProcess, ResponseFuture};

/// A call of a method through the gateway.
pub(super) struct Call {
    pub(super) route: Arc<Route>,
    pub(super) surface: InProcess,
    pub(super) limits: BodyLimits,
    pub(super) long_line: Arc<Mutex<()>>,
}

impl Call {
    /// Calls the method and returns its response as JSON.
    pub(super) async fn answer(self, request: Request<Incoming>) -> Response<Body> {
        let (parts, body) = request.into_parts();
        let mut caller = Caller::of(&parts.headers, parts.extensions);
        let account = Arc::clone(account(&caller.extensions));
        let (messages, refused) = match self.route.streams {
            Streams::Neither | Streams::Responses => {
                let message = if let Err(refusal) = self.check_caller(&caller, &body).await {
                    // The method is still called, so that it counts the refusal and writes the audit log.
                    discard(body, self.limits.timeout).await;
                    Err(refusal)
                } else {
                    let (message, charge) = match self.read_one(body, &account).await {
                        Ok(read) => read,
                        Err(error) => return self.unread(error),
                    };
                    caller.extensions.insert(Reserved(Arc::new(charge)));
                    Ok(message)
                };
                (futures::stream::iter([message]).boxed(), None)
            }
            Streams::Both => {
                let (refuse, refused) = oneshot::channel();
                (
                    self.read_many(body, &account, refuse).map(Ok).boxed(),
                    Some(refused),
                )
            }
        };
        let response = self.surface.call(caller.request(&self.route, messages)).await;
        let failed = match self.route.streams {
            Streams::Neither => error::unary,
            Streams::Responses | Streams::Both => error::stream,
        };
        let mut answers = match Answers::of((self.surface.node(), account), &self.route, response, refused) {
            Ok(answers) => answers,
            Err(status) => return failed(&status),
        };
        // Only HTTP/1.1 has chunks.
        if self.route.streams != Streams::Neither && parts.version == Version::HTTP_11 {
            answers.keep_lines_whole(self.long_line);
        }
        // The HTTP status is sent before the first message, so the response must wait for it.
        match answers.next().await {
            Err(Ended::Unreadable(status)) => error::unary(&status),
            Err(Ended::Failed(status)) => failed(&status),
            Ok(None) => json_response(axum::body::Body::empty()),
            Ok(Some(whole)) if self.route.streams == Streams::Neither && !answers.is_within_message() => {
                json_response(whole.into())
            }
            Ok(Some(first)) => {
                let pieces = futures::stream::iter([Ok(first)]).chain(answers.stream());
                json_response(axum::body::Body::from_stream(pieces))
            }
        }
    }

    /// Authenticates the sender of a body that may be large, before any memory is spent on that body.
    fn check_caller<'a>(
        &'a self,
        caller: &'a Caller,
        body: &Incoming,
    ) -> impl Future<Output = Result<(), Status>> + use<'a> {
        let is_small = body
            .size_hint()
            .upper()
            .is_some_and(|bytes| bytes <= QUICK_BYTES as u64);
        async move {
            if is_small {
                return Ok(());
            }
            let path = self.route.grpc_path.path();
            self.surface
                .check_caller(path, &caller.metadata, &caller.extensions)
                .await
        }
    }

    fn unread(&self, error: BodyError) -> Response<Body> {
        match error {
            BodyError::TooLong => error::too_long(self.limits.max_bytes),
            BodyError::Stalled(timeout) => error::stalled(timeout),
            BodyError::Refused(_) | BodyError::Broken(_) => error::unary(&error.into()),
        }
    }

    /// Reads the whole body as one message, and returns it with the charge for its memory.
    async fn read_one(&self, body: Incoming, account: &Arc<Account>) -> Result<(Bytes, Charge), BodyError> {
        let (json, charge) = read_whole(body, self.limits, account).await?;
        let route = Arc::clone(&self.route);
        let is_quick = json.len() <= QUICK_BYTES;
        let read = move || route.request.read(&json).map(|message| (message, charge));
        let node = self.surface.node();
        let message = if is_quick {
            read()
        } else {
            node.read_files(read).await.map_err(BodyError::Refused)?
        };
        message.map_err(|malformed| BodyError::Refused(malformed.into()))
    }

    /// Reads messages as they arrive, until the client ends the body or a message is unreadable.
    fn read_many(
        &self,
        body: Incoming,
        account: &Arc<Account>,
        refuse: oneshot::Sender<Status>,
    ) -> BoxStream<'static, Bytes> {
        let reading = Reading {
            pieces: Pieces::of(body, self.limits.timeout),
            documents: JsonObjects::new(self.limits.max_bytes),
            has_begun: false,
            unfinished: account.charge(Share::Streams, 0),
            route: Arc::clone(&self.route),
        };
        let state = (reading, refuse);
        Box::pin(futures::stream::unfold(state, async |(mut reading, refuse)| {
            match reading.next().await {
                Ok(message) => Some((message?, (reading, refuse))),
                Err(status) => {
                    // Fails only if the response has already ended.
                    let _ = refuse.send(status);
                    // Many clients read the response only after they have sent everything, so the rest is
                    // read and discarded.
                    tokio::spawn(reading.pieces.discard());
                    // To the method this looks like the regular end of the client's messages. The client gets
                    // the error through `refuse`.
                    None
                }
            }
        }))
    }
}

/// Sends an error response to a request that calls no method.
pub(super) fn refuse(
    request: Request<Incoming>,
    response: Response<Body>,
    timeout: Duration,
) -> ResponseFuture {
    Box::pin(async move {
        // The body must be read in any case, or the connection could not be used for the next request.
        discard(request.into_body(), timeout).await;
        Ok(response)
    })
}

/// The caller of a method, as the service sees it.
struct Caller {
    metadata: HeaderMap,
    extensions: Extensions,
}

impl Caller {
    /// Converts HTTP headers to gRPC metadata like grpc-gateway: `authorization` is copied, and headers that
    /// begin with `grpc-metadata-` lose that prefix. An additional key marks the call as one from the
    /// gateway.
    fn of(headers: &HeaderMap, extensions: Extensions) -> Caller {
        let mut metadata = HeaderMap::new();
        for (name, value) in headers {
            if let Some(name) = metadata_name(name) {
                metadata.append(name, value.clone());
            }
        }
        // The mark must be there even if the client sends no `Accept`.
        let anything = || HeaderValue::from_static("*/*");
        let accept = headers.get(header::ACCEPT).cloned().unwrap_or_else(anything);
        // Inserted last, so that it replaces one that the client has sent as metadata.
        metadata.insert(GATEWAY_MARK, accept);
        Caller { metadata, extensions }
    }

    /// The gRPC request with these messages.
    fn request(self, route: &Route, messages: BoxStream<'static, Result<Bytes, Status>>) -> Request<Body> {
        let framed = messages.map(|message| {
            let message = message?;
            let prefix = prefix(Encoding::Plain, message.len())?;
            Ok::<_, Status>(Frame::data(Bytes::from([&prefix[..], &message].concat())))
        });
        let mut request = Request::new(Body::new(http_body_util::StreamBody::new(framed)));
        *request.uri_mut() = route.grpc_path.clone().into();
        *request.headers_mut() = self.metadata;
        *request.extensions_mut() = self.extensions;
        request
    }
}

fn metadata_name(name: &HeaderName) -> Option<HeaderName> {
    if *name == header::AUTHORIZATION || name == "grpc-timeout" {
        return Some(name.clone());
    }
    let name = name.as_str().strip_prefix("grpc-metadata-")?;
    // These headers control the framing between the gateway and the method, so a client must not set them.
    let name = Some(name).filter(|name| !name.starts_with("grpc-"))?;
    name.parse().ok()
}

/// The messages that a client sends as a stream.
struct Reading {
    pieces: Pieces,
    documents: JsonObjects,
    /// True after the first message. From then on the client may pause between messages for any time.
    has_begun: bool,
    /// The memory of a message that is not complete.
    unfinished: Charge,
    route: Arc<Route>,
}

impl Reading {
    async fn next(&mut self) -> Result<Option<Bytes>, Status> {
        loop {
            if let Some(json) = self.documents.next_object()? {
                self.has_begun = true;
                self.unfinished.resize(0);
                return Ok(Some(self.route.request.read(&json)?));
            }
            let piece = match self.has_begun && self.documents.is_between() {
                true => self.pieces.next_message().await,
                false => self.pieces.next().await,
            };
            let Some(piece) = piece.transpose()? else {
                self.documents.end()?;
                return Ok(None);
            };
            self.unfinished.grow_or_refuse(piece.len())?;
            self.documents.push(&piece);
        }
    }
}

fn json_response(body: axum::body::Body) -> Response<Body> {
    let content_type = [(header::CONTENT_TYPE, HeaderValue::from_static("application/json"))];
    (content_type, body).into_response().map(Body::new)
}

/// The most bytes of a request that are parsed on the connection's thread.
const QUICK_BYTES: usize = 64 << 10;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn some_headers_become_metadata_and_each_call_is_marked() {
        let mut headers = HeaderMap::new();
        for (name, value) in [
            ("authorization", "token.1"),
            ("cookie", "c"),
            ("grpc-metadata-hasleader", "true"),
            ("grpc-metadata-grpc-encoding", "gzip"),
            ("grpc-metadata-grpcgateway-accept", "forged"),
            ("accept", "text/plain"),
        ] {
            headers.insert(name, HeaderValue::from_static(value));
        }
        let metadata = Caller::of(&headers, Extensions::default()).metadata;
        let mut found: Vec<(&str, &[u8])> = metadata
            .iter()
            .map(|(name, value)| (name.as_str(), value.as_bytes()))
            .collect();
        found.sort_unstable();
        let expected: [(&str, &[u8]); 3] = [
            ("authorization", b"token.1"),
            ("grpcgateway-accept", b"text/plain"),
            ("hasleader", b"true"),
        ];
        assert_eq!(found, expected);
        let unmarked = Caller::of(&HeaderMap::new(), Extensions::default());
        assert_eq!(unmarked.metadata.get("grpcgateway-accept").unwrap(), "*/*");
    }
}
