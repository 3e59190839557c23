//! The loops that the threads of a node run.

use std::sync::Arc;
use std::time::{Duration, Instant};

use quorate_raft::{EntryId, ReadLog, RoleKind, SnapshotMeta, Status};
use tokio::sync::watch;

use super::batching::{Batching, Turn};
use super::inbox::{Inbox, LoopInput};
use super::ports::{ApplyWork, LogWork, SnapshotWork, ThreadPorts};
use super::reactor::{Reactor, Wait};
use super::requests::Asker;
use super::settings::SettingsCheck;
use super::snapshot_retry::SnapshotRetry;
use super::stop_signal::StopSignal;
use crate::apply::{Applier, ApplyFailure};
use crate::clock::read_clocks;
use crate::config::{Config, Observer};
use crate::driver::{Driver, DriverInput};
use crate::machine::{Machine, SnapshotError};
use crate::queue::{Queue, Taken};
use crate::storage::{LogReader, SnapshotWriter, Snapshots, StorageError};

/// The loop that owns the driver, and with it the consensus core.
pub(super) struct MainLoop<M: Machine> {
    pub(super) driver: Driver<ThreadPorts<M>>,
    pub(super) inbox: Arc<Inbox<M>>,
    status: watch::Sender<Arc<Status>>,
    ticker: Ticker,
    /// The ticks by which the first election timeout is shortened. `None` once that is done.
    head_start: Option<u32>,
    upkeep: UpkeepTimer,
    /// `None` once it is done.
    settings_check: Option<SettingsCheck>,
    apply: Arc<Queue<ApplyWork<M>>>,
    /// The start of the node, if leaders hold leases. The core then needs the time.
    leases_since: Option<Instant>,
}

impl<M: Machine> MainLoop<M> {
    /// Time begins for the node.
    pub(super) fn new(
        config: &Config,
        driver: Driver<ThreadPorts<M>>,
        inbox: Arc<Inbox<M>>,
        apply: &Arc<Queue<ApplyWork<M>>>,
        status: watch::Sender<Arc<Status>>,
    ) -> Self {
        // A promise for a leader's lease may date from before the start, and needs the whole timeout.
        let may_hurry = config.leases.is_none() && driver.status().term.0 > 0;
        Self {
            head_start: may_hurry.then_some(config.election_ticks / 2),
            driver,
            inbox,
            status,
            ticker: Ticker::new(config.tick, Instant::now()),
            upkeep: UpkeepTimer::new(M::UPKEEP_EVERY),
            settings_check: SettingsCheck::new(config, Instant::now()),
            apply: Arc::clone(apply),
            leases_since: config.leases.map(|_| Instant::now()),
        }
    }

    /// Runs until the node is to end, and then fails all waiting requests.
    pub(super) fn run(&mut self, reactor: &mut Reactor) {
        let (mut others, mut requests) = (Vec::new(), Vec::new());
        let mut batching = Batching::new(Instant::now());
        let mut delayed_until = None;
        let mut running = true;
        while running {
            let wait = Wait {
                next_tick: self.ticker.next,
                delayed_until,
                batch: batching.next(),
            };
            reactor.wait(&self.inbox, wait);
            let left = self.inbox.take(&mut others, &mut requests);
            let turn = Turn {
                under_way: self.driver.under_way(),
                taken: requests.len(),
                left,
            };
            // After the inputs have arrived, and before the first is handled: see `Driver::tell_time`.
            if let Some(since) = self.leases_since {
                self.driver.tell_time(read_clocks(since));
            }
            for input in others.drain(..).chain(requests.drain(..)) {
                match input {
                    LoopInput::Driver(input) => self.driver.handle(input),
                    LoopInput::Status(asker) => {
                        // The caller may have given up.
                        let _ = asker.send(self.driver.status());
                    }
                    LoopInput::Stop => running = false,
                }
            }
            let now = Instant::now();
            batching.note(turn, now);
            // Ticks come after the messages: otherwise a node could campaign against a leader whose heartbeat is
            // waiting here.
            let ticks = self.ticker.due(now);
            for _ in 0..ticks {
                self.driver.handle(DriverInput::Tick);
            }
            self.shorten_first_timeout();
            // A node that ends acknowledges nothing more: its disk may have failed.
            if running {
                self.flush();
                delayed_until = self.driver.ports_mut().end_turn(now);
                self.publish(ticks > 0);
                if ticks > 0 {
                    self.call_to_upkeep();
                    self.compare_settings();
                }
            }
        }
        self.driver.stop();
    }

    /// Carries out what the core wants, including the consequences of work that is complete at once.
    fn flush(&mut self) {
        self.driver.flush();
        // A log in memory finishes its work at once, and that may cause more.
        while !self.driver.ports().done.is_empty() {
            for input in std::mem::take(&mut self.driver.ports_mut().done) {
                self.driver.handle(input);
            }
            self.driver.flush();
        }
    }

    /// If all members were restarted, there is no leader to wait for. If there is one, the pre-vote protects it.
    fn shorten_first_timeout(&mut self) {
        // Not earlier: a peer may know that this data directory is an old copy, which must not vote for itself.
        let Some(ticks) = self
            .head_start
            .take_if(|_| self.driver.ports().has_tried_all_peers())
        else {
            return;
        };
        if self.driver.status().leader.is_none() {
            (0..ticks).for_each(|_| self.driver.handle(DriverInput::Tick));
        }
    }

    fn call_to_upkeep(&mut self) {
        let role = self.status.borrow().role;
        if let Some(passed) = self.upkeep.due(role, Instant::now()) {
            // The queue is closed only when the node ends.
            let _ = self.apply.push(ApplyWork::Upkeep(passed));
        }
    }

    fn compare_settings(&mut self) {
        if let Some(check) = self.settings_check.take_if(|check| check.is_due(Instant::now())) {
            check.warn(&self.status.borrow().configuration);
        }
    }

    fn publish(&mut self, ticked: bool) {
        let role_changed = std::mem::take(&mut self.driver.ports_mut().role_changed);
        if role_changed || ticked {
            let status = self.driver.status();
            self.driver.ports().note_acknowledged(&status);
            self.status.send_if_modified(|shown| {
                let differs = differ(shown, &status);
                if differs {
                    *shown = Arc::new(status);
                }
                differs
            });
        }
    }
}

/// Decides when the leader's machine must do its upkeep.
#[derive(Debug)]
pub(super) struct UpkeepTimer {
    every: Option<Duration>,
    /// The last upkeep, or the moment when this node became the leader. `None` if it does not lead.
    last: Option<Instant>,
}

impl UpkeepTimer {
    pub(super) fn new(every: Option<Duration>) -> Self {
        Self { every, last: None }
    }

    /// Returns the time since the last upkeep if the next one is due.
    fn due(&mut self, role: RoleKind, now: Instant) -> Option<Duration> {
        if role != RoleKind::Leader {
            self.last = None;
            return None;
        }
        let passed = now - *self.last.get_or_insert(now);
        (passed >= self.every?).then(|| {
            self.last = Some(now);
            passed
        })
    }
}

/// True if a status has news: a quiet node wakes none of its watchers.
fn differ(a: &Status, b: &Status) -> bool {
    (a.term, a.role, a.leader) != (b.term, b.role, b.leader)
        || (a.commit_index, a.applied_index, a.durable_index)
            != (b.commit_index, b.applied_index, b.durable_index)
        || (a.last, a.base, a.snapshot) != (b.last, b.base, b.snapshot)
        || a.configuration != b.configuration
        || a.configuration_index != b.configuration_index
        || a.progress != b.progress
        || a.refuses != b.refuses
}

/// Decides when ticks are due. After a pause of the process only a few missed ticks are made up for: the leader
/// may have been there all the time.
pub(super) struct Ticker {
    tick: Duration,
    next: Instant,
}

impl Ticker {
    pub(super) fn new(tick: Duration, now: Instant) -> Self {
        Self {
            tick,
            next: now + tick,
        }
    }

    fn due(&mut self, now: Instant) -> u32 {
        let mut due = 0;
        while self.next <= now && due < MAX_CATCH_UP_TICKS {
            due += 1;
            self.next += self.tick;
        }
        if self.next <= now {
            self.next = now + self.tick;
        }
        due
    }
}

/// The loop that owns the state machine.
pub(super) struct ApplyLoop<M: Machine> {
    pub(super) applier: Applier<M, Asker<M>>,
    pub(super) work: Arc<Queue<ApplyWork<M>>>,
    pub(super) inbox: Arc<Inbox<M>>,
    pub(super) writer: Arc<Queue<SnapshotWork>>,
    pub(super) snapshots: Snapshots,
    pub(super) stop_signal: Arc<StopSignal<M>>,
    /// Bytes applied since the main loop was last woken.
    pub(super) unreported: u64,
    /// Set while a snapshot waits for room on the disk.
    pub(super) put_off: Option<SnapshotRetry>,
}

impl<M: Machine> ApplyLoop<M> {
    pub(super) fn run(&mut self) {
        let mut batch = Vec::new();
        while self
            .work
            .take(&mut batch, self.put_off.map(SnapshotRetry::next_look))
            == Taken::Open
        {
            for work in batch.drain(..) {
                if let Err(error) = self.carry_out(work) {
                    self.stop_signal.fail_on_disk(&error);
                    // Callers that wait for this work learn that the node has stopped.
                    self.work.abandon();
                    return;
                }
            }
            if !self.applier.snapshot_due() {
                // A received snapshot has made it unnecessary, or another one was begun: nothing waits for room.
                self.put_off = None;
            } else if !self.is_put_off() {
                self.begin_snapshot();
            }
        }
    }

    /// True if a snapshot still waits for room.
    fn is_put_off(&mut self) -> bool {
        // If the disk cannot be asked, the attempt itself will show whether there is room.
        let free = || self.snapshots.disk_room().map_or(u64::MAX, |room| room.free);
        self.put_off = self
            .put_off
            .and_then(|put_off| put_off.look(Instant::now(), free));
        self.put_off.is_some()
    }

    fn carry_out(&mut self, work: ApplyWork<M>) -> Result<(), ApplyFailure> {
        match work {
            ApplyWork::Task(task) => {
                self.unreported += quorate_raft::entry::weight_of(&task.entries);
                let progress = self.applier.process(task)?;
                if let Some(id) = progress.restored {
                    // Before `Applied`, which the core ignores until it knows that the snapshot was restored.
                    self.inbox.complete(DriverInput::Restored(id));
                    self.snapshots.prune()?;
                }
                self.report(DriverInput::Applied(progress.applied));
            }
            ApplyWork::Local(reading) => self.applier.read_local(reading),
            ApplyWork::BeginSnapshot(asker) => {
                if self.snapshots.records().is_some() {
                    self.applier.request_snapshot();
                }
                let begun = self.begin_snapshot();
                // The caller may have given up.
                let _ = asker.send(begun.map(|meta| meta.id));
            }
            ApplyWork::SnapshotDamaged(id) => self.replace_snapshot(id)?,
            ApplyWork::RequestSnapshot => self.applier.request_snapshot(),
            ApplyWork::Upkeep(passed) => self.upkeep(passed),
            ApplyWork::NextChunk => self.next_chunk(),
            ApplyWork::SnapshotEnded => self.applier.snapshot_ended(),
            ApplyWork::SnapshotPutOff(put_off) => {
                self.applier.snapshot_put_off();
                self.put_off = put_off;
            }
        }
        Ok(())
    }

    /// Proposes the commands of the machine's upkeep.
    fn upkeep(&mut self, passed: Duration) {
        for command in self.applier.machine_mut().upkeep(passed) {
            match M::encode(command) {
                // Nobody waits for it: if it is lost, the next upkeep proposes it again.
                Ok(command) => drop(self.inbox.propose(command)),
                Err(error) => tracing::warn!(%error, "the machine's upkeep was not proposed"),
            }
        }
    }

    /// Reports progress. The core needs it only for its bounds, so small progress does not wake the main loop.
    fn report(&mut self, applied: super::requests::Request<M>) {
        match self.unreported < QUIET_BYTES {
            true => self.inbox.complete_quietly(applied),
            false => {
                self.unreported = 0;
                self.inbox.complete(applied);
            }
        }
    }

    /// Writes a new snapshot to replace one with a damaged file, unless there is a newer one already.
    fn replace_snapshot(&mut self, damaged: EntryId) -> Result<(), StorageError> {
        if self.snapshots.ids()?.last() == Some(&damaged)
            && let Some(meta) = self.applier.begin_snapshot_again()
        {
            tracing::warn!(%damaged, new = %meta.id, "the file of the newest snapshot is damaged: writes a new one");
            self.write(SnapshotWork::Begin(meta));
        }
        Ok(())
    }

    fn begin_snapshot(&mut self) -> Option<SnapshotMeta> {
        let meta = self.applier.begin_snapshot()?;
        self.write(SnapshotWork::Begin(meta.clone()));
        Some(meta)
    }

    fn next_chunk(&mut self) {
        let work = match self.applier.snapshot_chunk(CHUNK_BYTES) {
            Ok(Some(chunk)) => SnapshotWork::Chunk(chunk),
            Ok(None) => SnapshotWork::Finish,
            Err(SnapshotError(why)) => {
                tracing::warn!(%why, "a snapshot was given up");
                SnapshotWork::GiveUp
            }
        };
        self.write(work);
    }

    fn write(&self, work: SnapshotWork) {
        // The writer is closed only when the node ends.
        let _ = self.writer.push(work);
    }
}

/// The loop that writes snapshots, so that the state machine never waits for their files.
pub(super) struct SnapshotLoop<M: Machine> {
    pub(super) snapshots: Snapshots,
    pub(super) work: Arc<Queue<SnapshotWork>>,
    pub(super) apply: Arc<Queue<ApplyWork<M>>>,
    pub(super) log: Arc<Queue<LogWork>>,
    pub(super) inbox: Arc<Inbox<M>>,
    pub(super) stop_signal: Arc<StopSignal<M>>,
    pub(super) observer: Option<Arc<dyn Observer>>,
    pub(super) writing: Option<Writing>,
    /// The snapshot that was tried last.
    pub(super) attempt: Attempt,
}

/// The snapshot that is being written.
pub(super) struct Writing {
    meta: SnapshotMeta,
    writer: SnapshotWriter,
    begun: Instant,
}

/// The progress in writing a snapshot.
#[derive(Default)]
pub(super) struct Attempt {
    id: EntryId,
    bytes: u64,
}

impl<M: Machine> SnapshotLoop<M> {
    pub(super) fn run(&mut self) {
        let mut batch = Vec::new();
        while self.work.take(&mut batch, None) == Taken::Open {
            for work in batch.drain(..) {
                if let Err(error) = self.carry_out(work) {
                    self.stop_signal.fail_on_disk(&error);
                    self.work.abandon();
                    return;
                }
            }
        }
    }

    /// Carries out one piece of work. A full disk is not a failure here: the state is in memory and in the log,
    /// and nobody was promised a snapshot.
    fn carry_out(&mut self, work: SnapshotWork) -> Result<(), StorageError> {
        match self.write(work) {
            Err(error) if error.is_full() => self.put_off(),
            written => written,
        }
    }

    /// Removes the unfinished snapshot and unnecessary older ones. If that frees room, the snapshot is tried again
    /// at once, otherwise later.
    fn put_off(&mut self) -> Result<(), StorageError> {
        let Attempt { id, bytes } = std::mem::take(&mut self.attempt);
        if let Some(writing) = self.writing.take() {
            writing.writer.abandon()?;
        }
        let put_off = match self.snapshots.make_room_for(id)? {
            true => None,
            false => {
                tracing::warn!(%id, written = bytes, "no room on the disk for a snapshot: retrying once there is");
                // The log's spare files may take the room that is missing. Its queue is closed only when the
                // node ends.
                let _ = self.log.push(LogWork::ReleaseSpares);
                Some(SnapshotRetry::new(Instant::now(), bytes))
            }
        };
        self.tell(ApplyWork::SnapshotPutOff(put_off));
        Ok(())
    }

    fn write(&mut self, work: SnapshotWork) -> Result<(), StorageError> {
        match work {
            SnapshotWork::Begin(meta) => self.begin(meta)?,
            SnapshotWork::Chunk(chunk) => {
                if let Some(writing) = &mut self.writing {
                    writing.writer.write_chunk(&chunk)?;
                    self.attempt.bytes += chunk.len() as u64;
                }
                self.tell(ApplyWork::NextChunk);
            }
            SnapshotWork::Finish => {
                if let Some(writing) = self.writing.take() {
                    self.finish(writing)?;
                }
                self.tell(ApplyWork::SnapshotEnded);
            }
            SnapshotWork::GiveUp => {
                if let Some(writing) = self.writing.take() {
                    writing.writer.abandon()?;
                }
                self.tell(ApplyWork::SnapshotEnded);
            }
            SnapshotWork::Progress(note) => note.write()?,
        }
        Ok(())
    }

    fn begin(&mut self, meta: SnapshotMeta) -> Result<(), StorageError> {
        self.attempt = Attempt {
            id: meta.id,
            bytes: 0,
        };
        let writer = match self.snapshots.create_own(&meta) {
            Ok(writer) => writer,
            // This snapshot is being received from a peer at the moment: one of the two is enough.
            Err(StorageError::Busy { .. }) => {
                self.tell(ApplyWork::SnapshotEnded);
                return Ok(());
            }
            Err(error) => return Err(error),
        };
        self.writing = Some(Writing {
            meta,
            writer,
            begun: Instant::now(),
        });
        self.tell(ApplyWork::NextChunk);
        Ok(())
    }

    fn finish(&mut self, writing: Writing) -> Result<(), StorageError> {
        let id = writing.meta.id;
        writing.writer.finish()?;
        tracing::info!(%id, "a snapshot was saved");
        if let Some(observer) = &self.observer {
            observer.snapshot_saved(writing.begun.elapsed());
        }
        self.snapshots.prune()?;
        // Only now that the snapshot is durable may the core have the log before it deleted.
        self.inbox.complete(DriverInput::SnapshotSaved(writing.meta));
        Ok(())
    }

    fn tell(&self, work: ApplyWork<M>) {
        // The apply thread's queue is closed only when the node ends.
        let _ = self.apply.push(work);
    }
}

/// The loop that reads old entries of the log, so that a follower far behind costs the main loop no disk access.
pub(super) struct ReadLoop<M: Machine> {
    pub(super) reader: LogReader,
    pub(super) work: Arc<Queue<ReadLog>>,
    pub(super) inbox: Arc<Inbox<M>>,
    pub(super) stop_signal: Arc<StopSignal<M>>,
}

impl<M: Machine> ReadLoop<M> {
    pub(super) fn run(&mut self) {
        let mut batch = Vec::new();
        while self.work.take(&mut batch, None) == Taken::Open {
            for request in batch.drain(..) {
                match self.reader.read(&request) {
                    Ok(entries) => self.inbox.complete(DriverInput::LogRead { request, entries }),
                    Err(error) => {
                        self.stop_signal.fail_on_disk(&error);
                        self.work.abandon();
                        return;
                    }
                }
            }
        }
    }
}

const MAX_CATCH_UP_TICKS: u32 = 2;
/// The approximate size of a chunk of a snapshot, in bytes.
const CHUNK_BYTES: usize = 256 << 10;
/// The bytes that may be applied before the main loop is woken.
const QUIET_BYTES: u64 = 1 << 20;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_leaders_upkeep_counts_the_time_since_it_leads() {
        let start = Instant::now();
        let every = Duration::from_millis(500);
        let mut timer = UpkeepTimer::new(Some(every));
        assert_eq!(timer.due(RoleKind::Follower, start), None);
        assert_eq!(
            timer.due(RoleKind::Leader, start + every * 2),
            None,
            "it has just begun to lead"
        );
        assert_eq!(timer.due(RoleKind::Leader, start + every * 3), Some(every));
        assert_eq!(timer.due(RoleKind::Leader, start + every * 3), None);
        assert_eq!(timer.due(RoleKind::Leader, start + every * 5), Some(every * 2));
        assert_eq!(timer.due(RoleKind::Candidate, start + every * 7), None);
        assert_eq!(timer.due(RoleKind::Leader, start + every * 9), None);
        let mut never = UpkeepTimer::new(None);
        assert_eq!(never.due(RoleKind::Leader, start), None);
        assert_eq!(never.due(RoleKind::Leader, start + every * 9), None);
    }

    #[test]
    fn a_long_pause_is_made_up_for_by_a_few_ticks_only() {
        let start = Instant::now();
        let tick = Duration::from_millis(10);
        let mut ticker = Ticker::new(tick, start);
        assert_eq!(ticker.due(start), 0);
        assert_eq!(ticker.due(start + tick), 1);
        assert_eq!(ticker.due(start + tick * 1000), MAX_CATCH_UP_TICKS);
        assert_eq!(ticker.due(start + tick * 1000), 0);
        assert_eq!(ticker.due(start + tick * 1001), 1);
    }
}
