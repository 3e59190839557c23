//! The rounds of a process without a node.

use super::*;

impl Lifecycle {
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

    /// Sets the old data aside, now that a committed configuration has the new id.
    pub(super) fn prepare_join(
        &self,
        assignment: &Assignment,
        answers: &Answers,
    ) -> Result<Assigned, StorageError> {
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

    /// Goes on as a joiner with a new id.
    pub(super) fn start_joiner(&mut self, found: PriorData, inputs: &Inputs) {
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

    pub(super) fn joining(&self) -> Option<&Joining> {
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
