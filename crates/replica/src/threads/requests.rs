//! The callers that wait for a running node. Their futures are in [`crate::Replica`].

use tokio::sync::oneshot;

use crate::apply::{Reading, Respond};
use crate::driver::{DriverInput, Failure};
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
pub(crate) struct Asker<M: Machine>(oneshot::Sender<Answered<M>>);

/// Waits for a read index (thesis §6.4).
pub(crate) enum Read<M: Machine> {
    /// A query, which is answered once that index is applied.
    Query(Reader<M>),
    /// A caller that wants the index itself: a backup, whose snapshot must include that entry.
    Index(oneshot::Sender<Result<quorate_raft::Index, Failure>>),
}

/// The reason why a query has no answer.
pub(crate) enum NoAnswer<Q> {
    Refused { query: Q, failure: Failure },
    Panicked,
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
    pub(crate) fn new() -> (Self, oneshot::Receiver<Answered<M>>) {
        let (sender, receiver) = oneshot::channel();
        (Self(sender), receiver)
    }
}

impl<M: Machine> Respond<M::Answer> for Asker<M> {
    fn respond(self, answer: M::Answer) {
        let _ = self.0.send(Ok(answer));
    }

    fn lose(self) {
        let _ = self.0.send(Err(NoAnswer::Panicked));
    }
}

pub(crate) fn refuse<M: Machine>(read: Read<M>, failure: Failure) {
    match read {
        Read::Query(Reading { query, responder }) => {
            drop(responder.0.send(Err(NoAnswer::Refused { query, failure })))
        }
        Read::Index(caller) => drop(caller.send(Err(failure))),
    }
}

impl Operator {
    pub(crate) fn end(self, result: Result<(), Failure>) {
        let _ = self.0.send(result);
    }
}
