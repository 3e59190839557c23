//! Sends one recovery request to a peer port. Like an inquiry, it precedes any handshake.

use std::io;
use std::time::Duration;

use quorate_node::codec::Frame;
use quorate_node::recovery::wire::{MAX_RESPONSE_BYTES, Request, Response};
use rustix::io::Errno;
use tokio::net::TcpStream;
use tokio::time::{Instant, timeout, timeout_at};

use super::connection::{Connection, ConnectionError};
use super::reach::{Hosts, Unreached};
use super::roster::host_of;
use crate::tls::Security;

/// The reason why a recovery request has no result.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum CallError {
    /// The network has found no process at the address.
    #[error("{0}")]
    Unreached(String),
    /// The name lookup or the local operating system has failed, so the address was never tried.
    #[error("{0}")]
    NotSent(String),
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

impl From<Unreached> for CallError {
    fn from(unreached: Unreached) -> Self {
        if matches!(&unreached, Unreached::Connect { error, .. } if is_from_network(error)) {
            Self::Unreached(unreached.to_string())
        } else {
            Self::NotSent(unreached.to_string())
        }
    }
}

/// True for the errors that a lost process or machine causes, unlike a local policy or a lack of file descriptors.
fn is_from_network(error: &io::Error) -> bool {
    error.kind() == io::ErrorKind::TimedOut
        || matches!(
            Errno::from_io_error(error),
            Some(Errno::CONNREFUSED | Errno::HOSTUNREACH | Errno::HOSTDOWN | Errno::NETUNREACH)
        )
}

/// The way to a peer port.
#[derive(Clone, Debug)]
pub(crate) struct Route {
    /// The advertised address, for which the member's certificate is valid.
    pub(crate) address: String,
    /// Where the member on this machine listens, in case its advertised address does not lead back here.
    pub(crate) fallback: Option<String>,
}

impl Route {
    async fn connect(&self, limit: Duration) -> Result<TcpStream, CallError> {
        let Some(fallback) = &self.fallback else {
            return connect(&self.address, limit).await;
        };
        // A third of the time remains for the request.
        let limit = limit / 3;
        match connect(&self.address, limit).await {
            Ok(socket) => Ok(socket),
            Err(error) => connect(fallback, limit).await.or(Err(error)),
        }
    }
}

async fn connect(address: &str, limit: Duration) -> Result<TcpStream, CallError> {
    let hosts = Hosts::default();
    match timeout(limit, hosts.connect(address, limit)).await {
        Ok(connected) => Ok(connected?),
        Err(_elapsed) if hosts.is_resolving(address) => {
            let host = host_of(address).to_owned();
            Err(Unreached::SlowLookup { host }.into())
        }
        Err(_elapsed) => Err(CallError::Unreached(format!("timed out connecting to {address}"))),
    }
}

/// Sends `request`, and waits at most `limit` for the response, which is never [`Response::Refused`].
pub(crate) async fn call(
    address: &str,
    security: Option<&Security>,
    request: &Request,
    limit: Duration,
) -> Result<Response, CallError> {
    let route = Route {
        address: address.to_owned(),
        fallback: None,
    };
    call_by(&route, security, request, limit).await
}

/// Like [`call`], for a member that may be on this machine.
pub(crate) async fn call_by(
    route: &Route,
    security: Option<&Security>,
    request: &Request,
    limit: Duration,
) -> Result<Response, CallError> {
    let deadline = Instant::now() + limit;
    let socket = route.connect(limit).await?;
    let exchange = async {
        let mut connection = Connection::outgoing(socket, &route.address, security).await?;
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
