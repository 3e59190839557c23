//! The framing of plain unary calls: one uncompressed message that has arrived in one piece (ADR 0036).
//!
//! Nothing is refused here. Every other request goes to tonic with its body intact, and tonic finds the errors.

use std::pin::Pin;
use std::task::{Context, Poll, Waker};

use bytes::{Buf, BufMut, Bytes};
use http::header::CONTENT_TYPE;
use http::{HeaderMap, HeaderValue};
use http_body::{Body as HttpBody, Frame};
use tonic::body::Body;
use tonic::{Response, Status};

use super::handler::Reply;
use crate::routing::call::PREFIX;
use crate::routing::headers::header;

/// Takes the message out of a plain request, if it has at most `max_bytes`. It never waits.
pub(super) fn take_message(request: &mut http::Request<Body>, max_bytes: usize) -> Option<Bytes> {
    if header(request.headers(), "grpc-encoding").is_some_and(|encoding| encoding != "identity") {
        return None;
    }
    let body = request.body_mut();
    // If nothing has arrived, tonic polls again with a real waker.
    let Poll::Ready(first) = Pin::new(&mut *body).poll_frame(&mut Context::from_waker(Waker::noop())) else {
        return None;
    };
    let is_one_message = |data: &Bytes| message_length(data).is_some_and(|length| length <= max_bytes);
    match first {
        Some(Ok(frame)) if body.is_end_stream() && frame.data_ref().is_some_and(is_one_message) => {
            let mut message = frame.into_data().ok()?;
            message.advance(PREFIX);
            return Some(message);
        }
        Some(_) => {
            *body = Body::new(Rewound {
                first,
                rest: std::mem::take(body),
            })
        }
        None => *body = Body::empty(),
    }
    None
}

/// The HTTP response to a plain request. The metadata is sent as it is, so it must not use gRPC's reserved names.
pub(super) fn respond(answer: Result<Response<Reply>, Status>) -> http::Response<Body> {
    let (metadata, reply, extensions) = match answer {
        Ok(response) => response.into_parts(),
        Err(status) => return status.into_http(),
    };
    let length = reply.encoded_len();
    let Ok(announced) = u32::try_from(length) else {
        let problem =
            format!("quorate: the response has {length} bytes, and gRPC allows 4 GiB; ask for fewer keys");
        return Status::resource_exhausted(problem).into_http();
    };
    let mut bytes = Vec::with_capacity(PREFIX + length);
    bytes.put_u8(UNCOMPRESSED);
    bytes.put_u32(announced);
    reply.encode(&mut bytes);

    let mut response = http::Response::new(Body::new(PlainBody::Message(bytes.into())));
    *response.extensions_mut() = extensions;
    *response.headers_mut() = metadata.into_headers();
    response
        .headers_mut()
        .insert(CONTENT_TYPE, tonic::metadata::GRPC_CONTENT_TYPE);
    response
}

/// The length of the message, if `data` is exactly one uncompressed message with its prefix.
fn message_length(data: &[u8]) -> Option<usize> {
    let ([flag, length @ ..], message) = data.split_first_chunk::<PREFIX>()?;
    (*flag == UNCOMPRESSED && u32::from_be_bytes(*length) as usize == message.len()).then_some(message.len())
}

/// A body whose first frame was read and put back.
struct Rewound {
    first: Option<Result<Frame<Bytes>, Status>>,
    rest: Body,
}

impl HttpBody for Rewound {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        match self.first.take() {
            Some(first) => Poll::Ready(Some(first)),
            None => Pin::new(&mut self.rest).poll_frame(context),
        }
    }
}

/// The body of a successful call, named by the frame that comes next.
enum PlainBody {
    Message(Bytes),
    Trailers,
    End,
}

impl HttpBody for PlainBody {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        _: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        Poll::Ready(match std::mem::replace(&mut *self, Self::End) {
            Self::Message(bytes) => {
                *self = Self::Trailers;
                Some(Ok(Frame::data(bytes)))
            }
            Self::Trailers => {
                let mut trailers = HeaderMap::with_capacity(1);
                trailers.insert(Status::GRPC_STATUS, HeaderValue::from_static("0"));
                Some(Ok(Frame::trailers(trailers)))
            }
            Self::End => None,
        })
    }
}

const UNCOMPRESSED: u8 = 0;

#[cfg(test)]
mod tests {
    use http_body_util::{BodyExt, Full};

    use super::*;

    fn request(bytes: &[u8]) -> http::Request<Body> {
        http::Request::new(Body::new(Full::new(Bytes::copy_from_slice(bytes))))
    }

    async fn assert_left_to_tonic(mut request: http::Request<Body>, bytes: &[u8]) {
        assert_eq!(take_message(&mut request, 2), None, "{bytes:?}");
        assert_eq!(request.into_body().collect().await.unwrap().to_bytes(), bytes);
    }

    #[tokio::test]
    async fn only_one_whole_uncompressed_message_within_the_limit_is_taken() {
        for (flag, announced) in (0..3).flat_map(|flag| (0..5).map(move |announced| (flag, announced))) {
            let frame = [flag, 0, 0, 0, announced, 7, 8, 9, 10];
            for bytes in (0..=frame.len()).map(|end| &frame[..end]) {
                match bytes {
                    [0, 0, 0, 0, 0] | [0, 0, 0, 0, 1, _] | [0, 0, 0, 0, 2, _, _] => {
                        assert_eq!(take_message(&mut request(bytes), 2).unwrap(), bytes[PREFIX..]);
                    }
                    _ => assert_left_to_tonic(request(bytes), bytes).await,
                }
            }
        }
    }

    #[tokio::test]
    async fn a_request_with_more_to_come_or_with_an_encoding_is_left() {
        let first = Some(Ok(Frame::data(Bytes::from_static(&[0; 5]))));
        let longer = request(&[0]).map(|rest| Body::new(Rewound { first, rest }));
        assert_left_to_tonic(longer, &[0; 6]).await;

        let mut encoded = request(&[0; 5]);
        encoded
            .headers_mut()
            .insert("grpc-encoding", HeaderValue::from_static("snappy"));
        assert_left_to_tonic(encoded, &[0; 5]).await;
    }

    #[tokio::test]
    async fn a_response_has_its_metadata_its_message_and_a_status() {
        let mut answer = Response::new(Reply::new(7_u32));
        answer.metadata_mut().insert("note", "kept".parse().unwrap());
        let (head, body) = respond(Ok(answer)).into_parts();
        assert_eq!(head.headers["note"], "kept");
        assert_eq!(head.headers[CONTENT_TYPE], "application/grpc");
        let body = body.collect().await.unwrap();
        assert_eq!(body.trailers().unwrap()["grpc-status"], "0");
        assert_eq!(body.to_bytes(), [0, 0, 0, 0, 2, 8, 7][..]);
    }
}
