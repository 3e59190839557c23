//! The scenario `recovery`: disasters strike managed members, and operators run `quorate recover`.
//!
//! The inspection of directories, the planner, the coordinator and the participants are the production code.
//!
//! | Module | Simulates or checks |
//! |---|---|
//! | [`reports`] | what a member or the backup tells a survey |
//! | [`session`] | one run of the command |
//! | [`ledger`] | which acknowledged writes each copy of the data really has |
//! | [`revisions`] | the revisions of each cluster, and that no recovery reuses one |
//! | [`rules`] | the rules that do not depend on those writes |
//!
//! Two of three runs have a continuous backup. Left out: unmanaged members.

pub(super) mod ledger;
pub(super) mod reports;
pub(super) mod revisions;
pub(super) mod rules;
pub(super) mod session;

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_node::codec::frame::ClusterId;
use quorate_node::recovery::{Build, Instruction, Intent};
use quorate_raft::{EntryId, NodeId};

use self::ledger::Ledger;
use self::revisions::Revisions;
use self::session::Session;
use super::Event;
use crate::schedule::Time;
use crate::world::environment::Environment;

/// The state of the disasters and their recoveries.
#[derive(Default)]
pub(in crate::world) struct Recoveries {
    pub(in crate::world) ledger: Ledger,
    pub(super) revisions: Revisions,
    /// The commands that are running, by their random nonce.
    pub(super) sessions: BTreeMap<u64, Session>,
    /// What the operators ask for, until a command has completed or refused it.
    pub(super) intent: Intent,
    /// The host that the operators prefer, because it is on their side of a partition.
    pub(super) favorite: Option<usize>,
    /// The end of [`Disaster::LostLink`]. Until then, no other disaster strikes and no command is interrupted.
    pub(super) link_returns: Option<Time>,
    /// The clients send no request before this time, so that an idle leader must find a claim.
    pub(in crate::world) quiet_until: Option<Time>,
    /// The operators run no command before this time, so that the members must end a split brain themselves.
    pub(super) away_until: Option<Time>,
    /// True if the next command abandons the unreachable members, which overrules their objection.
    pub(super) overrules: bool,
    /// The time since which each pair of clusters has had leaders that can reach each other or the backup.
    pub(super) rivals: BTreeMap<[ClusterId; 2], Time>,
    /// The time of the latest disaster.
    pub(super) struck: Option<Time>,
    /// The host that [`Disaster::MissedWrite`] has partitioned, until the next write is acknowledged.
    pub(super) lagging: Option<usize>,
    /// True once a plan has been executed without some member.
    pub(super) has_missed_member: bool,
    /// How the latest command has ended, for the report of a violation.
    pub(super) last_outcome: String,
}

/// A scheduled step of a disaster or a recovery.
#[derive(Debug)]
pub(in crate::world) enum RecoveryEvent {
    /// The rules are checked, and a disaster or a command may begin.
    Tick,
    /// A disaster happens, unless the faults have ended.
    Strike(Disaster),
    /// A file-level backup of this host is taken.
    Copy(usize),
    /// The survey of this session reaches this host.
    Report(u64, usize),
    /// The survey of this session is complete.
    Surveyed(u64),
    /// An instruction reaches a process.
    Deliver(ProcessId, Instruction),
    /// A process has finished the work of a build.
    Built(ProcessId, Box<Build>),
}

/// One run of a host's process. Connections and builds end with it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::world) struct ProcessId {
    pub(super) host: usize,
    pub(super) run: u64,
}

/// A reason to run a recovery.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::world) enum Disaster {
    /// Most hosts lose their data, or are down for a long time.
    QuorumLoss,
    /// One host is partitioned, and the next acknowledged write triggers [`Self::PowerFailure`].
    MissedWrite,
    /// All hosts except this one crash before they have stored the latest commit index, and a quorum is lost.
    PowerFailure(usize),
    /// All hosts lose their data.
    TotalLoss,
    /// All or most hosts are restored from copies that were taken at different times.
    FileCopies,
    /// The operators are partitioned with one host, and believe that the others are lost.
    Partition,
    /// A long partition in which both sides reach the backup, if there is one. The other side can then object.
    LostLink,
    /// The same as quorum loss, for all hosts of the primary site.
    SiteLoss,
    /// The operators want to undo writes.
    BadWrite,
    /// The operators want to replace a member.
    SuspectMember,
    /// The operators want to switch to the other site.
    Maintenance,
}

impl Recoveries {
    pub(super) fn is_link_lost(&self, env: &Environment) -> bool {
        self.link_returns.is_some_and(|returns| env.now() < returns)
    }
    /// Records that the node on `machine` has acknowledged a write.
    pub(in crate::world) fn note_acknowledged(
        &mut self,
        env: &mut Environment,
        machine: NodeId,
        cluster: ClusterId,
        entry: EntryId,
    ) {
        self.ledger.note_acknowledged(machine, cluster, entry);
        self.revisions.note_acknowledged(cluster, entry.index);
        if let Some(host) = self.lagging.take() {
            RecoveryEvent::Strike(Disaster::PowerFailure(host)).after(env, Duration::ZERO);
        }
    }
}

impl RecoveryEvent {
    pub(super) fn after(self, env: &mut Environment, delay: Duration) {
        env.later(delay, Event::Recovery(Box::new(self)));
    }
}

/// In a cluster of four or six, the members from this one on are standbys.
pub(super) const FIRST_STANDBY: usize = 3;
