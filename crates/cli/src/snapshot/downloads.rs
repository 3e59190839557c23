//! Stores and reads the snapshots that the replicator of a live migration fetches.
//!
//! The files have no name, so not even a crash leaves one behind.

use futures::future::LocalBoxFuture;
use quorate_ctl::endpoint::reason;
use quorate_etcd_api::etcdserverpb::SnapshotResponse;
use quorate_kv::{BackupHead, Version};
use quorate_replicator::{Snapshot, SnapshotStore};
use quorate_server::{Backup, HashCheck};
use std::fs::File;
use std::io::{self, Seek, Write};
use std::os::fd::AsRawFd;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::task::spawn_blocking;
use tokio::time::{Instant, sleep_until, timeout};
use tonic::Streaming;

/// A directory for downloaded snapshots.
#[derive(Clone)]
pub(crate) struct Downloads {
    directory: PathBuf,
    received_bytes: Arc<AtomicU64>,
}

/// The disk space and bandwidth for one download.
struct Budget {
    /// The volume must have space for this multiple of the snapshot's size.
    copies: u64,
    write_bytes: usize,
    /// The minimum time between two writes.
    write_interval: Duration,
}

impl Downloads {
    /// Uses a member's data directory.
    pub(crate) fn in_directory(directory: PathBuf) -> Downloads {
        Downloads {
            directory,
            received_bytes: Arc::default(),
        }
    }

    /// Receives and verifies a snapshot.
    async fn receive(&self, mut stream: Streaming<SnapshotResponse>, budget: Budget) -> io::Result<Backup> {
        let first = next_message(&mut stream)
            .await?
            .ok_or(io::ErrorKind::UnexpectedEof)?;
        let size = first.remaining_bytes.saturating_add(first.blob.len() as u64);
        let downloads = self.clone();
        let created = spawn_blocking(move || downloads.create(size.saturating_mul(budget.copies))).await?;
        let mut file = created.map_err(|error| self.cannot_store(&error))?;

        let mut buffer = first.blob.to_vec();
        let mut next_write = Instant::now();
        while let Some(message) = next_message(&mut stream).await? {
            buffer.extend_from_slice(&message.blob);
            self.received_bytes
                .fetch_add(message.blob.len() as u64, Ordering::Relaxed);
            if buffer.len() >= budget.write_bytes {
                sleep_until(next_write).await;
                next_write = Instant::now() + budget.write_interval;
                file = self.append(file, std::mem::take(&mut buffer)).await?;
            }
        }
        let mut file = self.append(file, buffer).await?;
        let verify = move || {
            file.rewind()?;
            let path = format!("/dev/fd/{}", file.as_raw_fd());
            Backup::open(path.as_ref(), HashCheck::Required).map_err(io::Error::other)
        };
        spawn_blocking(verify).await?
    }

    fn create(&self, bytes: u64) -> io::Result<File> {
        let file = tempfile::tempfile_in(&self.directory)?;
        let volume = rustix::fs::fstatvfs(&file)?;
        let free = volume.f_bavail.saturating_mul(volume.f_frsize);
        let needed = bytes.saturating_add(MEMBER_RESERVE_BYTES);
        // Some file systems report no size at all.
        if volume.f_blocks > 0 && free < needed {
            // The free space is not quoted, because a message that keeps changing would be logged each time.
            return Err(io::Error::other(format!(
                "it needs {} MiB of free space",
                needed.div_ceil(1 << 20)
            )));
        }
        Ok(file)
    }

    async fn append(&self, mut file: File, bytes: Vec<u8>) -> io::Result<File> {
        let write = move || {
            file.write_all(&bytes)?;
            // etcd may share the disk. Flushing gigabytes of dirty pages at once would delay the syncs of its log.
            file.sync_data().map(|()| file)
        };
        spawn_blocking(write)
            .await?
            .map_err(|error| self.cannot_store(&error))
    }

    fn cannot_store(&self, error: &io::Error) -> io::Error {
        io::Error::other(format!(
            "cannot store it in {}: {error}; free up space on that volume, or defragment etcd",
            self.directory.display(),
        ))
    }
}

impl SnapshotStore for Downloads {
    fn password_hashes(
        &self,
        stream: Streaming<SnapshotResponse>,
    ) -> LocalBoxFuture<'_, io::Result<Vec<(String, String)>>> {
        Box::pin(async {
            let backup = self.receive(stream, FOR_HASHES).await?;
            spawn_blocking(move || backup.password_hashes())
                .await?
                .map_err(io::Error::other)
        })
    }

    fn received_bytes(&self) -> u64 {
        self.received_bytes.load(Ordering::Relaxed)
    }

    fn download(
        &self,
        stream: Streaming<SnapshotResponse>,
    ) -> LocalBoxFuture<'_, io::Result<Arc<dyn Snapshot>>> {
        Box::pin(async {
            let backup = self.receive(stream, FOR_LOAD).await?;
            let read = move || backup.head().map(|head| Downloaded { backup, head });
            let downloaded = spawn_blocking(read).await?.map_err(io::Error::other)?;
            Ok(Arc::new(downloaded) as Arc<dyn Snapshot>)
        })
    }
}

struct Downloaded {
    backup: Backup,
    head: BackupHead,
}

impl Snapshot for Downloaded {
    fn head(&self) -> &BackupHead {
        &self.head
    }

    fn versions(&self) -> io::Result<Box<dyn Iterator<Item = io::Result<Version>> + '_>> {
        let versions = self.backup.versions().map_err(io::Error::other)?;
        Ok(Box::new(
            versions.map(|version| version.map_err(io::Error::other)),
        ))
    }
}

async fn next_message(stream: &mut Streaming<SnapshotResponse>) -> io::Result<Option<SnapshotResponse>> {
    let message = timeout(SILENCE_TIMEOUT, stream.message()).await?;
    message.map_err(|status| io::Error::other(reason(&status)))
}

/// A cutover may be waiting for the hashes, so this download is not throttled.
const FOR_HASHES: Budget = Budget {
    copies: 1,
    write_bytes: 4 << 20,
    write_interval: Duration::ZERO,
};
/// The member stores the contents on the same volume while the file exists. The rate is about 25 MB/s, because sending
/// a snapshot at full speed triples the latency of etcd's clients.
const FOR_LOAD: Budget = Budget {
    copies: 2,
    write_bytes: 256 << 10,
    write_interval: Duration::from_millis(10),
};
const MEMBER_RESERVE_BYTES: u64 = 256 << 20;
/// A Quorate member reads its whole state once before it sends the first byte.
const SILENCE_TIMEOUT: Duration = Duration::from_secs(120);
