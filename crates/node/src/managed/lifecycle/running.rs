//! The rounds of a managed process that runs a node. Decides when the node stops, and whether another one follows.
//!
//! In each *round*, the caller requests the status of the processes at the addresses from
//! [`Lifecycle::reconciler_questions`], passes the answers to [`Lifecycle::reconcile`], and executes the [`Actions`].
//! *Old data* is the data of the process's earlier member IDs.
//!
//! # Invariants
//!
//! - The running node's data is only marked as unusable here, in memory. It is moved or deleted after the node has
//!   stopped. A crash in between loses the mark, and the restarted node detects the reason again. If its store has
//!   repaired itself wrongly by then, a comparison with the other members detects that instead.
//! - A node's files are marked for deletion only if its log is empty.

use std::sync::Arc;
use std::time::Duration;

use quorate_raft::{Index, Status, Target};

use super::{Assigned, Lifecycle, State, UnusableData};
use crate::codec::frame::ClusterId;
use crate::health::Finding;
use crate::managed::old_data::OldData;
use crate::managed::{Action, Answers, Examination, Reconciler, Site, Wanted};
use crate::storage::{ProgressFile, StorageError};

/// The state that belongs to one run of a node.
pub(super) struct Running {
    reconciler: Reconciler,
    progress: ProgressFile,
    old_data: OldData,
}

/// The reason why a node has stopped without a shutdown request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Stop {
    /// The node was stopped because of [`Actions::stop`], or the cluster has removed it.
    Removed,
    /// A recovery has replaced the cluster.
    Replaced,
    /// The state machine's embedded store is corrupt.
    Corrupt,
    /// The node has failed, or its data directory was found to be an outdated copy.
    Failed,
}

/// What the caller must do or report after a round of a running node.
#[derive(Debug, Default)]
pub struct Actions {
    /// The membership to propose, on the condition that the configuration is still the one it was planned from.
    pub change: Option<Target>,
    /// The reason to stop the node.
    pub stop: Option<&'static str>,
    /// True, together with `stop`, if the member gives up its member ID because it was removed.
    pub gives_up: bool,
    /// The instructions to log if the cluster has lost its quorum.
    pub halted: Option<String>,
    /// The warnings to include in the health report.
    pub findings: Vec<Finding>,
    /// Disk reads to run on another thread, because they may block. Return the value to [`Lifecycle::on_examined`].
    pub examination: Option<Examination>,
    /// True if old data was deleted in this round.
    pub has_deleted: bool,
    /// The error that prevented the deletion of old data.
    pub deletion_error: Option<StorageError>,
}

impl Lifecycle {
    /// Registers a started node, which needs `least_free` bytes of free disk space to operate. Returns the reason if
    /// the node must stop immediately.
    pub fn on_started(
        &mut self,
        (cluster, status): (ClusterId, &Status),
        progress: ProgressFile,
        election_timeout: Duration,
        least_free: u64,
    ) -> Option<&'static str> {
        // `Assigned` means that the node has just started with a new ID in an empty directory.
        let is_restart = !matches!(self.state, State::Assigned(_));
        let assigned = if let State::Assigned(assigned) = &mut self.state {
            std::mem::take(assigned)
        } else {
            Assigned::default()
        };

        self.state = State::Running(Box::new(Running {
            reconciler: Reconciler::new(&self.name, cluster, election_timeout).joined_at(assigned.joined_at),
            progress,
            old_data: OldData::new(Arc::clone(&self.directory), cluster, least_free)
                .with_superseded(assigned.superseded),
        }));
        self.destination = None;

        // A joining node knows its peers only from memory until it receives a configuration. If it restarts before
        // that, it cannot reply to the leader and would never catch up. On its first run, an unknown configuration is
        // normal, and giving up would make every join fail.
        if is_restart && status.configuration.is_unknown() {
            return Some(self.give_up_interrupted_join(status));
        }
        None
    }

    /// Starts a round of a running node. Returns the addresses to poll. Like [`Self::reconcile`] and
    /// [`Self::on_stopped`], it does nothing unless [`Self::on_started`] has registered a node.
    pub fn reconciler_questions(&mut self, status: &Status, wanted: &Wanted, now: Duration) -> Vec<String> {
        let State::Running(running) = &mut self.state else {
            return Vec::new();
        };
        let mut addresses = running.reconciler.addresses_to_poll(status, wanted, now);

        // The reconciler polls nothing in a healthy cluster. But deleting old data early requires peers to confirm their
        // copies. `needs_answers` is true if there is old data, and this node is a witness or lacks disk space, so it
        // may never have a complete copy of its own.
        if running.old_data.needs_answers(status) {
            addresses.extend(wanted.members().iter().map(|listed| listed.address.clone()));
            addresses.sort();
            addresses.dedup();
        }
        addresses
    }

    /// Ends a round of a running node. `status` is its Raft status after the answers arrived.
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

        let action = running.reconciler.decide(status, wanted, answers, now);
        actions.findings = running.reconciler.findings(status, wanted, answers, now);
        running.old_data.end_round(status, answers, &mut actions);

        match action {
            None => {}
            Some(Action::Change(target)) => actions.change = Some(target),
            Some(Action::Halted) => actions.halted = Some(running.reconciler.advice(wanted, answers)),
            // The ID was removed. The process keeps the data and rejoins with a new ID.
            Some(Action::GiveUp) => {
                self.unusable = Some(UnusableData::Outdated);
                actions.gives_up = true;
                actions.stop = Some(REMOVED);
            }
            // The log is empty and no quorum is possible. A running node would keep the others from bootstrapping.
            Some(Action::Abandon) => {
                self.mark_for_deletion(status);
                actions.stop = Some(EMPTY_LOG);
            }
        }
        actions
    }

    /// Accepts the [examination](Actions::examination) back after the caller has run one step of it. An examination
    /// checks whether the node's own data is intact, so the caller must drop it once that node has stopped. The guard
    /// here does not distinguish nodes: a stale result would count for the next node, and could cause old data to be
    /// deleted.
    pub fn on_examined(&mut self, examination: Examination) {
        if let State::Running(running) = &mut self.state {
            running.old_data.on_examined(examination);
        }
    }

    /// Asks the next round to move the votes to `site`, in one joint change that loses no write. The round does so only
    /// if this node leads, and all members of that site are replicating and have the leader's members file. Otherwise
    /// the request is dropped, so that it cannot take effect unexpectedly later. The caller repeats it while it waits.
    pub fn switch_over(&mut self, site: Site) {
        if let State::Running(running) = &mut self.state {
            running.reconciler.switch_over(site);
        }
    }

    /// Returns the reconciler, if a node is running.
    #[must_use]
    pub fn reconciler(&self) -> Option<&Reconciler> {
        let State::Running(running) = &self.state else {
            return None;
        };
        Some(&running.reconciler)
    }

    /// Records why the node has stopped. Returns true if the caller should call [`Self::start`] again.
    pub fn on_stopped(&mut self, stop: Stop, wanted: &Wanted) -> bool {
        let State::Running(running) = &self.state else {
            return false;
        };
        // The data may have writes that the new cluster lacks, so the next start keeps it and waits.
        if stop == Stop::Replaced {
            return true;
        }
        // The operator has removed this member from the file, so no leader would add it again.
        if wanted.named(&self.name).is_none() {
            return false;
        }

        // A start would not find the corruption again, because it does not read the whole store. A sole member has no
        // peer to get the data from.
        if stop == Stop::Corrupt && !running.progress.is_retired() && wanted.members().len() > 1 {
            self.unusable.get_or_insert(UnusableData::Corrupt);
            return true;
        }

        // A removed ID is never added again. A retired directory is known to be an outdated copy, which may have lost
        // votes or entries. Other failures, such as I/O errors, leave the ID valid and are reported instead of causing
        // a replacement.
        let needs_new_id = stop == Stop::Removed || running.progress.is_retired();
        if needs_new_id {
            // Overwriting an existing reason would cancel the deletion for which the node was stopped.
            self.unusable.get_or_insert(UnusableData::Outdated);
        }
        needs_new_id
    }

    /// Gives up the member ID of a node that has no configuration. Returns the reason to stop the node.
    fn give_up_interrupted_join(&mut self, status: &Status) -> &'static str {
        // An empty log has nothing to lose. If it were kept, it would count as data and prevent a new bootstrap.
        if status.last.index == Index::ZERO {
            self.mark_for_deletion(status);
            EMPTY_LOG
        } else {
            // Even a partial log is kept. It proves that a cluster exists, which prevents an empty bootstrap.
            self.unusable = Some(UnusableData::Outdated);
            INTERRUPTED_JOIN
        }
    }

    /// Makes the next start delete the node's files. The log must be empty in `status`, which was read before the node
    /// stops. The next start does not check the log again.
    fn mark_for_deletion(&mut self, status: &Status) {
        let node = status.id;
        let last = status.last;
        assert!(
            last.index == Index::ZERO,
            "{node} would delete a log up to {last}"
        );
        self.unusable = Some(UnusableData::Abandoned);
    }
}

// The reasons for stopping a node, as shown to the operator.
const EMPTY_LOG: &str = "this member's Raft log is empty, and no leader can replicate to it";
const INTERRUPTED_JOIN: &str =
    "this member was previously shut down before it received the cluster membership";
const REMOVED: &str = "this member was replaced or removed from the cluster";
