//! The ports of a driver: they collect its work, which the cluster then carries out on virtual time.

use quorate_kv::Range;
use quorate_node::apply::{ApplyTask, Reading, Respond};
use quorate_node::driver::{Failure, Ports};
use quorate_node::storage::Backlog;
use quorate_raft::{EntryId, Envelope, Event, Index, ReadLog, SendSnapshot, Write};

use crate::client::{Caller, Reply};

pub(crate) type Task = ApplyTask<Caller, Reading<Range, Caller>>;

pub(crate) enum Work {
    Observe(Event),
    Send(Envelope),
    SendSnapshot(SendSnapshot),
    /// A copy of a write that waits in the backlog, for the picture of the log.
    Show(Write),
    ReadLog(ReadLog),
    Apply(Task),
}

#[derive(Default)]
pub(crate) struct Queues {
    pub(crate) work: Vec<Work>,
    pub(crate) backlog: Backlog,
}

impl Ports for Queues {
    type Proposer = Caller;
    type Reader = Reading<Range, Caller>;
    type Operator = Caller;

    fn send(&mut self, envelope: Envelope) {
        self.work.push(Work::Send(envelope));
    }

    fn keep_committed(&mut self, index: Index) {
        self.backlog.commit(index);
    }

    fn write(&mut self, write: Write) {
        self.work.push(Work::Show(write.clone()));
        self.backlog.push(write);
    }

    fn apply(&mut self, task: Task) {
        self.work.push(Work::Apply(task));
    }

    fn read_log(&mut self, request: ReadLog) {
        self.work.push(Work::ReadLog(request));
    }

    fn send_snapshot(&mut self, request: SendSnapshot) {
        self.work.push(Work::SendSnapshot(request));
    }

    fn compact(&mut self, upto: EntryId) {
        self.backlog.compact(upto);
    }

    fn observe(&mut self, event: &Event) {
        self.work.push(Work::Observe(event.clone()));
    }

    fn proposal_failed(&mut self, proposer: Caller, failure: Failure) {
        proposer.respond(failure.into());
    }

    fn read_failed(&mut self, reader: Self::Reader, failure: Failure) {
        reader.responder.respond(failure.into());
    }

    fn operation_ended(&mut self, operator: Caller, result: Result<(), Failure>) {
        operator.respond(result.map_or_else(Reply::from, |()| Reply::Done));
    }
}
