//! Passes the calls of the page to the cluster.
//!
//! - The page asks for the status every two seconds. If the endpoint in use does not answer that in time, or knows no
//!   leader, the next endpoint takes its place.
//! - A call that may write is never sent twice.

use super::text;
use crate::connection::{Client, Idempotency};
use crate::reports::{self, Call};
use http::header::{AUTHORIZATION, CONTENT_TYPE};
use http::{Method, Request, Response, StatusCode};
use http_body_util::{BodyExt, Limited};
use hyper::body::Incoming;
use serde_json::{Value, json};
use std::time::Duration;
use tokio::time::timeout;
use tonic::body::Body;
use tonic::{Code, Status};

/// The cluster, as the page sees it.
pub(super) struct Relay {
    client: Client,
    is_read_only: bool,
    /// The words for the commands that the page shows.
    commands: Value,
}

impl Relay {
    pub(super) fn new(client: Client, is_read_only: bool, commands: Value) -> Relay {
        Relay {
            client,
            is_read_only,
            commands,
        }
    }

    /// Answers a call. An error has the form that a member gives it.
    pub(super) async fn answer(&self, name: &str, request: Request<Incoming>) -> Response<Body> {
        self.pass(name, request).await.unwrap_or_else(|status| {
            let error = json!({"code": i32::from(status.code()), "message": status.message()});
            let is_unavailable = status.code() == Code::Unavailable;
            let status = if is_unavailable {
                StatusCode::SERVICE_UNAVAILABLE
            } else {
                StatusCode::BAD_REQUEST
            };
            text(status, JSON, error.to_string())
        })
    }

    async fn pass(&self, name: &str, request: Request<Incoming>) -> Result<Response<Body>, Status> {
        let (parts, body) = request.into_parts();
        if parts.method != Method::POST || parts.headers.get(CONTENT_TYPE).is_none_or(|kind| kind != JSON) {
            return Err(Status::invalid_argument(
                "expected a POST request with Content-Type: application/json",
            ));
        }
        let body = Limited::new(body, MAX_REQUEST_BYTES).collect().await;
        let body =
            body.map_err(|error| Status::invalid_argument(format!("cannot read the request body: {error}")))?;
        let body = body.to_bytes();
        let is_own_status = name == "status"
            && serde_json::from_slice::<Value>(&body).is_ok_and(|request| request["member"].is_null());
        let mut call = Call::new(name, body);
        call.authorization = parts.headers.get(AUTHORIZATION).cloned();
        let response = match quorate_dashboard::EDITS.contains(&name) {
            _ if name == "hello" => return Ok(success(&json!({"local": self.commands}))),
            _ if is_own_status => return self.status(&call).await,
            true if self.is_read_only => {
                return Err(Status::permission_denied(
                    "changes are disabled because `quorate dashboard` was started with --read-only",
                ));
            }
            true => call.make(&self.client, Idempotency::NotIdempotent).await?,
            false => call.make(&self.client, Idempotency::Idempotent).await?,
        };
        // Of the member's response only the body is passed on.
        Ok(text(StatusCode::OK, JSON, "").map(|_| response.into_body()))
    }

    async fn status(&self, call: &Call<'_>) -> Result<Response<Body>, Status> {
        // Connecting is not limited here, so that the page's next call finds a slow link ready.
        let connected = timeout(self.client.command_timeout(), self.client.service()).await;
        if connected.is_err() {
            let reason = self.client.last_error();
            return Err(Status::unavailable(
                reason.unwrap_or_else(|| "all endpoints are unreachable".to_owned()),
            ));
        }
        let asking = async { reports::json(call.make(&self.client, Idempotency::Idempotent).await?).await };
        let answer = timeout(TIMEOUT, asking).await;
        let answer = answer.unwrap_or_else(|_| {
            Err(Status::unavailable(
                "the status request to the connected member timed out",
            ))
        });
        let trouble = match &answer {
            Ok(report) if report["leader"].is_null() => Some(Status::unavailable("the member has no leader")),
            Ok(_) => None,
            Err(status) => {
                let is_endpoint_unusable = matches!(
                    status.code(),
                    Code::Unavailable | Code::FailedPrecondition | Code::Unimplemented
                );
                is_endpoint_unusable.then(|| status.clone())
            }
        };
        // The only endpoint is left too if it does not answer: a load balancer may lead to another member.
        if let Some(trouble) = trouble.filter(|_| answer.is_err() || self.client.endpoints().len() > 1) {
            self.client.leave(&trouble);
        }
        let mut report = answer?;
        if let Some(report) = report.as_object_mut() {
            report.insert("mayEdit".to_owned(), (!self.is_read_only).into());
        }
        Ok(success(&report))
    }
}

fn success(answer: &Value) -> Response<Body> {
    text(StatusCode::OK, JSON, answer.to_string())
}

const JSON: &str = "application/json";
const TIMEOUT: Duration = Duration::from_secs(3);
const MAX_REQUEST_BYTES: usize = 64 << 20;
