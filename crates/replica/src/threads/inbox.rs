//! The inputs of the node's loop.

use std::task::Waker;

use bytes::Bytes;
use parking_lot::Mutex;
use quorate_node::driver::{DriverInput, Failure};
use quorate_raft::{Envelope, Precondition, Rejection, Status, Target, Transferee};
use tokio::sync::oneshot;

use super::mailbox::{Amount, Mailbox};
use super::requests::{NoResponse, Operator, Proposer, Request, refuse};
use crate::machine::Machine;
use crate::transport;

/// An input of the loop.
pub(crate) enum LoopInput<M: Machine> {
    Driver(Request<M>),
    Status(oneshot::Sender<Status>),
    /// Ends the loop. [`super::StopSignal`] has the reason.
    Stop,
}

/// The queue of the loop. Requests and messages are bounded; completions are bounded by the work that they
/// complete.
pub(crate) struct Inbox<M: Machine> {
    /// `None` once the loop has ended. Inputs are dropped then, by which their callers learn of the end.
    mailbox: Mutex<Option<Mailbox<LoopInput<M>>>>,
}

impl<M: Machine> Inbox<M> {
    /// Beyond `bound`, waiting requests are refused and waiting messages are dropped.
    pub(crate) fn new(bound: Amount) -> Self {
        Self {
            mailbox: Mutex::new(Some(Mailbox::new(bound))),
        }
    }

    /// Asks the loop to transfer the leadership. The receiver gets the outcome.
    pub(crate) fn transfer_leadership(&self, to: Transferee) -> oneshot::Receiver<Result<(), Failure>> {
        let (sender, receiver) = oneshot::channel();
        let operator = Operator(sender);
        self.submit(DriverInput::TransferLeadership { to, operator });
        receiver
    }

    /// Proposes a membership that was computed from `status`, without waiting for the result.
    pub(crate) fn propose_members(&self, target: Target, status: &Status) {
        // `target` is a complete membership. Without the precondition, it would undo any change made since `status`.
        self.submit(DriverInput::Reconfigure {
            target,
            precondition: Precondition::Current(Box::new(status.configuration.as_ref().clone())),
            operator: Operator(oneshot::channel().0),
        });
    }

    /// Gives a client's request to the loop. If too many are waiting, the request is answered with a refusal.
    pub(crate) fn submit(&self, request: Request<M>) {
        let bytes = weight(&request);
        let mut refused = None;
        self.put(|mailbox| refused = mailbox.push_request(LoopInput::Driver(request), bytes).err());
        if let Some(LoopInput::Driver(request)) = refused {
            fail(request, Failure::Rejected(Rejection::Overloaded));
        }
    }

    /// Proposes a command. The response will come through the returned channel.
    pub(crate) fn propose(&self, command: Bytes) -> oneshot::Receiver<Result<M::Response, NoResponse>> {
        let (sender, receiver) = oneshot::channel();
        let proposer = Proposer(sender);
        self.submit(DriverInput::Propose { command, proposer });
        receiver
    }

    /// Gives messages from a peer to the loop. If too many are waiting, further ones are dropped, and the protocol
    /// repeats them. Returns the number of dropped messages.
    pub(crate) fn receive(&self, envelopes: impl IntoIterator<Item = Envelope>) -> usize {
        let mut dropped = 0;
        self.put(|mailbox| {
            for envelope in envelopes {
                let bytes = transport::weight(&envelope.message);
                let input = LoopInput::Driver(DriverInput::Receive(envelope));
                dropped += usize::from(mailbox.push_message(input, bytes).is_err());
            }
        });
        dropped
    }

    /// Reports a completion to the loop.
    pub(crate) fn complete(&self, completion: Request<M>) {
        self.put(|mailbox| mailbox.push(LoopInput::Driver(completion)));
    }

    /// As [`Self::complete`], without waking the loop: it sees the completion with its next input, or at the next
    /// tick.
    pub(crate) fn complete_quietly(&self, completion: Request<M>) {
        self.put(|mailbox| mailbox.push_quietly(LoopInput::Driver(completion)));
    }

    pub(crate) fn ask_status(&self, asker: oneshot::Sender<Status>) {
        self.put(|mailbox| mailbox.push(LoopInput::Status(asker)));
    }

    pub(super) fn stop(&self) {
        self.put(|mailbox| mailbox.push(LoopInput::Stop));
    }

    /// See [`Mailbox::poll`].
    pub(super) fn poll(&self, batch: usize, taker: &Waker) -> bool {
        self.mailbox
            .lock()
            .as_mut()
            .is_some_and(|mailbox| mailbox.poll(batch, taker))
    }

    /// See [`Mailbox::take`].
    pub(super) fn take(&self, others: &mut Vec<LoopInput<M>>, requests: &mut Vec<LoopInput<M>>) -> usize {
        self.mailbox
            .lock()
            .as_mut()
            .map_or(0, |mailbox| mailbox.take(others, requests))
    }

    /// Refuses new inputs, and drops the waiting ones. Their callers learn that the node stopped.
    pub(super) fn abandon(&self) {
        let waiting = self.mailbox.lock().take();
        // Outside the lock, because dropping a request wakes its caller.
        drop(waiting);
    }

    fn put(&self, push: impl FnOnce(&mut Mailbox<LoopInput<M>>)) {
        let taker = match &mut *self.mailbox.lock() {
            Some(mailbox) => {
                push(mailbox);
                mailbox.due_taker()
            }
            None => None,
        };
        // Outside the lock, because the thread that is woken needs it.
        if let Some(taker) = taker {
            taker.wake();
        }
    }
}

/// The size in bytes of a client's request, without its slot in the queue.
fn weight<M: Machine>(request: &Request<M>) -> u64 {
    match request {
        DriverInput::Propose { command, .. } => command.len() as u64,
        DriverInput::Reconfigure { target, .. } => target.weight(),
        // The size of a query is unknown, so only the number of queries is bounded.
        DriverInput::Read { .. }
        | DriverInput::TransferLeadership { .. }
        | DriverInput::Tick
        | DriverInput::Receive(_)
        | DriverInput::Persisted(_)
        | DriverInput::Applied(_)
        | DriverInput::ReadAhead(_)
        | DriverInput::LogRead { .. }
        | DriverInput::SnapshotSaved(_)
        | DriverInput::BoundLog(_)
        | DriverInput::SnapshotSent { .. }
        | DriverInput::PeerGone(_)
        | DriverInput::PeerBusy(_)
        | DriverInput::MembersWithoutSpace(_)
        | DriverInput::Restored(_) => 0,
    }
}

fn fail<M: Machine>(request: Request<M>, failure: Failure) {
    match request {
        DriverInput::Propose { proposer, .. } => proposer.fail(failure),
        DriverInput::Read { reader, .. } => refuse(reader, failure),
        DriverInput::TransferLeadership { operator, .. } | DriverInput::Reconfigure { operator, .. } => {
            operator.end(Err(failure));
        }
        DriverInput::Tick
        | DriverInput::Receive(_)
        | DriverInput::Persisted(_)
        | DriverInput::Applied(_)
        | DriverInput::ReadAhead(_)
        | DriverInput::LogRead { .. }
        | DriverInput::SnapshotSaved(_)
        | DriverInput::BoundLog(_)
        | DriverInput::SnapshotSent(_)
        | DriverInput::PeerGone(_)
        | DriverInput::PeerBusy(_)
        | DriverInput::MembersWithoutSpace(_)
        | DriverInput::Restored(_) => {}
    }
}
