//! Errors in the format of grpc-gateway. They have the fields of both its versions, because some clients read
//! the old ones and some the new ones.

use std::time::Duration;

use axum::response::IntoResponse;
use http::{HeaderValue, Method, Response, StatusCode, header};
use serde::Serialize;
use tonic::body::Body;
use tonic::{Code, Status};

use super::body;

/// The error response to a unary call, with its fields in etcd's order.
#[derive(Serialize)]
struct UnaryError<'a> {
    error: &'a str,
    code: i32,
    message: &'a str,
}

/// The last line of a stream that failed.
#[derive(Serialize)]
struct StreamError<'a> {
    error: StreamErrorDetails<'a>,
}

/// The details of that error. The code has a different name in each version of grpc-gateway.
#[derive(Serialize)]
struct StreamErrorDetails<'a> {
    grpc_code: i32,
    http_code: u16,
    message: &'a str,
    http_status: &'static str,
    code: i32,
}

/// The response to a unary call that failed.
pub(crate) fn unary(status: &Status) -> Response<Body> {
    with_status(http_status(status.code()), status.code(), status.message())
}

/// The response to a streaming call that failed before its first message.
pub(super) fn stream(status: &Status) -> Response<Body> {
    let body = axum::Json(StreamError::of(status));
    (http_status(status.code()), body).into_response().map(Body::new)
}

impl StreamError<'_> {
    fn of(status: &Status) -> StreamError<'_> {
        let http = http_status(status.code());
        StreamError {
            error: StreamErrorDetails {
                grpc_code: status.code() as i32,
                http_code: http.as_u16(),
                message: status.message(),
                http_status: http.canonical_reason().unwrap_or_default(),
                code: status.code() as i32,
            },
        }
    }
}

/// The line that ends a stream with an error.
pub(super) fn last_line(status: &Status) -> Vec<u8> {
    let mut line = serde_json::to_vec(&StreamError::of(status)).expect("texts and numbers are JSON");
    line.push(b'\n');
    line
}

/// The response for an unknown path.
pub(super) fn not_found(path: &str) -> Response<Body> {
    let message = format!("quorate: unknown API path {path}");
    with_status(StatusCode::NOT_FOUND, Code::NotFound, &message)
}

/// The response for any HTTP method other than POST.
pub(super) fn not_allowed(method: &Method) -> Response<Body> {
    let message = format!("quorate: HTTP method {method} is not allowed; use POST");
    let mut response = with_status(StatusCode::METHOD_NOT_ALLOWED, Code::Unimplemented, &message);
    let allowed = HeaderValue::from_static("POST");
    response.headers_mut().insert(header::ALLOW, allowed);
    response
}

/// The response for a body that exceeds the size limit.
pub(super) fn too_long(max_bytes: usize) -> Response<Body> {
    // etcd answers 429 here, which would make clients send the same request again.
    let message = format!("quorate: request body exceeds the limit of {max_bytes} bytes");
    with_status(StatusCode::PAYLOAD_TOO_LARGE, Code::ResourceExhausted, &message)
}

/// The response for a body that did not arrive in time. It closes the connection, because the server cannot
/// know where the next request would begin.
pub(super) fn stalled(timeout: Duration) -> Response<Body> {
    let message = body::stalled(timeout);
    let mut response = with_status(StatusCode::REQUEST_TIMEOUT, Code::Cancelled, &message);
    let close = HeaderValue::from_static("close");
    response.headers_mut().insert(header::CONNECTION, close);
    response
}

fn with_status(http: StatusCode, code: Code, message: &str) -> Response<Body> {
    let body = axum::Json(UnaryError {
        error: message,
        code: code as i32,
        message,
    });
    (http, body).into_response().map(Body::new)
}

/// The HTTP status for a gRPC code, as defined by grpc-gateway.
fn http_status(code: Code) -> StatusCode {
    match code {
        Code::Ok => StatusCode::OK,
        Code::Cancelled => StatusCode::REQUEST_TIMEOUT,
        Code::InvalidArgument | Code::FailedPrecondition | Code::OutOfRange => StatusCode::BAD_REQUEST,
        Code::DeadlineExceeded => StatusCode::GATEWAY_TIMEOUT,
        Code::NotFound => StatusCode::NOT_FOUND,
        Code::AlreadyExists | Code::Aborted => StatusCode::CONFLICT,
        Code::PermissionDenied => StatusCode::FORBIDDEN,
        Code::Unauthenticated => StatusCode::UNAUTHORIZED,
        Code::ResourceExhausted => StatusCode::TOO_MANY_REQUESTS,
        Code::Unimplemented => StatusCode::NOT_IMPLEMENTED,
        Code::Unavailable => StatusCode::SERVICE_UNAVAILABLE,
        Code::Unknown | Code::Internal | Code::DataLoss => StatusCode::INTERNAL_SERVER_ERROR,
    }
}
