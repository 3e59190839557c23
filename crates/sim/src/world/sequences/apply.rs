//! The state machine of a node. In production an apply thread does this work.

use std::time::Duration;

use quorate_node::driver::DriverInput;
use quorate_node::machine::Machine;
use quorate_raft::NodeId;

use crate::invariant::Violation;
use crate::marks::Mark;
use crate::ports::{Caller, Task};
use crate::replicated::{Replicated, content};
use crate::server::{Life, Process};
use crate::world::events::ScheduledEvent;
use crate::world::{SLOW, World};

impl World {
    /// Schedules the next task, if none is being carried out.
    pub(in crate::world) fn apply_later(&mut self, node: NodeId, life: Life) {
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
    pub(in crate::world) fn apply(&mut self, node: NodeId, life: Life) -> Result<(), Violation> {
        let Some(process) = self.process(node, life) else {
            return Ok(());
        };
        let task = process
            .apply
            .take()
            .expect("an apply side that is busy has a task");
        self.check_task(node, &task)?;
        self.prepare_keyspace(node);
        self.prepare_rescue(node);
        let applied = self.running(node).apply.applier.process(task);
        let has_asked = self.end_rescue(node)?;
        let progress = match applied {
            Ok(progress) => progress,
            Err(error) => return self.apply_failed(node, &error, has_asked),
        };
        self.check_keyspace(node)?;
        // After a rescue the machine is ahead of the entries that it was given.
        let reached = self.running(node).apply.applier.applied().index;
        let machine = self.running(node).apply.applier.machine_mut();
        let content = content(machine);
        let has_sessions = !machine.table().is_empty();
        let machine = machine.machine_mut();
        let (states, state) = (machine.take_states(), machine.state());
        let executions = machine.take_executions();
        for (index, [before, state]) in states {
            self.note_applied(node, index, [before, state]);
            self.check_safety(node, |safety, node| safety.in_state(node, index, state))?;
        }
        for execution in executions {
            if !self.have_guarantees_ended() && !self.is_copy(node) {
                self.executions.ran(node, execution)?;
            }
        }
        self.answer(node, life)?;
        // The registers' own hash does not cover sessions, so the whole contents are compared as well.
        self.check_safety(node, |safety, node| safety.holds(node, reached, content))?;
        if let Some(id) = progress.restored {
            if id.index == reached {
                self.check_safety(node, |safety, node| safety.in_state(node, id.index, state))?;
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
        self.poll_snapshot(node, life)?;
        self.apply_later(node, life);
        Ok(())
    }

    /// Lets a leader's state machine propose its regular upkeep, if that is due by the node's clock.
    pub(in crate::world) fn upkeep(&mut self, node: NodeId, life: Life) -> Result<(), Violation> {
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
                self.check_safety(node, |safety, node| safety.applying(node, entry))?;
            }
            self.check_safety(node, |safety, node| safety.restoring(node, meta.id))?;
        }
        entries.try_for_each(|entry| self.check_safety(node, |safety, node| safety.applying(node, entry)))
    }

    /// The process of a node that is known to run.
    pub(in crate::world) fn running(&mut self, node: NodeId) -> &mut Process {
        self.server(node)
            .process
            .as_mut()
            .expect("the caller has just seen it run")
    }
}
