//! Writes the file of a backup, and takes its state from a running node.

use std::fs::{self, File, OpenOptions};
use std::io::{self, BufWriter};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use bytes::Bytes;
use quorate_raft::{EntryId, Index};
use quorate_segments::{Position, Segments};
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout_at};

use super::file::{Block, Header, Writer};
use super::{Backup, BackupError};
use crate::driver::{DriverInput, Failure};
use crate::error::ReadError;
use crate::machine::Machine;
use crate::replica::{Replica, Retry};
use crate::storage::{Outgoing, StorageError};
use crate::threads::Read;

impl<M: Machine> Replica<M> {
    /// Saves a backup to `file` that includes every command acknowledged before this call. You can back up
    /// any member except a witness, and the member continues to serve requests during the backup.
    ///
    /// The node takes a snapshot and copies it to the file. An existing file is replaced only after the new
    /// backup is complete and synced to disk. Use [`Config::restore`](crate::Config::restore) to create a new
    /// cluster from the backup.
    ///
    /// # Errors
    /// Returns an error if a quorum cannot be reached before the request times out, or if the snapshot or
    /// backup file cannot be written.
    pub async fn backup(&self, file: impl AsRef<Path>) -> Result<Backup, BackupError> {
        let path = file.as_ref().to_owned();
        let index = self.read_index().await.map_err(BackupError::NotCurrent)?;
        let (last, snapshot) = self.snapshot_from(index).await?;
        let cluster = self.shared.cluster;
        let kind = self.shared.kind.clone();
        let copy = move || {
            let header = Header {
                cluster,
                last,
                last_position: snapshot.segments().map(Segments::last),
                kind,
            };
            let chunks = (0..snapshot.chunks()).map(|number| snapshot.chunk(number));
            write(&path, header, snapshot.segments(), chunks, &failed)
        };
        match tokio::task::spawn_blocking(copy).await {
            Ok(saved) => saved,
            Err(error) => Err(BackupError::Snapshot(error.to_string())),
        }
    }

    /// An index up to which the log has every command that was acknowledged before this call.
    #[doc(hidden)]
    pub async fn read_index(&self) -> Result<Index, ReadError> {
        let deadline = Instant::now() + self.shared.request_timeout;
        let mut retry = Retry::new(self, deadline);
        loop {
            let (caller, index) = oneshot::channel();
            self.shared.inbox.submit(DriverInput::Read {
                reader: Read::Index(caller),
                consistency: quorate_raft::Consistency::Linearizable,
            });
            let index = timeout_at(deadline, index)
                .await
                .map_err(|_elapsed| ReadError::TimedOut)?;
            match index.unwrap_or(Err(Failure::Stopped)) {
                Ok(index) => return Ok(index),
                Err(failure) => self.wait_to_read_again(failure, &mut retry).await?,
            }
        }
    }

    /// Waits until the node has a snapshot that reaches `index`, and opens it. That keeps it on the disk.
    async fn snapshot_from(&self, index: Index) -> Result<(EntryId, Outgoing), BackupError> {
        let stopped = |stopped| BackupError::NotCurrent(ReadError::Stopped(stopped));
        let (mut begun, mut applied) = (0, (Index::ZERO, Instant::now()));
        loop {
            let status = self.status().await.map_err(stopped)?;
            if status.snapshot.index >= index {
                let snapshots = self.shared.snapshots();
                let id = status.snapshot;
                match tokio::task::spawn_blocking(move || snapshots.send(id))
                    .await
                    .map_err(|error| failed(&error))?
                {
                    // A newer snapshot has replaced this one, or is about to.
                    Err(StorageError::NoSnapshot { .. } | StorageError::NoCopy { .. }) => {}
                    opened => return Ok((id, opened.map_err(|error| failed(&error))?)),
                }
            }
            // A snapshot can begin only when the last one has ended.
            if begun > MAX_SNAPSHOTS {
                let why = "all snapshot attempts were aborted; check the node's logs and health status for \
                    the cause, such as a full disk";
                return Err(BackupError::Snapshot(why.to_owned()));
            }
            if status.applied_index >= index {
                begun += u32::from(self.trigger_snapshot().await.map_err(stopped)?.is_some());
            } else if status.applied_index > applied.0 {
                applied = (status.applied_index, Instant::now());
            } else if applied.1.elapsed() > self.shared.request_timeout {
                return Err(BackupError::NotCurrent(ReadError::TimedOut));
            }
            let mut later = self.watch_status();
            let saved = later.wait_for(|later| later.snapshot.index > status.snapshot.index);
            let _ = tokio::time::timeout(LOOK_EVERY, saved).await;
        }
    }
}

fn failed(error: &dyn std::fmt::Display) -> BackupError {
    BackupError::Snapshot(error.to_string())
}

/// Writes a state to `path`. `unreadable` makes the error for a part of the state that cannot be read.
pub(super) fn write(
    path: &Path,
    header: Header,
    segments: Option<&Segments>,
    chunks: impl Iterator<Item = io::Result<Bytes>>,
    unreadable: &dyn Fn(&dyn std::fmt::Display) -> BackupError,
) -> Result<Backup, BackupError> {
    let failed = |error| BackupError::file(path, error);
    let records = segments.map(|segments| segments.from(Position::START));
    let records = records.transpose().map_err(|error| unreadable(&error))?;
    let unfinished = Unfinished::beside(path).map_err(failed)?;
    let mut writer = Writer::begin(BufWriter::new(&unfinished.file), &header).map_err(failed)?;
    for (position, record) in records.into_iter().flatten() {
        let record = record.map_err(|error| unreadable(&error))?;
        writer.write(&Block::Record(position, record)).map_err(failed)?;
    }
    for chunk in chunks {
        let chunk = chunk.map_err(|error| unreadable(&error))?;
        writer.write(&Block::Chunk(chunk)).map_err(failed)?;
    }
    let bytes = writer.finish().map_err(failed)?;
    unfinished.rename(path).map_err(failed)?;
    Ok(Backup::of(header, bytes))
}

/// A file under a temporary name, which is removed when this is dropped.
struct Unfinished {
    file: File,
    path: PathBuf,
}

impl Unfinished {
    fn beside(path: &Path) -> io::Result<Self> {
        // A rename would replace a device or a pipe with the backup.
        if fs::metadata(path).is_ok_and(|found| !found.is_file()) {
            return Err(io::Error::other(
                "not a regular file; specify a file path for the backup",
            ));
        }
        let random = getrandom::u32().map_err(io::Error::other)?;
        let path = path.with_added_extension(format!("{random:08x}.tmp"));
        let file = OpenOptions::new()
            .write(true)
            .create_new(true)
            .mode(0o600)
            .open(&path)?;
        Ok(Self { file, path })
    }

    fn rename(self, to: &Path) -> io::Result<()> {
        self.file.sync_all()?;
        fs::rename(&self.path, to)?;
        let directory = to.parent().filter(|parent| !parent.as_os_str().is_empty());
        File::open(directory.unwrap_or(Path::new(".")))?.sync_all()
    }
}

impl Drop for Unfinished {
    fn drop(&mut self) {
        // After the rename there is nothing to remove.
        let _ = fs::remove_file(&self.path);
    }
}

/// The number of abandoned snapshots that a backup tolerates before it fails.
const MAX_SNAPSHOTS: u32 = 3;
const LOOK_EVERY: Duration = Duration::from_millis(100);
