//! Automatic membership management: bootstrapping a cluster, replacing members that lost their data, and resizing.
//!
//! Every process has a *members file* ([`Wanted`]), whose entries are the *listed members*. In each *round*, a process
//! requests the [`ProcessStatus`] at their addresses and decides from the [`Answers`].
//!
//! A *node* is the Raft instance that a process runs under one member ID. An `Assignment` gives a process the cluster
//! ID and the Raft configuration with which to start a node.
//!
//! | Module | Responsibility |
//! |---|---|
//! | `lifecycle` | The entry point. Decides which data a node starts with, and when the node stops. |
//! | `joiner` | Decides whether a process without usable data joins, bootstraps or waits. |
//! | `reconciler` | Runs the rounds of a member, and detects its removal or quorum loss. |
//! | `planner` | Computes the membership change that a leader proposes. |
//! | `site` | Derives which of two sites votes, and which members are standbys. |
//! | `manual_change` | Rejects manual changes that the leader would revert. |
//! | `old_data` | Decides when the data of earlier member IDs is deleted. |
//! | `directory` | Inspects, moves and deletes files in a crash-safe way. |
//! | `inspect` | Describes the copies of the data in a directory. |
//! | `members_file`, `process_status` | Parse the inputs. |
//!
//! # Invariants
//!
//! - A process without usable data draws a random member ID, and stores it only once it has an [`Assignment`]. An ID
//!   that has lost its data directory therefore never votes again, and cannot vote twice in one term.
//! - An empty cluster is bootstrapped only if all listed members have no data and have agreed on each other's IDs.
//!   Otherwise it could hide an existing cluster.
//! - Only a leader changes the membership, and only from answers that it has requested itself. A process must
//!   therefore control a member's address in order to replace that member.
//! - A members file changes the membership only if a quorum of voters has the same list, so a wrong list on a minority
//!   removes no member. Redirecting connections to a listed address needs no quorum, because its purpose is
//!   to regain one.
//! - A listed member is never removed just because it is unreachable, so a partition cannot shrink the cluster.
//! - A nonempty log may be the last copy. It is not moved until a quorum has committed the process's new ID, or an
//!   operator has recovered the cluster.
//!
//! The caller provides the network and the clock, so the simulator runs this code unmodified. Times are durations
//! since an arbitrary origin. See `docs/internals/design/membership.md` for the design.

mod directory;
pub mod inspect;
mod joiner;
mod lifecycle;
mod manual_change;
mod members_file;
mod old_data;
mod planner;
mod process_status;
mod reconciler;
mod site;
#[cfg(test)]
mod tests;

use std::time::Duration;

use quorate_raft::{Configuration, NodeId, Status};

use crate::codec::MemberContext;

pub use crate::codec::standby::is_standby;
pub use directory::{Directory, Lock};
pub use joiner::{Assignment, Backup, JoinDecision, Joiner, Wait};
pub use lifecycle::{Actions, Blocker, Inputs, Lifecycle, Next, Stop};
pub use manual_change::ListConflict;
pub use members_file::{Wanted, WantedError, WantedMember};
pub use old_data::{Examination, is_intact};
pub use process_status::{
    Answers, HeldData, Membership, PriorData, ProcessStatus, STATUS_REQUEST, State, Unjoined,
};
pub use reconciler::{Action, Reconciler};
pub use site::Site;

/// True for this node itself and, on a leader, for each member that it has had contact with within an election timeout.
/// A new leader presumes that all members are active. `progress` is the leader's replication state for its peers.
/// Without the first condition, a leader would treat itself as a failed member.
fn is_active(status: &Status, node: NodeId) -> bool {
    node == status.id || status.progress.get(&node).is_some_and(|peer| peer.active)
}

/// Returns the name that the configuration records for `node`, or an empty string.
fn name_of(members: &Configuration, node: NodeId) -> String {
    MemberContext::of(&members.info(node)).name
}

/// The pause between two rounds. A bootstrap or a replacement takes several rounds, so the pause is short. The joiner
/// and the deletion of old data count their timeouts in rounds, and so depend on this value.
pub const ROUND: Duration = Duration::from_millis(250);
