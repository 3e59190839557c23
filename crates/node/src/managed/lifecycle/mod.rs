//! All that a managed process decides from its start to its end: with which data a node starts, and when it stops.
//!
//! ```text
//! start ─┬─ Open ───────────────────────────────> on_started, keep … ─> comes_back ─> start
//!        ├─ Recover ─> end_recovery ─> start           ^
//!        └─ decide … ─┬─ Open, Begin, Join ────────────┘
//!                     ├─ Restore ─> end_recovery ─> start
//!                     └─ Retry ─> start
//! ```
//!
//! The *owner* is the caller, which runs the nodes and the network. A *line* is the list's `recover` line. It names the
//! *survivor*: the member from whose data a new cluster begins after the majority is lost.
//!
//! - Data is moved or deleted only here, and only in the directory that the decision was about.
//! - Nothing but the directory outlasts the process. After a crash it finds each reason again.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use quorate_raft::{Index, NodeId, Status, Target};

use super::old_data::{Examination, OldData, superseded};
use super::recovery::{RecoveryStage, RecoveryWatch};
use super::{
    Action, Answers, Assignment, Backup, Directory, GiveUpReason, JoinDecision, Joiner, PriorData,
    ProcessStatus, Reconciler, Recovery, Wait, Wanted,
};
use crate::codec::frame::ClusterId;
use crate::health::Finding;
use crate::storage::{Damage, ProgressFile, Remedy, StorageError};

/// One process of a cluster that manages its members. It outlives the nodes that it starts.
pub struct Lifecycle {
    name: String,
    directory: Arc<Directory>,
    /// The reason why the data in the directory must not be used, if there is one.
    unusable: Option<UnusableData>,
    recovery: RecoveryWatch,
    state: State,
}

#[derive(Debug, PartialEq, Eq)]
enum UnusableData {
    /// It cannot be opened now.
    Corrupt,
    /// The node id of the data was given up, for example because the cluster has removed it.
    Outdated,
    /// Its log is empty, and stays so.
    Abandoned,
    /// This `recover` line names the member as the survivor, so a new cluster is to be made from its data.
    Survivor(Recovery),
}

enum State {
    /// No node runs, and [`Lifecycle::start`] comes next.
    Stopped,
    /// The process has usable data of this cluster, but must first ask whether a survivor has begun a new one. Either
    /// the list names that survivor, or the survivor has refused this member.
    AwaitingSurvivor(ClusterId),
    /// The data is corrupt, and the disk has no space to set it aside. The process waits for free space, or for a peer
    /// that can repair the data.
    AwaitingSpace {
        error: StorageError,
        since: Option<Duration>,
    },
    /// The process has no usable data. The value says what the directory shows of an earlier cluster.
    NoUsableData(PriorData),
    /// The process has drawn a new id, and waits to join or begin a cluster.
    Joining(Box<Joining>),
    /// A node starts in an empty directory.
    Assigned(Assigned),
    /// A new cluster is being made: of the backup, or of the old data by this line.
    Recovering(Option<Recovery>),
    Running(Box<Running>),
}

struct Joining {
    joiner: Joiner,
    found: PriorData,
    since: Duration,
    line: Option<Recovery>,
    wait: Option<Wait>,
}

/// What a process has learned when it joined. The first members of a cluster have the default.
#[derive(Default)]
struct Assigned {
    /// A commit index at which the new id is a member.
    joined_at: Index,
    /// The directories in `set-aside` to delete once the node runs, and so holds the lock on the data directory.
    superseded: Vec<PathBuf>,
}

struct Running {
    cluster: ClusterId,
    reconciler: Reconciler,
    progress: ProgressFile,
    old_data: OldData,
    /// True if it was stopped only until the survivor answers.
    is_held: bool,
}

/// What the owner knows in a round without a node.
#[derive(Clone, Debug)]
pub struct Inputs {
    /// The list of members.
    pub wanted: Arc<Wanted>,
    /// The time.
    pub now: Duration,
    /// A random id, for the case that a new one is needed.
    pub fresh_id: NodeId,
    /// The latest look at the continuous backup.
    pub backup: Backup,
    /// True if the settings say that there has been a cluster. No empty cluster begins then.
    pub expects_cluster: bool,
}

/// What the owner of a [`Lifecycle`] does next.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Next {
    /// It starts a node from the directory.
    Open,
    /// It starts one of the first members in the directory, which is empty.
    Begin(Assignment),
    /// It starts a node that joins in the directory, which is empty.
    Join(Assignment),
    /// It makes a cluster of this member alone in [`Directory::NEW_DATA`], from the data of this cluster.
    Recover(Option<ClusterId>),
    /// It makes such a cluster from the continuous backup.
    Restore,
    /// It calls [`Lifecycle::start`] again.
    Retry,
}

/// The reason why a node has stopped by itself.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Stop {
    /// [`Actions::stop`] has stopped it, or the cluster has removed it.
    Removed,
    /// The survivor of its cluster has answered at this address.
    Recovered(String),
    /// It has failed, or its directory was retired.
    Failed,
}

/// The condition that keeps a member from starting its node.
#[derive(Clone, Copy, Debug)]
pub enum Blocker<'a> {
    /// The disk is too full.
    DiskSpace(&'a StorageError),
    /// The survivor at this address has bootstrapped a new cluster to replace this one.
    Recovered(ClusterId, &'a str),
    /// The members file has this recovery line, and its survivor may have bootstrapped a new cluster.
    RecoveryLine(&'a Recovery),
    /// A restore into the data directory has not finished.
    Restore,
    /// The member has no usable data, and cannot join or bootstrap a cluster yet.
    Joining(PriorData, &'a Wait),
}

/// The result of a running member's round.
#[derive(Debug, Default)]
pub struct Actions {
    /// The membership change to propose, on the condition that the present members are still those of the status.
    pub change: Option<Target>,
    /// The reason to stop the node.
    pub stop: Option<&'static str>,
    /// Set together with `stop` if the member gives up its member ID.
    pub give_up: Option<GiveUpReason>,
    /// The advice for the log, if the cluster has lost its majority.
    pub halted: Option<String>,
    /// The findings for health.
    pub findings: Vec<Finding>,
    /// The work on the old data, for a thread that may hang. [`Lifecycle::on_examined`] takes it back.
    pub examination: Option<Examination>,
    /// True if old data was deleted in this round.
    pub has_deleted: bool,
    /// The error with which old data could not be deleted.
    pub not_deleted: Option<StorageError>,
}

impl Lifecycle {
    /// The process with this name.
    #[must_use]
    pub fn new(name: &str, directory: Directory) -> Self {
        Self {
            name: name.to_owned(),
            directory: Arc::new(directory),
            unusable: None,
            recovery: RecoveryWatch::default(),
            state: State::Stopped,
        }
    }

    /// Replaces the directory with the one to which the path leads now. No node may be running.
    pub fn mount(&mut self, directory: Directory) {
        (self.directory, self.unusable) = (Arc::new(directory), None);
        // A joiner whose volume was unmounted remembers that it had data, and so begins no empty cluster.
        if !matches!(self.state, State::Joining(_)) || self.directory.prior_data() != PriorData::Nothing {
            self.state = State::Stopped;
        }
    }

    /// Looks at the directory. Returns `None` if rounds of [`Self::questions`] and [`Self::decide`] must come first.
    ///
    /// # Errors
    /// If the disk fails, or another process uses the directory.
    pub fn start(&mut self, wanted: &Wanted) -> Result<Option<Next>, StorageError> {
        self.state = State::Stopped;
        self.directory.finish_interrupted_moves()?;
        // Without this check, each restart would make the cluster admit a new id that can never start.
        if let Some(unusable) = &self.unusable
            && let Err(error) = self.directory.check_move_fits()
        {
            if *unusable != UnusableData::Corrupt {
                return Err(error);
            }
            self.state = State::AwaitingSpace { error, since: None };
            return Ok(None);
        }
        let cluster = self.directory.owner().map(|owner| owner.cluster);
        if self
            .unusable
            .take_if(|unusable| *unusable == UnusableData::Abandoned)
            .is_some()
        {
            self.directory.abandon()?;
        }
        if let Some(UnusableData::Survivor(line)) = self
            .unusable
            .take_if(|unusable| matches!(unusable, UnusableData::Survivor(_)))
            && wanted.recovery() == Some(&line)
        {
            self.directory.clear_scratch()?;
            self.state = State::Recovering(Some(line));
            return Ok(Some(Next::Recover(cluster)));
        }
        let is_held = |it: &ClusterId| {
            self.recovery.pending(*it, wanted).is_some() || self.recovery.survivor_of(*it).is_some()
        };
        self.state = match cluster.filter(is_held) {
            _ if self.unusable.is_some()
                || !self.directory.has_data()
                || self.directory.is_being_restored() =>
            {
                State::NoUsableData(self.directory.prior_data())
            }
            Some(cluster) => State::AwaitingSurvivor(cluster),
            None => return Ok(Some(Next::Open)),
        };
        Ok(None)
    }

    /// Begins a round without a node. Returns the addresses to ask.
    pub fn questions(&mut self, inputs: &Inputs) -> Vec<String> {
        if let State::NoUsableData(found) = self.state {
            self.start_joiner(found, inputs);
        }
        let State::Joining(joining) = &mut self.state else {
            let mut asked = inputs.wanted.others(&self.name);
            let survivor = self.recovery.survivor.iter().map(|(_, address)| address.clone());
            asked.extend(Vec::from_iter(survivor.filter(|it| !asked.contains(it))));
            return asked;
        };
        joining.joiner.set_backup(inputs.backup.clone());
        joining.joiner.questions(&inputs.wanted)
    }

    /// The answer to others while no node runs. `None` if it gives none.
    #[must_use]
    pub fn process_status(&self, wanted: &Wanted) -> Option<ProcessStatus> {
        Some(self.joining()?.joiner.process_status(wanted))
    }

    /// Notes that a node of `cluster` has dialed this process while it runs none.
    pub fn note_call(&mut self, cluster: ClusterId) {
        if let State::Joining(joining) = &mut self.state {
            joining.joiner.note_call(cluster);
        }
    }

    /// Ends a round without a node. Returns `None` if another one is to follow.
    ///
    /// # Errors
    /// As [`Self::start`].
    pub fn decide(&mut self, inputs: &Inputs, answers: &Answers) -> Result<Option<Next>, StorageError> {
        if let State::AwaitingSpace { since, .. } = &mut self.state {
            let is_repair_due = inputs.now >= *since.get_or_insert(inputs.now) + REPAIR_RETRY_INTERVAL;
            if is_repair_due {
                self.unusable = None;
            } else if self.directory.check_move_fits().is_err() {
                return Ok(None);
            }
        }
        if let State::AwaitingSurvivor(cluster) = self.state {
            match self.recovery.stage(&self.name, cluster, &inputs.wanted, answers) {
                RecoveryStage::NotStarted => return Ok(Some(Next::Open)),
                RecoveryStage::Unknown => return Ok(None),
                RecoveryStage::Done => self.unusable = Some(UnusableData::Outdated),
            }
        }
        let State::Joining(joining) = &mut self.state else {
            return Ok(Some(Next::Retry));
        };
        if self.directory.is_being_restored() {
            return Ok(None);
        }
        // The operator may have put data there, or removed the `recover` line for which the old id was given up.
        let has_other_data = ![joining.found, PriorData::Nothing].contains(&self.directory.prior_data());
        if has_other_data
            || self.unusable.is_some() && joining.line.is_some() && inputs.wanted.recovery().is_none()
        {
            self.unusable = None;
            return Ok(Some(Next::Retry));
        }
        let mut assigned = Assigned::default();
        let next = match joining.joiner.decide(&inputs.wanted, answers) {
            JoinDecision::Wait(wait) => {
                let has_waited = |time| wait != Wait::ForLeader && inputs.now >= joining.since + time;
                let is_due = |unusable: &mut UnusableData| match *unusable == UnusableData::Corrupt {
                    // Other members may have come that can repair it.
                    true => has_waited(REPAIR_RETRY_INTERVAL),
                    // The cluster that has looked like the survivor's may have been another one, and be gone.
                    false => joining.line.is_some() && has_waited(RECOVERY_RECHECK_INTERVAL),
                };
                let next = self.unusable.take_if(is_due).map(|_| Next::Retry);
                joining.wait = Some(wait);
                return Ok(next);
            }
            JoinDecision::Withdraw => {
                let found = joining.found;
                self.start_joiner(found, inputs);
                return Ok(None);
            }
            JoinDecision::Restore => {
                self.directory.clear_scratch()?;
                self.state = State::Recovering(None);
                return Ok(Some(Next::Restore));
            }
            JoinDecision::Bootstrap(assignment) => Next::Begin(assignment),
            JoinDecision::Join(assignment) => {
                assigned = self.prepare_join(&assignment, answers)?;
                Next::Join(assignment)
            }
        };
        (self.state, self.unusable) = (State::Assigned(assigned), None);
        Ok(Some(if self.directory.has_data() {
            Next::Retry
        } else {
            next
        }))
    }

    /// The reason why a joiner waits.
    #[must_use]
    pub fn wait(&self) -> Option<&Wait> {
        self.joining()?.wait.as_ref()
    }

    /// The reason why no node starts.
    #[must_use]
    pub fn blocker<'a>(&'a self, wanted: &'a Wanted) -> Option<Blocker<'a>> {
        if let State::AwaitingSpace { error, .. } = &self.state {
            return Some(Blocker::DiskSpace(error));
        }
        if let State::AwaitingSurvivor(cluster) = self.state {
            if let Some(address) = self.recovery.survivor_of(cluster) {
                return Some(Blocker::Recovered(cluster, address));
            }
            if let Some(line) = wanted.recovery() {
                return Some(Blocker::RecoveryLine(line));
            }
        }
        if self.directory.is_being_restored() {
            return Some(Blocker::Restore);
        }
        Some(Blocker::Joining(self.joining()?.found, self.wait()?))
    }

    /// The sentence that says why no node starts, and what to do.
    #[must_use]
    pub fn waiting(&self, wanted: &Wanted) -> Option<String> {
        let name = &self.name;
        Some(match self.blocker(wanted)? {
            Blocker::DiskSpace(error) => format!("member {name:?} is waiting for disk space: {error}"),
            Blocker::Recovered(cluster, address) => format!(
                "member {name:?} is waiting because cluster {cluster} was recovered as a new cluster from \
                 the surviving member at {address}. Each cluster may have acknowledged writes that the \
                 other lacks, so do not delete any data directory. To join the new cluster, stop \
                 {name:?}, move its data directory elsewhere, and start it again. To keep the old \
                 cluster, stop the new cluster, move its data directories elsewhere, and restart {name:?}"
            ),
            Blocker::RecoveryLine(line) => format!(
                "member {name:?} is waiting for member {0:?}, which may have bootstrapped a new cluster \
                 because the members file contains `{line}`. Start {0:?}. Delete the line from the members \
                 file only if {0:?} has not bootstrapped a new cluster or has lost its data",
                line.survivor
            ),
            Blocker::Restore => format!(
                "member {name:?} is waiting for a restore into its data directory to finish; if the \
                 restore was interrupted, run it again, or delete the `unfinished-restore` subdirectory \
                 and restart the member"
            ),
            Blocker::Joining(found, wait) => {
                let data = match found {
                    PriorData::Nothing | PriorData::Declared => "no data",
                    PriorData::Unknown | PriorData::Cluster(_) => "corrupt or outdated data",
                };
                format!("member {name:?} has {data} and is waiting to join the cluster: {wait}")
            }
        })
    }

    /// Ends a recovery or a restore, which can take minutes. If it `is_made`, and the answers of the
    /// [others](Wanted::others) still allow it, its result becomes this member's data. Returns whether it has.
    ///
    /// # Errors
    /// As [`Self::start`].
    pub fn end_recovery(
        &mut self,
        is_made: bool,
        wanted: &Wanted,
        answers: &Answers,
    ) -> Result<bool, StorageError> {
        // A volume that was mounted meanwhile has changed the state, and must not get the result.
        let State::Recovering(line) = std::mem::replace(&mut self.state, State::Stopped) else {
            return Ok(false);
        };
        let is_allowed = match line {
            None => !answers.show_data() && !self.directory.has_data(),
            Some(line) => {
                let has_rival = answers
                    .members()
                    .any(|it| it.cluster != line.cluster || it.has_leader);
                wanted.recovery() == Some(&line) && !has_rival
            }
        };
        match is_made && is_allowed {
            true => self.directory.install_new_data().map(|()| true),
            false => self.directory.discard_scratch().map(|()| false),
        }
    }

    /// Handles damage that has kept a node from starting, and deletes the damaged file if a node can do without it.
    /// Returns true if the next [`Self::start`] gets past the damage.
    pub fn on_damage(&mut self, damage: &Damage, wanted: &Wanted) -> bool {
        match damage.remedy {
            _ if !self.directory.belongs_to_quorate() => false,
            // What these files knew of the peers is lost either way, and a new id would cost a voter meanwhile.
            Remedy::DeleteFile { name, .. } => self.directory.delete_file(name).is_ok(),
            Remedy::ReplaceMember if wanted.members().len() == 1 => false,
            Remedy::ReplaceMember => {
                self.unusable = Some(UnusableData::Corrupt);
                true
            }
        }
    }

    /// Registers a started node, which needs `least_free` bytes of disk. Returns a reason if it must stop at once.
    pub fn on_started(
        &mut self,
        (cluster, status): (ClusterId, &Status),
        progress: ProgressFile,
        election_timeout: Duration,
        least_free: u64,
    ) -> Option<&'static str> {
        let is_new = matches!(self.state, State::Assigned(_));
        let assigned = if let State::Assigned(assigned) = &mut self.state {
            std::mem::take(assigned)
        } else {
            Assigned::default()
        };
        self.state = State::Running(Box::new(Running {
            cluster,
            reconciler: Reconciler::new(&self.name, cluster, election_timeout).joined_at(assigned.joined_at),
            progress,
            old_data: OldData::new(Arc::clone(&self.directory), cluster, least_free)
                .with_superseded(assigned.superseded),
            is_held: false,
        }));
        // The known survivor concerned the previous data, and must not hold back the new node.
        self.recovery.survivor = None;
        // A node that was stopped before it received a configuration knows no peer that it could reply to.
        (!is_new && status.configuration.is_unknown()).then(|| match status.last.index.0 {
            0 => self.abandon(status),
            _ => self.stop(
                UnusableData::Outdated,
                "this member was previously shut down before it received the cluster membership",
            ),
        })
    }

    /// Begins a round of a running node. Returns the addresses to ask.
    pub fn reconciler_questions(&mut self, status: &Status, wanted: &Wanted, now: Duration) -> Vec<String> {
        let State::Running(running) = &mut self.state else {
            return Vec::new();
        };
        let mut asked = running.reconciler.questions(status, wanted, now);
        if running.old_data.needs_answers(status) || self.recovery.pending(running.cluster, wanted).is_some()
        {
            asked.extend(wanted.members().iter().map(|member| member.address.clone()));
            asked.sort();
            asked.dedup();
        }
        asked
    }

    /// Ends a round of a running node, with the status after it.
    pub fn reconcile(
        &mut self,
        status: &Status,
        wanted: &Wanted,
        answers: &Answers,
        now: Duration,
    ) -> Actions {
        let mut actions = Actions::default();
        let State::Running(running) = &mut self.state else {
            return actions;
        };
        let action = match self.recovery.stage(&self.name, running.cluster, wanted, answers) {
            RecoveryStage::NotStarted => running.reconciler.decide(status, wanted, answers, now),
            RecoveryStage::Unknown | RecoveryStage::Done => {
                running.is_held = true;
                actions.stop = Some(
                    "the member named in the `recover` line of the members file may have bootstrapped a \
                     new cluster",
                );
                return actions;
            }
        };
        actions.findings = running.reconciler.findings(status, wanted, answers, now);
        running.old_data.end_round(status, answers, &mut actions);
        match action {
            None => {}
            Some(Action::Change(target)) => actions.change = Some(target),
            Some(Action::Halted) => actions.halted = Some(running.reconciler.advice(status, wanted, answers)),
            Some(Action::GiveUp(reason)) => {
                actions.give_up = Some(reason);
                actions.stop = Some(self.stop(UnusableData::Outdated, reason.message()));
            }
            Some(Action::Abandon) => actions.stop = Some(self.abandon(status)),
            Some(Action::Recover) => {
                let line = Recovery::new(&self.name, running.cluster, status.last);
                actions.stop = Some(self.stop(
                    UnusableData::Survivor(line),
                    "the `recover` line in the members file selects this member to recover the cluster",
                ));
            }
        }
        actions
    }

    /// Takes back the [work](Actions::examination) that the running node has handed out.
    pub fn on_examined(&mut self, examination: Examination) {
        if let State::Running(running) = &mut self.state {
            running.old_data.on_examined(examination);
        }
    }

    /// The reconciler of the running node.
    #[must_use]
    pub fn reconciler(&self) -> Option<&Reconciler> {
        let State::Running(running) = &self.state else {
            return None;
        };
        Some(&running.reconciler)
    }

    /// True if a node that has stopped by itself is to be followed by another.
    pub fn comes_back(&mut self, stop: Stop, wanted: &Wanted) -> bool {
        let State::Running(running) = &self.state else {
            return false;
        };
        if let Stop::Recovered(address) = stop {
            self.recovery.survivor = Some((running.cluster, address));
            return true;
        }
        let needs_id =
            wanted.named(&self.name).is_some() && (stop == Stop::Removed || running.progress.is_retired());
        if needs_id && !running.is_held {
            self.unusable.get_or_insert(UnusableData::Outdated);
        }
        // Even a member that is no longer listed may have to vote until it is removed.
        needs_id || running.is_held
    }

    /// Sets the old data aside, now that a committed configuration has the new id.
    fn prepare_join(&self, assignment: &Assignment, answers: &Answers) -> Result<Assigned, StorageError> {
        assert!(
            assignment.members.is_member(assignment.node),
            "{} has no place to join",
            assignment.node
        );
        // If no data was found unusable, the directory was empty, and whatever is there now has not been judged.
        if self.unusable.is_some() {
            self.directory.set_aside()?;
        }
        let informed = answers
            .members()
            .filter(|peer| peer.members.is_member(assignment.node));
        Ok(Assigned {
            joined_at: informed.map(|peer| peer.commit_index).min().unwrap_or_default(),
            superseded: superseded(&self.directory, assignment, answers),
        })
    }

    fn abandon(&mut self, status: &Status) -> &'static str {
        let (node, last) = (status.id, status.last);
        assert!(last.index.0 == 0, "{node} would delete a log up to {last}");
        self.stop(
            UnusableData::Abandoned,
            "this member's Raft log is empty, and no leader can replicate to it",
        )
    }

    fn stop(&mut self, unusable: UnusableData, reason: &'static str) -> &'static str {
        self.unusable = Some(unusable);
        reason
    }

    /// Goes on as a joiner with a new id.
    fn start_joiner(&mut self, found: PriorData, inputs: &Inputs) {
        let is_declared = found == PriorData::Nothing && inputs.expects_cluster;
        let prior_data = if is_declared { PriorData::Declared } else { found };
        let mut joiner = Joiner::new(&self.name, inputs.fresh_id, prior_data);
        joiner.set_backup(inputs.backup.clone());
        self.state = State::Joining(Box::new(Joining {
            joiner,
            found,
            since: inputs.now,
            line: inputs.wanted.recovery().cloned(),
            wait: None,
        }));
    }

    fn joining(&self) -> Option<&Joining> {
        let State::Joining(joining) = &self.state else {
            return None;
        };
        Some(joining)
    }
}

/// The interval at which a damaged directory is opened again while no leader can replace it.
const REPAIR_RETRY_INTERVAL: Duration = Duration::from_secs(60);
/// The same for a directory that was given up while the list names a survivor.
const RECOVERY_RECHECK_INTERVAL: Duration = Duration::from_secs(5);
