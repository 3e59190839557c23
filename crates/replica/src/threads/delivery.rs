//! Passes what the transport brings to the queues of the threads.

use std::sync::Arc;

use quorate_raft::{EntryId, Envelope, NodeId, SnapshotSent};

use super::{ApplyWork, Inbox, StopSignal};
use crate::driver::DriverInput;
use crate::error::Stopped;
use crate::machine::Machine;
use crate::queue::Queue;
use crate::transport::Deliver;

/// The receiver of everything that the transport brings.
pub(super) struct InboxDelivery<M: Machine> {
    inbox: Arc<Inbox<M>>,
    apply: Arc<Queue<ApplyWork<M>>>,
    stop_signal: Arc<StopSignal<M>>,
}

impl<M: Machine> InboxDelivery<M> {
    pub(super) fn new(
        inbox: &Arc<Inbox<M>>,
        apply: &Arc<Queue<ApplyWork<M>>>,
        stop_signal: &Arc<StopSignal<M>>,
    ) -> Self {
        Self {
            inbox: Arc::clone(inbox),
            apply: Arc::clone(apply),
            stop_signal: Arc::clone(stop_signal),
        }
    }
}

impl<M: Machine> Deliver for InboxDelivery<M> {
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
