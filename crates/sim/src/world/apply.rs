//! The state machine of a node. In production an apply thread and a snapshot writer do this work.

use std::time::Duration;

use quorate_node::driver::DriverInput;
use quorate_node::machine::Machine;
use quorate_node::storage::StorageError;
use quorate_raft::NodeId;

use super::damage::Step;
use super::{SLOW, ScheduledEvent, World};
use crate::invariant::Violation;
use crate::marks::Mark;
use crate::ports::{Caller, Task};
use crate::replicated::{Replicated, content};
use crate::server::{Life, Process, Saving};

impl World {
    /// Schedules the next task, if none is being carried out.
    pub(super) fn apply_later(&mut self, node: NodeId, life: Life) {
        let is_slow = self.servers[&node].slow_until > self.now();
        let longest = self.profile.node.apply + if is_slow { SLOW } else { Duration::ZERO };
        let server = self.server(node);
        let after = server.rng.span(Duration::ZERO, longest);
        let Some(process) = server.process_of(life) else {
            return;
        };
        if process.apply.begin() {
            self.schedule.after(after, ScheduledEvent::Apply(node, life));
        }
    }

    /// Carries out a task, and checks and reports its results.
    pub(super) fn apply(&mut self, node: NodeId, life: Life) -> Result<(), Violation> {
        let Some(process) = self.process(node, life) else {
            return Ok(());
        };
        let task = process
            .apply
            .take()
            .expect("an apply side that is busy has a task");
        self.check_task(node, &task)?;
        self.prepare_keyspace(node);
        let applied = self.running(node).apply.applier.process(task);
        let progress = match applied {
            Ok(progress) => progress,
            Err(error) => return self.apply_failed(node, &error),
        };
        self.check_keyspace(node)?;
        let machine = self.running(node).apply.applier.machine_mut();
        let content = content(machine);
        let has_sessions = !machine.table().is_empty();
        let machine = machine.machine_mut();
        let (states, state) = (machine.take_states(), machine.state());
        let executions = machine.take_executions();
        for (index, state) in states {
            self.check_safety(|safety| safety.in_state(node, index, state))?;
        }
        for execution in executions {
            if !self.have_guarantees_ended() {
                self.executions.ran(node, execution)?;
            }
        }
        self.answer(node, life)?;
        // The registers' own hash does not cover sessions, so the whole contents are compared as well.
        self.check_safety(|safety| safety.holds(node, progress.applied, content))?;
        if let Some(id) = progress.restored {
            if id.index == progress.applied {
                self.check_safety(|safety| safety.in_state(node, id.index, state))?;
            }
            if has_sessions {
                self.marks.reach(Mark::SessionsRestored);
            }
            if let Err(error) = self.running(node).snapshots.prune() {
                return self.stop_failed(node, &error);
            }
            self.give(node, life, DriverInput::Restored(id))?;
        }
        self.give(node, life, DriverInput::Applied(progress.applied))?;
        self.begin_save(node, life)?;
        self.apply_later(node, life);
        Ok(())
    }

    /// Writes a chunk of the snapshot being made, or finishes the snapshot.
    pub(super) fn save(&mut self, node: NodeId, life: Life) -> Result<(), Violation> {
        let chunk_bytes = self.profile.node.chunk_bytes;
        let Some(process) = self.process(node, life) else {
            return Ok(());
        };
        match process.write_chunk(chunk_bytes) {
            Ok(Saved::More) => {
                let after = self.disk_time(node);
                self.schedule.after(after, ScheduledEvent::Save(node, life));
                Ok(())
            }
            Ok(Saved::GivenUp) => Ok(()),
            Ok(Saved::Whole(saving)) => self.finish_save(node, life, *saving),
            Err(error) => self.snapshot_failed(node, &error),
        }
    }

    pub(super) fn begin_save(&mut self, node: NodeId, life: Life) -> Result<(), Violation> {
        let Some(process) = self.process(node, life) else {
            return Ok(());
        };
        let applier = &mut process.apply.applier;
        if process.apply.saving.is_some() || !applier.snapshot_due() {
            return Ok(());
        }
        let machine = applier.machine();
        let (state, content) = (machine.machine().state(), content(machine));
        let Some(meta) = applier.begin_snapshot() else {
            return Ok(());
        };
        match process.snapshots.create_own(&meta) {
            Ok(writer) => {
                process.apply.saving = Some(Saving {
                    meta: meta.clone(),
                    writer,
                })
            }
            // The very same snapshot is being received: one of the two is enough.
            Err(StorageError::Busy { .. }) => {
                applier.snapshot_ended();
                self.marks.reach(Mark::SnapshotBusy);
            }
            Err(error) => return self.snapshot_failed(node, &error),
        }
        self.check_safety(|safety| safety.in_state(node, meta.id.index, state))?;
        self.check_safety(|safety| safety.holds(node, meta.id.index, content))?;
        let after = self.disk_time(node);
        self.schedule.after(after, ScheduledEvent::Save(node, life));
        Ok(())
    }

    fn finish_save(&mut self, node: NodeId, life: Life, saving: Saving) -> Result<(), Violation> {
        self.enter(node, Step::FinishSnapshot);
        if let Err(error) = saving.writer.finish() {
            return self.snapshot_failed(node, &error);
        }
        let process = self.running(node);
        process.apply.applier.snapshot_ended();
        if let Err(error) = process.snapshots.prune() {
            return self.stop_failed(node, &error);
        }
        let id = saving.meta.id;
        self.note(|| format!("{node} saved snapshot {id}"));
        self.give(node, life, DriverInput::SnapshotSaved(saving.meta))
    }

    /// A node's disk has refused a snapshot that the node makes. If the disk is only full, the snapshot is put
    /// off; otherwise the node stops.
    fn snapshot_failed(&mut self, node: NodeId, error: &StorageError) -> Result<(), Violation> {
        if !error.is_full() {
            return self.stop_failed(node, error);
        }
        self.marks.reach(Mark::SnapshotFull);
        match self.running(node).put_off() {
            Ok(()) => Ok(()),
            Err(error) => self.stop_failed(node, &error),
        }
    }

    /// Lets a leader's state machine propose its regular upkeep, if that is due by the node's clock.
    pub(super) fn upkeep(&mut self, node: NodeId, life: Life) -> Result<(), Violation> {
        let tick = self.profile.node.tick;
        let Some(process) = self.process(node, life) else {
            return Ok(());
        };
        let Some(passed) = process.upkeep_due(tick) else {
            return Ok(());
        };
        let outbox = process.outbox.clone();
        for command in process.apply.applier.machine_mut().upkeep(passed) {
            let command = Replicated::encode(command).expect("upkeep is about sessions, and has bytes");
            let proposer = Caller {
                request: self.clients.nobody_asks(node),
                outbox: outbox.clone(),
            };
            self.give(node, life, DriverInput::Propose { command, proposer })?;
        }
        Ok(())
    }

    /// Checks that a task applies committed entries, in order.
    fn check_task(&mut self, node: NodeId, task: &Task) -> Result<(), Violation> {
        let mut entries = task.entries.iter().peekable();
        if let Some(meta) = &task.restore {
            while let Some(entry) = entries.next_if(|entry| entry.id.index <= meta.id.index) {
                self.check_safety(|safety| safety.applying(node, entry))?;
            }
            self.check_safety(|safety| safety.restoring(node, meta.id))?;
        }
        entries.try_for_each(|entry| self.check_safety(|safety| safety.applying(node, entry)))
    }

    /// The process of a node that is known to run.
    pub(super) fn running(&mut self, node: NodeId) -> &mut Process {
        self.server(node)
            .process
            .as_mut()
            .expect("the caller has just seen it run")
    }
}

enum Saved {
    More,
    GivenUp,
    Whole(Box<Saving>),
}

impl Process {
    /// Puts off the snapshot being made. This removes its unfinished file, and older snapshots that are not
    /// needed.
    fn put_off(&mut self) -> Result<(), StorageError> {
        if let Some(saving) = self.apply.saving.take() {
            saving.writer.abandon()?;
        }
        let applied = self.apply.applier.applied();
        self.apply.applier.snapshot_put_off();
        self.snapshots.make_room_for(applied).map(drop)
    }

    /// Writes the next chunk of the snapshot being made.
    fn write_chunk(&mut self, max_bytes: usize) -> Result<Saved, StorageError> {
        let Some(saving) = &mut self.apply.saving else {
            return Ok(Saved::GivenUp);
        };
        match self.apply.applier.snapshot_chunk(max_bytes) {
            Ok(Some(chunk)) => {
                saving.writer.write_chunk(&chunk)?;
                Ok(Saved::More)
            }
            Ok(None) => Ok(self
                .apply
                .saving
                .take()
                .map_or(Saved::GivenUp, |saving| Saved::Whole(Box::new(saving)))),
            Err(_) => {
                // The view was closed by a received snapshot.
                self.apply.saving = None;
                self.apply.applier.snapshot_ended();
                Ok(Saved::GivenUp)
            }
        }
    }
}
