//! The queues between the threads of a node. What the transport brings goes into them too.

use std::sync::Arc;

use quorate_node::driver::DriverInput;
use quorate_raft::{EntryId, Envelope, NodeId, ReadLog, SnapshotSent};

use super::mailbox::Amount;
use super::ports::{LogWork, SnapshotWork};
use super::query_pool::QueryPool;
use super::{ApplyWork, Inbox, StopSignal};
use crate::config::Config;
use crate::error::Stopped;
use crate::machine::Machine;
use crate::queue::Queue;
use crate::transport::Deliver;

/// The queue of each thread, and the signal that ends them all.
pub(super) struct Queues<M: Machine> {
    pub(super) inbox: Arc<Inbox<M>>,
    pub(super) log: Queue<LogWork>,
    /// The core's requests for old entries of the log. Clients' reads do not come here.
    pub(super) reads: Queue<ReadLog>,
    pub(super) apply: Arc<Queue<ApplyWork<M>>>,
    pub(super) queries: Arc<QueryPool<M>>,
    /// Its thread also writes the progress file.
    pub(super) snapshots: Queue<SnapshotWork>,
    /// Wakes the thread that maintains the segments.
    pub(super) segments: Arc<Queue<()>>,
    /// Carries no work: it is only closed, to end the repair thread.
    pub(super) repairs: Queue<()>,
    pub(super) stop_signal: Arc<StopSignal<M>>,
}

impl<M: Machine> Queues<M> {
    pub(super) fn new(config: &Config) -> Arc<Self> {
        let inbox = Arc::new(Inbox::new(Amount {
            items: config.max_waiting,
            bytes: config.max_waiting_bytes,
        }));
        Arc::new(Self {
            stop_signal: Arc::new(StopSignal::new(Arc::clone(&inbox), &config.data_dir)),
            inbox,
            log: Queue::new(),
            reads: Queue::new(),
            apply: Arc::new(Queue::new()),
            queries: QueryPool::new(config),
            snapshots: Queue::new(),
            segments: Arc::new(Queue::new()),
            repairs: Queue::new(),
        })
    }
}

impl<M: Machine> Deliver for Queues<M> {
    fn receive(&self, envelopes: &mut Vec<Envelope>) -> usize {
        self.inbox.receive(envelopes.drain(..))
    }

    fn snapshot_sent(&self, sent: SnapshotSent) {
        self.inbox.complete(DriverInput::SnapshotSent(sent));
    }

    fn snapshot_damaged(&self, id: EntryId) {
        // The apply thread's queue is closed only when the node ends.
        let _ = self.apply.push(ApplyWork::SnapshotDamaged(id));
    }

    fn snapshot_wanted(&self) {
        let _ = self.apply.push(ApplyWork::RequestSnapshot);
    }

    fn peer_gone(&self, peer: NodeId) {
        self.inbox.complete(DriverInput::PeerGone(peer));
    }

    fn peer_busy(&self, peer: NodeId) {
        self.inbox.complete_quietly(DriverInput::PeerBusy(peer));
    }

    fn leave(&self, why: Stopped) {
        self.stop_signal.seal(why);
    }

    fn fail(&self, why: &dyn std::fmt::Display) {
        self.stop_signal.fail(why);
    }
}
