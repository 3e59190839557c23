//! What a typed machine gets beside its own commands: versions, time, timers, changes, and a comparison of the members.
//!
//! A supervisor stands between the log and the user's state. It has a small replicated state of its own, which
//! follows the user's in each snapshot, and it writes entries of its own into the log.
//!
//! A *program* is a build of the user's machine: its version and the *shapes* (fields and variants) of its types. A
//! *stamp* is a trailer on each command with the proposer's time and program. A *finding* is a problem shown in health.
//!
//! - The log records the version in effect and the [`Shape`](crate::encoding::Shape) of its commands, once every
//!   member runs the same [`Program`]. All members skip a command that does not fit them, and its caller is told.
//! - A command that a member cannot read whole stops that member.
//! - Time comes from the stamps of commands, and from the leader when a timer is due. Only [`Notices::rewind`] takes it back.
//! - A member whose state differs from that of the others stops or heals. What is not compared is a finding.
//! - Members with a large state pause for comparisons and snapshots in turns.
//! - Members of releases without a supervisor ignore stamps and the end of a snapshot. They announce no program, so the
//!   first version is recorded, and comparisons begin, only when the last of them is gone. None can join after that.
//!
//! Reading order: `stamp` and `entries` (the log), `engine` (their effect), `context`, `timers` and `changes` (the
//! user's side), `comparison`, `state_digest` and `doubts`, `turns`, `record` (snapshots), `notices` (for other
//! threads), `time` (for stamps and ticks).
//!
//! Left out: reading clocks, and sending a [`Program`] to the other members. The results arrive in a [`Tick`].

mod changes;
mod comparison;
mod context;
mod doubts;
mod engine;
mod entries;
mod notices;
mod record;
mod stamp;
mod state_digest;
mod time;
mod timers;
mod turns;

#[cfg(test)]
mod tests;

use std::any::Any;
use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quorate_raft::{EntryId, Index, NodeId};

pub use changes::Forgotten;
pub(crate) use context::Effects;
pub use context::{Context, HasCommands, Publishes};
pub(crate) use engine::{Application, Supervisor, encode_command};
pub(crate) use entries::{describe, is_own};
pub use notices::{Notices, Pause};
pub use record::EncodedState;
pub use stamp::without_stamp;
pub use time::ClusterClock;

use crate::clock::micros;
use crate::machine::{ApplyError, Machine};
use crate::store::Checkpoint;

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

    /// Returns the entries that this member is to propose now. `members` are those that keep the state.
    fn tick(&mut self, tick: &Tick<'_>, members: &[NodeId]) -> Vec<Bytes>;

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

/// The payload of a panic in the user's code that is not the fault of the entry's own command. It names the code.
pub(crate) struct Culprit(pub(crate) String);

/// What a member knows of the world, at each of its ticks.
#[derive(Clone, Copy, Debug)]
pub struct Tick<'a> {
    /// This member.
    pub node: NodeId,
    /// True if it leads.
    pub is_leader: bool,
    /// The time since 1970, from its [`ClusterClock`].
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
    fn hears(&self, member: NodeId) -> bool {
        member == self.node || self.programs.contains_key(&member)
    }

    /// Those of `members` that run, this one included.
    fn heard(&self, members: &[NodeId]) -> Vec<NodeId> {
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
    /// True if its release of Quorate can apply the entry of [`Notices::rewind`].
    pub can_rewind: bool,
}

/// The error returned when a command is not applied because some members do not support it yet.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the command was not applied because {reason}")]
pub struct TooNew {
    reason: String,
    may_pass_soon: bool,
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
pub struct ReadBack(Box<dyn FnOnce() -> bool + Send>);

impl ReadBack {
    /// True if the snapshot holds the state. If not, [`Supervise::describe_troubles`] says why. The snapshot is then abandoned.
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

/// The members as "n1, n2".
fn list(members: impl IntoIterator<Item = NodeId>) -> String {
    let names: Vec<_> = members.into_iter().map(|node| node.to_string()).collect();
    names.join(", ")
}

/// The values that are hashed in about 10 ms. A state with more is large.
const QUICK_WORK: u64 = if cfg!(test) { 500 } else { 500_000 };
/// The time for which the others wait for a member that hashes or encodes a large state.
const LONGEST_PAUSE: Duration = Duration::from_secs(120);
const REPEAT_AFTER: Duration = Duration::from_millis(250);
