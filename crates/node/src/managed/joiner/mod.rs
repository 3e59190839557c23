//! The decisions of a process without usable data: to join, to begin a cluster, or to wait.
//!
//! A cluster begins in two steps. A process that sees all wanted members without data agrees to the cluster of their
//! ids, and it begins that cluster once it sees that all have agreed. An id agrees only once, so two clusters never
//! share one, however late or divided the answers are.
//!
//! No empty cluster begins while a backup exists or may exist. If it may be restored, all agree to that in the same way.
//! Then the first member that keeps data restores it alone, and the others join it.

mod agreement;

mod wait;

use std::collections::BTreeMap;
use std::fmt;

use quorate_raft::{Configuration, MemberKind, NodeId};

pub use self::wait::Wait;
use super::{Answers, PriorData, ProcessStatus, State, Unjoined, Wanted, WantedMember};
use crate::codec::frame::ClusterId;
use crate::health::Cause;

/// A process without usable data that waits to become a member under one candidate id.
#[derive(Debug)]
pub struct Joiner {
    name: String,
    candidate: NodeId,
    prior_data: PriorData,
    backup: Backup,
    /// The cluster that it has agreed to begin, and the checksum of the list that it had then.
    agreed: Option<(Assignment, u32)>,
    /// The cluster of the last node that has dialed this process as a member.
    caller: Option<ClusterId>,
    /// The number of rounds since its start, or since that call.
    quiet_rounds: u32,
}

/// What a joiner knows of the continuous backup in its settings.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Backup {
    /// There is none, or it is empty.
    Absent,
    /// It could not be read, for this reason.
    Unknown(String),
    /// It has the data of a cluster, and the settings do not allow a restore.
    Kept,
    /// It has the data of a cluster, and the settings allow a restore.
    Restorable,
}

/// The ids and the members with which a node starts in an empty directory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Assignment {
    /// The id of the cluster.
    pub cluster: ClusterId,
    /// The id of the node.
    pub node: NodeId,
    /// The members, this node included.
    pub members: Configuration,
}

/// What a joiner does next.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum JoinDecision {
    /// Ask again.
    Wait(Wait),
    /// Go on as a new joiner, with another id: the cluster that this one has agreed to cannot begin.
    Withdraw,
    /// Start as one of the first members.
    Bootstrap(Assignment),
    /// Set the old data aside, and start as a node that joins.
    Join(Assignment),
    /// Restore the backup as a cluster of this member alone.
    Restore,
}

impl Joiner {
    /// A joiner with this name. `candidate` must be drawn at random.
    #[must_use]
    pub fn new(name: &str, candidate: NodeId, prior_data: PriorData) -> Self {
        let (name, agreed) = (name.to_owned(), None);
        Self {
            name,
            candidate,
            prior_data,
            backup: Backup::Absent,
            agreed,
            caller: None,
            quiet_rounds: 0,
        }
    }

    /// Notes that a node of `cluster` has dialed this process, and so expects a member at its address.
    pub fn note_call(&mut self, cluster: ClusterId) {
        (self.caller, self.quiet_rounds) = (Some(cluster), 0);
    }

    /// Records the latest state of the backup. If a backup is configured, call this before any other method.
    pub fn set_backup(&mut self, backup: Backup) {
        self.backup = backup;
    }

    /// The answer to others. It may change with each call of [`Self::decide`].
    #[must_use]
    pub fn process_status(&self, wanted: &Wanted) -> ProcessStatus {
        let (name, state) = (self.name.clone(), State::Unjoined(self.unjoined(wanted)));
        ProcessStatus { name, state }
    }

    /// The addresses to ask in a round.
    #[must_use]
    pub fn questions(&self, wanted: &Wanted) -> Vec<String> {
        // The only listed member asks its own address, because no peer could notice a second process with its name.
        let is_alone = wanted.members().len() == 1;
        let asked = wanted
            .members()
            .iter()
            .filter(|member| member.name != self.name || is_alone);
        asked.map(|member| member.address.clone()).collect()
    }

    /// Decides from the answers of one round.
    pub fn decide(&mut self, wanted: &Wanted, answers: &Answers) -> JoinDecision {
        if let Some(decision) = self.offered(answers) {
            return decision;
        }
        self.quiet_rounds = self.quiet_rounds.saturating_add(1);
        let names = |has: &dyn Fn(Option<State>) -> bool| -> Vec<String> {
            let those = wanted
                .members()
                .iter()
                .filter(|member| has(self.state_of(member, wanted, answers)));
            those.map(|member| member.name.clone()).collect()
        };
        let unjoined_with = |has: &dyn Fn(Unjoined) -> bool| {
            names(&|state| matches!(state, Some(State::Unjoined(it)) if has(it)))
        };
        let running = names(&|state| matches!(state, Some(State::Member(_))));
        let silent = names(&|state| state.is_none());
        let with_past = unjoined_with(&|unjoined| {
            matches!(unjoined.prior_data, PriorData::Unknown | PriorData::Cluster(_))
        });
        let declared = unjoined_with(&|unjoined| unjoined.prior_data == PriorData::Declared);
        let differing = unjoined_with(&|unjoined| unjoined.wanted != wanted.checksum());
        JoinDecision::Wait(if wanted.named(&self.name).is_none() {
            Wait::NotListed(names(&|_| true))
        } else if self.is_displaced(wanted, answers) {
            Wait::Displaced
        } else if let Some(member) = answers.members().find(|member| member.has_leader) {
            match wanted.admits(self.prior_data, member.cluster) {
                true => Wait::ForLeader,
                false => Wait::Foreign(member.cluster),
            }
        } else if !running.is_empty() {
            Wait::ForMajority(running)
        } else if !silent.is_empty() {
            Wait::ForAnswers(silent)
        } else if !with_past.is_empty() {
            Wait::Lost(with_past)
        } else if self.quiet_rounds < QUIET_ROUNDS && (self.caller.is_some() || wanted.members().len() == 1) {
            // A cluster may exist that the list omits, above all a list of one. Wait for its members to dial us.
            self.caller.map_or(Wait::ForAgreement, Wait::Expected)
        } else if !differing.is_empty() {
            Wait::OtherList(differing)
        } else {
            match &self.backup {
                Backup::Unknown(reason) => Wait::ForBackup(reason.clone()),
                Backup::Kept => Wait::ForPermission,
                Backup::Absent if !declared.is_empty() => Wait::Declared(declared),
                Backup::Absent | Backup::Restorable => return self.agree(wanted, answers),
            }
        })
    }

    /// The decision to start, if a running node is in the agreed cluster or has this joiner's id as a member.
    fn offered(&self, answers: &Answers) -> Option<JoinDecision> {
        answers.members().find_map(|member| match &self.agreed {
            Some((assignment, _)) if assignment.cluster == member.cluster => {
                Some(JoinDecision::Bootstrap(assignment.clone()))
            }
            Some(_) | None => member.members.is_member(self.candidate).then(|| {
                JoinDecision::Join(Assignment {
                    cluster: member.cluster,
                    node: self.candidate,
                    members: member.members.clone(),
                })
            }),
        })
    }

    fn is_displaced(&self, wanted: &Wanted, answers: &Answers) -> bool {
        let own = wanted.named(&self.name).and_then(|own| answers.of(own));
        own.is_some_and(|state| !matches!(state, State::Unjoined(it) if it.candidate == self.candidate))
    }

    fn state_of(&self, member: &WantedMember, wanted: &Wanted, answers: &Answers) -> Option<State> {
        match member.name == self.name {
            true => Some(State::Unjoined(self.unjoined(wanted))),
            false => answers.of(member).cloned(),
        }
    }

    fn unjoined(&self, wanted: &Wanted) -> Unjoined {
        Unjoined {
            candidate: self.candidate,
            prior_data: match self.prior_data {
                PriorData::Nothing if self.backup != Backup::Absent => PriorData::Declared,
                prior_data @ (PriorData::Nothing
                | PriorData::Declared
                | PriorData::Unknown
                | PriorData::Cluster(_)) => prior_data,
            },
            wanted: wanted.checksum(),
            // The same ids with another list have other addresses, and must not pass for the same agreement.
            agreed: (self.agreed.as_ref())
                .and_then(|(assignment, list)| (*list == wanted.checksum()).then_some(assignment.cluster)),
        }
    }
}

/// The rounds to wait before beginning a cluster alone, or after a member of some cluster has dialed this process.
/// Members dial at least once a second by default.
const QUIET_ROUNDS: u32 = 8;
