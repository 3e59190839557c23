//! Decides whether a process without usable data joins a cluster, bootstraps one, or waits. Performs no I/O.
//!
//! Such a process is a *joiner*. It draws a random *candidate* member ID, which it reports to any process that asks.
//! In each *round*, it requests the status of the *listed members*: the entries of its members file ([`Wanted`]). It
//! never asks to be added. A leader finds it by polling, and adds the candidate ID.
//!
//! The main danger is bootstrapping an empty cluster when a cluster already exists. Clients would see all data vanish,
//! or write to two clusters. Any doubt therefore results in a [`Wait`].
//!
//! # Invariants
//!
//! - A node starts only with the candidate ID. It never reuses the ID that its name had before, because it has
//!   forgotten the votes and log entries of that ID.
//! - A bootstrap requires every listed member to answer, have no data, and have the same members file. They then
//!   agree on each other's IDs, as described in [`agreement`].
//! - A joiner for which a disaster recovery has chosen a cluster joins only that cluster.
//! - A joiner does not agree to an empty cluster while a backup exists or may exist.
//! - Nothing is persisted. After a crash, the process starts over with a new candidate ID.

mod agreement;
mod wait;

use std::time::Duration;

use quorate_raft::{Configuration, NodeId};

use self::agreement::Agreement;
pub use self::wait::Wait;
use super::{Answers, Membership, PriorData, ProcessStatus, State, Unjoined, Wanted, WantedMember};
use crate::codec::frame::ClusterId;
use crate::startup::{Start, StartPlan};

/// A process without usable data that waits to become a member with one candidate ID.
#[derive(Debug)]
pub struct Joiner {
    name: String,
    candidate: NodeId,
    /// The evidence of an earlier cluster: none (`Nothing`), only a setting or a possible backup (`Declared`), or
    /// unusable data on disk (`Cluster`, or `Unknown` if its cluster ID is unreadable).
    prior_data: PriorData,
    /// The only cluster that this joiner may join, if a disaster recovery has chosen one.
    destination: Option<ClusterId>,
    backup: Backup,
    /// The cluster that this joiner has agreed to bootstrap. Set at most once.
    agreement: Option<Agreement>,
    /// The cluster of the last node that connected to this process and expected a member.
    expected_by: Option<ClusterId>,
    /// The address of the last node that has sent an inquiry.
    last_inquirer: Option<String>,
    /// The number of rounds since the connection from `expected_by`, or since this joiner was created.
    quiet_rounds: u32,
}

/// The state of the configured continuous backup.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Backup {
    /// No backup is configured, or the backup location is empty.
    Absent,
    /// The backup location could not be read, for this reason.
    Unknown(String),
    /// A backup exists, and automatic restore is disabled.
    RestoreDisabled,
    /// A backup exists, and this cluster has objected to an automatic restore.
    InUse(ClusterId),
    /// A backup exists, and automatic restore is enabled.
    Restorable,
}

impl Backup {
    /// Returns what is known if the location's last answer is `age` old.
    ///
    /// While the process was paused or the location hung, another cluster may have begun to write there.
    #[must_use]
    pub fn after(self, age: Duration) -> Self {
        if self == Self::Absent && age > EMPTY_BACKUP_LIFETIME {
            return Self::Unknown("the backup location has stopped responding".to_owned());
        }
        self
    }
}

/// How long an empty backup location is assumed to stay empty. It is polled several times in that period.
const EMPTY_BACKUP_LIFETIME: Duration = Duration::from_secs(10);

/// The member ID and configuration with which a node starts in an empty data directory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Assignment {
    /// The cluster ID.
    pub cluster: ClusterId,
    /// The node's member ID.
    pub node: NodeId,
    /// The configuration, which includes `node`.
    pub members: Configuration,
}

/// What a joiner does at the end of a round.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum JoinDecision {
    /// Run another round.
    Wait(Wait),
    /// Start over with a new candidate ID, because the agreed cluster no longer matches the listed processes.
    Withdraw,
    /// Start a node as an initial member of an empty cluster.
    Bootstrap(Assignment),
    /// Set any old data aside, and start a node as a new member of an existing cluster.
    Join(Assignment),
    /// Restore the backup as a single-member cluster, which the other members then join. After the agreement, only the
    /// first listed member by name that is neither a witness nor a standby gets this decision.
    Restore,
}

/// The listed members, including this process, grouped by their answers in one round.
#[derive(Default)]
struct Survey<'a> {
    /// The names of the members that run a node.
    running: Vec<String>,
    /// The names of the members that did not answer.
    unreachable: Vec<String>,
    joiners: Vec<ListedJoiner<'a>>,
}

/// A listed member that has no usable data.
struct ListedJoiner<'a> {
    listed: &'a WantedMember,
    status: Unjoined,
}

impl Joiner {
    /// Creates a joiner. `candidate` must be random, so that no member has ever used it.
    #[must_use]
    pub fn new(name: &str, candidate: NodeId, prior_data: PriorData) -> Self {
        Self {
            name: name.to_owned(),
            candidate,
            prior_data,
            destination: None,
            backup: Backup::Absent,
            agreement: None,
            expected_by: None,
            last_inquirer: None,
            quiet_rounds: 0,
        }
    }

    /// Creates a joiner that joins only `cluster`. It reports data of that cluster, whatever it has on disk. That makes
    /// the leader admit it, and keeps all listed members from bootstrapping a cluster or restoring a backup.
    pub(super) fn for_cluster(name: &str, candidate: NodeId, cluster: ClusterId) -> Self {
        Self {
            destination: Some(cluster),
            ..Self::new(name, candidate, PriorData::Cluster(cluster))
        }
    }

    /// Records that a node of `cluster` has connected to this process, and so expects a member at its address.
    pub fn on_peer_connection(&mut self, cluster: ClusterId) {
        self.expected_by = Some(cluster);
        self.quiet_rounds = 0;
    }

    /// Records that the node at `address` has sent an inquiry, as it does to the addresses in its members file. If all
    /// members are being replaced, no listed one can report that the leader has added this joiner.
    pub fn on_inquiry(&mut self, address: String) {
        self.last_inquirer = Some(address);
    }

    /// Records the latest state of the backup. If a backup is configured, call this before any other method. The
    /// initial state is `Absent`, which would allow an empty cluster next to the backup.
    pub fn set_backup(&mut self, backup: Backup) {
        self.backup = backup;
    }

    /// Returns the status to report to other processes. Each call to [`Self::decide`] may change it.
    #[must_use]
    pub fn process_status(&self, wanted: &Wanted) -> ProcessStatus {
        ProcessStatus {
            name: self.name.clone(),
            state: State::Unjoined(self.own_status(wanted)),
            provenance: None,
        }
    }

    /// Starts a round. Returns the addresses to poll.
    #[must_use]
    pub fn addresses_to_poll(&self, wanted: &Wanted) -> Vec<String> {
        // A sole member polls its own address, because no peer could notice a second process with its name.
        let mut addresses = match wanted.members() {
            [sole_member] => vec![sole_member.address.clone()],
            _ => wanted.others(&self.name),
        };
        addresses.extend(
            self.last_inquirer
                .clone()
                .filter(|address| wanted.at_address(address).is_none()),
        );
        addresses
    }

    /// Ends a round.
    pub fn decide(&mut self, wanted: &Wanted, answers: &Answers) -> JoinDecision {
        // This comes first, because the checks below wait for as long as any listed member runs a node.
        if let Some(decision) = self.find_assignment(answers) {
            return decision;
        }
        self.quiet_rounds = self.quiet_rounds.saturating_add(1);

        let survey = self.survey(wanted, answers);
        match self.check_may_bootstrap(wanted, answers, &survey) {
            Ok(()) => self.agree(wanted, &survey.joiners),
            Err(wait) => JoinDecision::Wait(wait),
        }
    }

    /// Returns the decision to start a node, if a running cluster already includes the candidate ID.
    fn find_assignment(&self, answers: &Answers) -> Option<JoinDecision> {
        // These are the peers that run a node, in any cluster.
        for peer in answers.members() {
            // Another cluster's leader may have added the candidate ID before the operator chose the destination.
            if self.destination.is_some_and(|cluster| cluster != peer.cluster) {
                continue;
            }
            // That peer saw all members agree and started first. It may need this member to elect a leader.
            if let Some(agreement) = &self.agreement
                && agreement.assignment.cluster == peer.cluster
                && agreement.is_initial_member()
            {
                return Some(JoinDecision::Bootstrap(agreement.assignment.clone()));
            }
            // Peers report only committed configurations. A quorum has therefore accepted the new ID without the help
            // of this process's old data, which makes it safe to set that data aside. The leader has checked that the
            // data is not known to belong to an unrelated cluster.
            if peer.members.is_member(self.candidate) {
                return Some(JoinDecision::Join(Assignment {
                    cluster: peer.cluster,
                    node: self.candidate,
                    members: peer.members.clone(),
                }));
            }
        }
        None
    }

    /// Checks all preconditions of a bootstrap. Their order determines which `Wait` the caller acts on.
    fn check_may_bootstrap(&self, wanted: &Wanted, answers: &Answers, survey: &Survey) -> Result<(), Wait> {
        self.check_own_entry(wanted, answers)?;
        self.check_no_leader(answers)?;
        survey.check_all_are_empty()?;
        self.check_no_unlisted_cluster(wanted)?;
        survey.check_same_file(wanted)?;
        self.check_backup(survey)
    }

    fn check_own_entry(&self, wanted: &Wanted, answers: &Answers) -> Result<(), Wait> {
        // An unlisted process would not be a member of the cluster that it bootstraps.
        let Some(own_entry) = wanted.named(&self.name) else {
            let names = wanted.members().iter().map(|listed| listed.name.clone());
            return Err(Wait::NotListed(names.collect()));
        };

        // Only a sole member polls its own address, so no answer is the normal case. An answer with this candidate ID
        // comes from this process itself.
        match answers.of(own_entry) {
            None => Ok(()),
            Some(State::Unjoined(joiner)) if joiner.candidate == self.candidate => Ok(()),
            // Two processes with the name of a sole member would each bootstrap a cluster.
            Some(State::Unjoined(_) | State::Member(_)) => Err(Wait::Displaced),
        }
    }

    /// A leader proves that a cluster exists. It will add this joiner, unless the old data is from another cluster.
    /// `check_all_are_empty` also blocks on a running listed member, but the caller needs `ForLeader` to keep this
    /// candidate ID instead of retrying its old data.
    fn check_no_leader(&self, answers: &Answers) -> Result<(), Wait> {
        let is_admitting = |peer: &Membership| self.prior_data.may_join(peer.cluster);
        // During split brain, the other side's leader must not hide the one that will add this joiner.
        let serving = answers.members().filter(|peer| peer.has_leader);
        match serving.max_by_key(|peer| is_admitting(peer)) {
            None => Ok(()),
            Some(peer) if is_admitting(peer) => Err(Wait::ForLeader),
            Some(peer) => Err(Wait::Foreign(peer.cluster)),
        }
    }

    /// A wrong members file can omit every member that has data. Those members reveal themselves by connecting to
    /// this process. A sole member has no peer to compare files with, so it always waits for such a connection first.
    fn check_no_unlisted_cluster(&self, wanted: &Wanted) -> Result<(), Wait> {
        // Without this limit, a sole member would never bootstrap, and a cluster that has since been stopped would
        // block the bootstrap forever.
        if self.quiet_rounds >= QUIET_ROUNDS {
            return Ok(());
        }
        match self.expected_by {
            Some(cluster) => Err(Wait::Expected(cluster)),
            None if wanted.members().len() == 1 => Err(Wait::ForAgreement),
            None => Ok(()),
        }
    }

    /// If all disks were lost or are not mounted, only the backup and the settings show that a cluster existed.
    fn check_backup(&self, survey: &Survey) -> Result<(), Wait> {
        let declared = survey.names_of_joiners(|joiner| joiner.prior_data == PriorData::Declared);
        match &self.backup {
            // An outage of the backup location must not be mistaken for an empty backup.
            Backup::Unknown(reason) => Err(Wait::ForBackup(reason.clone())),
            // A restore loses the writes that were not backed up, so the operator has to allow it.
            Backup::RestoreDisabled => Err(Wait::ForPermission),
            Backup::InUse(owner) => Err(Wait::OwnerRunning(*owner)),
            // Some member is configured to join an existing cluster, or sees a backup that this one does not.
            Backup::Absent if !declared.is_empty() => Err(Wait::Declared(declared)),
            // `Declared` does not block a restore: every joiner that sees the backup reports it. Joiners that disagree
            // about the backup derive different cluster IDs, so their agreement never completes.
            Backup::Absent | Backup::Restorable => Ok(()),
        }
    }

    fn survey<'a>(&self, wanted: &'a Wanted, answers: &Answers) -> Survey<'a> {
        let own_state = State::Unjoined(self.own_status(wanted));
        let mut survey = Survey::default();
        for listed in wanted.members() {
            // This process usually does not poll itself, and would count as unreachable. For the others, `of` treats an
            // answer with the wrong name as no answer.
            let state = if listed.name == self.name {
                Some(&own_state)
            } else {
                answers.of(listed)
            };
            match state {
                None => survey.unreachable.push(listed.name.clone()),
                Some(State::Member(_)) => survey.running.push(listed.name.clone()),
                Some(&State::Unjoined(status)) => survey.joiners.push(ListedJoiner { listed, status }),
            }
        }
        survey
    }

    fn own_status(&self, wanted: &Wanted) -> Unjoined {
        // Peers without the backup settings must also learn that a cluster may have existed. Data on disk is reported
        // as it is, because `Declared` would allow the restore of a backup that may be older.
        let only_backup_may_have_data =
            self.prior_data == PriorData::Nothing && self.backup != Backup::Absent;
        let prior_data = if only_backup_may_have_data {
            PriorData::Declared
        } else {
            self.prior_data
        };
        Unjoined {
            candidate: self.candidate,
            prior_data,
            wanted: wanted.checksum(),
            agreed: self.agreed_cluster(wanted),
        }
    }
}

impl Assignment {
    /// Returns the plan with which the node bootstraps or joins its cluster.
    #[must_use]
    pub fn into_plan(self, start: Start) -> StartPlan {
        StartPlan {
            cluster: self.cluster,
            node: self.node,
            start,
            members: Some(self.members),
            hold: None,
        }
    }
}

impl Survey<'_> {
    fn check_all_are_empty(&self) -> Result<(), Wait> {
        // A cluster without a leader still has data, and may regain its quorum.
        if !self.running.is_empty() {
            return Err(Wait::ForQuorum(self.running.clone()));
        }
        // An empty majority is not enough: the unreachable member may have the last copy of the data.
        if !self.unreachable.is_empty() {
            return Err(Wait::ForAnswers(self.unreachable.clone()));
        }
        // Corrupt or outdated data proves that a cluster existed. An empty cluster would hide the loss. `exists` is
        // false for `Declared`, which `check_backup` handles.
        let with_data = self.names_of_joiners(|joiner| joiner.prior_data.exists());
        if !with_data.is_empty() {
            return Err(Wait::Lost(with_data));
        }
        Ok(())
    }

    /// Each member builds the initial Raft configuration from its own file, and Raft requires them to be identical.
    fn check_same_file(&self, wanted: &Wanted) -> Result<(), Wait> {
        let checksum = wanted.checksum();
        // `joiner.wanted` is the checksum of that joiner's member list.
        let differing = self.names_of_joiners(|joiner| joiner.wanted != checksum);
        if !differing.is_empty() {
            return Err(Wait::OtherList(differing));
        }
        Ok(())
    }

    fn names_of_joiners(&self, matches: impl Fn(&Unjoined) -> bool) -> Vec<String> {
        self.joiners
            .iter()
            .filter(|joiner| matches(&joiner.status))
            .map(|joiner| joiner.listed.name.clone())
            .collect()
    }
}

/// The rounds without a connection from an existing cluster after which a bootstrap may proceed. They take about two
/// seconds, and by default members reconnect at least once per second.
const QUIET_ROUNDS: u32 = 8;
