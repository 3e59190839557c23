//! Support for clients that send an invalid `:authority`.
//!
//! By RFC 9113 (section 8.3.1), `:authority` is a host and a port, but Go's gRPC clients send whatever their
//! resolver was given. etcd's client 3.5.0 sends `#initially=[127.0.0.1:2379]`, and Debian's etcdctl 3.4 with
//! `--cluster` sends `http://127.0.0.1:2379`. etcd ignores the value. Our HTTP/2 library resets such a stream
//! with PROTOCOL_ERROR and has no setting against that, so invalid values are overwritten before the library
//! reads them.
//!
//! - If the first request of a connection has a valid authority, the rest of the connection is not inspected.
//! - The replacement has the same length in bytes. Client and server each keep a table of earlier headers
//!   (RFC 7541, section 2.3.2) that is limited in bytes, so with equal lengths both tables drop the same
//!   entries.
//! - Nothing else is changed. Bytes that cannot be parsed are passed on, and the HTTP library reports the
//!   error.

mod frames;
#[cfg(feature = "fuzzing")]
pub(crate) mod fuzzing;
mod header_block;

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use tokio::io::{AsyncRead, ReadBuf};

use crate::routing::read_filter::ReadFilter;
use frames::Frames;
pub(super) use frames::{FRAME_HEADER, HEADERS, block_of, payload_length};
pub(super) use header_block::method_is_post;

/// A filter that replaces invalid `:authority` headers on one connection.
pub(crate) struct AuthorityFilter {
    /// The parser; `None` once the connection needs no further inspection.
    frames: Option<Frames>,
    /// Filtered bytes that have not been passed on yet.
    ready: Vec<u8>,
    handed_on: usize,
}

impl AuthorityFilter {
    /// Creates the filter for a connection from which these bytes have already been read.
    pub(crate) fn after(read: &[u8]) -> AuthorityFilter {
        let mut reader = AuthorityFilter {
            frames: Some(Frames::default()),
            ready: Vec::new(),
            handed_on: 0,
        };
        // An empty slice would mean that the connection has ended.
        if !read.is_empty() {
            reader.take(read);
        }
        reader
    }

    /// Filters bytes from the connection. An empty slice marks its end.
    fn take(&mut self, read: &[u8]) {
        let Some(frames) = &mut self.frames else {
            return self.ready.extend_from_slice(read);
        };
        frames.push(read, &mut self.ready);
        if read.is_empty() || frames.are_proper() {
            frames.give_up(&mut self.ready);
            self.frames = None;
        }
    }

    /// Copies filtered bytes into `buffer`. Returns false if there are none.
    fn hand_on(&mut self, buffer: &mut ReadBuf<'_>) -> bool {
        let rest = &self.ready[self.handed_on..];
        if rest.is_empty() {
            return false;
        }
        let count = rest.len().min(buffer.remaining());
        buffer.put_slice(&rest[..count]);
        self.handed_on += count;
        if self.handed_on == self.ready.len() {
            self.ready.clear();
            self.handed_on = 0;
        }
        true
    }
}

impl ReadFilter for AuthorityFilter {
    fn poll_read(
        &mut self,
        mut inner: Pin<&mut impl AsyncRead>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        loop {
            if self.hand_on(buffer) {
                return Poll::Ready(Ok(()));
            }
            // After a valid first request, bytes are no longer copied.
            if self.frames.is_none() {
                return inner.poll_read(context, buffer);
            }
            let mut space = [0; READ_SIZE];
            let mut read = ReadBuf::new(&mut space);
            ready!(inner.as_mut().poll_read(context, &mut read))?;
            self.take(read.filled());
        }
    }
}

const READ_SIZE: usize = 4096;

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    use super::frames::testing::frame;
    use super::header_block::testing::{get, plain};
    use super::*;
    use crate::routing::read_filter::{FilteredStream, PREFACE};

    /// The output of the filter for a client that sends `sent` in pieces of `size` bytes.
    async fn passed(sent: &[u8], size: usize) -> Vec<u8> {
        let (mut client, server) = tokio::io::duplex(size);
        let sent = sent.to_vec();
        let sending = tokio::spawn(async move {
            client.write_all(&sent).await.unwrap();
        });
        let mut got = Vec::new();
        FilteredStream::new(AuthorityFilter::after(&[]), server)
            .read_to_end(&mut got)
            .await
            .unwrap();
        sending.await.unwrap();
        got
    }

    fn connection(blocks: &[Vec<u8>]) -> Vec<u8> {
        let mut bytes = PREFACE.to_vec();
        bytes.extend(frame(4, 0, 0, &[]));
        for (block, stream) in blocks.iter().zip((1..).step_by(2)) {
            bytes.extend(frame(1, 4, stream, block));
            bytes.extend(frame(0, 1, stream, b"\0\0\0\0\x03abc"));
        }
        bytes
    }

    #[tokio::test]
    async fn in_pieces_of_any_size_the_same_arrives() {
        let improper = [get(&plain("#initially=[a:1]")), get(&plain("http://b:2"))];
        let mended = [get(&plain("-initially--a-1-")), get(&plain("http---b-2"))];
        for size in [1, 2, 3, 10, 31, 1000] {
            let got = passed(&connection(&improper), size).await;
            assert_eq!(got, connection(&mended), "in pieces of {size}");
        }
    }

    #[tokio::test]
    async fn after_a_proper_first_request_nothing_is_looked_at() {
        let sent = connection(&[get(&plain("a:1")), get(&plain("http://b:2"))]);
        for size in [1, 7, 1000] {
            assert_eq!(passed(&sent, size).await, sent, "in pieces of {size}");
        }
    }

    #[tokio::test]
    async fn what_is_not_http_2_or_ends_early_goes_on_as_it_came() {
        let whole = connection(&[get(&plain("http://b:2"))]);
        let head = PREFACE.len() + 9 + 9;
        for cut in [0, 1, 23, 24, 30, 33, 40, head, head + 5] {
            assert_eq!(passed(&whole[..cut], 8).await, &whole[..cut], "cut at {cut}");
        }
        let get = b"GET /health HTTP/1.1\r\nhost: http://b:2\r\n\r\n";
        assert_eq!(passed(get, 8).await, get);
    }
}
