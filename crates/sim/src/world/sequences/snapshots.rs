//! Carries the steps of a node's own snapshots between its applier and its saver, each after the time that the disk
//! takes. In production two threads do that.

use quorate_node::driver::DriverInput;
use quorate_node::saver::{SaveReply, SaveStep, SaverOutput};
use quorate_node::storage::StorageError;
use quorate_node::tuning::CHECK_SPACE_EVERY;
use quorate_raft::{EntryId, Index, NodeId};

use crate::invariant::Violation;
use crate::marks::Mark;
use crate::ports::LogJob;
use crate::replicated::content;
use crate::server::Life;
use crate::world::World;
use crate::world::corruption::StorageStep;
use crate::world::events::ScheduledEvent;

impl World {
    /// Begins a snapshot if the applier wants one.
    pub(in crate::world) fn poll_snapshot(&mut self, node: NodeId, life: Life) -> Result<(), Violation> {
        let now = self.elapsed();
        let process = self.process(node, life);
        let step = process.and_then(|process| process.apply.applier.poll_snapshot(now));
        self.run_saver(node, step)
    }

    /// Tells a running node that it could not read this snapshot for a peer.
    pub(in crate::world) fn snapshot_damaged(&mut self, node: NodeId, id: EntryId) -> Result<(), Violation> {
        match self.running(node).apply.applier.replace_snapshot(id) {
            Ok(step) => self.run_saver(node, step),
            Err(error) => self.stop_failed(node, &error),
        }
    }

    /// The saver's request for the next chunk reaches the applier.
    pub(in crate::world) fn next_chunk(&mut self, node: NodeId, life: Life) -> Result<(), Violation> {
        match self
            .process(node, life)
            .map(|process| std::mem::take(&mut process.apply.is_saving))
        {
            Some(true) => self.reply_to_applier(node, SaveReply::NextChunk),
            Some(false) | None => Ok(()),
        }
    }

    /// Lets the saver look at the space on its disk and the node at its files now, and again after a while.
    pub(in crate::world) fn check_space(&mut self, node: NodeId, life: Life) -> Result<(), Violation> {
        self.check_files(node)?;
        let Some(process) = self.process(node, life) else {
            return Ok(());
        };
        let outputs = process.saver.check_space(process.apply.applier.applied().index);
        self.check_space_later(node, life);
        self.pass_on_outputs(node, outputs)?;
        self.poll_snapshot(node, life)
    }

    pub(in crate::world) fn check_space_later(&mut self, node: NodeId, life: Life) {
        // The specification has no snapshots.
        if self.spec_trace.is_none() {
            self.schedule
                .after(CHECK_SPACE_EVERY, ScheduledEvent::CheckSpace(node, life));
        }
    }

    /// Gives the saver of a running node a step, if there is one.
    pub(in crate::world) fn run_saver(
        &mut self,
        node: NodeId,
        step: Option<SaveStep>,
    ) -> Result<(), Violation> {
        let Some(step) = step else { return Ok(()) };
        let begins = matches!(step, SaveStep::Begin(_));
        if let SaveStep::Begin(meta) = &step {
            self.note_snapshot(node, meta.id);
            self.check_state(node, meta.id.index)?;
        } else if matches!(step, SaveStep::Finish) {
            self.enter(node, StorageStep::FinishSnapshot);
        }
        let (now, process) = (self.elapsed(), self.running(node));
        let outputs = process
            .saver
            .step(step, now, process.apply.applier.applied().index);
        if begins && matches!(outputs.as_deref(), Ok([SaverOutput::Reply(SaveReply::Ended)])) {
            self.marks.reach(Mark::SnapshotBusy);
        }
        self.pass_on_outputs(node, outputs)
    }

    /// Compares the state of a running node with that of the others at the index of its snapshot.
    pub(in crate::world) fn check_state(&mut self, node: NodeId, index: Index) -> Result<(), Violation> {
        let machine = self.running(node).apply.applier.machine();
        let (state, content) = (machine.machine().state(), content(machine));
        self.check_safety(node, |safety, node| safety.in_state(node, index, state))?;
        self.check_safety(node, |safety, node| safety.holds(node, index, content))
    }

    fn reply_to_applier(&mut self, node: NodeId, reply: SaveReply) -> Result<(), Violation> {
        if matches!(reply, SaveReply::PutOff(_)) {
            self.marks.reach(Mark::SnapshotFull);
        }
        let chunk_bytes = self.profile.node.chunk_bytes;
        let step = self.running(node).apply.applier.on_saver(reply, chunk_bytes);
        self.run_saver(node, step)
    }

    fn pass_on_outputs(
        &mut self,
        node: NodeId,
        outputs: Result<Vec<SaverOutput>, StorageError>,
    ) -> Result<(), Violation> {
        let life = self.servers[&node].life;
        let outputs = match outputs {
            Ok(outputs) => outputs,
            Err(error) => return self.stop_failed(node, &error),
        };
        for output in outputs {
            let Some(process) = self.process(node, life) else {
                break;
            };
            match output {
                SaverOutput::Reply(SaveReply::NextChunk) => {
                    process.apply.is_saving = true;
                    let after = self.disk_time(node);
                    self.schedule.after(after, ScheduledEvent::Save(node, life));
                }
                SaverOutput::Reply(reply) => self.reply_to_applier(node, reply)?,
                SaverOutput::ReleaseSpares => process.log.jobs.push_back(LogJob::ReleaseSpares),
                SaverOutput::BoundLog(bounds) => self.give(node, life, DriverInput::BoundLog(bounds))?,
                SaverOutput::Saved { meta, .. } => {
                    self.note(format!("{node} saved snapshot {}", meta.id));
                    self.give(node, life, DriverInput::SnapshotSaved(meta))?;
                }
            }
        }
        Ok(())
    }
}
