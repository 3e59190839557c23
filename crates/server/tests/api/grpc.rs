//! gRPC calls whose bytes a test makes itself, and the list of all methods.

use bytes::Bytes;
use http::{Request, Response};
use http_body_util::Full;
use prost_reflect::{DescriptorPool, MessageDescriptor};
use tonic::body::Body;
use tonic::transport::Channel;
use tower::ServiceExt;

/// A method in the service definitions.
pub(crate) struct Method {
    pub(crate) name: String,
    pub(crate) path: String,
    pub(crate) input: MessageDescriptor,
}

pub(crate) fn methods() -> Vec<Method> {
    let pool = DescriptorPool::decode(quorate_etcd_api::DESCRIPTOR_SET).unwrap();
    let services: Vec<_> = pool.services().collect();
    let methods = services.iter().flat_map(|service| {
        service.methods().map(|method| Method {
            name: method.name().to_owned(),
            path: format!("/{}/{}", service.full_name(), method.name()),
            input: method.input(),
        })
    });
    methods.collect()
}

/// Adds the gRPC prefix to a message.
pub(crate) fn framed(message: &[u8]) -> Vec<u8> {
    let length = u32::try_from(message.len()).unwrap();
    [&[0][..], &length.to_be_bytes(), message].concat()
}

/// Sends a call with this body, and returns the beginning of its response.
pub(crate) async fn begin_call(
    channel: &Channel,
    path: &str,
    headers: &[(&str, &str)],
    body: Vec<u8>,
) -> Response<Body> {
    let mut request = Request::post(path)
        .header("content-type", "application/grpc")
        .header("te", "trailers");
    for (name, value) in headers {
        request = request.header(*name, *value);
    }
    let request = request.body(Body::new(Full::new(Bytes::from(body)))).unwrap();
    channel.clone().oneshot(request).await.unwrap()
}

/// The error text in response to a message; empty if there is none. A stream that begins is abandoned.
pub(crate) async fn error_of(channel: &Channel, path: &str, token: Option<&str>, message: &[u8]) -> String {
    let token = token.map(|token| ("token", token));
    let response = begin_call(channel, path, token.as_slice(), framed(message)).await;
    let status = tonic::Status::from_header_map(response.headers());
    status.map_or(String::new(), |status| status.message().to_owned())
}
