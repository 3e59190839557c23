//! The calls of a member that etcd's API does not have: its reports, and all else that the dashboard's page asks for.
//!
//! They are JSON over the same HTTP/2 connection as gRPC, with the same certificate and login.

use crate::connection::{Client, Idempotency, RETRY_PAUSE, Service, is_stale};
use crate::failure::{self, Failure};
use bytes::Bytes;
use http::header::{AUTHORIZATION, CONTENT_TYPE};
use http::{HeaderValue, Request, Response};
use http_body_util::{BodyExt, Full, Limited};
use serde_json::Value;
use std::sync::Arc;
use tonic::body::Body;
use tonic::{Code, Status};
use tower::ServiceExt;

/// The report of a member, fetched through the endpoint in use. `None` is that endpoint itself.
pub(crate) async fn fetch(
    client: &Client,
    member: Option<u64>,
    name: &str,
    mut request: Value,
) -> Result<Value, Failure> {
    if let Some(member) = member {
        request["member"] = format!("{member:x}").into();
    }
    let call = Call::new(name, request.to_string().into());
    let ask = async |service| Ok(tonic::Response::new(json(call.send(service).await?).await?));
    let mut answer = client.ask(Idempotency::Idempotent, ask).await;
    // During an upgrade, another endpoint may have the reports.
    for _ in 1..client.endpoints().len() {
        if answer.as_ref().is_err_and(is_unsupported) {
            client.leave(&unsupported());
            answer = client.ask(Idempotency::Idempotent, ask).await;
        }
    }
    answer.map_err(without_code)
}

/// The error for a server that does not implement these calls.
fn unsupported() -> Status {
    Status::with_details(
        Code::Unimplemented,
        NO_REPORTS,
        Bytes::from_static(UNSUPPORTED_TAG),
    )
}

fn is_unsupported(failure: &Failure) -> bool {
    failure
        .status()
        .is_some_and(|status| status.details() == UNSUPPORTED_TAG)
}

/// Shows Quorate's own errors without the gRPC code. Timeouts keep etcdctl's text.
fn without_code(failure: Failure) -> Failure {
    let status = failure
        .status()
        .filter(|status| status.code() != Code::DeadlineExceeded);
    let reason = status.and_then(|status| status.message().strip_prefix(OWN_ERROR_PREFIX));
    match reason.map(str::to_owned) {
        Some(reason) => failure.within(|_| reason),
        None => failure,
    }
}

/// One call.
pub(crate) struct Call<'a> {
    name: &'a str,
    body: Bytes,
    /// The token of a login that was made in the page.
    pub(crate) authorization: Option<HeaderValue>,
}

impl<'a> Call<'a> {
    pub(crate) fn new(name: &'a str, body: Bytes) -> Self {
        let authorization = None;
        Call {
            name,
            body,
            authorization,
        }
    }

    /// Makes the call for a program that runs on. It prints nothing, and leaves the time limit to its caller.
    pub(crate) async fn make(&self, client: &Client, effect: Idempotency) -> Result<Response<Body>, Status> {
        let mut is_token_new = false;
        loop {
            let service = client.service().await;
            let service = service
                .map_err(|failure| Status::permission_denied(format!("cannot authenticate: {failure}")))?;
            let status = match self.send(service).await {
                Ok(response) => return Ok(response),
                Err(status) => status,
            };
            let is_broken = failure::is_of_connection(&status);
            if is_stale(&status) && self.authorization.is_none() && !is_token_new {
                is_token_new = true;
                client.forget_token();
            } else if is_broken && effect == Idempotency::Idempotent {
                client.leave(&status);
                tokio::time::sleep(RETRY_PAUSE).await;
            } else if is_broken {
                client.leave(&status);
                return Err(Status::unavailable("the connection to the member was lost"));
            } else {
                return Err(status);
            }
        }
    }

    /// Sends the call once. A response that is no success becomes the error.
    pub(crate) async fn send(&self, service: Service) -> Result<Response<Body>, Status> {
        let mut request = Request::post(format!("/ctl/{}", self.name))
            .header(CONTENT_TYPE, "application/json")
            .header(FROM_CTL, "1");
        if let Some(token) = &self.authorization {
            request = request.header(AUTHORIZATION, token);
        }
        let request = request.body(Body::new(Full::new(self.body.clone())));
        let request = request.map_err(|_| Status::not_found("unknown dashboard API method"))?;
        let response = service.oneshot(request).await.map_err(broken)?;
        // Members echo the header. Without it the answer is that of etcd, or of an earlier release.
        if !response.headers().contains_key(FROM_CTL)
            && response.status() != http::StatusCode::TOO_MANY_REQUESTS
        {
            return Err(unsupported());
        }
        let is_success = response.status().is_success();
        let response = response.map(Body::new);
        if is_success {
            return Ok(response);
        }
        let answer = json(response).await?;
        let error = if answer["error"].is_object() {
            &answer["error"]
        } else {
            &answer
        };
        let code = error["code"].as_i64().and_then(|code| i32::try_from(code).ok());
        let message = error["message"]
            .as_str()
            .unwrap_or("the server rejected the request");
        Err(Status::new(code.map_or(Code::Unknown, Code::from), message))
    }
}

/// The body of a response.
pub(crate) async fn json(response: Response<Body>) -> Result<Value, Status> {
    let body = Limited::new(response.into_body(), MAX_BYTES).collect().await;
    let body = body
        .map_err(|error| Status::unavailable(format!("quorate: cannot read the response body: {error}")))?;
    serde_json::from_slice(&body.to_bytes())
        .map_err(|_| Status::internal("quorate: the server's response is not valid JSON"))
}

/// A status with a source, by which a broken connection is told from a refusal.
fn broken(error: tonic::transport::Error) -> Status {
    let mut status = Status::unavailable(error.to_string());
    status.set_source(Arc::new(error));
    status
}

/// The header that tells a member that no browser makes the call.
const FROM_CTL: &str = "quorate-ctl";
/// Starts each status message that is not etcd's. It is part of the protocol and must not be reworded.
const OWN_ERROR_PREFIX: &str = "quorate: ";
/// The status details that distinguish [`unsupported`] from an `Unimplemented` error that a member returns.
const UNSUPPORTED_TAG: &[u8] = b"unsupported";
const NO_REPORTS: &str = "quorate: this server does not support usage reports or the dashboard API, \
     because it runs etcd or an earlier Quorate release";
const MAX_BYTES: usize = 64 << 20;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_server_without_reports_is_skipped() {
        assert!(is_unsupported(&unsupported().into()));
        assert!(!is_unsupported(&Status::unimplemented("other").into()));
    }

    #[test]
    fn only_our_own_errors_lose_their_code() {
        let shown = |message| without_code(Status::internal(message).into()).to_string();
        assert_eq!(shown("quorate: reason"), "reason");
        assert_eq!(shown("reason"), "rpc error: code = Internal desc = reason");
    }
}
