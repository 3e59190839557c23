//! The byte-level state machine trait, and its errors.

use std::io;
use std::time::Duration;

use bytes::Bytes;
use quorate_raft::{EntryId, Event, Index};
use quorate_segments::Segments;

use super::{QueryTask, Store, Supervise};

/// The low-level state machine trait, for implementations that provide their own command encoding and snapshots.
///
/// A single thread owns the state machine and calls all methods that take `self`.
pub trait Machine: Send + 'static {
    /// A replicated request that modifies the state.
    type Command: Send + 'static;
    /// The result of a command, returned to the caller that proposed it.
    type Response: Send + 'static;
    /// A read-only request. Queries are not replicated.
    type Query: Send + 'static;
    /// The result of a query.
    type Answer: Send + 'static;
    /// A consistent view of the state at one log index. The view is read in chunks while later commands are applied.
    type Snapshot: Send + 'static;

    /// Encodes a command for storage in the Raft log.
    ///
    /// # Errors
    /// Fails if the command cannot be encoded, in which case it is not proposed.
    fn encode(command: Self::Command) -> Result<Bytes, EncodeError>;

    /// Returns true if the encoded command can be identified by its bytes: either no other command has the same
    /// bytes, or identical commands are interchangeable for their callers. A command that contains a random ID or a
    /// sequence number is unique.
    ///
    /// This method is called when a leader fails while forwarded commands are in flight. A follower determines the
    /// outcome of a unique command by searching the committed entries. The outcome of other commands may remain
    /// unknown.
    fn is_unique(_command: &[u8]) -> bool {
        false
    }

    /// Applies the command in the committed entry `id`.
    ///
    /// # Errors
    /// Return an error if the command is not supported, for example because a newer version wrote it. The node then
    /// stops, because skipping an entry that other members apply would make the replicas diverge.
    ///
    /// # Panics
    /// This method must not panic. See [`StateMachine::apply`](crate::application::StateMachine::apply).
    fn apply(&mut self, id: EntryId, command: Bytes) -> Result<Self::Response, ApplyError>;

    /// Called after each batch of commands has been applied, before the responses are sent. Use this hook to publish
    /// the batch's changes.
    fn batch_applied(&mut self) {}

    /// Runs a read-only query against the state.
    fn query(&mut self, query: Self::Query) -> Self::Answer;

    /// Like [`Self::query`], but may return work that computes the answer in the background. A running node calls only
    /// this method. A wrapping machine must forward it.
    fn start_query(&mut self, query: Self::Query) -> QueryTask<Self::Answer> {
        QueryTask::Ready(self.query(query))
    }

    /// Called for each event from the Raft core, except events that only advance the commit index.
    fn observe(&mut self, _event: &Event) {}

    /// The interval at which [`Self::upkeep`] is called on the leader, or `None` to disable the calls.
    const UPKEEP_EVERY: Option<Duration> = None;

    /// Returns time-driven commands to propose, such as a command that expires sessions. `passed` is the time since
    /// the previous call, or since this node became leader.
    ///
    /// Only the leader calls this method. Each command is proposed once and is not retried, so it may be lost, or
    /// applied after commands from a later leader.
    fn upkeep(&mut self, _passed: Duration) -> Vec<Self::Command> {
        Vec::new()
    }

    /// Creates a point-in-time view of the current state. At most one view exists at a time.
    fn begin_snapshot(&mut self) -> Self::Snapshot;

    /// Returns the next snapshot chunk, or `None` after the last chunk. `max_bytes` is an approximate size limit.
    ///
    /// # Errors
    /// Fails if the state cannot be encoded. The node aborts the snapshot and retries later.
    fn snapshot_chunk(
        &mut self,
        snapshot: &mut Self::Snapshot,
        max_bytes: usize,
    ) -> Result<Option<Bytes>, SnapshotError>;

    /// Releases the snapshot view, whether or not all of its chunks were read.
    fn end_snapshot(&mut self, snapshot: Self::Snapshot);

    /// Replaces the state with the contents of a snapshot. Chunks arrive in the order in which they were created.
    ///
    /// # Errors
    /// Fails if the chunks cannot be read or do not contain a valid state. The node then stops.
    fn restore(&mut self, chunks: &mut dyn Iterator<Item = io::Result<Bytes>>) -> Result<(), RestoreError>;

    /// Returns the options for the segment files in which this state machine stores records, or `None` if it does not
    /// use segment files.
    ///
    /// With segment files, snapshot chunks contain only the state machine's index and other small state. All members
    /// must append the same record at the same position, but they may remove a record at different times.
    fn segment_options(&self) -> Option<quorate_segments::Options> {
        None
    }

    /// Provides the state machine with a handle to its segment files. Called before the first command, and again
    /// before each [`Self::restore`]. Earlier handles remain readable.
    ///
    /// The segments contain exactly the records that existed when [`Self::begin_snapshot`] was called for the
    /// snapshot being restored. If that snapshot was created without segment files, the segments are empty and
    /// `restore` must append the records.
    ///
    /// Avoid reading records in `restore`, because corrupt records cannot be fetched from other members during
    /// startup.
    fn attach(&mut self, _segments: Segments) {}

    /// Returns a marker that identifies the current state, or `None` if incremental snapshots are not supported. The
    /// marker is later passed to [`Self::begin_changes`], and must remain valid after a restore.
    ///
    /// This method is called only if the state machine uses segment files. It must consistently return either `Some`
    /// or `None`.
    fn change_mark(&self) -> Option<u64> {
        None
    }

    /// Starts an incremental snapshot that contains only the changes after the snapshot with the marker `since`. Once
    /// snapshots are large, this method is called instead of [`Self::begin_snapshot`]. Return `None` to take a full
    /// snapshot.
    ///
    /// For an incremental snapshot, [`Self::restore`] receives this view's chunks, then an empty
    /// separator chunk, then all chunks of the earlier snapshot. The state machine must therefore never produce an
    /// empty chunk itself. Members send incremental snapshots to each other, so upgrade all members to a version that
    /// can restore them before any member creates one.
    fn begin_changes(&mut self, _since: u64) -> Option<Self::Snapshot> {
        None
    }

    /// The store of a supervised machine, whose own snapshots then hold only what is in memory. A wrapping machine must
    /// forward this call.
    #[doc(hidden)]
    fn embedded_store(&mut self) -> Option<&mut dyn Store> {
        None
    }

    /// Returns a label for the type of state machine, such as "a state machine". The label is recorded in the data
    /// directory, and opening the directory with a different label fails. `None` disables this check.
    fn kind(&self) -> Option<String> {
        None
    }

    /// The number by which a continuous backup names the state after the entry `applied`. It never falls.
    #[doc(hidden)]
    fn archived_revision(&self, applied: Index) -> u64 {
        applied.0
    }

    /// The [supervisor](Supervise) of a typed machine. A wrapping machine must forward this call, and implement
    /// [`Self::inner_command`].
    #[doc(hidden)]
    fn supervisor(&mut self) -> Option<&mut dyn Supervise> {
        None
    }

    /// The supervised machine's own command, without the headers of wrapping machines. `None` if there is none.
    #[doc(hidden)]
    fn inner_command(command: &[u8]) -> Option<&[u8]> {
        Some(command)
    }
}

/// The error returned when a command or response cannot be encoded.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("failed to encode the command: {0}")]
pub struct EncodeError(pub String);

/// The error returned when a committed entry cannot be applied. This error stops the node.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("failed to apply a committed command: {0}")]
pub struct ApplyError(pub String);

/// The error returned when the state cannot be written to a snapshot.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("failed to write the state to a snapshot: {0}")]
pub struct SnapshotError(pub String);

/// The error returned when the state cannot be restored from a snapshot.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum RestoreError {
    /// The snapshot is unreadable or corrupt.
    #[error("failed to read the snapshot: {0}")]
    Read(#[from] io::Error),
    /// The snapshot was written by a different state machine or by a newer version.
    #[error("the snapshot is incompatible with this state machine: {0}")]
    Invalid(String),
}
