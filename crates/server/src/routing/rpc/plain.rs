//! The requests of plain unary calls: one uncompressed message that has arrived in one piece (ADR 0036).
//!
//! Nothing is refused here. Every other request goes to tonic with its body intact, and tonic finds the errors.

use std::pin::Pin;
use std::task::{Context, Poll, Waker};

use bytes::{Buf, Bytes};
use http_body::{Body as HttpBody, Frame};
use tonic::Status;
use tonic::body::Body;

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

const UNCOMPRESSED: u8 = 0;

#[cfg(test)]
mod tests {
    use http::HeaderValue;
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
}
