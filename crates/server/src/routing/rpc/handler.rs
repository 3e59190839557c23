//! The step from an HTTP request to the method of a service.
//!
//! tonic frames, limits and compresses the messages, except those of [`plain`] calls. It sees them without their types,
//! so its code exists once and not once for each method. Its buffers begin small, because most messages are.

use std::sync::Arc;

use bytes::{Buf, Bytes};
use futures::FutureExt;
use futures::future::BoxFuture;
use prost::Message;
use tonic::body::Body;
use tonic::codec::{BufferSettings, Codec, CompressionEncoding, DecodeBuf, Decoder, EncodeBuf, Encoder};
use tonic::codegen::BoxStream;
use tonic::server::Grpc;
use tonic::{Request, Response, Status};
use tower::service_fn;

use super::{Kind, plain};
use crate::routing::request_router::ResponseFuture;
use crate::services::Services;

/// The code that answers a method.
#[derive(Clone, Copy)]
pub(crate) enum Handler {
    Unary(Untyped<Reply>),
    ServerStream(Untyped<BoxStream<Reply>>),
    /// A generated server of tonic, which frames its messages itself.
    Generated(Kind, fn(&Services, http::Request<Body>) -> ResponseFuture),
}

/// A method that takes its request as bytes.
type Untyped<T> = fn(Arc<Services>, Request<Bytes>) -> BoxFuture<'static, Result<Response<T>, Status>>;

impl Handler {
    pub(super) const fn kind(self) -> Kind {
        match self {
            Handler::Unary(_) => Kind::Unary,
            Handler::ServerStream(_) => Kind::ServerStream,
            Handler::Generated(kind, _) => kind,
        }
    }

    /// Answers a request whose message may have `max_bytes`.
    pub(crate) fn call(
        self,
        services: &Arc<Services>,
        max_bytes: usize,
        mut request: http::Request<Body>,
    ) -> ResponseFuture {
        let services = Arc::clone(services);
        if let Handler::Unary(method) = self
            && let Some(message) = plain::take_message(&mut request, max_bytes)
        {
            let answer = method(services, Request::from_http(request.map(|_| message)));
            return Box::pin(answer.map(|answer| Ok(plain::respond(answer))));
        }
        let mut grpc = Grpc::new(UntypedCodec)
            .accept_compressed(CompressionEncoding::Gzip)
            .send_compressed(CompressionEncoding::Gzip)
            .max_decoding_message_size(max_bytes);
        match self {
            Handler::Unary(method) => Box::pin(async move {
                let method = service_fn(move |request| method(Arc::clone(&services), request));
                Ok(grpc.unary(method, request).await)
            }),
            Handler::ServerStream(method) => Box::pin(async move {
                let method = service_fn(move |request| method(Arc::clone(&services), request));
                Ok(grpc.server_streaming(method, request).await)
            }),
            Handler::Generated(_, server) => server(&services, request),
        }
    }
}

/// Decodes the message of a request. The error is that of tonic's generated servers.
pub(super) fn decode<M: Message + Default>(request: Request<Bytes>) -> Result<Request<M>, Status> {
    let (metadata, extensions, bytes) = request.into_parts();
    let message = M::decode(bytes).map_err(|error| Status::internal(error.to_string()))?;
    Ok(Request::from_parts(metadata, extensions, message))
}

/// A message of any type that waits to be encoded.
pub(crate) struct Reply(Box<dyn AnyMessage>);

impl Reply {
    pub(super) fn new(message: impl Message + 'static) -> Reply {
        Reply(Box::new(message))
    }

    pub(super) fn encoded_len(&self) -> usize {
        self.0.encoded_len()
    }

    pub(super) fn encode(self, bytes: &mut Vec<u8>) {
        self.0.append_to(bytes);
    }
}

/// The encoding of a message, which [`Message`] does not offer on a trait object.
trait AnyMessage: Message {
    fn append_to(&self, bytes: &mut Vec<u8>);
    fn append_to_buffer(&self, buffer: &mut EncodeBuf<'_>);
}

impl<M: Message> AnyMessage for M {
    fn append_to(&self, bytes: &mut Vec<u8>) {
        self.encode_raw(bytes);
    }

    fn append_to_buffer(&self, buffer: &mut EncodeBuf<'_>) {
        self.encode_raw(buffer);
    }
}

struct UntypedCodec;

impl Codec for UntypedCodec {
    type Encode = Reply;
    type Decode = Bytes;
    type Encoder = Self;
    type Decoder = Self;

    fn encoder(&mut self) -> Self {
        Self
    }

    fn decoder(&mut self) -> Self {
        Self
    }
}

impl Encoder for UntypedCodec {
    type Item = Reply;
    type Error = Status;

    fn encode(&mut self, Reply(message): Reply, buffer: &mut EncodeBuf<'_>) -> Result<(), Status> {
        buffer.reserve(message.encoded_len());
        message.append_to_buffer(buffer);
        Ok(())
    }

    fn buffer_settings(&self) -> BufferSettings {
        BufferSettings::new(FIRST_BYTES, YIELD_BYTES)
    }
}

impl Decoder for UntypedCodec {
    type Item = Bytes;
    type Error = Status;

    fn decode(&mut self, buffer: &mut DecodeBuf<'_>) -> Result<Option<Bytes>, Status> {
        Ok(Some(buffer.copy_to_bytes(buffer.remaining())))
    }

    fn buffer_settings(&self) -> BufferSettings {
        BufferSettings::new(FIRST_BYTES, YIELD_BYTES)
    }
}

const FIRST_BYTES: usize = 512;
/// A stream hands its encoded messages to the connection at this size. It is tonic's default.
const YIELD_BYTES: usize = 32 << 10;
