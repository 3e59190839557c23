//! The record of a node's starts, which its peers remember.
//!
//! The starts of a data directory are counted, and each has a random name. A directory and an older copy of it
//! have their first starts in common, but none of the later ones. A peer that remembers a later start can tell
//! them apart.

use quorate_raft::{EntryId, Index, Term};

/// A start of a node, and the names of those before it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct StartRecord {
    /// The number of starts of the data directory, including this one.
    pub number: u64,
    /// The random names of the latest starts, beginning with this one; 0 where there was none.
    pub names: [u64; NAMED_STARTS],
    /// The last entry of the log at this start. A peer uses it to notice that acknowledged entries are missing.
    pub last: EntryId,
}

impl StartRecord {
    /// The next start of this directory.
    #[must_use]
    pub fn next(&self, name: u64, last: EntryId) -> Self {
        let mut names = self.names;
        names.rotate_right(1);
        // 0 stands for no start.
        names[0] = name.max(1);
        Self {
            number: self.number + 1,
            names,
            last,
        }
    }

    /// This start's name.
    #[must_use]
    pub fn name(&self) -> u64 {
        self.names[0]
    }

    /// The name of the start with this number, if it is among the latest.
    #[must_use]
    pub fn name_of(&self, number: u64) -> Option<u64> {
        let ago = usize::try_from(self.number.checked_sub(number)?).ok()?;
        self.names.get(ago).copied().filter(|name| *name != 0)
    }
}

/// The number of starts whose names are kept. A peer that remembers an older start cannot check its name.
pub const NAMED_STARTS: usize = 16;

/// The form in a handshake.
#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct WireStart {
    #[prost(uint64, tag = "1")]
    number: u64,
    #[prost(fixed64, repeated, tag = "2")]
    names: Vec<u64>,
    #[prost(uint64, tag = "3")]
    last_index: u64,
    #[prost(uint64, tag = "4")]
    last_term: u64,
}

impl From<&StartRecord> for WireStart {
    fn from(start: &StartRecord) -> Self {
        Self {
            number: start.number,
            names: start.names.to_vec(),
            last_index: start.last.index.0,
            last_term: start.last.term.0,
        }
    }
}

impl From<WireStart> for StartRecord {
    /// Additional names from a newer version belong to earlier starts and are ignored.
    fn from(wire: WireStart) -> Self {
        let mut names = [0; NAMED_STARTS];
        names
            .iter_mut()
            .zip(wire.names)
            .for_each(|(name, said)| *name = said);
        Self {
            number: wire.number,
            names,
            last: EntryId::new(Index(wire.last_index), Term(wire.last_term)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_last_starts_are_known_by_name() {
        let mut start = StartRecord::default();
        for name in 100..120 {
            start = start.next(name, EntryId::ZERO);
        }
        assert_eq!((start.number, start.name()), (20, 119));
        assert_eq!(start.name_of(20), Some(119));
        assert_eq!(start.name_of(5), Some(104));
        assert_eq!(start.name_of(4), None);
        assert_eq!(start.name_of(21), None);
        assert_eq!(StartRecord::from(WireStart::from(&start)), start);
    }
}
