//! A relay in front of a node. It counts the parts of snapshots, and breaks transfers.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use bytes::BytesMut;
use quorate_node::codec::{Frame, frame};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};

#[derive(Default)]
pub(crate) struct Relay {
    /// A connection is closed after this many parts of a snapshot. 0: never.
    pub(crate) breaks_after: AtomicUsize,
    pub(crate) breaks: AtomicUsize,
    pub(crate) fetched_bytes: AtomicUsize,
}

impl Relay {
    /// Returns the relay with its address. It ends with the test's runtime.
    pub(crate) async fn start(target: std::net::SocketAddr) -> (Arc<Self>, String) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let (relay, address) = (
            Arc::new(Self::default()),
            listener.local_addr().unwrap().to_string(),
        );
        let shared = Arc::clone(&relay);
        tokio::spawn(async move {
            while let Ok((dialer, _)) = listener.accept().await {
                let relay = Arc::clone(&shared);
                tokio::spawn(async move { relay.carry(dialer, TcpStream::connect(target).await?).await });
            }
        });
        (relay, address)
    }

    async fn carry(&self, mut dialer: TcpStream, mut node: TcpStream) -> std::io::Result<()> {
        dialer.set_nodelay(true).and(node.set_nodelay(true))?;
        let ((mut from_dialer, mut to_dialer), (mut from_node, mut to_node)) = (dialer.split(), node.split());
        let forth = async {
            let (mut inbound, mut outbound, mut parts) = (BytesMut::new(), BytesMut::new(), 0);
            while from_dialer.read_buf(&mut inbound).await? > 0 {
                while let Some(frame) = frame::decode(&mut inbound, frame::MAX_BODY_BYTES).unwrap() {
                    parts += usize::from(self.note(&frame));
                    frame::encode(&frame, &mut outbound);
                    to_node.write_all_buf(&mut outbound).await?;
                    if parts > 0 && parts == self.breaks_after.load(Relaxed) {
                        self.breaks.fetch_add(1, Relaxed);
                        return Ok(());
                    }
                }
            }
            Ok(())
        };
        tokio::select! {
            ended = forth => ended,
            ended = tokio::io::copy(&mut from_node, &mut to_dialer) => ended.map(drop),
        }
    }

    /// Returns true for a part of a snapshot.
    fn note(&self, frame: &Frame) -> bool {
        if let Frame::Fetched(parts) = frame {
            self.fetched_bytes
                .fetch_add(parts.iter().map(bytes::Bytes::len).sum(), Relaxed);
        }
        matches!(frame, Frame::Fetched(_) | Frame::SnapshotChunk { .. })
    }
}
