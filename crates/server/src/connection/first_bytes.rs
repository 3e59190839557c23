//! The first bytes of a connection: detection of the HTTP version, within a deadline.
//!
//! The HTTP library has no timeout until it knows the version of HTTP: it waits for ever for the first byte,
//! or for the rest of the HTTP/2 preface (RFC 9113, section 3.4). Meanwhile such a connection would use up
//! the limit of its address.
//!
//! - The deadline applies until the version is known. After that the version's own rules apply: a deadline
//!   for request headers over HTTP/1.1, pings over HTTP/2.
//! - An HTTP/2 connection may be idle for as long as it answers pings.
//! - A connection that waits until the member is ready gets no byte from the server. gRPC clients treat it
//!   like a server that is not up yet, and try another. A client that requests a page does not wait.

use std::io;
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncReadExt};

use crate::connection::first_request::FirstRequest;
use crate::routing::read_filter::PREFACE;

/// The bytes that a client has sent so far.
#[derive(Debug)]
pub(crate) struct FirstBytes(Vec<u8>);

impl FirstBytes {
    /// Reads until the HTTP version of the client is known.
    ///
    /// # Errors
    /// If the version is not known within `timeout`, or the connection breaks.
    pub(crate) async fn read(
        stream: &mut (impl AsyncRead + Unpin),
        timeout: Duration,
    ) -> io::Result<FirstBytes> {
        let mut bytes = Vec::with_capacity(FIRST_READ);
        let known = async {
            while bytes.len() < PREFACE.len() && PREFACE.starts_with(&bytes) {
                if stream.read_buf(&mut bytes).await? == 0 {
                    // The HTTP library notices the end of the connection itself.
                    break;
                }
            }
            Ok(())
        };
        let in_time = tokio::time::timeout(timeout, known).await;
        in_time.unwrap_or_else(|_elapsed| Err(io::Error::new(io::ErrorKind::TimedOut, SILENT)))?;
        Ok(FirstBytes(bytes))
    }

    /// True if the client speaks HTTP/2.
    pub(crate) fn is_http2(&self) -> bool {
        self.0.starts_with(PREFACE)
    }

    /// Keeps reading while an HTTP/2 client has to wait, which is how a closed connection is noticed. Returns
    /// when the client turns out to have requested a page, for which nobody has to wait.
    ///
    /// # Errors
    /// If the connection is closed or broken, or the client has sent more than the server buffers.
    pub(crate) async fn hold(&mut self, stream: &mut (impl AsyncRead + Unpin)) -> io::Result<()> {
        let mut first = FirstRequest::after(PREFACE.len());
        while !first.is_for_page(&self.0) {
            if self.0.len() >= MAX_HELD {
                return Err(io::Error::new(io::ErrorKind::OutOfMemory, TOO_MUCH));
            }
            if stream.read_buf(&mut self.0).await? == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
        }
        Ok(())
    }

    /// The bytes read so far.
    pub(crate) fn into_bytes(self) -> Vec<u8> {
        self.0
    }
}

const FIRST_READ: usize = 1024;
/// Before a client knows the server's limits it may send 64 KiB of bodies (RFC 9113, section 6.9.2), and
/// headers.
const MAX_HELD: usize = 256 << 10;
const SILENT: &str = "timed out waiting for the client's first request";
const TOO_MUCH: &str = "client sent too much data before the member was ready to serve requests";

#[cfg(test)]
mod tests {
    use tokio::io::AsyncWriteExt;

    use super::*;

    const SHORT: Duration = Duration::from_millis(10);

    /// Reads the beginning of a connection on which the client sends these bytes one by one, and then
    /// nothing.
    async fn beginning(sent: &[u8]) -> io::Result<FirstBytes> {
        let (mut client, mut server) = tokio::io::duplex(1);
        let sent = sent.to_vec();
        let open = tokio::spawn(async move {
            // Writing fails once the other end has read enough and closed the connection.
            let _ = client.write_all(&sent).await;
            std::future::pending::<()>().await;
        });
        let beginning = FirstBytes::read(&mut server, SHORT).await;
        open.abort();
        beginning
    }

    #[tokio::test(start_paused = true)]
    async fn whoever_does_not_say_what_it_speaks_is_cut() {
        for length in [0, 1, 5, PREFACE.len() - 1] {
            let error = beginning(&PREFACE[..length]).await.unwrap_err();
            assert_eq!(error.kind(), io::ErrorKind::TimedOut, "{length}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn what_a_client_speaks_is_known_as_soon_as_it_can_be() {
        for (sent, read, is_http2) in [
            (&PREFACE[..], &PREFACE[..], true),
            (b"GET /", b"G", false),
            (b"PRI *x", b"PRI *x", false),
        ] {
            let beginning = beginning(sent).await.unwrap();
            assert_eq!(beginning.is_http2(), is_http2, "{sent:?}");
            assert_eq!(beginning.into_bytes(), read);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn whoever_waits_is_read_on_and_missed_when_it_goes() {
        let (mut client, mut server) = tokio::io::duplex(100);
        client.write_all(PREFACE).await.unwrap();
        let mut beginning = FirstBytes::read(&mut server, SHORT).await.unwrap();
        client.write_all(b"more").await.unwrap();
        let waiting = tokio::time::timeout(2 * SHORT, beginning.hold(&mut server)).await;
        assert!(waiting.is_err(), "{waiting:?}");
        client.write_all(b" of it").await.unwrap();
        drop(client);
        let gone = beginning.hold(&mut server).await.unwrap_err();
        assert_eq!(gone.kind(), io::ErrorKind::UnexpectedEof);
        assert_eq!(beginning.into_bytes(), [&PREFACE[..], b"more of it"].concat());
    }

    #[tokio::test(start_paused = true)]
    async fn whoever_waits_may_send_so_much() {
        let mut endless = tokio::io::repeat(b'x');
        let error = FirstBytes(PREFACE.to_vec()).hold(&mut endless).await.unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::OutOfMemory);
    }
}
