//! The synchronous loop that owns the consensus core.
//!
//! [`Driver::handle`] takes one input; [`Driver::flush`] carries out what the core wants done, by handing each
//! part to the [`Ports`]. In production there are threads behind the ports, in the simulator a virtual disk,
//! network and machine. The driver is the same.
//!
//! - No port blocks: each takes its work, and reports later by a [`DriverInput`].
//! - Every request is answered exactly once: by the apply side if it was committed or may be read, by [`Ports`] if
//!   it failed.
//! - Proposals and reads that arrive between two flushes are one batch for the core.
//!
//! Left out: deadlines and retries of requests (`quorate::Replica` has them).

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use quorate_raft::snapshot::LogBounds;
use quorate_raft::{
    Configuration, Consistency, EntryId, Envelope, Event, Index, Input, LogReadError, Node, NodeId, Outcome,
    Precondition, Proposal, ReadLog, Ready, Rejection, Resolved, RoleKind, SendSnapshot, SnapshotMeta,
    SnapshotSent, Status, Target, Ticket, Transferee, Write, WriteSeq,
};

use crate::apply::ApplyTask;
use crate::clock::{ClockReading, LeaseClock, Trust};
use crate::contract::pinned_index;
use crate::pending_requests::PendingRequests;

/// The work that the driver hands over. No method may block.
pub trait Ports {
    /// The caller that proposed a command, with the means to answer it.
    type Proposer;
    /// A query and its caller, with the means to answer it.
    type Reader;
    /// The caller that wants another leader or other members, with the means to answer it.
    type Operator;

    /// Sends a message to the peer it is addressed to. It may be lost.
    fn send(&mut self, envelope: Envelope);
    /// Records that entries up to this one are committed: with the next write, or after all earlier writes without
    /// a sync of its own.
    fn keep_committed(&mut self, _index: Index) {}
    /// Writes to the log after all earlier writes; answered by [`DriverInput::Persisted`].
    fn write(&mut self, write: Write);
    /// Gives a task to the apply side, after all earlier ones. See [`ApplyTask`] for the answers.
    fn apply(&mut self, task: ApplyTask<Self::Proposer, Self::Reader>);
    /// Reads from the log; answered by [`DriverInput::LogRead`].
    fn read_log(&mut self, request: ReadLog);
    /// Sends a snapshot to a peer; answered by [`DriverInput::SnapshotSent`].
    fn send_snapshot(&mut self, request: SendSnapshot);
    /// Allows the log to delete entries up to this one.
    fn compact(&mut self, upto: EntryId);
    /// Sets the members with whom to communicate. Messages to a member that was removed are still sent for a
    /// while, so that it learns of its removal.
    fn configure(&mut self, _members: Arc<Configuration>) {}
    /// Reports an event of the core.
    fn observe(&mut self, event: &Event);
    /// Answers a command that failed. The apply side does not answer it.
    fn proposal_failed(&mut self, proposer: Self::Proposer, failure: Failure);
    /// Answers a query that failed. The apply side does not answer it.
    fn read_failed(&mut self, reader: Self::Reader, failure: Failure);
    /// Answers a transfer of leadership or a change of members, which is done or has failed.
    fn operation_ended(&mut self, operator: Self::Operator, result: Result<(), Failure>);
}

/// The reason why a request was not served.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Failure {
    /// The request had no effect and never will have. It may be repeated.
    #[error("{0}")]
    Rejected(Rejection),
    /// The request may or may not take effect.
    #[error("the outcome of the request is unknown; it may or may not take effect")]
    Unknown,
    /// The node stopped while the request was under way. It may or may not take effect.
    #[error("the node stopped while the request was in progress")]
    Stopped,
}

/// An input of a driver.
#[derive(Debug)]
pub enum DriverInput<P, R, O> {
    /// A tick of the clock has passed.
    Tick,
    /// A message came from a peer.
    Receive(Envelope),
    /// A client proposes a command.
    Propose {
        /// The command, as the machine encodes it.
        command: Bytes,
        /// The caller to be answered.
        proposer: P,
    },
    /// A client queries the current state.
    Read {
        /// The query and its caller.
        reader: R,
        /// The freshness that is asked for.
        consistency: Consistency,
    },
    /// An operator wants another node to be the leader.
    TransferLeadership {
        /// The new leader.
        to: Transferee,
        /// The caller to be answered.
        operator: O,
    },
    /// An operator wants to change the members.
    Reconfigure {
        /// The voters and learners after the change.
        target: Target,
        /// The condition on the present members under which the change may begin.
        precondition: Precondition,
        /// The caller, to be answered at the end of the whole change.
        operator: O,
    },
    /// All writes up to this one are durable.
    Persisted(WriteSeq),
    /// All entries up to this one are applied.
    Applied(Index),
    /// The apply side keeps the entries up to this one without applying them, and needs the following ones.
    ReadAhead(Index),
    /// The answer to [`Ports::read_log`].
    LogRead {
        /// The request.
        request: ReadLog,
        /// The entries, at least one, or the reason why there are none.
        entries: Result<Vec<quorate_raft::Entry>, LogReadError>,
    },
    /// A snapshot of the state machine is durable.
    SnapshotSaved(SnapshotMeta),
    /// The bounds of the log, from the [`SpaceManager`](crate::storage::SpaceManager).
    BoundLog(LogBounds),
    /// The transfer of a snapshot by [`Ports::send_snapshot`] has ended.
    SnapshotSent(SnapshotSent),
    /// The state machine was restored from the received snapshot of this id.
    Restored(EntryId),
    /// A peer's host refuses connections, so its process is probably gone. May be reported repeatedly, and may be
    /// wrong. The peer's followers then ask for pre-votes without waiting for their timeouts.
    PeerGone(NodeId),
    /// Messages to or from a peer are arriving, but wait behind large ones. Repeated while that lasts. A follower then
    /// does not give up the requests that it has forwarded.
    PeerBusy(NodeId),
    /// The members that are out of space, according to the latest health verdict. They should not lead.
    MembersWithoutSpace(BTreeSet<NodeId>),
}

/// The input that a driver over `P` takes.
pub type InputOf<P> = DriverInput<<P as Ports>::Proposer, <P as Ports>::Reader, <P as Ports>::Operator>;

/// Owns a core, the callers that wait for answers, and the ports.
#[derive(Debug)]
pub struct Driver<P: Ports> {
    node: Node,
    ports: P,
    waiting: PendingRequests<Waiting<P>>,
    /// Proposals that the core does not have yet.
    proposals: Vec<Proposal>,
    /// Linearizable reads that the core does not have yet.
    reads: Vec<Ticket>,
    /// Lease reads that the core does not have yet.
    lease_reads: Vec<Ticket>,
    clock: LeaseClock,
    /// The last entry that was given to the apply side. Its write was given to the ports no later.
    handed: Index,
    /// Empty between flushes. Kept so that its allocations are reused.
    ready: Ready,
}

#[derive(derive_more::Debug)]
enum Waiting<P: Ports> {
    #[debug("Proposer")]
    Proposer(P::Proposer),
    #[debug("Reader")]
    Reader(P::Reader),
    #[debug("Operator")]
    Operator(P::Operator),
}

impl<P: Ports> Driver<P> {
    /// Creates a driver for `node` that acts through `ports`.
    #[must_use]
    pub fn new(node: Node, ports: P) -> Self {
        Self {
            node,
            ports,
            waiting: PendingRequests::new(),
            proposals: Vec::new(),
            reads: Vec::new(),
            lease_reads: Vec::new(),
            clock: LeaseClock::default(),
            handed: Index::ZERO,
            ready: Ready::default(),
        }
    }

    /// Tells the core the time. Only needed if leaders hold leases.
    ///
    /// Read the clocks after the inputs of a round have arrived, and call this before the first of them is
    /// handled. Then no message is recorded as sent later or received earlier than it was, and a delay can only
    /// shorten a lease.
    pub fn tell_time(&mut self, reading: ClockReading) {
        let (moment, trust) = self.clock.read(reading);
        self.node.step(Input::Now(moment));
        if trust == Trust::InDoubt {
            self.node.step(Input::ClockInDoubt);
        }
    }

    /// Takes an input. Its consequences are carried out by the next [`Self::flush`].
    pub fn handle(&mut self, input: InputOf<P>) {
        match input {
            DriverInput::Propose { command, proposer } => {
                if let Some(index) = pinned_index(&command) {
                    return self.propose_at(index, command, proposer);
                }
                let ticket = self.waiting.insert(Waiting::Proposer(proposer));
                self.proposals.push(Proposal { ticket, command });
            }
            DriverInput::Read { reader, consistency } => {
                let ticket = self.waiting.insert(Waiting::Reader(reader));
                match consistency {
                    Consistency::Linearizable => self.reads.push(ticket),
                    Consistency::Lease => self.lease_reads.push(ticket),
                }
            }
            DriverInput::TransferLeadership { to, operator } => {
                let ticket = self.waiting.insert(Waiting::Operator(operator));
                self.node.step(Input::TransferLeadership { ticket, to });
            }
            DriverInput::Reconfigure {
                target,
                precondition,
                operator,
            } => {
                let ticket = self.waiting.insert(Waiting::Operator(operator));
                self.node.step(Input::Reconfigure {
                    ticket,
                    target,
                    precondition,
                });
            }
            DriverInput::Tick => self.node.step(Input::Tick),
            DriverInput::Receive(envelope) => self.node.step(Input::Receive(envelope)),
            DriverInput::Persisted(seq) => self.node.step(Input::Persisted(seq)),
            DriverInput::Applied(index) => self.node.step(Input::Applied(index)),
            DriverInput::ReadAhead(index) => self.node.read_ahead(index),
            DriverInput::LogRead { request, entries } => self.node.step(Input::LogRead { request, entries }),
            DriverInput::SnapshotSaved(meta) => self.node.step(Input::SnapshotSaved(meta)),
            DriverInput::BoundLog(bounds) => self.node.bound_log(bounds),
            DriverInput::SnapshotSent(sent) => self.node.step(Input::SnapshotSent(sent)),
            DriverInput::PeerGone(peer) => self.node.step(Input::PeerGone(peer)),
            DriverInput::PeerBusy(peer) => self.node.peer_is_busy(peer),
            DriverInput::MembersWithoutSpace(members) => self.node.set_members_without_space(members),
            DriverInput::Restored(id) => self.node.step(Input::Restored(id)),
        }
    }

    /// Appends a pinned entry at `index`, or rejects it. It bypasses the batch, because the log or the role could
    /// change before the next flush.
    #[cold]
    fn propose_at(&mut self, index: Index, command: Bytes, proposer: P::Proposer) {
        let view = self.node.view();
        if view.role == RoleKind::Leader && view.last.index.next() == index {
            let ticket = self.waiting.insert(Waiting::Proposer(proposer));
            self.node.step(Input::Propose(vec![Proposal { ticket, command }]));
        } else {
            self.ports
                .proposal_failed(proposer, Failure::Rejected(Rejection::PreconditionFailed));
        }
    }

    /// Gives the waiting batches to the core, and then carries out everything that the core wants done.
    pub fn flush(&mut self) {
        if !self.proposals.is_empty() {
            self.node.step(Input::Propose(next_batch(&mut self.proposals)));
        }
        for (reads, consistency) in [
            (&mut self.reads, Consistency::Linearizable),
            (&mut self.lease_reads, Consistency::Lease),
        ] {
            if !reads.is_empty() {
                let tickets = next_batch(reads);
                self.node.step(Input::Read { tickets, consistency });
            }
        }
        let mut ready = std::mem::take(&mut self.ready);
        while self.node.ready_into(&mut ready) {
            self.carry_out(&mut ready);
        }
        self.ready = ready;
    }

    /// Ends the core's [election hold](Node::with_election_hold).
    pub fn end_election_hold(&mut self) {
        self.node.end_election_hold();
    }

    /// The state of the core.
    #[must_use]
    pub fn status(&self) -> Status {
        self.node.status()
    }

    /// The number of requests that the core has not resolved yet.
    #[must_use]
    pub fn under_way(&self) -> usize {
        self.waiting.len()
    }

    /// The core, for inspection.
    #[must_use]
    pub fn node(&self) -> &Node {
        &self.node
    }

    /// The ports.
    #[must_use]
    pub fn ports(&self) -> &P {
        &self.ports
    }

    /// The ports, for changes behind them.
    pub fn ports_mut(&mut self) -> &mut P {
        &mut self.ports
    }

    /// Fails all waiting requests. The driver must not be used afterwards.
    pub fn stop(&mut self) {
        // Callers may have seen these entries applied, so the next start must know that they are committed.
        // The index is stored after all earlier writes, so it must not include an entry whose write has not begun.
        let status = self.node.status();
        let written = status.durable_index.max(self.handed);
        self.ports.keep_committed(status.commit_index.min(written));
        for waiting in self.waiting.drain() {
            self.fail(waiting, Failure::Stopped);
        }
    }

    fn carry_out(&mut self, ready: &mut Ready) {
        for event in &ready.events {
            self.ports.observe(event);
        }
        // Before the messages, because some may go to a member that is new.
        if let Some(members) = ready.configuration.take() {
            self.ports.configure(members);
        }
        // Peers first: their disks then work in parallel with ours (thesis §10.2.1).
        for envelope in ready.send.drain(..) {
            self.ports.send(envelope);
        }
        // Before the write, which then carries the index to the disk without a sync of its own.
        if let Some(index) = ready.committed {
            self.ports.keep_committed(index);
        }
        if let Some(write) = ready.write.take() {
            self.ports.write(write);
        }
        for request in ready.read_log.drain(..) {
            self.ports.read_log(request);
        }
        for request in ready.send_snapshots.drain(..) {
            self.ports.send_snapshot(request);
        }
        if let Some(last) = ready.apply.last() {
            self.handed = last.id.index;
        }
        let mut task = ApplyTask {
            events: ready.events.drain(..).filter(concerns_machine).collect(),
            restore: ready.restore.take(),
            entries: std::mem::take(&mut ready.apply),
            proposers: Vec::with_capacity(ready.resolved.len()),
            reads: Vec::with_capacity(ready.reads.len()),
            durable: self.node.durable_index(),
        };
        for read in ready.reads.drain(..) {
            let reader = self.take_reader(read.ticket);
            task.reads.push((read.index, reader));
        }
        for resolved in ready.resolved.drain(..) {
            self.resolve(resolved, &mut task);
        }
        if !task.is_empty() {
            self.ports.apply(task);
        }
        if let Some(upto) = ready.compact {
            self.ports.compact(upto);
        }
    }

    fn resolve(&mut self, resolved: Resolved, task: &mut ApplyTask<P::Proposer, P::Reader>) {
        let Resolved { ticket, outcome } = resolved;
        let waiting = self.waiting.take(ticket);
        let waiting =
            waiting.unwrap_or_else(|| panic!("the core resolved {ticket} as {outcome} twice, or made it up"));
        match (outcome, waiting) {
            (Outcome::Committed(id), Waiting::Proposer(proposer)) => task.proposers.push((id, proposer)),
            // A change of members ends with a committed entry, a transfer of leadership without one.
            (Outcome::Transferred | Outcome::Committed(_), Waiting::Operator(operator)) => {
                self.ports.operation_ended(operator, Ok(()))
            }
            (Outcome::Rejected(rejection), waiting) => self.fail(waiting, Failure::Rejected(rejection)),
            (Outcome::Unknown, waiting) => self.fail(waiting, Failure::Unknown),
            (Outcome::Committed(_) | Outcome::Transferred, _) => {
                panic!("the core resolved {ticket} as {outcome}, which is no outcome of its kind of request")
            }
        }
    }

    fn take_reader(&mut self, ticket: Ticket) -> P::Reader {
        match self.waiting.take(ticket) {
            Some(Waiting::Reader(reader)) => reader,
            Some(Waiting::Proposer(_) | Waiting::Operator(_)) | None => {
                panic!("the core released {ticket} for reading, but no such read is waiting")
            }
        }
    }

    fn fail(&mut self, waiting: Waiting<P>, failure: Failure) {
        match waiting {
            Waiting::Proposer(proposer) => self.ports.proposal_failed(proposer, failure),
            Waiting::Reader(reader) => self.ports.read_failed(reader, failure),
            Waiting::Operator(operator) => self.ports.operation_ended(operator, Err(failure)),
        }
    }
}

/// Takes the waiting requests, and reserves as much memory again: the next batch is probably of a similar size.
fn next_batch<T>(waiting: &mut Vec<T>) -> Vec<T> {
    let room = Vec::with_capacity(waiting.len());
    std::mem::replace(waiting, room)
}

/// False for growth of the commit index: it happens with every batch, and the machine gets the entries anyway.
fn concerns_machine(event: &Event) -> bool {
    !matches!(event, Event::Committed { .. })
}
