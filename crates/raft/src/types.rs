//! Newtypes for the IDs and counters used by the protocol.
//!
//! - Distinct types prevent mixing up a [`Term`], an [`Index`] and a [`NodeId`].
//! - Arithmetic saturates, so a value received from a peer cannot cause an overflow.
//! - [`EntryId`] is ordered by term and then by index, which matches Raft's "up to date" comparison.

use std::fmt;

macro_rules! number {
    ($(#[$doc:meta])* $name:ident, $prefix:literal) => {
        $(#[$doc])*
        #[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub struct $name(pub u64);

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(f, concat!($prefix, "{}"), self.0)
            }
        }
    };
}

number!(
    /// The unique ID of a node in a cluster. An ID must never be reused, even after its node is removed.
    NodeId,
    "n"
);
number!(
    /// The ID of a Raft group. Distinguishes replicated logs that share a process, a disk and a connection.
    GroupId,
    "g"
);
number!(
    /// A Raft term: a numbered period with at most one leader (paper §5.1). Terms act as a logical clock.
    /// Term 0 precedes the first election.
    Term,
    ""
);
number!(
    /// A log index. The first entry has index 1; index 0 denotes the position before the first entry.
    Index,
    ""
);
number!(
    /// The sequence number of a disk write. Numbering begins at 1 each time the node starts.
    WriteSeq,
    "w"
);
number!(
    /// The sequence number of a leader's heartbeat round. Numbering begins at 1 in each term (thesis §6.4).
    Round,
    "r"
);
number!(
    /// A timestamp from the node's monotonic clock, in microseconds since an arbitrary origin. Timestamps
    /// from different nodes are not comparable.
    Moment,
    "us"
);
number!(
    /// A request ID assigned by the caller. It must be unique for the lifetime of the process.
    Ticket,
    "t"
);
number!(
    /// A random ID generated each time a node starts. Distinguishes the node's current requests from requests
    /// sent before a restart.
    Session,
    "s"
);

impl Term {
    /// The initial term, before any election.
    pub const ZERO: Self = Self(0);

    /// Returns the next term.
    #[must_use]
    pub fn next(self) -> Self {
        Self(self.0.saturating_add(1))
    }
}

impl Index {
    /// The index that precedes the first log entry.
    pub const ZERO: Self = Self(0);

    /// Returns the next index.
    #[must_use]
    pub fn next(self) -> Self {
        Self(self.0.saturating_add(1))
    }

    /// Returns the previous index, saturating at 0.
    #[must_use]
    pub fn prev(self) -> Self {
        Self(self.0.saturating_sub(1))
    }
}

impl Moment {
    /// Returns this timestamp advanced by `micros` microseconds.
    #[must_use]
    pub fn after(self, micros: u64) -> Self {
        Self(self.0.saturating_add(micros))
    }
}

impl WriteSeq {
    /// Returns the next write sequence number.
    #[must_use]
    pub fn next(self) -> Self {
        Self(self.0.saturating_add(1))
    }
}

impl Round {
    /// Returns the next heartbeat round number.
    #[must_use]
    pub fn next(self) -> Self {
        Self(self.0.saturating_add(1))
    }
}

/// The index and term that uniquely identify a log entry.
///
/// If two logs contain an entry with the same ID, they are identical up to and including that entry
/// (paper §5.3). IDs are ordered by `term` and then by `index`, so comparing the last entry IDs of two logs
/// determines which log is more up to date (paper §5.4.1).
///
/// An entry ID is displayed as `index@term`: `2@3` is the entry at index 2 from term 3. Traces use a similar
/// notation for nodes: `n1@4` is node 1 in term 4.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct EntryId {
    /// The term in which the entry was created.
    pub term: Term,
    /// The log index of the entry.
    pub index: Index,
}

impl EntryId {
    /// The sentinel ID that precedes the first log entry (index 0, term 0).
    pub const ZERO: Self = Self {
        term: Term::ZERO,
        index: Index::ZERO,
    };

    /// Creates an entry ID from an index and a term.
    #[must_use]
    pub fn new(index: Index, term: Term) -> Self {
        Self { term, index }
    }
}

impl fmt::Display for EntryId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}@{}", self.index.0, self.term.0)
    }
}
