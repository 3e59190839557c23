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

/// A state that is kept identical on several machines.
///
/// [`StateMachine::apply`] changes the state, and must do the same on every machine: it must not read a clock, a
/// file or a random number, nor depend on the order of a hash map. For a time or a random number, implement
/// [`StateMachine::apply_with`] instead. The members compare their states, and one that differs stops.
///
/// `Default` is the state before the first command, and must be the same on every machine too.
///
/// # Snapshots
///
/// From time to time the state is written to a snapshot, so that the log before it can be deleted. A node that
/// starts restores its newest snapshot and applies the commands after it again. Each snapshot is read back before it
/// counts, on another thread. Snapshots name the fields of the
/// state: a later version of the type may add fields that have a `#[serde(default)]`.
///
/// The whole state is encoded at once, on the thread that applies commands. Commands wait meanwhile, and the bytes
/// stay in memory until they are written. If that is too much for your state, keep it in a
/// [store](Self::embedded_store).
///
/// # Versions
///
/// When the rules change, raise [`Self::VERSION`], and let the new rules depend on [`Context::version`]. The new
/// version takes effect at one entry of the log, as soon as all members run it. [`Self::migrate`] runs there.
pub trait StateMachine: Default + Serialize + DeserializeOwned + Send + 'static {
    /// A change of the state, as callers propose it. The log keeps it on disk, and every member applies it.
    type Command: Serialize + DeserializeOwned + Send + 'static;
    /// The result of a command, returned to the caller that proposed it.
    type Response: Send + 'static;
    /// A question about the state. Queries are not replicated.
    type Query: Send + 'static;
    /// The result of a query.
    type Answer: Send + 'static;

    /// The version of the machine's rules. Raise it whenever an existing command gets another effect.
    const VERSION: u32 = 1;

    /// The oldest version whose rules this program still has. It refuses to apply the entries of an older one.
    const OLDEST_VERSION: u32 = 1;

    /// Whether the members compare their states. Turn it off only if equal states can look different to serde, for
    /// example because a hand-written `Serialize` joins a hash set into one string.
    const COMPARES_STATES: bool = true;

    /// Changes the state. Called for each committed command, in the same order on every machine. Implement this method
    /// or [`Self::apply_with`]: a machine without either does not build.
    ///
    /// Let it change nothing but the state: after a restart the commands since the newest snapshot are applied
    /// again.
    ///
    /// # Panics
    /// It must not panic, whatever the command: report a command that cannot be carried out in the response. All
    /// members apply the same commands, so a panic stops every one of them, and again at each start, since the
    /// command is committed. Nothing is lost: correct this method in the same way for all members, and start them
    /// again.
    fn apply(&mut self, _command: Self::Command) -> Self::Response {
        never_called::<Self>()
    }

    /// As [`Self::apply`], with the entry's index, version, time and seed, and with timers and a stream of changes.
    fn apply_with(&mut self, command: Self::Command, _context: &mut Context<'_, Self>) -> Self::Response {
        StateMachine::apply(self, command)
    }

    /// Answers a query from the state. Runs on the thread that applies commands, which wait meanwhile. A panic fails
    /// only this query.
    fn query(&self, query: Self::Query) -> Self::Answer;

    /// Brings the state to [`Context::version`], from the version before it. It runs once for each version, at the same
    /// entry on all members, and not at all in a cluster that begins with that version. It must be deterministic.
    fn migrate(&mut self, _context: &mut Context<'_, Self>) {}

    /// The first version that understands `command`. Until that is in effect, proposing it fails with [`TooNew`].
    ///
    /// New variants and fields are recognized without this method, unless serde hides them in an untagged, internally
    /// tagged or flattened type. Implement it for those, and for a new meaning of an old field.
    fn introduced_in(_command: &Self::Command) -> u32 {
        1
    }

    /// The [`Store`] that holds the state on disk, if there is one: always the same field, with `#[serde(skip)]`. The other
    /// fields should be small, because each of its commits includes them.
    ///
    /// An empty store gets its tables from [`Self::migrate`], which a new cluster then runs for every version from 1 on.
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

/// The raw trait: a state machine that takes bytes and makes its own snapshots.
///
/// One thread owns the machine and calls all of its methods that take `self`.
pub trait Machine: Send + 'static {
    /// A change of the state, as callers propose it.
    type Command: Send + 'static;
    /// The result of a command, returned to the caller that proposed it.
    type Response: Send + 'static;
    /// A question about the state.
    type Query: Send + 'static;
    /// The result of a query.
    type Answer: Send + 'static;
    /// A consistent view of the state at one index, read in chunks while later commands are applied.
    type Snapshot: Send + 'static;

    /// Encodes a command into the bytes that the log keeps.
    ///
    /// # Errors
    /// If the command has no form in bytes. It is not proposed then.
    fn encode(command: Self::Command) -> Result<Bytes, EncodeError>;

    /// True if no other command ever has the same bytes, or if it makes no difference to the callers which of the
    /// two was applied. Commands that contain a random or counted number are unique.
    ///
    /// Asked after a leader died with commands that followers had forwarded to it. A follower finds unique
    /// commands among the committed entries, and so learns their outcome. The outcome of others may stay unknown.
    fn is_unique(_command: &[u8]) -> bool {
        false
    }

    /// Changes the state by the committed entry `id`.
    ///
    /// # Errors
    /// If this process does not understand the command, for example because a newer version wrote it. The node
    /// stops: skipping an entry that others apply would make the replicas differ.
    ///
    /// # Panics
    /// It must not panic: see [`StateMachine::apply`].
    fn apply(&mut self, id: EntryId, command: Bytes) -> Result<Self::Response, ApplyError>;

    /// Called after each batch of commands, before their callers are answered: publish here what the commands
    /// changed.
    fn batch_applied(&mut self) {}

    /// Answers a query from the state.
    fn query(&mut self, query: Self::Query) -> Self::Answer;

    /// Called for each event of the consensus core, except when only the commit index grew.
    fn observe(&mut self, _event: &Event) {}

    /// The interval at which [`Self::upkeep`] is called on the leader. `None`: never.
    const UPKEEP_EVERY: Option<Duration> = None;

    /// Returns commands that are due because time has passed: sessions expire by such a command. `passed` is the
    /// time since the last call, or since this node became the leader.
    ///
    /// Called on the leader only. Each command is proposed once and nobody waits for it: it may be lost, or be
    /// applied after the commands of a later leader.
    fn upkeep(&mut self, _passed: Duration) -> Vec<Self::Command> {
        Vec::new()
    }

    /// Freezes a view of the current state. At most one view exists at a time.
    fn begin_snapshot(&mut self) -> Self::Snapshot;

    /// Returns the next chunk of the view, of about `max_bytes` bytes at most, or `None` at its end.
    ///
    /// # Errors
    /// If the state cannot be encoded. The snapshot is given up and tried again later.
    fn snapshot_chunk(
        &mut self,
        snapshot: &mut Self::Snapshot,
        max_bytes: usize,
    ) -> Result<Option<Bytes>, SnapshotError>;

    /// Drops the view, whether or not it was read to its end.
    fn end_snapshot(&mut self, snapshot: Self::Snapshot);

    /// Replaces the state by a snapshot, whose chunks come in the order in which they were made.
    ///
    /// # Errors
    /// If the chunks cannot be read or do not hold a state. The node stops.
    fn restore(&mut self, chunks: &mut dyn Iterator<Item = io::Result<Bytes>>) -> Result<(), RestoreError>;

    /// The sizes of the segments in which this machine keeps records on disk. `None`: it has no segments.
    ///
    /// The chunks of its snapshots then hold only its index and other small state. All members must append the same
    /// record at the same position. They may remove it at different times.
    fn segment_options(&self) -> Option<quorate_segments::Options> {
        None
    }

    /// Gives the machine its segments: before the first command, and again before each [`Self::restore`].
    ///
    /// They have exactly the records that existed at that snapshot's [`Self::begin_snapshot`]. They are empty if the
    /// snapshot was made without segments: `restore` then appends the records itself. Earlier handles stay readable.
    ///
    /// `restore` should read no records: at a start, no other member can be asked for a damaged one yet.
    fn attach(&mut self, _segments: Segments) {}

    /// A number that identifies the current state, to be passed to [`Self::begin_changes`] later, even after a restore.
    /// `None` means that each snapshot has the whole state. Called only on a machine with segments, which must return
    /// either always `Some` or always `None`.
    fn change_mark(&self) -> Option<u64> {
        None
    }

    /// As [`Self::begin_snapshot`], with only the changes after the snapshot that had the mark `since`. It is called instead
    /// once snapshots are large. `None`: this one has the whole state.
    ///
    /// [`Self::restore`] and [`Self::export`] then get the chunks of this view, an empty chunk, and all that they would get
    /// for that earlier snapshot. So the machine must make no empty chunks itself. Members send each other such
    /// snapshots: upgrade all of them to a program that can restore changes before any of them saves some.
    fn begin_changes(&mut self, _since: u64) -> Option<Self::Snapshot> {
        None
    }

    /// Turns a snapshot with segments into the chunks of one without, for a member of a release that has none. It runs
    /// on another thread, and must give the same chunks each time.
    ///
    /// # Errors
    /// If something cannot be read, or `out` fails. By default it is not supported.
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

    /// The kind of this machine, such as "a state machine". A data directory keeps it, and refuses a machine of another
    /// kind. `None`: any directory is opened.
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
        "the other member is too old for snapshots with segments: upgrade it",
    ))
}

/// A machine whose responses can be stored as bytes, so that [`crate::Sessions`] can repeat them.
pub trait Repeatable: Machine {
    /// Encodes a response into the bytes that are kept for a repeated request.
    ///
    /// # Errors
    /// If the response has no form in bytes. It is not kept then. This must depend on the response alone:
    /// otherwise replicas keep different responses, and never agree again.
    fn encode_response(response: &Self::Response) -> Result<Bytes, EncodeError>;

    /// Decodes the bytes that [`Self::encode_response`] wrote.
    ///
    /// # Errors
    /// If this process does not know such a response.
    fn decode_response(bytes: Bytes) -> Result<Self::Response, DecodeResponseError>;
}

/// A command that has no form in bytes.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the command cannot be encoded: {0}")]
pub struct EncodeError(pub String);

/// Stored bytes that do not hold a response.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("a kept response cannot be read: {0}")]
pub struct DecodeResponseError(pub String);

/// The reason why a member cannot go on at a committed entry.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("a committed command cannot be applied: {0}")]
pub struct ApplyError(pub String);

/// A state that has no form in bytes.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the state cannot be written to a snapshot: {0}")]
pub struct SnapshotError(pub String);

/// The reason why a state cannot be restored from a snapshot.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum RestoreError {
    /// The snapshot cannot be read, or is damaged.
    #[error("the snapshot cannot be read: {0}")]
    Read(#[from] io::Error),
    /// The snapshot does not hold a state of this machine, or one of a newer version.
    #[error("the snapshot is not a state of this machine: {0}")]
    Invalid(String),
}
