//! A backup that is streamed to a client: a database file in etcd's format, followed by the SHA-256 of its
//! bytes.
//!
//! - It includes every write that was acknowledged before the request, unless the client accepts stale data.
//! - It contains the state at one moment. Commands are still applied meanwhile, but compacted history is kept until
//!   the backup has ended.
//! - It is never stored as a whole, neither in memory nor on disk. Its size must be known before the first
//!   byte is sent, so the state is read twice: once to compute the size, and once to send it.
//! - It ends early if the client disconnects or accepts no data for [`TIMEOUT`].

use std::io::{self, Write};
use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use quorate::backup::Freshness;
use quorate::config::ClusterId;
use quorate::raft::EntryId;
use quorate::storage::OsDisk;
use quorate::storage::ancestry::Ancestry;
use quorate_backup::export::{Contents, ExportError, measure, write};
use quorate_backup::{Position, members};
use quorate_etcd_api::etcdserverpb::SnapshotResponse;
use quorate_kv::{Member, Version};
use sha2::{Digest, Sha256};
use tokio::runtime::Handle;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status;

use super::backup_batches::Batches;
use crate::keyspace::machine::{BackupView, Query};
use crate::node::{Node, answer};

type Outlet = mpsc::Sender<Result<SnapshotResponse, Status>>;

/// Starts a backup. Returns the stream of its parts.
pub(super) async fn begin(
    node: &Arc<Node>,
    freshness: Freshness,
) -> Result<ReceiverStream<Result<SnapshotResponse, Status>>, Status> {
    if node.is_witness() {
        let problem = "quorate: this member is a witness and has no keys to back up; request the snapshot \
             from another member";
        return Err(Status::failed_precondition(problem));
    }
    if freshness == Freshness::Current {
        node.confirm_current()
            .await
            .map_err(|status| not_current(&status))?;
    }
    // The state machine knows only the commands that it has applied itself, not the snapshot that it started from.
    // This status precedes the view, so the view includes whatever the status shows as applied.
    let raft = node.raft();
    let applied_earlier = [raft.last, raft.snapshot, raft.base]
        .into_iter()
        .find(|entry| entry.index <= raft.applied_index);
    let view = answer!(node.read_local(Query::BeginBackup).await?, Backup);
    let view = view.map_err(crate::translate::refused)?;
    let (outlet, pieces) = mpsc::channel(PIECES_WAITING);
    let scheme = node.config().peer_scheme().prefix();
    let making = BackupStream {
        members: members(&node.raft().configuration, view.members.iter(), Some(scheme)),
        node: Arc::clone(node),
        runtime: Handle::current(),
        last: view.applied.max(applied_earlier.unwrap_or_default()),
        view,
        outlet,
    };
    tokio::task::spawn_blocking(move || making.run());
    Ok(ReceiverStream::new(pieces))
}

/// etcd's client would retry `Unavailable` on the same member without a time limit, so a backup job would hang.
fn not_current(cause: &Status) -> Status {
    Status::failed_precondition(format!(
        "quorate: cannot confirm that this member has every acknowledged write ({}); use another member, or save \
         this member's data with `quorate snapshot save --allow-stale`",
        cause.message()
    ))
}

/// A running backup, on a thread that may block.
struct BackupStream {
    node: Arc<Node>,
    runtime: Handle,
    view: BackupView,
    /// The last entry that the view is known to include.
    last: EntryId,
    members: Vec<Member>,
    outlet: Outlet,
}

impl BackupStream {
    fn run(self) {
        let failure = match self.send() {
            Ok(()) => None,
            Err(ExportError::Source(status)) => Some(status),
            Err(ExportError::Write(error)) => Some(Status::internal(format!(
                "quorate: failed to send snapshot: {error}"
            ))),
        };
        // Not waited for, because a client that accepts no data may be the reason.
        if let Some(status) = failure
            && self.outlet.try_send(Err(status.clone())).is_err()
        {
            tracing::info!(%status, "aborted snapshot download because the client disconnected or stopped reading");
        }
    }

    fn send(&self) -> Result<(), ExportError<Status>> {
        let position = self.position();
        let mut contents = Contents::of(&self.view.backup, &self.members, self.applied());
        contents.position = position.as_ref();
        let plan = measure(&contents, &mut self.source())?;
        let mut pieces = Pieces {
            making: self,
            waiting: BytesMut::with_capacity(2 * PIECE_BYTES),
            remaining: plan.bytes(),
            digest: Sha256::new(),
        };
        let bytes = plan.bytes();
        write(&mut pieces, plan, &contents, &mut self.source())?;
        let finished = pieces.finish();
        finished.map_err(|error| ExportError::Write(error.into()))?;
        // It counts as a backup only once the connection has taken the last part.
        let emptied = tokio::time::timeout(TIMEOUT, self.outlet.reserve_many(PIECES_WAITING));
        if let Ok(Ok(_)) = self.runtime.block_on(emptied) {
            crate::usage::note_backup(&self.node, self.view.backup.head().revision.0, bytes);
        }
        Ok(())
    }

    /// Returns `None` if the ancestry is unreadable, which must not prevent a backup.
    fn position(&self) -> Option<Position> {
        let directory = OsDisk::open(&self.node.config().data_dir).ok()?;
        Some(Position {
            cluster: ClusterId(self.node.identity().cluster_id),
            last: self.last,
            committed: self.last.index,
            ancestry: Ancestry::read(&directory).ok()?,
        })
    }

    /// The index and the term of the last command in the state. After a start from a snapshot the state has
    /// none, so the replica's values are used.
    fn applied(&self) -> (u64, u64) {
        let raft = self.node.raft();
        match self.view.applied.index.0 {
            0 => (raft.applied_index.0, raft.term.0),
            index => (index, self.view.applied.term.0),
        }
    }

    /// Returns a function that reads the versions of the backup from the beginning, batch by batch.
    fn source(&self) -> impl FnMut() -> Result<Vec<Version>, Status> {
        let mut batches = Batches::of(&self.node, &self.view.backup);
        move || loop {
            // While the size is computed nothing is sent, so only this reveals that the client has gone.
            if self.outlet.is_closed() {
                return Err(Status::cancelled("quorate: client disconnected"));
            }
            match self.runtime.block_on(batches.next())? {
                // An empty batch would end the file.
                Some(versions) if versions.is_empty() => {}
                versions => return Ok(versions.unwrap_or_default()),
            }
        }
    }
}

/// Splits the file into parts and sends them.
struct Pieces<'a> {
    making: &'a BackupStream,
    waiting: BytesMut,
    remaining: u64,
    digest: Sha256,
}

impl Pieces<'_> {
    fn send(&mut self, bytes: usize) -> io::Result<()> {
        let blob = self.waiting.split_to(bytes).freeze();
        self.digest.update(&blob);
        self.remaining = self.remaining.saturating_sub(bytes as u64);
        self.pass(blob, self.remaining)
    }

    fn pass(&self, blob: Bytes, remaining_bytes: u64) -> io::Result<()> {
        let response = SnapshotResponse {
            header: None,
            remaining_bytes,
            blob,
            version: crate::CLUSTER_VERSION.to_owned(),
        };
        let sending = tokio::time::timeout(TIMEOUT, self.making.outlet.send(Ok(response)));
        match self.making.runtime.block_on(sending) {
            Ok(Ok(())) => Ok(()),
            Ok(Err(_gone)) => Err(io::Error::new(io::ErrorKind::BrokenPipe, "client disconnected")),
            Err(_elapsed) => Err(io::Error::new(
                io::ErrorKind::TimedOut,
                "timed out waiting for the client to read data",
            )),
        }
    }

    fn finish(mut self) -> io::Result<()> {
        if !self.waiting.is_empty() {
            self.send(self.waiting.len())?;
        }
        let digest = self.digest.finalize_reset().to_vec();
        self.pass(digest.into(), 0)
    }
}

impl Write for Pieces<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.waiting.extend_from_slice(bytes);
        while self.waiting.len() >= PIECE_BYTES {
            self.send(PIECE_BYTES)?;
        }
        Ok(bytes.len())
    }

    /// Does nothing: the remaining bytes are sent with the next ones or at the end.
    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// The size of etcd's parts.
const PIECE_BYTES: usize = 32 << 10;
const PIECES_WAITING: usize = 4;
/// The time for which a client may accept no data. It is limited because compacted history is kept during a
/// backup.
const TIMEOUT: Duration = Duration::from_secs(60);
