//! What a typed machine gets beside its own commands: versions, time, timers, changes, and a comparison of the members.
//!
//! A supervisor stands between the log and the user's state. It has a small replicated state of its own, which
//! follows the user's in each snapshot, and it writes entries of its own into the log.
//!
//! A *program* is a build of the user's machine: its version and the *shapes* (fields and variants) of its types. A
//! *stamp* is a trailer on each command with the proposer's time and program. A *finding* is a problem shown in health.
//!
//! - The log records the version in effect and the [`Shape`](super::encoding::Shape) of its commands, once every
//!   member runs the same [`Program`]. All members skip a command that does not fit them, and its caller is told.
//! - A migration that can fail takes effect only after a trial run has passed on the members.
//! - A write that exceeds the embedded store's limit is canceled on all members, or on none.
//! - A command that a member cannot read whole stops that member.
//! - Time comes from the stamps of commands, and from the leader when a timer is due. Only [`Notices::rewind`] takes it
//!   back.
//! - A member whose state differs from that of the others stops or heals. What is not compared is a finding.
//! - Members with a large state pause for comparisons and snapshots in turns.
//! - Members of releases without a supervisor ignore stamps and the end of a snapshot. They announce no program, so the
//!   first version is recorded, and comparisons begin, only when the last of them is gone. None can join after that.
//!
//! Reading order: `stamp` and `entries` (the log), `engine` (their effect), `context`, `timers` and `changes` (the
//! user's side), `comparison`, `state_digest` and `doubts`, `trials`, `long_writes`, `turns`, `record` (snapshots),
//! `notices` (for other threads).
//!
//! Left out: reading clocks, and sending a [`Program`] to the other members. The results arrive in a [`Tick`].
//!
//! [`Program`]: crate::contract::Program
//! [`Tick`]: crate::contract::Tick

mod changes;
mod comparison;
mod context;
mod doubts;
mod engine;
mod entries;
mod long_writes;
mod notices;
mod record;
mod stamp;
mod state_digest;
mod timers;
mod trials;
mod turns;

#[cfg(test)]
mod tests;

use std::time::Duration;

use quorate_raft::NodeId;

pub use changes::Forgotten;
pub(crate) use context::Effects;
pub use context::{Context, HasCommands, Publishes};
pub(crate) use engine::{Application, Supervisor, encode_command};
pub(crate) use entries::describe;
pub use notices::Notices;
pub use record::EncodedState;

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
