//! The callers that wait for a running node. Their futures are in [`crate::Replica`].

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Instant;

use quorate_node::apply::{Reading, Respond};
use quorate_node::driver::{DriverInput, Failure};
use tokio::sync::oneshot;

use crate::machine::{Machine, TooNew};

/// Waits for the response to a command.
pub(crate) struct Proposer<M: Machine>(pub(crate) oneshot::Sender<Result<M::Response, NoResponse>>);

/// The reason why a command has no response.
pub(crate) enum NoResponse {
    Failed(Failure),
    /// Every member has skipped its entry.
    TooNew(TooNew),
}

/// Waits for the answer to a query. Gets the query back if it fails, for another attempt.
pub(crate) struct Asker<M: Machine> {
    sender: oneshot::Sender<Answered<M>>,
    deadline: Option<Instant>,
    claim: Option<StartClaim>,
}

/// Decides the race between the applier, which starts a query, and a caller that withdraws it in order to send it to
/// another member.
#[derive(Clone, Default)]
pub(crate) struct StartClaim(Arc<AtomicBool>);

impl StartClaim {
    /// Returns true only for the first call on any clone.
    pub(crate) fn try_take(&self) -> bool {
        !self.0.swap(true, Ordering::Relaxed)
    }
}

/// Waits for a read index (thesis §6.4).
pub(crate) enum Read<M: Machine> {
    /// A query, which is answered once that index is applied.
    Query(Reader<M>),
    /// A caller that wants the index itself: a backup, whose snapshot must include that entry.
    Index(oneshot::Sender<Result<quorate_raft::Index, Failure>>),
}

/// The reason why a query has no answer.
pub(crate) enum NoAnswer<Q> {
    Refused {
        query: Q,
        failure: Failure,
    },
    Panicked,
    /// The queue of background work is full.
    Overloaded,
    /// A snapshot was installed during the background work.
    Interrupted,
}

/// Waits for the end of a transfer of leadership or of a change of members.
pub(crate) struct Operator(pub(crate) oneshot::Sender<Result<(), Failure>>);

pub(crate) type Reader<M> = Reading<<M as Machine>::Query, Asker<M>>;
pub(crate) type Request<M> = DriverInput<Proposer<M>, Read<M>, Operator>;

pub(crate) type Answered<M> = Result<<M as Machine>::Answer, NoAnswer<<M as Machine>::Query>>;

// A caller may have given up meanwhile: its answer is then dropped.

impl<M: Machine> Proposer<M> {
    pub(crate) fn fail(self, failure: Failure) {
        let _ = self.0.send(Err(NoResponse::Failed(failure)));
    }
}

impl<M: Machine> Respond<M::Response> for Proposer<M> {
    fn respond(self, response: M::Response) {
        let _ = self.0.send(Ok(response));
    }

    fn lose(self) {
        self.fail(Failure::Unknown);
    }

    fn refuse(self, reason: TooNew) {
        let _ = self.0.send(Err(NoResponse::TooNew(reason)));
    }
}

impl<M: Machine> Asker<M> {
    pub(crate) fn new(
        deadline: Option<Instant>,
        claim: Option<StartClaim>,
    ) -> (Self, oneshot::Receiver<Answered<M>>) {
        let (sender, receiver) = oneshot::channel();
        let asker = Self {
            sender,
            deadline,
            claim,
        };
        (asker, receiver)
    }

    /// True if the caller has dropped its future, or its deadline has passed.
    pub(crate) fn has_left(&self) -> bool {
        self.sender.is_closed() || self.deadline.is_some_and(|deadline| deadline <= Instant::now())
    }

    pub(super) fn fail(self, reason: NoAnswer<M::Query>) {
        let _ = self.sender.send(Err(reason));
    }
}

impl<M: Machine> Respond<M::Answer> for Asker<M> {
    fn respond(self, answer: M::Answer) {
        let _ = self.sender.send(Ok(answer));
    }

    fn try_start(&self) -> bool {
        !self.has_left() && self.claim.as_ref().is_none_or(StartClaim::try_take)
    }

    fn lose(self) {
        self.fail(NoAnswer::Panicked);
    }
}

pub(crate) fn refuse<M: Machine>(read: Read<M>, failure: Failure) {
    match read {
        Read::Query(Reading { query, responder }) => responder.fail(NoAnswer::Refused { query, failure }),
        Read::Index(caller) => drop(caller.send(Err(failure))),
    }
}

impl Operator {
    pub(crate) fn end(self, result: Result<(), Failure>) {
        let _ = self.0.send(result);
    }
}
