//! The rounds of a managed process that runs no node. Decides when the wait ends, and when old data is set aside.
//!
//! In each *round*, the caller requests the status of the processes at the addresses from
//! [`Lifecycle::addresses_to_poll`], and passes the answers to [`Lifecycle::decide`]. The process waits for one of
//! three things:
//!
//! - An [`Assignment`]: a configuration that includes its new member ID. The [`Joiner`] decides when it has one.
//! - The end of a conflict between its data and another cluster (see [`super::contested`]).
//! - Disk space to *set aside* corrupt data, which means moving it to the `set-aside` subdirectory.
//!
//! `Lifecycle::unusable` records, in memory only, why the current data must not be used: during a wait, either it is
//! `Corrupt`, or its member ID was given up (`Outdated`).
//!
//! # Invariants
//!
//! - Data is set aside only if it was found unusable, and a committed configuration includes the new ID. Until then it
//!   may be the last copy.
//! - A node with a new ID starts only in a directory without data.
//! - [`Next::Retry`] makes the caller inspect the directory again, which forgets the data that was found before. Data
//!   that has vanished is therefore no reason to retry: the process would look new, and could bootstrap an empty
//!   cluster.

use std::time::Duration;

use super::{Assigned, Inputs, Lifecycle, Next, State, UnusableData};
use crate::codec::frame::ClusterId;
use crate::managed::old_data::superseded;
use crate::managed::{Answers, Assignment, JoinDecision, Joiner, PriorData, ProcessStatus, Wait, Wanted};
use crate::storage::StorageError;
use crate::succession::Provenance;

/// An attempt to join or bootstrap a cluster with one new member ID.
pub(super) struct Joining {
    joiner: Joiner,
    /// What the data directory contained when it was inspected. `Nothing` means no data, not even set aside. Data is
    /// identified only by its cluster ID, if that is readable.
    pub(super) found: PriorData,
    since: Duration,
    /// The outcome of the last round.
    pub(super) wait: Option<Wait>,
}

impl Lifecycle {
    /// Starts a round in which no node is running. Returns the addresses to poll.
    pub fn addresses_to_poll(&mut self, inputs: &Inputs) -> Vec<String> {
        // `start` found no usable data. The ID is drawn on this transition, and not in every round, because a
        // leader needs time to add it.
        if let State::NoUsableData(found) = self.state {
            // A peer may be about to recover or restore the cluster, so even the first status must describe the data.
            self.read_local_data();
            self.start_joiner(found, inputs);
        }
        let backup = self.backup_state(inputs);
        if let State::Joining(joining) = &mut self.state {
            joining.joiner.set_backup(backup);
            return joining.joiner.addresses_to_poll(&inputs.wanted);
        }

        inputs.wanted.others(&self.name)
    }

    /// Returns the status to report while no node is running. Returns `None` unless the process is ready to join,
    /// because a leader responds to this status by replacing the member.
    #[must_use]
    pub fn process_status(&self, wanted: &Wanted) -> Option<ProcessStatus> {
        let joining = self.joining()?;
        // Without a cluster ID, the status could not tell the leader that the data is foreign.
        let is_unidentified = joining.found == PriorData::Unknown && self.destination.is_none();
        if is_unidentified && matches!(joining.wait, Some(Wait::Foreign(_))) {
            return None;
        }
        Some(ProcessStatus {
            provenance: self.local_data.as_ref().and_then(Provenance::of_idle),
            ..joining.joiner.process_status(wanted)
        })
    }

    /// Records that a node of `cluster` has connected while no node is running here. This delays a bootstrap.
    pub fn on_peer_connection(&mut self, cluster: ClusterId) {
        if let State::Joining(joining) = &mut self.state {
            joining.joiner.on_peer_connection(cluster);
        }
    }

    /// Records that the node at `address` has sent an inquiry while no node is running here.
    pub fn on_inquiry(&mut self, address: String) {
        if let State::Joining(joining) = &mut self.state {
            joining.joiner.on_inquiry(address);
        }
    }

    /// Ends a round in which no node is running. Returns `None` if another round must follow.
    ///
    /// # Errors
    /// See [`Self::start`].
    pub fn decide(&mut self, inputs: &Inputs, answers: &Answers) -> Result<Option<Next>, StorageError> {
        let answers = &answers.without_foreign_nodes(&inputs.wanted);
        let may_have_missed_recovery = matches!(self.state, State::Contested(_) | State::Joining(_));
        if may_have_missed_recovery && self.follow_successor(answers) {
            return Ok(Some(Next::Retry));
        }
        if matches!(self.state, State::Joining(_)) && self.has_lost_successor(&inputs.wanted, answers) {
            self.reset();
            return Ok(Some(Next::Retry));
        }

        match self.state {
            State::Contested(_) => self.decide_contested(inputs, answers),
            State::AwaitingSpace { ref mut since, .. } => {
                // The timer starts in the first round, because `start` is not given the time.
                let since = *since.get_or_insert(inputs.now);
                Ok(self.decide_awaiting_space(since, inputs.now))
            }
            State::Joining(_) => self.decide_joining(inputs, answers),
            // The state changed during the round, for example because a volume was mounted.
            State::Stopped
            | State::NoUsableData(_)
            | State::Assigned(_)
            | State::Restoring
            | State::Running(_) => Ok(Some(Next::Retry)),
        }
    }

    fn decide_awaiting_space(&mut self, since: Duration, now: Duration) -> Option<Next> {
        // Space may never be added, but a peer that can repair the data may have come back.
        if now >= since + REPAIR_RETRY_INTERVAL {
            return Some(self.reconsider_data());
        }
        // Retrying without enough space would return to this state and reset the timer above.
        self.directory.check_move_fits().is_ok().then_some(Next::Retry)
    }

    fn decide_joining(&mut self, inputs: &Inputs, answers: &Answers) -> Result<Option<Next>, StorageError> {
        let foreign = self.cluster_with_other_ancestry(answers);
        let State::Joining(joining) = &mut self.state else {
            unreachable!("only a joining process has a joiner");
        };
        // An operator is restoring into the directory. A new node would mix its files with the restored ones.
        if self.directory.is_being_restored() {
            return Ok(None);
        }

        if joining.is_new_data(self.directory.prior_data()) {
            return Ok(Some(self.reconsider_data()));
        }

        let decision = match foreign {
            Some(cluster) => JoinDecision::Wait(Wait::Foreign(cluster)),
            None => joining.joiner.decide(&inputs.wanted, answers),
        };
        match decision {
            JoinDecision::Wait(wait) => {
                joining.wait = Some(wait);
                if let Some(unusable) = &self.unusable
                    && joining.should_retry_old_data(unusable, inputs.now)
                {
                    return Ok(Some(self.reconsider_data()));
                }
                Ok(None)
            }
            // The ID has agreed to a bootstrap that is now obsolete, and must never agree to a second one.
            JoinDecision::Withdraw => {
                let found = joining.found;
                self.start_joiner(found, inputs);
                Ok(None)
            }
            // All members in the file have reported no data, and have agreed that only this one restores the backup.
            JoinDecision::Restore => {
                self.begin_restore()?;
                Ok(Some(Next::Restore))
            }
            // All members in the file have reported no data and agreed on the cluster, so nothing is set aside.
            JoinDecision::Bootstrap(assignment) => Ok(Some(
                self.start_if_empty(Assigned::default(), Next::Bootstrap(assignment)),
            )),
            // A peer has reported a configuration with the new ID, and peers report only committed configurations.
            JoinDecision::Join(assignment) => {
                let assigned = self.prepare_join(&assignment, answers)?;
                Ok(Some(self.start_if_empty(assigned, Next::Join(assignment))))
            }
        }
    }

    /// Sets the old data aside, now that a committed configuration includes the new ID.
    ///
    /// After a crash before the move, the data is found unusable again. After a later crash, the next start completes
    /// the move. If the node has not stored the new ID by then, the process draws another. The lost ID never voted.
    fn prepare_join(&self, assignment: &Assignment, answers: &Answers) -> Result<Assigned, StorageError> {
        let node = assignment.node;
        assert!(
            assignment.members.is_member(node),
            "{node} would join with a configuration that omits it"
        );

        // If no data was found unusable, the directory was empty. Anything in it now may be valid, and must stay.
        if self.unusable.is_some() {
            self.directory.set_aside()?;
        }

        // The node will ignore configurations from before this index, which omit it and would look like its removal. A
        // peer that lacks the new ID could give too low an index. Any of the others would do.
        let joined_at = answers
            .members()
            .filter(|peer| peer.members.is_member(node))
            .map(|peer| peer.commit_index)
            .min()
            .expect("the assignment was taken from one of these answers");
        Ok(Assigned {
            joined_at,
            // The partial copies from interrupted attempts to join, which are deleted once the node runs.
            superseded: superseded(&self.directory, assignment, answers),
        })
    }

    /// Ends the wait with `start`, unless data has appeared. That data belongs to another ID and must be inspected.
    fn start_if_empty(&mut self, assigned: Assigned, start: Next) -> Next {
        self.state = State::Assigned(assigned);
        self.unusable = None;
        if self.directory.has_data() {
            return Next::Retry;
        }
        start
    }

    /// Makes the next start try the data again. If the data is still unusable, the same checks detect that again.
    fn reconsider_data(&mut self) -> Next {
        self.unusable = None;
        Next::Retry
    }

    /// Starts an attempt to join with a new member ID.
    fn start_joiner(&mut self, found: PriorData, inputs: &Inputs) {
        // An unmounted volume looks empty. If the process is configured to join an existing cluster, `Declared` tells
        // all peers not to bootstrap an empty one. It must not replace found data, which also prevents the restore of a
        // backup.
        let is_declared = found == PriorData::Nothing && inputs.expects_cluster;
        let prior_data = if is_declared { PriorData::Declared } else { found };

        let mut joiner = match self.destination {
            Some(destination) => Joiner::for_cluster(&self.name, inputs.fresh_id, destination.cluster),
            None => Joiner::new(&self.name, inputs.fresh_id, prior_data),
        };
        joiner.set_backup(self.backup_state(inputs));
        self.state = State::Joining(Box::new(Joining {
            joiner,
            found,
            since: inputs.now,
            wait: None,
        }));
    }

    pub(super) fn joining(&self) -> Option<&Joining> {
        let State::Joining(joining) = &self.state else {
            return None;
        };
        Some(joining)
    }
}

impl Joining {
    /// True if an operator has put other data into the directory, which must not be set aside without inspection.
    /// Vanished data does not count: forgetting an unmounted volume could allow the bootstrap of an empty cluster.
    fn is_new_data(&self, current: PriorData) -> bool {
        current != self.found && current != PriorData::Nothing
    }

    /// True if it is time to try the old data again. Without a leader, that may be the only way to regain a quorum.
    fn should_retry_old_data(&self, unusable: &UnusableData, now: Duration) -> bool {
        // The cluster has a leader. A retry would discard the ID that the leader is about to add.
        if self.wait == Some(Wait::ForLeader) {
            return false;
        }
        // A peer that can repair the data may have come back. An ID that was given up never becomes valid again.
        *unusable == UnusableData::Corrupt && now >= self.since + REPAIR_RETRY_INTERVAL
    }
}

/// How often corrupt data is opened again. This is long, because each attempt reads the data and interrupts joining.
const REPAIR_RETRY_INTERVAL: Duration = Duration::from_secs(60);
