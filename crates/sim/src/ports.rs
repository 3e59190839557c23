//! The ports of a simulated driver: they collect its outputs, which the simulated world then carries out.

use std::cell::RefCell;
use std::rc::Rc;
use std::sync::Arc;

use quorate_node::application::sessions;
use quorate_node::apply::{ApplyTask, Reading, Respond};
use quorate_node::driver::{Driver, Failure, InputOf, Ports};
use quorate_raft::{Configuration, EntryId, Envelope, Event, Index, ReadLog, SendSnapshot, Write};

use crate::clients::{RequestId, SessionReply};
use crate::history::{Key, Value};
use crate::registers::Response;
use crate::safety::StepOutputs;

/// A query, and its caller.
pub(crate) type PendingQuery = Reading<Key, Caller>;
/// A task for the apply side.
pub(crate) type Task = ApplyTask<Caller, PendingQuery>;
/// An input of a simulated node's driver.
pub(crate) type Input = InputOf<DriverOutputs>;
/// A simulated node's driver.
pub(crate) type SimDriver = Driver<DriverOutputs>;

/// An answer to a client.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Reply {
    Responded(RequestId, Response),
    Read(RequestId, Option<Value>),
    Session(RequestId, SessionReply),
    Failed(RequestId, Failure),
    Operator(RequestId, Result<(), Failure>),
}

/// The answers of a node that clients have not been told yet.
pub(crate) type Outbox = Rc<RefCell<Vec<Reply>>>;

/// The request of a client, and the outbox for its response.
#[derive(Clone, Debug)]
pub(crate) struct Caller {
    pub(crate) request: RequestId,
    pub(crate) outbox: Outbox,
}

/// The outputs of a driver since they were last taken.
#[derive(Debug, Default)]
pub(crate) struct DriverOutputs {
    pub(crate) step: StepOutputs,
    pub(crate) jobs: Vec<LogJob>,
    pub(crate) tasks: Vec<Task>,
    pub(crate) log_reads: Vec<ReadLog>,
    pub(crate) snapshots: Vec<SendSnapshot>,
    /// The members in effect, if they have changed.
    pub(crate) members: Option<Arc<Configuration>>,
    pub(crate) outbox: Outbox,
}

/// A job for the log. Jobs are done in order.
#[derive(Clone, Debug)]
pub(crate) enum LogJob {
    Write(Write),
    Committed(Index),
    Compact(EntryId),
    ReleaseSpares,
}

impl DriverOutputs {
    pub(crate) fn new(outbox: Outbox) -> Self {
        Self {
            outbox,
            ..Self::default()
        }
    }

    /// Returns everything collected so far, and goes on collecting.
    pub(crate) fn take(&mut self) -> Self {
        let outbox = Rc::clone(&self.outbox);
        std::mem::replace(self, Self::new(outbox))
    }

    fn reply(&self, reply: Reply) {
        self.outbox.borrow_mut().push(reply);
    }
}

impl Ports for DriverOutputs {
    type Proposer = Caller;
    type Reader = PendingQuery;
    type Operator = Caller;

    fn send(&mut self, envelope: Envelope) {
        self.step.sends.push(envelope);
    }

    fn keep_committed(&mut self, index: Index) {
        self.jobs.push(LogJob::Committed(index));
    }

    fn write(&mut self, write: Write) {
        self.step.writes.push(write.clone());
        self.jobs.push(LogJob::Write(write));
    }

    fn apply(&mut self, task: Task) {
        self.tasks.push(task);
    }

    fn read_log(&mut self, request: ReadLog) {
        self.log_reads.push(request);
    }

    fn send_snapshot(&mut self, request: SendSnapshot) {
        self.snapshots.push(request);
    }

    fn compact(&mut self, upto: EntryId) {
        self.jobs.push(LogJob::Compact(upto));
    }

    fn configure(&mut self, members: Arc<Configuration>) {
        self.members = Some(members);
    }

    fn observe(&mut self, event: &Event) {
        self.step.events.push(event.clone());
    }

    fn proposal_failed(&mut self, proposer: Caller, failure: Failure) {
        self.reply(Reply::Failed(proposer.request, failure));
    }

    fn read_failed(&mut self, reader: PendingQuery, failure: Failure) {
        self.reply(Reply::Failed(reader.responder.request, failure));
    }

    fn operation_ended(&mut self, operator: Caller, result: Result<(), Failure>) {
        self.reply(Reply::Operator(operator.request, result));
    }
}

impl Respond<sessions::Reply<Response>> for Caller {
    fn respond(self, reply: sessions::Reply<Response>) {
        let request = self.request;
        self.outbox.borrow_mut().push(match reply {
            sessions::Reply::Applied(response) => Reply::Responded(request, response),
            sessions::Reply::Opened(id) => Reply::Session(request, SessionReply::Opened(id)),
            sessions::Reply::Done => Reply::Session(request, SessionReply::Done),
            sessions::Reply::Refused(refusal) => Reply::Session(request, SessionReply::Refused(refusal)),
        });
    }

    fn lose(self) {
        self.outbox
            .borrow_mut()
            .push(Reply::Failed(self.request, Failure::Unknown));
    }
}

impl Respond<Option<Value>> for Caller {
    fn respond(self, value: Option<Value>) {
        let reply = Reply::Read(self.request, value);
        self.outbox.borrow_mut().push(reply);
    }
}
