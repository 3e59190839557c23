//! The decisions of a process without usable data: to join, to begin a cluster, or to wait.
//!
//! A cluster begins in two steps. A process that sees all wanted members without data agrees to the cluster of their
//! ids, and it begins that cluster once it sees that all have agreed. An id agrees only once, so two clusters never
//! share one, however late or divided the answers are.
//!
//! No empty cluster begins while a backup exists or may exist. If it may be restored, all agree to that in the same way.
//! Then the first member that keeps data restores it alone, and the others join it.

use std::collections::BTreeMap;
use std::fmt;

use quorate_raft::{Configuration, MemberKind, NodeId};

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

/// The reason why a joiner waits. `Display` says what to do about it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Wait {
    /// Its own list does not have its name, but these.
    NotListed(Vec<String>),
    /// It is the only listed member, and another process answers at its address.
    Displaced,
    /// No listed member has data, and a node of this cluster expects a member at its address.
    Expected(ClusterId),
    /// The cluster has a leader, which has not added it yet.
    ForLeader,
    /// The leader is of this cluster, and the old data of another.
    Foreign(ClusterId),
    /// These members run, and have no leader.
    ForMajority(Vec<String>),
    /// No member runs, and these have not answered.
    ForAnswers(Vec<String>),
    /// No member runs, and these have data of an earlier cluster.
    Lost(Vec<String>),
    /// No member has any data, and the settings of these say that there is a cluster.
    Declared(Vec<String>),
    /// No member has any data, and the backup cannot be read, for this reason.
    ForBackup(String),
    /// No member has any data, and the settings do not allow a restore of the backup.
    ForPermission,
    /// No member has any data, and the named one is to restore the backup.
    ForRestore(String),
    /// These have another list of members.
    OtherList(Vec<String>),
    /// All are without data, and not all have agreed yet.
    ForAgreement,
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

    /// Works towards an empty or a restored cluster. All wanted members are without data, and have the same list.
    fn agree(&mut self, wanted: &Wanted, answers: &Answers) -> JoinDecision {
        let unjoined = |member| match self.state_of(member, wanted, answers)? {
            State::Unjoined(unjoined) => Some((unjoined.candidate, (member, unjoined.agreed))),
            State::Member(_) => None,
        };
        let all: BTreeMap<_, _> = wanted.members().iter().filter_map(unjoined).collect();
        let restores = self.backup == Backup::Restorable;
        // A restore gets a different cluster id, so that agreeing to it is not mistaken for agreeing to start empty.
        let offset = CLUSTER_OFFSET + u64::from(restores);
        let cluster = ClusterId(all.keys().fold(offset, |sum, node| sum.wrapping_add(node.0)));
        let agreements = || all.values().map(|(_, agreed)| *agreed);
        match &self.agreed {
            Some((assignment, list)) if assignment.cluster != cluster || *list != wanted.checksum() => {
                return JoinDecision::Withdraw;
            }
            Some((assignment, _)) if agreements().all(|agreed| agreed == Some(cluster)) => {
                let mut members = wanted.members().iter();
                return match members.find(|member| restores && member.kind == MemberKind::Full) {
                    None => JoinDecision::Bootstrap(assignment.clone()),
                    Some(first) if first.name == self.name => JoinDecision::Restore,
                    Some(first) => JoinDecision::Wait(Wait::ForRestore(first.name.clone())),
                };
            }
            // Whoever has agreed to another cluster is about to change its id.
            None if all.len() == wanted.members().len()
                && agreements().flatten().all(|agreed| agreed == cluster) =>
            {
                let described = all.iter().map(|(node, (member, _))| (*node, member.info()));
                let members = Configuration::new(all.keys().copied(), [])
                    .and_then(|members| members.with_info(described));
                let node = self.candidate;
                self.agreed = members.ok().map(|members| {
                    (
                        Assignment {
                            cluster,
                            node,
                            members,
                        },
                        wanted.checksum(),
                    )
                });
            }
            Some(_) | None => {}
        }
        JoinDecision::Wait(Wait::ForAgreement)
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

impl fmt::Display for Wait {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NotListed(listed) => write!(
                f,
                "this member is not in the members file, which lists only {}; start the member with a \
                 listed name, or add it to the file",
                join_quoted(listed, ", ")
            ),
            Self::Displaced => f.write_str(DISPLACED),
            Self::Expected(cluster) => write!(
                f,
                "refusing to bootstrap a new cluster: no member in the members file has data, but existing \
                 cluster {cluster} expects a member at this peer address; add that cluster's members to \
                 the members file, or stop that cluster"
            ),
            Self::ForLeader => f.write_str(NOT_ADDED),
            Self::Foreign(cluster) => write!(
                f,
                "the peers in the members file form cluster {cluster}, but the local data belongs to a \
                 different cluster. {}",
                Cause::OtherCluster.advice()
            ),
            Self::ForMajority(running) => write!(
                f,
                "the cluster has no leader, so this member cannot be added. Start the members that are \
                 down. If their data is lost, follow the recovery instructions logged by member {}",
                join_quoted(running, " or ")
            ),
            Self::ForAnswers(silent) => write!(
                f,
                "no response from {}; start the missing members with the same members file and \
                 certificates. If they are running and restoring a backup, wait for the restore. A new \
                 cluster is bootstrapped only after every member confirms that it has no data",
                join_quoted(silent, ", ")
            ),
            Self::Lost(with_past) => write!(
                f,
                "no member has usable data; refusing to bootstrap an empty cluster because corrupt or \
                 outdated data exists on {}. Restore a backup",
                join_quoted(with_past, ", ")
            ),
            Self::Declared(declared) => write!(
                f,
                "no member has data; refusing to bootstrap an empty cluster because \
                 `--initial-cluster-state existing`, `Config::join` or the backup location on {} indicates \
                 that a cluster may already exist. If you expected existing data, check the data directory \
                 path and mount, or restore a backup. Otherwise, remove that setting to start an empty \
                 cluster",
                join_quoted(declared, ", ")
            ),
            Self::ForBackup(reason) => write!(
                f,
                "no member has data; refusing to bootstrap an empty cluster while the backup location is \
                 unreadable: {reason}"
            ),
            Self::ForPermission => f.write_str(BACKUP_EXISTS),
            Self::ForRestore(first) => write!(
                f,
                "no member has data, so member {first:?} is restoring the backup"
            ),
            Self::OtherList(differing) => write!(
                f,
                "the members file differs on {}; use the same file on all members",
                join_quoted(differing, ", ")
            ),
            Self::ForAgreement => write!(
                f,
                "the initial members are exchanging member IDs to bootstrap the cluster"
            ),
        }
    }
}

fn join_quoted(names: &[String], separator: &str) -> String {
    let quoted = Vec::from_iter(names.iter().map(|name| format!("{name:?}")));
    quoted.join(separator)
}

/// The rounds to wait before beginning a cluster alone, or after a member of some cluster has dialed this process.
/// Members dial at least once a second by default.
const QUIET_ROUNDS: u32 = 8;
/// It keeps the id of a cluster of one member apart from the id of that member.
const CLUSTER_OFFSET: u64 = 0x9e37_79b9_7f4a_7c15;

const DISPLACED: &str = "another process with the same member name is running at this member's peer \
    address; stop one of the two processes";
const NOT_ADDED: &str = "the leader has not added this member yet. If this persists, check that the \
    leader's members file lists this member, that the leader can reach it, and \
    that no other process is using its peer address";
const BACKUP_EXISTS: &str = "no member has data; refusing to bootstrap an empty cluster because a backup \
    exists. To restore the backup, set `--backup-auto-restore` or \
    `ArchiveConfig::auto_restore`. To start an empty cluster, configure a \
    different backup location";
