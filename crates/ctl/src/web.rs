//! Fetches a page, such as `/metrics`, with HTTP/1.1 over an open connection. The caller sets the time limit.

use crate::endpoint::Socket;
use anyhow::anyhow;
use bytes::Bytes;
use http::header::{CONNECTION, HOST};
use http::{Request, Response};
use http_body_util::{BodyExt, Empty, Limited};
use hyper::client::conn::http1;
use hyper_util::rt::TokioIo;

/// The error for a server that answers a plaintext request with a TLS alert.
#[derive(Debug, thiserror::Error)]
#[error("the server requires TLS")]
pub(crate) struct RequiresTls;

/// Sends a GET request, and returns the response whatever its status is.
pub(crate) async fn get(
    stream: impl Socket,
    authority: &str,
    path: &str,
) -> anyhow::Result<Response<String>> {
    let request = Request::get(path)
        .header(HOST, authority)
        .header(CONNECTION, "close")
        .body(Empty::<Bytes>::new())?;
    let (mut sender, mut connection) = http1::handshake(TokioIo::new(stream)).await?;
    let exchange = async move {
        let (head, body) = sender.send_request(request).await?.into_parts();
        let body = Limited::new(body, MAX_PAGE_BYTES).collect().await;
        let body = body.map_err(|error| anyhow!("cannot read {path}: {error}"))?;
        let text = String::from_utf8_lossy(&body.to_bytes()).into_owned();
        anyhow::Ok(Response::from_parts(head, text))
    };
    // The connection ends with the exchange, which also receives its errors.
    let transfer = async move {
        let _ = (&mut connection).await;
        connection.into_parts().read_buf
    };
    let (response, unparsed) = tokio::join!(biased; exchange, transfer);
    if response.is_err() && unparsed.starts_with(TLS_ALERT) {
        return Err(RequiresTls.into());
    }
    response
}

/// Formats a response as its status line, its headers, an empty line and its decoded body.
pub(crate) fn with_head(response: &Response<String>) -> String {
    let mut text = format!("{:?} {}\r\n", response.version(), response.status());
    for (name, value) in response.headers() {
        text += &format!("{name}: {}\r\n", String::from_utf8_lossy(value.as_bytes()));
    }
    text + "\r\n" + response.body()
}

/// The record type and the major version with which a TLS alert starts.
const TLS_ALERT: &[u8] = &[21, 3];
const MAX_PAGE_BYTES: usize = 16 << 20;

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::io::{AsyncReadExt, AsyncWriteExt, duplex};

    async fn get_from_server_that_sends(answer: &[u8]) -> anyhow::Result<Response<String>> {
        let (client, mut server) = duplex(4096);
        let serve = async move {
            server.read_u8().await.unwrap();
            server.write_all(answer).await.unwrap();
        };
        tokio::join!(get(client, "member", "/"), serve).0
    }

    #[tokio::test]
    async fn chunked_body_is_decoded() {
        let head = "HTTP/1.1 200 OK\r\ntransfer-encoding: chunked\r\n\r\n";
        let answer = format!("{head}1\r\no\r\n1\r\nk\r\n0\r\n\r\n");
        let response = get_from_server_that_sends(answer.as_bytes()).await.unwrap();
        assert_eq!(with_head(&response), format!("{head}ok"));
    }

    #[tokio::test]
    async fn incomplete_response_is_an_error() {
        for answer in [
            "",
            "SSH-2.0\r\n",
            "HTTP/1.1 200 OK\r\ncontent-length: 9\r\n\r\nok",
        ] {
            let error = get_from_server_that_sends(answer.as_bytes()).await.unwrap_err();
            assert!(!error.is::<RequiresTls>(), "{answer}");
        }
    }

    #[tokio::test]
    async fn tls_alert_is_recognized() {
        let response = get_from_server_that_sends(&[21, 3, 3, 0, 2, 2, 50]).await;
        assert!(response.unwrap_err().is::<RequiresTls>());
    }
}
