//! An HTTP/1.1 client that opens a connection for each request.

use std::time::Duration;

use anyhow::{Context, Result};
use bytes::Bytes;
use http_body_util::{BodyExt, Full};
use hyper_util::rt::TokioIo;
use tokio::net::TcpStream;

/// The client of one server.
pub(super) struct Client {
    authority: String,
}

/// A request in which all symbols are replaced.
#[derive(Debug)]
pub(super) struct HttpRequest<'a> {
    pub(super) method: &'a str,
    pub(super) path: &'a str,
    pub(super) token: Option<String>,
    pub(super) body: String,
}

/// An answer as it came.
pub(super) struct Raw {
    /// 0 if no answer came.
    pub(super) status: u16,
    pub(super) content_type: String,
    pub(super) body: Bytes,
}

impl Raw {
    fn none(reason: &'static str) -> Raw {
        Raw {
            status: 0,
            content_type: String::new(),
            body: Bytes::from_static(reason.as_bytes()),
        }
    }
}

impl Client {
    /// A client of the server at `http://host:port`.
    pub(super) fn new(endpoint: &str) -> Result<Client> {
        let authority = endpoint.strip_prefix("http://").context("not an http:// URL")?;
        Ok(Client {
            authority: authority.to_owned(),
        })
    }

    /// Sends a request and reads the whole answer.
    pub(super) async fn send(&self, question: &HttpRequest<'_>) -> Result<Raw> {
        match tokio::time::timeout(TIMEOUT, self.exchange(question)).await {
            Ok(Err(error)) if is_cut(&error) => Ok(Raw::none(CLOSED)),
            Ok(raw) => raw.with_context(|| format!("{question:?}")),
            Err(_) => Ok(Raw::none(UNANSWERED)),
        }
    }

    async fn exchange(&self, question: &HttpRequest<'_>) -> Result<Raw> {
        let stream = TcpStream::connect(&self.authority).await?;
        let (mut sender, connection) = hyper::client::conn::http1::handshake(TokioIo::new(stream)).await?;
        // This task ends with the connection. Its errors also reach the request.
        tokio::spawn(connection);
        let mut request = http::Request::builder()
            .method(question.method)
            .uri(question.path)
            .header("host", &self.authority)
            .header("content-type", "application/json");
        if let Some(token) = &question.token {
            request = request.header("authorization", token);
        }
        let body = Full::new(Bytes::copy_from_slice(question.body.as_bytes()));
        let response = sender.send_request(request.body(body)?).await?;
        let content_type = response.headers().get("content-type");
        Ok(Raw {
            status: response.status().as_u16(),
            content_type: content_type
                .and_then(|value| value.to_str().ok())
                .unwrap_or_default()
                .to_owned(),
            body: response.into_body().collect().await?.to_bytes(),
        })
    }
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

/// The longest time to wait for an answer.
const TIMEOUT: Duration = Duration::from_secs(15);
