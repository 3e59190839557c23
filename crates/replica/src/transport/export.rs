//! Sending a listed snapshot to a peer that knows no lists.
//!
//! An offer names the number of chunks, so the machine exports twice: once to count, and once to send. No copy of the
//! state is kept, on the disk or in memory. Each chunk of the second run is compared with the first.

use std::hash::{DefaultHasher, Hash, Hasher};
use std::io;
use std::sync::Arc;

use bytes::Bytes;
use tokio::sync::mpsc;

use super::connection::{Connection, ConnectionError};
use crate::codec::Frame;
use crate::codec::frame::SnapshotOffer;
use crate::storage::Outgoing;

/// The result of the first run.
pub(super) struct Export {
    hashes: Vec<u64>,
}

impl Export {
    pub(super) async fn count(outgoing: &Arc<Outgoing>) -> Result<Self, ConnectionError> {
        let (mut run, mut hashes) = (Run::begin(outgoing), Vec::new());
        while let Some((_, hash)) = run.next().await? {
            hashes.push(hash);
        }
        Ok(Self { hashes })
    }

    /// The offer of these chunks. The peer combines them with no others.
    pub(super) fn offer(&self, listed: &SnapshotOffer) -> SnapshotOffer {
        SnapshotOffer {
            announcement: listed.announcement.clone(),
            chunks: u32::try_from(self.hashes.len()).unwrap_or(u32::MAX),
            life: listed.life ^ hash_of(&self.hashes),
        }
    }

    /// Sends the chunks from the number `first` on.
    pub(super) async fn send(
        &self,
        connection: &mut Connection,
        outgoing: &Arc<Outgoing>,
        first: u32,
    ) -> Result<(), ConnectionError> {
        let mut run = Run::begin(outgoing);
        for (number, expected) in (0..).zip(&self.hashes) {
            let chunk = run.next().await?.filter(|(_, hash)| hash == expected);
            let (data, _) =
                chunk.ok_or_else(|| io::Error::other("two exports of the same snapshot differ"))?;
            if number >= first {
                connection.write(&Frame::SnapshotChunk { number, data }).await?;
            }
        }
        Ok(())
    }
}

/// One export on a thread that may block. It ends when this is dropped.
struct Run(mpsc::Receiver<io::Result<Option<(Bytes, u64)>>>);

impl Run {
    fn begin(outgoing: &Arc<Outgoing>) -> Self {
        let (sender, receiver) = mpsc::channel(2);
        let outgoing = Arc::clone(outgoing);
        tokio::task::spawn_blocking(move || {
            let ended = outgoing.export(&mut |chunk| {
                let hash = hash_of(&chunk);
                sender
                    .blocking_send(Ok(Some((chunk, hash))))
                    .map_err(|_closed| io::ErrorKind::BrokenPipe.into())
            });
            // The transfer may have ended already.
            let _ = sender.blocking_send(ended.map(|()| None));
        });
        Self(receiver)
    }

    async fn next(&mut self) -> Result<Option<(Bytes, u64)>, ConnectionError> {
        // The end is a message of its own, so that half an export is never taken for a whole one.
        let next = self
            .0
            .recv()
            .await
            .ok_or_else(|| io::Error::other("the machine's export panicked"))?;
        next.map_err(|error| match error.kind() {
            io::ErrorKind::Unsupported => ConnectionError::Io(error),
            _ => ConnectionError::SnapshotDamaged(error),
        })
    }
}

fn hash_of(value: &impl Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    value.hash(&mut hasher);
    hasher.finish()
}
