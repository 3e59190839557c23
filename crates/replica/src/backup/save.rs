//! Writes the file of a backup, and takes its state from a running node.

use std::io::{self, BufWriter};
use std::path::Path;
use std::time::Duration;

use bytes::Bytes;
use quorate_node::driver::{DriverInput, Failure};
use quorate_node::storage::ancestry::Ancestry;
use quorate_raft::{EntryId, Index};
use quorate_segments::{Position, Segments};
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout_at};

use super::file::{Block, Header, Writer};
use super::{Backup, BackupError, Destination, Freshness, verify};
use crate::error::ReadError;
use crate::machine::Machine;
use crate::replica::{Replica, Retry};
use crate::storage::{Outgoing, StorageError};
use crate::threads::Read;

impl<M: Machine> Replica<M> {
    /// Saves a backup to `file` that includes every command acknowledged before this call. You can back up
    /// any member except a witness, and the member continues to serve requests during the backup.
    ///
    /// The node takes a snapshot and copies it to the file. An earlier backup of this cluster is replaced once
    /// the new backup is complete and synced to disk. Use [`Config::restore`](crate::Config::restore) to create a new
    /// cluster from the backup.
    ///
    /// # Errors
    /// Returns an error if a quorum cannot be reached before the request times out, if `file` has other
    /// contents or a newer backup, or if the snapshot or backup file cannot be written.
    pub async fn backup(&self, file: impl AsRef<Path>) -> Result<Backup, BackupError> {
        let path = file.as_ref().to_owned();
        let index = self.read_index().await.map_err(BackupError::NotCurrent)?;
        let (last, snapshot) = self.snapshot_from(index).await?;
        let cluster = self.shared.cluster;
        let kind = self.shared.kind.clone();
        let directory = self.shared.directory.clone();
        let copy = move || {
            // Without its ancestry, a recovered cluster merely refuses to replace the backups of its predecessor.
            let ancestry = directory.and_then(|directory| Ancestry::read(directory.as_ref()).ok());
            let file = BackupFile::create(&path, Freshness::Current, ancestry.unwrap_or_default())?;
            let header = Header {
                cluster,
                last,
                last_position: snapshot.segments().map(Segments::last),
                kind,
            };
            let chunks = (0..snapshot.chunks()).map(|number| snapshot.chunk(number));
            file.write(header, snapshot.segments(), chunks, &failed)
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

/// A backup file that has yet to be written.
pub(super) struct BackupFile {
    destination: Destination,
    /// The ancestry of the cluster that is backed up.
    ancestry: Ancestry,
}

impl BackupFile {
    pub(super) fn create(path: &Path, freshness: Freshness, ancestry: Ancestry) -> Result<Self, BackupError> {
        let describe = |existing: &Path| Some(verify(existing).ok()?.describe());
        Ok(Self {
            destination: Destination::create(path, freshness, describe)?,
            ancestry,
        })
    }

    /// Writes a state. `unreadable` makes the error for a part of the state that cannot be read.
    pub(super) fn write(
        self,
        header: Header,
        segments: Option<&Segments>,
        chunks: impl Iterator<Item = io::Result<Bytes>>,
        unreadable: &dyn Fn(&dyn std::fmt::Display) -> BackupError,
    ) -> Result<Backup, BackupError> {
        let failed = |error| BackupError::file(self.destination.temporary_path(), error);
        let records = segments.map(|segments| segments.from(Position::START));
        let records = records.transpose().map_err(|error| unreadable(&error))?;
        let mut writer = Writer::begin(BufWriter::new(self.destination.file()), &header).map_err(failed)?;
        for (position, record) in records.into_iter().flatten() {
            let record = record.map_err(|error| unreadable(&error))?;
            writer.write(&Block::Record(position, record)).map_err(failed)?;
        }
        for chunk in chunks {
            let chunk = chunk.map_err(|error| unreadable(&error))?;
            writer.write(&Block::Chunk(chunk)).map_err(failed)?;
        }

        let backup = Backup::of(header, writer.finish().map_err(failed)?);
        let mut saved = backup.describe();
        saved.ancestry = self.ancestry;
        self.destination.finish(&saved)?;
        Ok(backup)
    }
}

/// The number of abandoned snapshots that a backup tolerates before it fails.
const MAX_SNAPSHOTS: u32 = 3;
const LOOK_EVERY: Duration = Duration::from_millis(100);
