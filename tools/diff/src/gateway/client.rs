//! An HTTP/1.1 client that opens a connection for each request.

use std::net::SocketAddr;

use anyhow::{Context, Result};
use bytes::Bytes;
use http_body_util::{BodyExt, Full};
use hyper_util::rt::TokioIo;
use tokio::net::TcpStream;

use super::Request;
use super::answer::Answer;
use crate::subject::TIMEOUT;

/// Sends a request with this token and body, in which all symbols are replaced, and reads the whole answer.
pub(super) async fn send(
    server: SocketAddr,
    request: &Request,
    token: Option<String>,
    body: &str,
) -> Result<Answer> {
    let mut head = http::Request::builder()
        .method(request.method)
        .uri(request.sent_path())
        .header("host", server.to_string())
        .header("content-type", "application/json");
    if let Some(token) = token {
        head = head.header("authorization", token);
    }
    let sent = head.body(Full::from(body.to_owned()))?;
    let described = format!("{sent:?}");
    match tokio::time::timeout(TIMEOUT, exchange(server, sent)).await {
        Ok(Err(error)) if is_cut(&error) => Ok(Answer::new(0, "", CLOSED.as_bytes())),
        Ok(answer) => answer.context(described),
        Err(_) => Ok(Answer::new(0, "", UNANSWERED.as_bytes())),
    }
}

async fn exchange(server: SocketAddr, request: http::Request<Full<Bytes>>) -> Result<Answer> {
    let stream = TcpStream::connect(server).await?;
    let (mut sender, connection) = hyper::client::conn::http1::handshake(TokioIo::new(stream)).await?;
    // This task ends with the connection. Its errors also reach the request.
    tokio::spawn(connection);
    let (head, body) = sender.send_request(request).await?.into_parts();
    let content_type = head.headers.get("content-type");
    let content_type = content_type.and_then(|it| it.to_str().ok()).unwrap_or_default();
    let body = body.collect().await?.to_bytes();
    Ok(Answer::new(head.status.as_u16(), content_type, &body))
}

/// True if the server has closed the connection instead of answering.
fn is_cut(error: &anyhow::Error) -> bool {
    let error = error.downcast_ref::<hyper::Error>();
    error.is_some_and(hyper::Error::is_incomplete_message)
}

/// The body if the server closed the connection instead of answering.
pub(super) const CLOSED: &str = "the connection was closed";
/// The body if the connection stayed open without an answer.
pub(super) const UNANSWERED: &str = "no answer came";
