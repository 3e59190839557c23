//! Sends one recovery request to a peer port. Like an inquiry, it precedes any handshake.

use std::time::Duration;

use quorate_node::recovery::wire::{MAX_RESPONSE_BYTES, Request, Response};
use tokio::time::{Instant, timeout_at};

use super::connection::{Connection, ConnectionError};
use super::reach::Hosts;
use super::{inquiry, process_status};
use crate::codec::Frame;
use crate::tls::Security;

/// The reason why a recovery request has no result.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum CallError {
    /// No connection was established.
    #[error("{0}")]
    Unreached(String),
    #[error(
        "the peer port accepts connections but does not respond; the process is frozen or still opening its data"
    )]
    Silent,
    /// The connection failed, or the other end does not support the request.
    #[error("{0}")]
    Failed(String),
    /// The process has understood the request.
    #[error("{0}")]
    Refused(String),
    #[error("the response does not match the request")]
    Unexpected,
}

/// Sends `request`, and waits at most `limit` for the response, which is never [`Response::Refused`].
pub(crate) async fn call(
    address: &str,
    security: Option<&Security>,
    request: &Request,
    limit: Duration,
) -> Result<Response, CallError> {
    let deadline = Instant::now() + limit;
    let socket = timeout_at(deadline, Hosts::default().connect(address, limit))
        .await
        .map_err(|_elapsed| CallError::Unreached(format!("timed out connecting to {address}")))?
        .map_err(|error| CallError::Unreached(error.to_string()))?;
    let exchange = async {
        let mut connection = Connection::outgoing(socket, address, security).await?;
        match connection
            .ask(&Frame::Request(request.encode()), MAX_RESPONSE_BYTES)
            .await?
        {
            Frame::Response(body) => Ok(Response::decode(&body)?),
            other => Err(ConnectionError::Unexpected(other.name())),
        }
    };
    match timeout_at(deadline, exchange).await {
        Ok(Ok(Response::Refused(reason))) => Err(CallError::Refused(reason)),
        Ok(Ok(response)) => Ok(response),
        Ok(Err(error)) => Err(CallError::Failed(
            error.to_string().replace(char::is_control, " "),
        )),
        Err(_elapsed) => Err(CallError::Silent),
    }
}

/// True if the process at `address` answers a request that release 0.2.1 supports. The caller sets the time limit.
pub(crate) async fn answers_older_requests(address: &str, security: Option<&Security>) -> bool {
    inquiry::ask(address, "", security).await.is_ok()
        || process_status::ask_one(address, security).await.is_ok()
}
