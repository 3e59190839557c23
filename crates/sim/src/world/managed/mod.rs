//! The scenarios `healing`, `backup` and `recovery`: processes that manage their membership from a members file.
//!
//! Each server is a host that runs production's `Lifecycle`, which starts and stops ordinary nodes under the member IDs
//! that it draws.
//!
//! | Component | Simulates or checks |
//! |---|---|
//! | [`hosts::Hosts`] | each host's lifecycle, volume and connections |
//! | [`admin::Admin`] | the operator, who edits members files, makes mistakes and intervenes |
//! | [`checker::ManagedChecker`] | the safety rules for each decision and commit |
//! | [`convergence::ManagedConvergence`] | that the listed membership is reached after the faults |
//! | [`backup::ContinuousBackup`] | the bucket, each node's archiver, and the rules for restores |
//! | [`recovery::Recoveries`] | disasters, runs of `quorate recover`, and the rules for them |
//!
//! [`sequences`] connects them to the rest of the simulation.
//!
//! The ordinary safety checks assume one history. They end when a second cluster is created, or an old copy of a
//! directory is restored.
//!
//! Left out: leases, and members that move to another address.

pub(super) mod admin;
pub(super) mod backup;
pub(super) mod checker;
pub(super) mod convergence;
pub(super) mod disturbances;
pub(super) mod hosts;
mod mark;
pub(super) mod profile;
pub(super) mod recovery;
mod sequences;

use std::fmt::Display;
use std::sync::Arc;
use std::time::Duration;

use quorate_node::codec::MemberContext;
use quorate_node::managed::Wanted;
use quorate_raft::{Configuration, NodeId};

pub(crate) use self::mark::HealingMark;
use crate::clock::Direction;
use crate::invariant::Violation;
use crate::liveness::ServiceRule;

type Checked<T = ()> = Result<T, Violation>;

#[derive(Debug)]
pub(super) enum Event {
    /// It is dropped unless the host is still in this turn.
    At(usize, u64, Local),
    /// A list with this number reaches a host.
    List(usize, u64, Arc<Wanted>),
    /// A strike aims at a host that has just taken a step.
    Ambush(usize),
    /// A host is switched off for this time.
    Silence(usize, Duration),
    /// The real disk of a host is mounted, or its copy is stopped.
    Undo(usize),
    /// Members are restarted on earlier snapshots of their volumes.
    RollBack,
    /// The URL of the backup leads to the right location again.
    SwapBack,
    /// The clock of a host is set right.
    SetClock(usize, Duration, Direction),
    /// The state after the faults is examined.
    Review,
    Recovery(Box<recovery::RecoveryEvent>),
}

#[derive(Debug)]
pub(super) enum Local {
    /// The process takes the step that it has decided on.
    Step,
    /// A round of questions begins.
    Ask,
    /// This host's question reaches the address.
    Question(String),
    /// The round ends.
    Decide,
    /// The node makes a verdict of health, and the steps of its backup.
    Archive,
}

impl ServiceRule {
    /// As [`Self::require`], for what a host does.
    fn require_of<D: Display>(self, host: usize, holds: bool, deed: impl FnOnce() -> D) -> Checked {
        self.require(holds, || format!("{} {}", machine(host), deed()))
    }
}

pub(super) fn machine(host: usize) -> NodeId {
    NodeId(host as u64 + 1)
}

fn host_of(machine: NodeId) -> usize {
    usize::try_from(machine.0 - 1).expect("there are few machines")
}

fn letter(name: usize) -> &'static str {
    &LETTERS[name..=name]
}

/// The name that a text begins with. An address begins with the name of its member.
fn name_in(text: &str) -> usize {
    usize::from(text.as_bytes()[0] - b'a')
}

/// The name of a member.
fn name_of(members: &Configuration, node: NodeId) -> usize {
    name_in(&MemberContext::of(&members.info(node)).name)
}

const LETTERS: &str = "abcdefghijklmnopqrstuvwxyz";
