//! The replicated state machine: a small trait for most users, and the raw trait below it.
//!
//! - [`StateMachine`]: commands, queries and the state itself are serde types. Two methods.
//! - [`Machine`]: commands are bytes, and the machine makes its own snapshots in chunks, for state of any size.
//! - [`Typed`] turns a [`StateMachine`] into a [`Machine`].
//!
//! The commands alone must decide how the state changes: no clock, no randomness, no order of a hash map.
//! Otherwise replicas that applied the same log differ.

use std::io;
use std::time::Duration;

use bytes::Bytes;
use quorate_raft::{EntryId, Event, Index};
use quorate_segments::Segments;
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::store::Store;
use crate::supervisor::Supervise;
pub use crate::supervisor::{Context, EncodedState, HasCommands, Publishes, TooNew};
pub use crate::typed::Typed;

/// A deterministic state machine that is replicated across the members of a cluster.
///
/// [`StateMachine::apply`] must produce the same result on every member. It must not read a clock or a file, generate
/// random numbers, or depend on hash map iteration order. If you need the time or a random seed, implement
/// [`StateMachine::apply_with`] instead. Members periodically compare their states, and a member whose state has
/// diverged stops.
///
/// The `Default` value is the initial state, which must also be identical on every member.
///
/// # Snapshots
///
/// The node periodically saves the state to a snapshot so that it can compact the Raft log. On startup, the node
/// restores its latest snapshot and replays the subsequent commands. A background thread verifies each snapshot by
/// deserializing it before the snapshot is used. Snapshots include field names, so a later version of your type can
/// add fields marked `#[serde(default)]`.
///
/// The entire state is serialized at once on the thread that applies commands. Commands are blocked during
/// serialization, and the serialized data stays in memory until it has been written. If your state is too large for
/// this, keep it in an [embedded store](Self::embedded_store).
///
/// # Versions
///
/// When you change the behavior of a command, increase [`Self::VERSION`] and make the new behavior conditional on
/// [`Context::version`]. Once all members run the new version, it takes effect at the same log entry on every member,
/// and [`Self::migrate`] is called at that entry.
pub trait StateMachine: Default + Serialize + DeserializeOwned + Send + 'static {
    /// A request that modifies the state. Commands are persisted in the Raft log and applied by every member.
    type Command: Serialize + DeserializeOwned + Send + 'static;
    /// The result of a command, returned to the caller that proposed it.
    type Response: Send + 'static;
    /// A read-only request. Queries are not replicated.
    type Query: Send + 'static;
    /// The result of a query.
    type Answer: Send + 'static;

    /// The version of the state machine's behavior. Increase it whenever the effect of an existing command changes.
    const VERSION: u32 = 1;

    /// The oldest version whose behavior this build still implements. The node refuses to apply log entries from
    /// older versions.
    const OLDEST_VERSION: u32 = 1;

    /// Whether members compare their states to detect divergence. Disable this only if equal states can serialize
    /// differently, for example because a custom `Serialize` implementation joins a hash set into one string.
    const COMPARES_STATES: bool = true;

    /// Applies a committed command. Every member applies the same commands in the same order. You must implement
    /// either this method or [`Self::apply_with`]; otherwise the build fails.
    ///
    /// Avoid side effects outside the state, because the commands since the latest snapshot are replayed after a
    /// restart.
    ///
    /// # Panics
    /// This method must not panic for any command. Report an invalid command in the response instead. Because the
    /// command is already committed, a panic stops every member and recurs on every restart. No data is lost: deploy
    /// the same fix to all members and restart them.
    fn apply(&mut self, _command: Self::Command) -> Self::Response {
        never_called::<Self>()
    }

    /// Like [`Self::apply`], but also receives a [`Context`]. The context provides the log entry's index, version,
    /// timestamp and random seed, and lets you set timers and publish changes.
    fn apply_with(&mut self, command: Self::Command, _context: &mut Context<'_, Self>) -> Self::Response {
        StateMachine::apply(self, command)
    }

    /// Runs a read-only query. Queries run on the thread that applies commands, so a slow query delays commands. A
    /// panic fails only the query that caused it.
    fn query(&self, query: Self::Query) -> Self::Answer;

    /// Migrates the state from the previous version to [`Context::version`]. The migration must be deterministic.
    ///
    /// This method is called once per version, at the same log entry on all members. It is not called for the version
    /// with which a cluster is bootstrapped, except to initialize an empty [embedded store](Self::embedded_store).
    fn migrate(&mut self, _context: &mut Context<'_, Self>) {}

    /// Returns the first version that supports `command`. Proposing the command fails with [`TooNew`] until that
    /// version is in effect.
    ///
    /// New variants and fields are detected automatically, except inside untagged, internally tagged or flattened
    /// serde types. Implement this method for those types, or when the meaning of an existing field changes.
    fn introduced_in(_command: &Self::Command) -> u32 {
        1
    }

    /// Returns the [`Store`] that holds the state on disk, if there is one. Always return the same field, and mark
    /// that field `#[serde(skip)]`. Keep the other fields small, because they are serialized with every store commit.
    ///
    /// Create the store's tables in [`Self::migrate`]. A new cluster with an empty store calls `migrate` for every
    /// version, starting with version 1.
    fn embedded_store(&mut self) -> Option<&mut dyn Store> {
        None
    }
}

/// Fails the build of each program that would call it. The condition depends on `S` so that no other build fails.
pub(crate) fn never_called<S>() -> ! {
    const {
        assert!(
            size_of::<S>() == usize::MAX,
            "a state machine must implement `apply` or `apply_with`"
        )
    };
    unreachable!("this function is in no program")
}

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
    /// This method must not panic. See [`StateMachine::apply`].
    fn apply(&mut self, id: EntryId, command: Bytes) -> Result<Self::Response, ApplyError>;

    /// Called after each batch of commands has been applied, before the responses are sent. Use this hook to publish
    /// the batch's changes.
    fn batch_applied(&mut self) {}

    /// Runs a read-only query against the state.
    fn query(&mut self, query: Self::Query) -> Self::Answer;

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
    /// For an incremental snapshot, [`Self::restore`] and [`Self::export`] receive this view's chunks, then an empty
    /// separator chunk, then all chunks of the earlier snapshot. The state machine must therefore never produce an
    /// empty chunk itself. Members send incremental snapshots to each other, so upgrade all members to a version that
    /// can restore them before any member creates one.
    fn begin_changes(&mut self, _since: u64) -> Option<Self::Snapshot> {
        None
    }

    /// Converts a snapshot that references segment files into a self-contained snapshot, for a member whose release
    /// does not support segment files. This function runs on a separate thread and must produce the same chunks every
    /// time.
    ///
    /// # Errors
    /// Fails if the snapshot cannot be read or `out` returns an error. The default implementation always fails with
    /// [`io::ErrorKind::Unsupported`].
    fn export(
        segments: Segments,
        chunks: &mut dyn Iterator<Item = io::Result<Bytes>>,
        out: &mut dyn FnMut(Bytes) -> io::Result<()>,
    ) -> io::Result<()> {
        no_export(segments, chunks, out)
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

    /// The [supervisor](crate::supervisor) of a typed machine. A wrapping machine must forward this call, and implement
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

pub(crate) fn no_export(
    _segments: Segments,
    _chunks: &mut dyn Iterator<Item = io::Result<Bytes>>,
    _out: &mut dyn FnMut(Bytes) -> io::Result<()>,
) -> io::Result<()> {
    Err(io::Error::new(
        io::ErrorKind::Unsupported,
        "the receiving member's release does not support snapshots with segment files; upgrade that \
         member",
    ))
}

/// A state machine whose responses can be serialized, so that [`crate::Sessions`] can cache them for retried
/// requests.
pub trait Repeatable: Machine {
    /// Encodes a response for the session's response cache.
    ///
    /// # Errors
    /// Fails if the response cannot be encoded, in which case it is not cached. Failure must depend only on the
    /// response; otherwise replicas cache different responses and diverge permanently.
    fn encode_response(response: &Self::Response) -> Result<Bytes, EncodeError>;

    /// Decodes a response that was encoded by [`Self::encode_response`].
    ///
    /// # Errors
    /// Fails if the bytes are not a response that this version supports.
    fn decode_response(bytes: Bytes) -> Result<Self::Response, DecodeResponseError>;
}

/// The error returned when a command or response cannot be encoded.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("failed to encode the command: {0}")]
pub struct EncodeError(pub String);

/// The error returned when a cached response cannot be decoded.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("failed to decode a cached session response: {0}")]
pub struct DecodeResponseError(pub String);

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
