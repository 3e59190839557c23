//! The unary calls of the generated clients.
//!
//! tonic's call is generic over the request and the response, so each method would get a copy of it. Here tonic sees only
//! bytes, and all methods share one copy. Limits and compression stay the same. The price is that a request is copied once more.

use bytes::{Buf, BufMut, Bytes};
use prost::Message;
use tonic::client::{Grpc, GrpcService};
use tonic::codec::{Codec, DecodeBuf, Decoder, EncodeBuf, Encoder};
use tonic::codegen::http::uri::PathAndQuery;
use tonic::codegen::{Body, StdError};
use tonic::{Request, Response, Status};
use tonic_prost::ProstCodec;

/// Takes the place of [`Grpc::unary`] in the generated code.
pub(crate) async fn call<T, Q: Message, A: Message + Default>(
    client: &mut Grpc<T>,
    request: Request<Q>,
    path: PathAndQuery,
    _: ProstCodec<Q, A>,
) -> Result<Response<A>, Status>
where
    T: GrpcService<tonic::body::Body>,
    T::ResponseBody: Body + Send + 'static,
    <T::ResponseBody as Body>::Error: Into<StdError>,
{
    let request = request.map(|message| message.encode_to_vec());
    let (metadata, bytes, extensions) = client.unary(request, path, Untyped).await?.into_parts();
    let message = A::decode(bytes).map_err(|error| Status::internal(error.to_string()))?;
    Ok(Response::from_parts(metadata, message, extensions))
}

/// A codec that passes the bytes of a message on as they are.
pub struct Untyped;

impl Codec for Untyped {
    type Encode = Vec<u8>;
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

impl Encoder for Untyped {
    type Item = Vec<u8>;
    type Error = Status;

    fn encode(&mut self, message: Vec<u8>, buffer: &mut EncodeBuf<'_>) -> Result<(), Status> {
        buffer.put_slice(&message);
        Ok(())
    }
}

impl Decoder for Untyped {
    type Item = Bytes;
    type Error = Status;

    fn decode(&mut self, buffer: &mut DecodeBuf<'_>) -> Result<Option<Bytes>, Status> {
        Ok(Some(buffer.copy_to_bytes(buffer.remaining())))
    }
}
