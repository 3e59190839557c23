//! The driver's ports in a running node: queues, each with a thread at its other end.

use std::sync::Arc;
use std::time::{Duration, Instant};

use quorate_node::apply::ApplyTask;
use quorate_node::driver::{DriverInput, Failure, Ports};
use quorate_node::saver::{SaveReply, SaveStep};
use quorate_raft::{
    Configuration, EntryId, Envelope, Event, IncompleteLeader, Index, ReadLog, SendSnapshot, Status, Write,
};
use tokio::sync::oneshot;

use super::commit_delay::CommitDelay;
use super::queues::Queues;
use super::requests::{Operator, Proposer, Read, Reader, Request, refuse};
use crate::config::Observer;
use crate::local::{LocalOutbox, MemoryLog};
use crate::machine::Machine;
use crate::storage::ProgressNote;
use crate::transport::Outbox;

/// Work for the log thread.
pub(crate) enum LogWork {
    Write(Write),
    /// Records that entries up to this one are committed. Nobody waits for it.
    Committed(Index),
    Compact(EntryId),
    /// Deletes spare files that the log keeps only for speed.
    ReleaseSpares,
}

/// Work for the apply thread.
pub(crate) enum ApplyWork<M: Machine> {
    Task(ApplyTask<Proposer<M>, Reader<M>>),
    /// Answers a query from the present state.
    Local(Reader<M>),
    /// Begins a snapshot, and returns its last entry before it is saved. Returns `None` if none was begun.
    BeginSnapshot(oneshot::Sender<Option<EntryId>>),
    /// Makes a snapshot due, because the last one keeps garbage or damage on the disk.
    RequestSnapshot,
    /// Replaces this snapshot, whose file is damaged.
    SnapshotDamaged(EntryId),
    /// Does the leader's upkeep. Contains the time since the last one.
    Upkeep(Duration),
    /// Takes the reply of the snapshot writer.
    Saver(SaveReply),
}

/// Work for the snapshot writer.
pub(crate) enum SnapshotWork {
    Save(SaveStep),
    /// Writes the progress file.
    Progress(Box<ProgressNote>),
}

/// The way in which messages leave.
pub(super) enum PeerOutbox {
    /// Over TCP.
    Sockets(Outbox),
    /// Within the process.
    Local(LocalOutbox),
}

/// Where the log is stored.
pub(super) enum Log {
    /// On a disk, with one thread for writes and one for reads.
    Disk,
    /// In memory.
    Memory(MemoryLog),
}

/// The ports that the loop uses.
pub(crate) struct ThreadPorts<M: Machine> {
    post: PeerOutbox,
    log: Log,
    /// Completions of a log in memory, which finishes each write at once.
    pub(super) done: Vec<Request<M>>,
    queues: Arc<Queues<M>>,
    observer: Option<Arc<dyn Observer>>,
    commit_delay: CommitDelay,
    /// True if the log thread has a commit index in its queue, and was not woken for it.
    must_wake_log: bool,
    /// True if the status must be published before the next tick.
    pub(super) role_changed: bool,
}

impl<M: Machine> ThreadPorts<M> {
    pub(super) fn new(
        post: PeerOutbox,
        queues: &Arc<Queues<M>>,
        observer: Option<Arc<dyn Observer>>,
    ) -> Self {
        let log = match &post {
            PeerOutbox::Sockets(_) => Log::Disk,
            PeerOutbox::Local(outbox) => Log::Memory(outbox.log()),
        };
        Self {
            post,
            log,
            done: Vec::new(),
            queues: Arc::clone(queues),
            observer,
            commit_delay: CommitDelay::default(),
            must_wake_log: false,
            role_changed: false,
        }
    }

    /// Wakes the log for a commit index, and sends delayed messages. Returns the time at which the next is due.
    pub(super) fn end_turn(&mut self, now: Instant) -> Option<Instant> {
        self.wake_log();
        let PeerOutbox::Sockets(outbox) = &self.post else {
            return None;
        };
        self.commit_delay.send_due(now, |envelope| outbox.send(envelope))
    }

    fn wake_log(&mut self) {
        if std::mem::take(&mut self.must_wake_log)
            && let Log::Disk = &self.log
        {
            self.queues.log.wake();
        }
    }

    /// Tells the transport which entries the followers have acknowledged, and who leads.
    pub(super) fn note_status(&self, status: &Status) {
        if let PeerOutbox::Sockets(outbox) = &self.post {
            outbox.note_status(status);
        }
    }

    /// The start from which the transport's timers count.
    pub(super) fn origin(&self) -> Instant {
        match &self.post {
            PeerOutbox::Sockets(outbox) => outbox.origin,
            PeerOutbox::Local(_) => Instant::now(),
        }
    }

    /// True once the transport has tried to reach every member.
    pub(super) fn has_tried_all_peers(&self) -> bool {
        match &self.post {
            PeerOutbox::Sockets(outbox) => outbox.has_tried_all(),
            PeerOutbox::Local(_) => true,
        }
    }

    /// See [`Outbox::end_election_wait`].
    pub(super) fn end_election_wait(&self, election_timeout: Duration) -> bool {
        match &self.post {
            PeerOutbox::Sockets(outbox) => outbox.end_election_wait(election_timeout),
            PeerOutbox::Local(_) => false,
        }
    }

    /// Returns the log message for an event, with member names where they are known.
    fn describe(&self, event: &Event) -> String {
        event.log_message(
            |node| match self.observer.as_ref().and_then(|observer| observer.name_of(node)) {
                Some(name) => format!("{name:?}"),
                None => node.to_string(),
            },
        )
    }
}

// A queue is closed only when the node ends. Nobody waits any more for work that cannot be pushed then.
impl<M: Machine> Ports for ThreadPorts<M> {
    type Proposer = Proposer<M>;
    type Reader = Read<M>;
    type Operator = Operator;

    fn send(&mut self, envelope: Envelope) {
        match &self.post {
            PeerOutbox::Sockets(outbox) => self
                .commit_delay
                .send(envelope, Instant::now(), |envelope| outbox.send(envelope)),
            PeerOutbox::Local(outbox) => outbox.send(envelope),
        }
    }

    fn keep_committed(&mut self, index: Index) {
        // A write often follows. Waking the log thread at once would cause two disk writes.
        self.must_wake_log = true;
        match &self.log {
            Log::Disk => drop(self.queues.log.push_quietly(LogWork::Committed(index))),
            Log::Memory(log) => log.keep_committed(index),
        }
    }

    fn write(&mut self, write: Write) {
        self.must_wake_log = false;
        match &mut self.log {
            Log::Disk => drop(self.queues.log.push(LogWork::Write(write))),
            Log::Memory(log) => self.done.push(DriverInput::Persisted(log.write(write))),
        }
    }

    fn apply(&mut self, task: ApplyTask<Proposer<M>, Read<M>>) {
        // The commit index is on its way to the disk before anybody sees these entries
        // (docs/internals/design/membership.md).
        self.wake_log();
        let queries = task.reads.into_iter().filter_map(|(index, read)| match read {
            Read::Query(reader) => Some((index, reader)),
            Read::Index(caller) => {
                let _ = caller.send(Ok(index));
                None
            }
        });
        let _ = self.queues.apply.push(ApplyWork::Task(ApplyTask {
            reads: queries.collect(),
            events: task.events,
            restore: task.restore,
            entries: task.entries,
            proposers: task.proposers,
            durable: task.durable,
        }));
    }

    fn read_log(&mut self, request: ReadLog) {
        match &self.log {
            Log::Disk => drop(self.queues.reads.push(request)),
            Log::Memory(log) => {
                let entries = log.read(&request);
                self.done.push(DriverInput::LogRead { request, entries });
            }
        }
    }

    fn send_snapshot(&mut self, request: SendSnapshot) {
        match &self.post {
            PeerOutbox::Sockets(outbox) => outbox.send_snapshot(request),
            PeerOutbox::Local(outbox) => outbox.send_snapshot(request),
        }
    }

    fn compact(&mut self, upto: EntryId) {
        match &mut self.log {
            Log::Disk => drop(self.queues.log.push(LogWork::Compact(upto))),
            Log::Memory(log) => log.compact(upto),
        }
    }

    fn configure(&mut self, members: Arc<Configuration>) {
        match &self.post {
            PeerOutbox::Sockets(outbox) => {
                self.commit_delay.reset(|envelope| outbox.send(envelope));
                outbox.configure(members);
            }
            // All replicas in the process can be reached anyway.
            PeerOutbox::Local(_) => {}
        }
        self.role_changed = true;
    }

    fn observe(&mut self, event: &Event) {
        if let Some(observer) = &self.observer {
            observer.event(event);
        }
        // The commit index grows with every batch: too often for log lines, and for a new status each time.
        if matches!(event, Event::Committed { .. }) {
            return;
        }
        if let Event::SecondLeader { .. } = event {
            // Paper §5.2 rules this out, so a member has forgotten its vote: nothing that either leader says is
            // safe.
            let event = self.describe(event);
            self.queues.stop_signal.fail(&format!(
                "{event}. A member lost its data and voted twice; stop that member before restarting this \
                 node, then replace it with a new member. The remaining members can continue without it"
            ));
        }
        if let (Event::LeaderLacksCommitted(lacking), PeerOutbox::Sockets(outbox)) = (event, &self.post) {
            outbox.dispute(lacking.to);
        }
        if let Event::EntriesLost { .. } = event {
            let why = self.describe(event);
            self.queues.stop_signal.fail(&match &self.post {
                PeerOutbox::Sockets(outbox) => outbox.retire(&why),
                PeerOutbox::Local(_) => why,
            });
        }
        match (
            self.observer.as_ref().filter(|observer| observer.logs_events()),
            event,
        ) {
            (Some(_), _) => tracing::debug!("{event}"),
            (None, Event::LeaderLacksCommitted(_)) => {
                tracing::error!("{}: {}", self.describe(event), IncompleteLeader::ADVICE)
            }
            (None, Event::Ignored { .. }) => tracing::warn!("{}", self.describe(event)),
            // Without a majority this happens again and again, and the log says what the node waits for.
            (None, Event::BecamePreCandidate { .. }) => tracing::debug!("{event}"),
            (None, _) => tracing::info!("{}", self.describe(event)),
        }
        self.role_changed = true;
    }

    fn proposal_failed(&mut self, proposer: Proposer<M>, failure: Failure) {
        proposer.fail(failure);
    }

    fn read_failed(&mut self, reader: Read<M>, failure: Failure) {
        refuse(reader, failure);
    }

    fn operation_ended(&mut self, operator: Operator, result: Result<(), Failure>) {
        operator.end(result);
    }
}
