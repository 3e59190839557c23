//! The checksums of a few log entries, which a member reports for another member that has compacted them.

use quorate_raft::{EntryId, Index, Term};

/// The checksums of consecutive log entries, as the continuous backup computes them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct EntryChecksums {
    /// The newest of the entries.
    pub last: EntryId,
    sums: [Option<u32>; MAX_CHECKSUMS],
}

impl EntryChecksums {
    /// Keeps as many checksums as a report may carry.
    #[must_use]
    pub fn new(last: EntryId, newest_first: &[u32]) -> Self {
        let sums = std::array::from_fn(|position| newest_first.get(position).copied());
        Self { last, sums }
    }

    /// The checksums, starting with that of `last`.
    pub fn newest_first(self) -> impl Iterator<Item = u32> {
        self.sums.into_iter().flatten()
    }
}

/// The encoding in a health report. A question has no checksums.
#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct WireChecksums {
    #[prost(uint64, tag = "1")]
    index: u64,
    #[prost(uint64, tag = "2")]
    term: u64,
    #[prost(fixed32, repeated, tag = "3")]
    newest_first: Vec<u32>,
}

impl WireChecksums {
    pub(super) fn question(last: EntryId) -> Self {
        EntryChecksums::new(last, &[]).into()
    }

    pub(super) fn last(&self) -> EntryId {
        EntryId::new(Index(self.index), Term(self.term))
    }
}

impl From<EntryChecksums> for WireChecksums {
    fn from(checksums: EntryChecksums) -> Self {
        Self {
            index: checksums.last.index.0,
            term: checksums.last.term.0,
            newest_first: checksums.newest_first().collect(),
        }
    }
}

impl From<WireChecksums> for EntryChecksums {
    fn from(wire: WireChecksums) -> Self {
        Self::new(wire.last(), &wire.newest_first)
    }
}

/// As many as a backup compares.
const MAX_CHECKSUMS: usize = 16;
