//! The operations of clients and the answers to them, in one order of moments.
//!
//! - Moments are counted, not timed: no two are equal, so "before" is always defined.
//! - A refused operation is not in the history, since it never happened. An operation of unknown outcome stays in
//!   it, without an end.

use std::fmt;

/// A position in the order of all calls and answers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Moment(pub u64);

/// One of the keys that clients work on.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Key(pub u64);

/// A value: clients never write the same one twice.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Value(pub u64);

/// An operation that a client asks for on a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action {
    /// Writes this value, whatever was there.
    Write(Value),
    /// Reads the value.
    Read,
    /// Writes `new` if the value is `expected`, otherwise returns the value.
    Swap {
        /// The value that must be there; none if the key must have no value.
        expected: Option<Value>,
        /// The value to write.
        new: Value,
    },
}

/// The answer to an operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, derive_more::Display)]
pub enum Answer {
    /// The value was written.
    #[display("written")]
    Written,
    /// The value of the key; none if it has no value.
    #[display("returned {}", shown(*_0))]
    Found(Option<Value>),
    /// The expected value was there, and the new value was written.
    #[display("swapped")]
    Swapped,
    /// Another value was there, which is returned, and nothing was written.
    #[display("comparison failed, found {}", shown(*_0))]
    Kept(Option<Value>),
}

/// The outcome of an operation, as its client knows it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Ending {
    /// The client got an answer.
    Answered {
        /// The moment of the answer.
        at: Moment,
        /// The answer.
        answer: Answer,
    },
    /// The client got no answer: the operation may have taken effect at any time since it was asked for, may still
    /// do so, or may never.
    Unknown,
}

/// One operation of one client.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Operation {
    /// The number of the client.
    pub client: u64,
    /// The key.
    pub key: Key,
    /// The action that the client asked for.
    pub action: Action,
    /// The moment at which the client asked.
    pub invoked: Moment,
    /// The outcome.
    pub ending: Ending,
}

impl Action {
    /// The value that it is to write.
    pub(crate) fn new_value(self) -> Option<Value> {
        match self {
            Self::Write(new) | Self::Swap { new, .. } => Some(new),
            Self::Read => None,
        }
    }
}

impl Operation {
    pub(crate) fn answer(&self) -> Option<Answer> {
        match self.ending {
            Ending::Answered { answer, .. } => Some(answer),
            Ending::Unknown => None,
        }
    }
}

/// The operations of all clients.
#[derive(Clone, Debug, Default)]
pub struct History {
    moments: u64,
    operations: Vec<Option<Operation>>,
}

/// Names an operation of a [`History`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct OperationId(usize);

impl History {
    /// Records that a client asks for an operation.
    pub fn invoke(&mut self, client: u64, key: Key, action: Action) -> OperationId {
        let invoked = self.moment();
        self.operations.push(Some(Operation {
            client,
            key,
            action,
            invoked,
            ending: Ending::Unknown,
        }));
        OperationId(self.operations.len() - 1)
    }

    /// Records the answer to an operation, which must have neither been answered nor refused before.
    pub fn answer(&mut self, id: OperationId, answer: Answer) {
        let at = self.moment();
        let operation = self.operations[id.0]
            .as_mut()
            .expect("an operation that was refused is not answered");
        assert_eq!(
            operation.ending,
            Ending::Unknown,
            "the operation was answered before"
        );
        operation.ending = Ending::Answered { at, answer };
    }

    /// Removes an operation that did not happen and never will.
    pub fn refuse(&mut self, id: OperationId) {
        self.operations[id.0] = None;
    }

    /// The operations that took effect or may have.
    pub fn operations(&self) -> impl Iterator<Item = &Operation> {
        self.operations.iter().flatten()
    }

    fn moment(&mut self) -> Moment {
        self.moments += 1;
        Moment(self.moments)
    }
}

impl fmt::Display for Operation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "client {} key {}: ", self.client, self.key.0)?;
        match self.action {
            Action::Write(value) => write!(f, "write {}", value.0)?,
            Action::Read => write!(f, "read")?,
            Action::Swap { expected, new } => write!(f, "compare-and-swap {} to {}", shown(expected), new.0)?,
        }
        write!(f, " at #{}", self.invoked.0)?;
        match self.ending {
            Ending::Unknown => write!(f, ": outcome unknown"),
            Ending::Answered { at, answer } => write!(f, ": {answer} at #{}", at.0),
        }
    }
}

fn shown(value: Option<Value>) -> String {
    value.map_or_else(|| "(no value)".to_owned(), |value| value.0.to_string())
}
