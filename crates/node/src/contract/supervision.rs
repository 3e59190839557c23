//! The hooks through which a member drives a machine's supervisor, and the plain types that they exchange.
//!
//! A *supervisor* is an optional part of a machine. It manages versions and timers and detects divergence, using log
//! entries of its own. A *check* is an entry at which members hash their states, and a *verdict* is the entry with the
//! result. The member proposes and delivers these entries without decoding them, and acts on the returned [`Effect`].

use std::any::Any;
use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quorate_raft::{Entry, EntryId, Index, NodeId};

use super::{ApplyError, Checkpoint, CommandId, Machine};

/// The supervisor of a machine, as the [`Applier`](crate::apply::Applier) sees it.
pub trait Supervise {
    /// The state that the supervisor shares with the application's other threads. It is opaque to the member.
    fn shared_state(&self) -> Arc<dyn Any + Send + Sync>;

    /// The state machine version in effect at the last applied entry. `None` if the log has not decided it yet.
    fn version(&self) -> Option<u32>;

    /// Reports that the member is about to stop applying commands for a while.
    fn begin_pause(&self, pause: Pause);

    /// Queues a warning for the operator.
    fn warn(&self, warning: String);

    /// Shows corruption of the embedded store in the member's health, or clears it.
    fn set_corruption(&self, detail: Option<String>);

    /// Describes the machine's current problems. `snapshot_consequence` introduces the cause of a failed snapshot.
    fn describe_troubles(&self, snapshot_consequence: &str) -> Vec<String>;

    /// Decides whether the machine's `command` fits the version in effect. All members decide alike.
    ///
    /// # Errors
    /// If it does not. The entry must be skipped.
    fn admit(&self, command: &[u8]) -> Result<(), TooNew>;

    /// Applies an entry of the supervisor's own.
    ///
    /// # Errors
    /// If this member must stop.
    fn apply_own(&mut self, id: EntryId, entry: &[u8]) -> Result<Effect, ApplyError>;

    /// Returns true once if the last entry has failed only because it was undone. It must be applied again when
    /// [`Self::awaits_decision`] has become false, and no later entry may be applied until then.
    fn take_undone(&mut self) -> bool;

    /// True while the members have not decided whether to complete or cancel a long write in the next entry.
    fn awaits_decision(&self) -> bool;

    /// Shows it a batch of committed entries before the first of them is applied.
    fn preview(&mut self, entries: &[Entry]);

    /// Examines an entry of the supervisor's own that follows the undecided one. Call it in log order, until the
    /// decision is found.
    fn read_ahead(&mut self, entry: &[u8]);

    /// Returns true if the undecided entry must be applied now as a *probe*, which is undone in any case. `read` is the
    /// last entry that has been examined.
    fn begin_probe(&mut self, read: Index, committed: Index) -> bool;

    /// Reports that the command in this entry was skipped, because it matches an operator's `command`.
    fn on_skipped(&mut self, entry: Index, command: CommandId);

    /// True if the state has skipped this command.
    fn has_skipped(&self, command: CommandId) -> bool;

    /// Takes the result of the probe as the decision.
    fn decide_alone(&mut self);

    /// Returns the entries that this member is to propose now. `members` are those that keep the state.
    fn tick(&mut self, tick: &Tick<'_>, members: &[NodeId]) -> Vec<Bytes>;

    /// Reports that this member uses the machine's store, which is open. It is called before any command is proposed.
    fn on_store_opened(&mut self);

    /// Takes the error with which the store has failed during [`Self::tick`]. The store may then contain writes that
    /// belong to no entry, so the member must stop without committing it.
    fn take_store_failure(&mut self) -> Option<io::Error>;

    /// Runs the pending migrations as if at the entry `id`, and describes the first one that fails. The machine must
    /// be discarded afterwards.
    ///
    /// # Errors
    /// If the store fails.
    fn rehearse_migration(&mut self, id: EntryId, time_of_day: Duration) -> io::Result<Option<String>>;

    /// Turns comparisons off, so that a machine that runs outside a node keeps its state whatever the verdicts say.
    fn ignore_verdicts(&mut self);

    /// Asks for a comparison, and reports this member in health until it is found equal. Used while it reconciles.
    fn await_agreement(&mut self);

    /// Starts the hash that [`Effect::HashRows`] requested, and discards an unfinished one. `mark_bytes` is the size of
    /// the in-memory state that each commit of the store includes.
    fn begin_row_hash(&mut self, mark_bytes: u64);

    /// Hashes as many of `rows` as one tick has time for. Returns true if the hash is complete.
    ///
    /// # Errors
    /// If a row cannot be read.
    fn hash_rows(&mut self, rows: &mut Checkpoint) -> io::Result<bool>;

    /// Adds the encoded response to the last command to what the members compare.
    fn note_response(&mut self, response: &[u8]);

    /// True if a snapshot may be begun now. Otherwise the member asks for its turn, and this must be called again.
    fn may_snapshot(&mut self) -> bool;

    /// True between such a refusal and the snapshot.
    fn awaits_turn(&self) -> bool;

    /// Takes the check that the latest snapshot decodes to the same state. Further calls return `None`.
    fn take_read_back(&mut self) -> Option<ReadBack>;
}

/// What an entry of the supervisor's own means for its member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Effect {
    /// Nothing that concerns anybody else.
    None,
    /// A new version is in effect. The applier saves a snapshot, so that no restart needs the earlier rules.
    Upgraded,
    /// A long write was canceled. The applier saves a snapshot, so that no restart has to replay it.
    WriteCanceled,
    /// The rows of the store are to be hashed as they are now, while later entries are applied.
    HashRows,
    /// The state was right at the check with this index. A check made since the start ends a reconciliation.
    Agrees(Index),
    /// The state is not the one of the verdict. The applier stops the member, unless it may *heal* (replace its state
    /// by a snapshot of another member) or the operator has told it to reconcile.
    Differs(Difference),
}

/// A verdict against this member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Difference {
    /// A sentence without its period that says where the state differs, and since when.
    pub text: String,
    /// The members that have the state of the verdict.
    pub members: Vec<NodeId>,
    /// False during an upgrade of this member, whose new rules are then the likely cause. It does not heal by itself
    /// then.
    pub has_program_in_effect: bool,
}

/// Long work for which a member applies no commands, while another one does. Its remote clients are told to try again,
/// and its health shows the reason.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Pause {
    /// It hashes a large state.
    Comparison,
    /// It encodes a large state, or syncs its store.
    Snapshot,
    /// It waits for the state of another member, or takes it.
    Healing,
    /// It runs a write that has exceeded the embedded store's preliminary limit.
    LongWrite,
}

impl Pause {
    /// The words that follow the member's name.
    #[must_use]
    pub fn describe(self) -> &'static str {
        match self {
            Self::Comparison => "is paused to hash its state",
            Self::Snapshot => "is paused to take a snapshot",
            Self::Healing => "is paused to fetch a snapshot from another member",
            Self::LongWrite => {
                "is running a long write, which is canceled automatically if it exceeds the limit"
            }
        }
    }
}

/// The payload of a panic in the user's code that is not the fault of the entry's own command. It names the code.
pub(crate) struct Culprit(pub(crate) String);

/// What a member knows of the world, at each of its ticks.
#[derive(Clone, Copy, Debug)]
pub struct Tick<'a> {
    /// This member.
    pub node: NodeId,
    /// True if it leads.
    pub is_leader: bool,
    /// The time since 1970, from its [`ClusterClock`](crate::cluster_clock::ClusterClock).
    pub time_of_day: Duration,
    /// The time since the last tick.
    pub passed: Duration,
    /// The last entry that it has applied.
    pub applied: Index,
    /// The last entry that it knows to be committed.
    pub committed: Index,
    /// The programs of the other members that were heard lately.
    pub programs: &'a BTreeMap<NodeId, Program>,
}

impl Tick<'_> {
    pub(crate) fn hears(&self, member: NodeId) -> bool {
        member == self.node || self.programs.contains_key(&member)
    }

    /// Those of `members` that run, this one included.
    pub(crate) fn heard(&self, members: &[NodeId]) -> Vec<NodeId> {
        Vec::from_iter(members.iter().copied().filter(|member| self.hears(*member)))
    }
}

/// What a member tells the others about the machine that it runs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Program {
    /// The machine's version.
    pub version: u32,
    /// A hash of the shape of its commands.
    pub commands: u64,
    /// A hash of the shape of its state.
    pub state: u64,
    /// True if its release of Quorate can cancel a long write. Release 0.2.2 cannot, and the handshake does not
    /// recognize it in an application with a fixed list of peers.
    pub can_cancel: bool,
}

/// The error returned when a command is not applied because some members do not support it yet, or because it must
/// wait for a migration.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the command was not applied because {reason}")]
pub struct TooNew {
    pub(crate) reason: String,
    pub(crate) may_pass_soon: bool,
}

impl TooNew {
    /// Returns true if no member is known to run a different application version. In that case, the upgrade takes
    /// effect as soon as all members have reported their versions, so the proposer retries instead of failing
    /// immediately.
    #[must_use]
    pub fn may_pass_soon(&self) -> bool {
        self.may_pass_soon
    }
}

/// Decodes a snapshot and compares it with the state that it was made of. It is slow, and may run on any thread.
#[derive(derive_more::Debug)]
#[debug("ReadBack")]
pub struct ReadBack(pub(crate) Box<dyn FnOnce() -> bool + Send>);

impl ReadBack {
    /// True if the snapshot holds the state. If not, [`Supervise::describe_troubles`] says why. The snapshot is
    /// then abandoned.
    #[must_use]
    pub fn passes(self) -> bool {
        self.0()
    }
}

/// Begins a snapshot, and reads it back at once if the machine is supervised.
///
/// # Errors
/// If it is not read back as it was written.
pub fn begin_checked_snapshot<M: Machine>(machine: &mut M) -> io::Result<M::Snapshot> {
    let view = machine.begin_snapshot();
    if let Some(supervisor) = machine.supervisor()
        && supervisor.take_read_back().is_some_and(|it| !it.passes())
    {
        let troubles = supervisor.describe_troubles("failed to save the in-memory state");
        return Err(io::Error::other(troubles.join("; ")));
    }
    Ok(view)
}
