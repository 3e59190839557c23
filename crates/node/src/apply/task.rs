//! The input and the output of the apply side.

use quorate_raft::{Entry, EntryId, Event, Index, SnapshotMeta};

use crate::contract::TooNew;

/// Work for the apply side, to be done in the order of the fields.
#[derive(Debug)]
pub struct ApplyTask<P, R> {
    /// Events of the core, for the machine.
    pub events: Vec<Event>,
    /// A received snapshot to restore the machine from: before the entries that follow it.
    pub restore: Option<SnapshotMeta>,
    /// Entries to apply.
    pub entries: Vec<Entry>,
    /// The callers that proposed some of the entries.
    pub proposers: Vec<(EntryId, P)>,
    /// Queries, each with the index that must be applied first.
    pub reads: Vec<(Index, R)>,
    /// The last entry that is known to be on this member's disk. An embedded store records it with its commits, so that
    /// a start notices a log that was replaced by an older one.
    pub durable: Index,
}

impl<P, R> ApplyTask<P, R> {
    /// True if there is nothing to do.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.events.is_empty()
            && self.restore.is_none()
            && self.entries.is_empty()
            && self.proposers.is_empty()
            && self.reads.is_empty()
    }
}

impl<P, R> Default for ApplyTask<P, R> {
    fn default() -> Self {
        Self {
            events: Vec::new(),
            restore: None,
            entries: Vec::new(),
            proposers: Vec::new(),
            reads: Vec::new(),
            durable: Index::ZERO,
        }
    }
}

/// Takes the answer to one request.
pub trait Respond<T> {
    /// Sends the answer.
    fn respond(self, value: T);

    /// Called once, just before a query starts. Returns false if the caller has left, and the query is then dropped.
    fn try_start(&self) -> bool {
        true
    }

    /// Tells the caller that there will be no answer: its command is in a snapshot that another member has sent, or its
    /// query has panicked.
    fn lose(self)
    where
        Self: Sized,
    {
    }

    /// Tells the caller that every member has skipped its command.
    fn refuse(self, _reason: TooNew)
    where
        Self: Sized,
    {
        self.lose();
    }
}

/// A query, and the means to answer it.
#[derive(Debug)]
pub struct Reading<Q, A> {
    /// The query.
    pub query: Q,
    /// The receiver of the answer.
    pub responder: A,
}

/// The result of a task, which the owner reports to the driver.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Progress {
    /// The snapshot from which the machine was restored, if the task had one.
    pub restored: Option<EntryId>,
    /// The last index that the core has handed over and that is applied. The machine may be ahead of it.
    pub applied: Index,
}
