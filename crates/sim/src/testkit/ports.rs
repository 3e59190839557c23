//! The ports of a member's driver. They collect its outputs, which the cluster then carries out.

use quorate_node::driver::{Failure, Ports};
use quorate_raft::{EntryId, Envelope, Index, ReadLog, SendSnapshot, Write};

use super::program::{Caller, Reader, Task};
use crate::ports::LogJob;

/// The outputs of a driver since they were last taken.
#[derive(Default)]
pub(super) struct Outputs {
    pub(super) messages: Vec<Envelope>,
    pub(super) jobs: Vec<LogJob>,
    pub(super) tasks: Vec<Task>,
    pub(super) reads: Vec<ReadLog>,
    pub(super) snapshots: Vec<SendSnapshot>,
    pub(super) failures: Vec<(Caller, Failure)>,
}

impl Ports for Outputs {
    type Proposer = Caller;
    type Reader = Reader;
    type Operator = ();

    fn send(&mut self, envelope: Envelope) {
        self.messages.push(envelope);
    }

    fn keep_committed(&mut self, index: Index) {
        self.jobs.push(LogJob::Committed(index));
    }

    fn write(&mut self, write: Write) {
        self.jobs.push(LogJob::Write(write));
    }

    fn apply(&mut self, task: Task) {
        self.tasks.push(task);
    }

    fn read_log(&mut self, request: ReadLog) {
        self.reads.push(request);
    }

    fn send_snapshot(&mut self, request: SendSnapshot) {
        self.snapshots.push(request);
    }

    fn compact(&mut self, upto: EntryId) {
        self.jobs.push(LogJob::Compact(upto));
    }

    fn observe(&mut self, _event: &quorate_raft::Event) {}

    fn proposal_failed(&mut self, proposer: Caller, failure: Failure) {
        self.failures.push((proposer, failure));
    }

    fn read_failed(&mut self, (caller, _): Reader, failure: Failure) {
        self.failures.push((caller, failure));
    }

    fn operation_ended(&mut self, (): (), _result: Result<(), Failure>) {}
}
