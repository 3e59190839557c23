//! The loops of the threads that apply commands, save snapshots and read the log.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use quorate_node::apply::{Applier, ApplyFailure, Proposers};
use quorate_node::driver::DriverInput;
use quorate_node::saver::{SaveReply, SaveStep, Saver, SaverOutput};
use quorate_node::tuning::{CHECK_SPACE_EVERY, CHUNK_BYTES};
use quorate_raft::{EntryId, Index};
use tokio::sync::oneshot;

use super::ports::{ApplyWork, LogWork, SnapshotWork};
use super::queues::Queues;
use super::requests::{Asker, Proposer};
use super::supervising::Supervising;
use crate::archive::Archiving;
use crate::config::Observer;
use crate::host::Host;
use crate::machine::{Machine, SnapshotError};
use crate::queue::Taken;
use crate::storage::{LogReader, ProgressFile, Snapshots, StorageError};

/// The loop that owns the state machine.
pub(super) struct ApplyLoop<M: Machine> {
    pub(super) applier: Applier<M, Asker<M>>,
    /// The callers whose commands wait for the decision about a long write.
    pub(super) proposers: Proposers<Proposer<M>>,
    pub(super) queues: Arc<Queues<M>>,
    pub(super) snapshots: Snapshots,
    pub(super) host: Host,
    /// `None` if the machine has no supervisor.
    pub(super) supervising: Option<Supervising>,
    /// `None` without a continuous backup.
    pub(super) archiving: Option<Arc<Archiving>>,
    /// The callers of `BeginSnapshot`, while the snapshot waits for this member's turn to pause.
    pub(super) askers: Vec<oneshot::Sender<Option<EntryId>>>,
    /// Bytes applied since the main loop was last woken.
    pub(super) unreported: u64,
    /// The index of the last entry applied, for the [`SnapshotLoop`].
    pub(super) applied: Arc<AtomicU64>,
    /// The start from which the times of the applier and the saver count.
    pub(super) epoch: Instant,
}

impl<M: Machine> ApplyLoop<M> {
    pub(super) fn run(&mut self) {
        if let Err(error) = self.serve() {
            // The server has no setting that skips a command.
            let command = self.applier.current_command().id();
            let command = command.filter(|_| self.host == Host::Library);
            self.queues.stop_signal.fail_to_apply(error, command);
            // Callers that wait for this work learn that the node has stopped.
            self.queues.apply.abandon();
            self.proposers = Proposers::default();
        }
    }

    fn serve(&mut self) -> Result<(), ApplyFailure> {
        let mut batch = Vec::new();
        while self.queues.apply.take(&mut batch, self.next_wake()) == Taken::Open {
            for work in batch.drain(..) {
                self.carry_out(work)?;
            }
            if let Some(supervising) = &mut self.supervising {
                supervising.after_batch(&mut self.applier, &self.queues.inbox)?;
            }
            self.queues.queries.submit(self.applier.release_queries()?);
            // Asked first, so that most batches need no look at the clock.
            if self.applier.snapshot_due() || !self.askers.is_empty() {
                let step = self.applier.poll_snapshot(self.epoch.elapsed());
                self.save(step);
            }
        }
        Ok(())
    }

    fn next_wake(&self) -> Option<Instant> {
        let poll = self.applier.next_poll().map(|at| self.epoch + at);
        let tick = self.supervising.as_ref().map(Supervising::next_tick);
        poll.into_iter().chain(tick).min()
    }

    /// Saves the state after a stop in good order. The thread of the [`SnapshotLoop`] must have ended.
    pub(super) fn save_at_stop(&mut self) {
        if self.queues.stop_signal.is_in_good_order()
            && let Err(error) = self
                .applier
                .save_now(&mut Saver::new(self.snapshots.clone(), None))
        {
            tracing::warn!(
                %error,
                "failed to save snapshot during shutdown; the Raft log will be replayed at the next \
                 startup"
            );
        }
    }

    fn carry_out(&mut self, work: ApplyWork<M>) -> Result<(), ApplyFailure> {
        match work {
            ApplyWork::Task(task) => {
                self.unreported += quorate_raft::entry::weight_of(&task.entries);
                if task.restore.is_some() && self.applier.machine_mut().embedded_store().is_some() {
                    // The installation interrupts background queries, so let the quick ones finish first.
                    self.queues.queries.drain();
                }
                let progress = self.applier.process_in_cluster(task, &mut self.proposers)?;
                if let Some(id) = progress.restored {
                    // Before `Applied`, which the core ignores until it knows that the snapshot was restored.
                    self.queues.inbox.complete(DriverInput::Restored(id));
                    self.snapshots.prune()?;
                }
                self.applied.store(progress.applied.0, Ordering::Relaxed);
                if let Some(archiving) = &self.archiving {
                    archiving.note_applied(self.applier.applied().index, self.revision());
                }
                self.report(DriverInput::Applied(progress.applied));
                if let Some(entry) = self.applier.last_waiting() {
                    self.queues.inbox.complete(DriverInput::ReadAhead(entry.id.index));
                }
            }
            ApplyWork::Local(reading) => self.applier.read_local(reading),
            ApplyWork::BeginSnapshot(asker) => {
                self.askers.retain(|asker| !asker.is_closed());
                self.askers.push(asker);
                let step = self.applier.trigger_snapshot();
                self.save(step);
            }
            ApplyWork::SnapshotDamaged(damaged) => {
                let step = self.applier.replace_snapshot(damaged)?;
                if step.is_some() {
                    let new = self.applier.applied();
                    tracing::warn!(
                        old = %damaged,
                        %new,
                        "latest snapshot cannot be sent; creating a new snapshot"
                    );
                }
                self.save(step);
            }
            ApplyWork::RequestSnapshot => self.applier.request_snapshot(),
            ApplyWork::Upkeep(passed) => self.upkeep(passed),
            ApplyWork::Saver(reply) => {
                let step = self.applier.on_saver(reply, CHUNK_BYTES);
                self.save(step);
            }
        }
        Ok(())
    }

    /// Proposes the periodic commands that `Machine::upkeep` returns on a leader.
    fn upkeep(&mut self, passed: Duration) {
        for command in self.applier.machine_mut().upkeep(passed) {
            match M::encode(command) {
                // Nobody waits for it: if it is lost, the next upkeep proposes it again.
                Ok(command) => drop(self.queues.inbox.propose(command)),
                Err(error) => {
                    tracing::warn!(%error, "failed to encode periodic command from `Machine::upkeep`")
                }
            }
        }
    }

    /// Reports progress. The core needs it only for its bounds, so small progress does not wake the main loop.
    fn report(&mut self, applied: super::requests::Request<M>) {
        if self.unreported < QUIET_BYTES {
            self.queues.inbox.complete_quietly(applied);
        } else {
            self.unreported = 0;
            self.queues.inbox.complete(applied);
        }
    }

    fn revision(&self) -> u64 {
        self.applier
            .machine()
            .archived_revision(self.applier.applied().index)
    }

    fn save(&mut self, step: Option<SaveStep>) {
        if !self.askers.is_empty() && !self.applier.awaits_turn() {
            let begun = matches!(step, Some(SaveStep::Begin(_))).then(|| self.applier.applied());
            // A caller may have given up.
            for asker in self.askers.drain(..) {
                let _ = asker.send(begun);
            }
        }
        let Some(step) = step else { return };
        if let SaveStep::GiveUp(SnapshotError(why)) = &step {
            tracing::warn!(%why, "aborted snapshot");
        }
        if let (SaveStep::Begin(meta), Some(archiving)) = (&step, &self.archiving) {
            archiving.note_snapshot(meta.id, self.revision());
        }
        // The writer is closed only when the node ends.
        let _ = self.queues.snapshots.push(SnapshotWork::Save(step));
    }
}

/// The loop that runs the [`Saver`], so that the state machine never waits for the files of snapshots.
pub(super) struct SnapshotLoop<M: Machine> {
    pub(super) saver: Saver,
    pub(super) progress: ProgressFile,
    pub(super) queues: Arc<Queues<M>>,
    pub(super) observer: Option<Arc<dyn Observer>>,
    /// The index of the last entry applied.
    pub(super) applied: Arc<AtomicU64>,
    /// The same as that of the [`ApplyLoop`].
    pub(super) epoch: Instant,
}

impl<M: Machine> SnapshotLoop<M> {
    pub(super) fn run(&mut self) {
        if let Err(error) = self.serve() {
            self.queues.stop_signal.fail_on_disk(&error);
            self.queues.snapshots.abandon();
        }
    }

    fn serve(&mut self) -> Result<(), StorageError> {
        let mut batch = Vec::new();
        let mut next_look = Instant::now() + CHECK_SPACE_EVERY;
        while self.queues.snapshots.take(&mut batch, Some(next_look)) == Taken::Open {
            for work in batch.drain(..) {
                match work {
                    SnapshotWork::Save(step) => {
                        let outputs = self.saver.step(step, self.epoch.elapsed(), self.applied())?;
                        self.pass_on(outputs);
                    }
                    SnapshotWork::Progress(note) => note.write()?,
                }
            }
            if Instant::now() >= next_look {
                self.progress.check_not_overwritten()?;
                let outputs = self.saver.check_space(self.applied())?;
                self.pass_on(outputs);
                next_look = Instant::now() + CHECK_SPACE_EVERY;
            }
        }
        Ok(())
    }

    fn applied(&self) -> Index {
        Index(self.applied.load(Ordering::Relaxed))
    }

    // The queues are closed only when the node ends.
    fn pass_on(&self, outputs: Vec<SaverOutput>) {
        for output in outputs {
            match output {
                SaverOutput::Reply(reply) => {
                    if let SaveReply::PutOff(Some(retry)) = reply {
                        let (id, needs_more_than) = (retry.id, retry.too_little);
                        tracing::warn!(
                            %id,
                            needs_more_than,
                            "not enough disk space to save a snapshot; will retry when space is available"
                        );
                    }
                    let _ = self.queues.apply.push(ApplyWork::Saver(reply));
                }
                SaverOutput::BoundLog(bounds) => {
                    self.queues.inbox.complete_quietly(DriverInput::BoundLog(bounds))
                }
                SaverOutput::ReleaseSpares => drop(self.queues.log.push(LogWork::ReleaseSpares)),
                SaverOutput::Saved { meta, begun } => {
                    tracing::info!(id = %meta.id, "saved snapshot");
                    if let Some(observer) = &self.observer {
                        observer.snapshot_saved(self.epoch.elapsed().saturating_sub(begun));
                    }
                    self.queues.inbox.complete(DriverInput::SnapshotSaved(meta));
                }
            }
        }
    }
}

/// The loop that reads old entries of the log, so that a follower far behind costs the main loop no disk access.
pub(super) fn read_log<M: Machine>(reader: &LogReader, queues: &Queues<M>) {
    let mut batch = Vec::new();
    while queues.reads.take(&mut batch, None) == Taken::Open {
        for request in batch.drain(..) {
            match reader.read(&request) {
                Ok(entries) => queues.inbox.complete(DriverInput::LogRead { request, entries }),
                Err(error) => {
                    queues.stop_signal.fail_on_disk(&error);
                    queues.reads.abandon();
                    return;
                }
            }
        }
    }
}

/// The bytes that may be applied before the main loop is woken.
const QUIET_BYTES: u64 = 1 << 20;
