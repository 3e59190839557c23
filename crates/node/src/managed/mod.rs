//! A cluster that manages its own members: it begins, replaces lost members, grows and shrinks (ADR 0059).
//!
//! Every process has the list of the [`Wanted`] members. It asks their addresses for their [`ProcessStatus`], and decides
//! from the answers. Its [`Lifecycle`] does that with a [`Joiner`] while it has no usable data, and with a [`Reconciler`]
//! while it is a member.
//!
//! Terms: a *round* is one such exchange of questions and answers. A *place* is an entry of the list; a process has its
//! place once a configuration contains its id. The *survivor* is the member from whose data a new cluster begins after
//! the majority is lost. The operator names it in a `recover` line of the list ("the line").
//!
//! - A process draws a random id whenever it begins without data, and never stores it before it has a place. So an id
//!   that has lost its directory never votes again.
//! - A cluster begins only when all wanted members have no data and have agreed on each other's ids.
//! - Only a leader changes the members, and only for an answer that it has fetched from a wanted address itself.
//! - A list changes the members only if a majority of the voters has it.
//! - A member is never replaced just because it is silent. Silence removes only a member that is no longer listed.
//! - A directory stays where it is until a majority has given its process a new id, or a person has named it as the
//!   survivor.
//!
//! Left out: sockets and clocks. All times are durations since any one moment.

mod directory;
mod joiner;
mod lifecycle;
mod manual_change;
mod members_file;
mod old_data;
mod planner;
mod process_status;
mod reconciler;
mod recovery;
#[cfg(test)]
mod tests;

use std::time::Duration;

pub use directory::{Directory, Lock};
pub use joiner::{Assignment, Backup, JoinDecision, Joiner, Wait};
pub use lifecycle::{Actions, Blocker, Inputs, Lifecycle, Next, Stop};
pub use manual_change::ListConflict;
pub use members_file::{Recovery, Wanted, WantedError, WantedMember};
pub use old_data::{Examination, is_whole};
pub use process_status::{Answers, Membership, PriorData, ProcessStatus, QUESTION, State, Unjoined};
pub use reconciler::{Action, GiveUpReason, Reconciler};

/// The pause between two rounds of questions.
pub const ROUND: Duration = Duration::from_millis(250);
