//! The work of production's log, apply and maintenance threads. A disk error in any of them stops the process.

use quorate_node::apply::ApplyFailure;
use quorate_node::driver::DriverInput;
use quorate_raft::{NodeId, ReadLog};

use crate::invariant::{Invariant, Violation};
use crate::keyspace::{Fetched, Rescue};
use crate::liveness::ServiceRule;
use crate::marks::Mark;
use crate::replicated::content;
use crate::rng::Rng;
use crate::server::Life;
use crate::world::cluster::health::DiskCall;
use crate::world::corruption::StorageStep;
use crate::world::events::ScheduledEvent;
use crate::world::keyspace::storage::{check_storage, maintain};
use crate::world::{Wiring, World};

impl World {
    /// Appends the waiting writes, if no sync is under way, and begins a sync.
    pub(super) fn begin_sync(&mut self, node: NodeId, life: Life) -> Result<(), Violation> {
        let Some(process) = self.cluster.process(node, life) else {
            return Ok(());
        };
        let was_held = process.log.backlog.has_writes();
        let has_work = !process.log.jobs.is_empty() || was_held;
        if process.log.syncing.is_some() || !has_work {
            return Ok(());
        }
        let appended = process.log.append_all();
        if process.log.backlog.has_writes() {
            self.env.reach(Mark::LogFull);
        } else if was_held && appended.is_ok() {
            self.env.reach(Mark::ResumedWithRoom);
        }
        match appended {
            Err(error) => self.stop_failed(node, &error),
            Ok(None) => Ok(()),
            Ok(Some(last)) => {
                self.cluster.begin_call(&self.env, node, DiskCall::LogSync);
                let after = self.cluster.disk_time(&self.env, node);
                self.env.schedule(after, ScheduledEvent::Synced(node, life));
                if self.env.wiring() == Wiring::PersistedBeforeSync {
                    return self.give(node, life, DriverInput::Persisted(last.seq));
                }
                Ok(())
            }
        }
    }

    /// Ends the sync under way: the writes that it covers are durable.
    pub(in crate::world) fn synced(&mut self, node: NodeId, life: Life) -> Result<(), Violation> {
        self.cluster.end_call(&self.env, node, life, DiskCall::LogSync);
        let lies = self.env.wiring() == Wiring::LyingDisk;
        let Some(process) = self.cluster.process(node, life) else {
            return Ok(());
        };
        let covered = process.log.syncing.take().expect("a sync ends that has begun");
        if lies {
            self.oracle.synced_changes(&self.cluster, node, covered.changes)?;
            self.give(node, life, DriverInput::Persisted(covered.seq))?;
            return self.begin_sync(node, life);
        }
        match process.log.sync() {
            Err(error) => self.stop_failed(node, &error),
            Ok(seq) => {
                self.oracle.synced_changes(&self.cluster, node, covered.changes)?;
                self.env.for_spec(|spec| spec.synced(node, covered.changes));
                self.oracle
                    .check_disk(&self.env, &mut self.cluster, &self.corruption, node)?;
                self.note_progress(node, life)?;
                self.give(node, life, DriverInput::Persisted(seq))?;
                self.begin_sync(node, life)
            }
        }
    }

    /// After some of the syncs, writes down how far the log has come.
    fn note_progress(&mut self, node: NodeId, life: Life) -> Result<(), Violation> {
        let is_due = self.cluster.server_mut(node).disk_rng.below(SYNCS_PER_NOTE) == 0;
        let note = self
            .cluster
            .process(node, life)
            .map(|process| process.log.storage.progress());
        match note.filter(|_| is_due).map(|note| note.write()) {
            Some(Err(error)) => self.stop_failed(node, &error),
            Some(Ok(())) | None => Ok(()),
        }
    }

    pub(in crate::world) fn log_read(
        &mut self,
        node: NodeId,
        life: Life,
        request: ReadLog,
    ) -> Result<(), Violation> {
        let Some(process) = self.cluster.process(node, life) else {
            return Ok(());
        };
        let entries = process.reader.read(&request).map_err(|error| {
            Invariant::Recovery.violation(format!("{node} failed to read its log for {request:?}: {error}"))
        })?;
        let mark = if entries.is_ok() {
            Mark::LogRead
        } else {
            Mark::LogGone
        };
        self.env.reach(mark);
        self.give(node, life, DriverInput::LogRead { request, entries })
    }

    /// Carries out a task, and checks and reports its results.
    pub(crate) fn apply(&mut self, node: NodeId, life: Life) -> Result<(), Violation> {
        let Some(process) = self.cluster.process(node, life) else {
            return Ok(());
        };
        let task = process
            .apply
            .take()
            .expect("an apply side that is busy has a task");
        self.oracle.check_task(&self.cluster, node, &task)?;
        self.cluster.prepare_keyspace(&self.env, node);
        self.corruption.prepare_rescue(&self.env, &mut self.cluster, node);
        let applied = self.cluster.running(node).apply.applier.process(task);
        let has_asked = self.end_rescue(node)?;
        let progress = match applied {
            Ok(progress) => progress,
            Err(error) => return self.apply_failed(node, &error, has_asked),
        };
        self.keyspace
            .check_keyspace(&mut self.env, &mut self.cluster, &self.corruption, node)?;
        // After a rescue the machine is ahead of the entries that it was given.
        let reached = self.cluster.running(node).apply.applier.applied().index;
        let machine = self.cluster.running(node).apply.applier.machine_mut();
        let content = content(machine);
        let has_sessions = !machine.table().is_empty();
        let machine = machine.machine_mut();
        let states = machine.take_states();
        let state = machine.state();
        let executions = machine.take_executions();
        for (index, [before, state]) in states {
            self.backup
                .note_applied(&self.env, &self.cluster, node, index, [before, state]);
            self.recoveries
                .ledger
                .note_applied(&self.env, node, index, [before, state]);
            self.oracle.check_safety(&self.cluster, node, |safety, node| {
                safety.in_state(node, index, state)
            })?;
        }
        for execution in executions {
            self.oracle.check_execution(node, execution)?;
        }
        self.answer(node, life)?;
        // The registers' own hash does not cover sessions, so the whole contents are compared as well.
        self.oracle.check_safety(&self.cluster, node, |safety, node| {
            safety.holds(node, reached, content)
        })?;
        if let Some(id) = progress.restored {
            if id.index == reached {
                self.oracle.check_safety(&self.cluster, node, |safety, node| {
                    safety.in_state(node, id.index, state)
                })?;
            }
            if has_sessions {
                self.env.reach(Mark::SessionsRestored);
            }
            if let Err(error) = self.cluster.running(node).snapshots.prune() {
                return self.stop_failed(node, &error);
            }
            self.give(node, life, DriverInput::Restored(id))?;
        }
        self.give(node, life, DriverInput::Applied(progress.applied))?;
        self.poll_snapshot(node, life)?;
        self.cluster.apply_later(&mut self.env, node, life);
        Ok(())
    }

    /// Stops a node that cannot apply, and checks that it has reason to. It `has_asked` for a snapshot, or not.
    #[expect(
        clippy::wildcard_enum_match_arm,
        reason = "a new kind of failure has no excuse"
    )]
    fn apply_failed(&mut self, node: NodeId, error: &ApplyFailure, has_asked: bool) -> Result<(), Violation> {
        let detail = format!("{node} failed to apply committed entries: {error}");
        let has_missed = self
            .cluster
            .keyspace_member(node)
            .is_some_and(|member| member.peers.has_missed());
        let is_armed = self.env.has_keyspace() && self.cluster.server(node).is_armed;
        let reaches_all = self
            .cluster
            .ids()
            .all(|peer| peer == node || self.cluster.can_ask(&self.env, node, peer));
        match error {
            _ if is_armed && !matches!(error, ApplyFailure::Panicked(_)) => {
                return self.stop_failed(node, error);
            }
            ApplyFailure::Apply(_) if has_missed && self.corruption.may_have_damage(node) => {
                // All others have compacted the value away, so each further start would end here too.
                ServiceRule::DamageHeals.require(has_asked || !reaches_all, || {
                    format!("{detail}; the node did not request a snapshot to repair its data")
                })?;
                self.restart_later(node, detail);
            }
            _ if self.corruption.has_rotten_snapshot(node) && error.damage().is_some() => {
                self.restart_later(node, detail)
            }
            _ => {
                return Err(Invariant::Assertion.violation(detail));
            }
        }
        Ok(())
    }

    /// Returns true if the node has asked for a snapshot.
    fn end_rescue(&mut self, node: NodeId) -> Result<bool, Violation> {
        let Rescue { answers, .. } = std::mem::take(&mut *self.cluster.running(node).rescue.lock());
        let Some(answers) = answers else {
            return Ok(false);
        };
        self.env.reach(Mark::RecordLost);
        self.env.note(format!(
            "{node} is missing a stored record and needs a snapshot from a peer"
        ));
        self.were_asked(node, &answers).map(|()| true)
    }

    /// Tells the appliers of the members that `node` has asked what their senders have found.
    pub(super) fn were_asked(
        &mut self,
        node: NodeId,
        answers: &[(NodeId, Fetched)],
    ) -> Result<(), Violation> {
        for &(peer, fetched) in answers {
            self.env.note(format!(
                "{node} requested a snapshot from {peer} (result: {fetched:?})"
            ));
            match (fetched, &mut self.cluster.server_mut(peer).process) {
                (Fetched::NotYet, Some(process)) => process.apply.applier.request_snapshot(),
                (Fetched::Damaged(id), Some(_)) => self.snapshot_damaged(peer, id)?,
                (Fetched::Whole | Fetched::Refused, _) | (_, None) => {}
            }
        }
        Ok(())
    }

    pub(super) fn background_step(&mut self, node: NodeId, rng: &mut Rng) -> Result<(), Violation> {
        let Some(records) = self.cluster.records_of(node) else {
            return Ok(());
        };
        self.corruption
            .enter(&mut self.env, &mut self.cluster, node, StorageStep::Background);
        if let Err(error) = maintain(&mut self.env, &mut self.cluster, node, &records, rng) {
            return self.stop_failed(node, &error);
        }
        check_storage(&mut self.env, &mut self.cluster, &self.corruption, node, &records)?;
        self.poll_snapshot(node, self.cluster.server(node).life)
    }
}

const SYNCS_PER_NOTE: u64 = 50;
