//! Disaster recovery: chooses the data with which a cluster continues, and moves its members to that data.
//!
//! ```text
//! members, backups ──> Survey ──> plan() ──> Plan ──(operator confirms)──> Coordinator
//!    ^                                                                          │
//!    └──────────── Participant (one in each member's process) <── Instruction ──┘
//! ```
//!
//! A *source* is a copy of a cluster's data: in a member's data directory, a snapshot file or the continuous backup. A
//! *fenced* member has stopped its node, and starts none until the recovery releases it. The *builder* is the member
//! that turns the chosen source into a new single-member cluster, which the other members then join.
//!
//! # Invariants
//!
//! - A plan uses an older source than one in its survey only if the operator has asked for that.
//! - The choice is final only after every reachable member is fenced, so none can acknowledge a later write.
//! - No data is deleted. A member's previous data is moved to its `set-aside` directory.
//! - The backup location is taken over before a new cluster exists, so a running owner can still prevent it.
//! - The coordinator stores nothing. After an interruption, a new survey shows what remains to be done.
//!
//! The caller provides the network and the clock, so the simulator runs this code unmodified. See
//! `docs/internals/design/recovery.md`.

mod contacts;
mod coordinator;
mod diagnosis;
mod fence;
mod instruction;
mod liveness;
mod participant;
mod plan;
mod planner;
mod readmission;
mod resumption;
mod rollback;
mod survey;
mod takeover;
#[cfg(test)]
mod tests;
pub mod wire;

pub use crate::managed::{Site, inspect};
pub use crate::source::{Condition, Data, LogSummary, Slot, Source, SourceId, Upload};
pub use coordinator::{Aborted, Coordinator, Stage, Step};
pub use diagnosis::diagnose;
pub use fence::{Fence, Rejoin};
pub use instruction::{Build, BuildInput, Instruction};
pub use liveness::Liveness;
pub use participant::{Duty, InstructionError, Participant};
pub use plan::{Action, Intent, Loss, Plan, PlanError, Rebuild};
pub use planner::start_over;
pub use readmission::{Applicant, NotAdmitted, Readmission};
pub use resumption::{Interrupted, plan};
pub use survey::{Activity, MemberReport, Peer, Survey, Unreachable};
pub use takeover::{FirstBackup, OwnBackup, Successor, TakeoverFailure, TakeoverOrder, TakeoverTerms};
