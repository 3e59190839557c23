//! The name by which an operator refers to a committed command that cannot be applied.

use std::fmt;
use std::str::FromStr;

use quorate_raft::{EntryId, Index, Term};

use super::{Machine, is_own, split_stamp};

/// Identifies a committed command, such as `57@3-1a2b3c4d`. Health findings and errors contain this text, which you
/// can [`parse`](str::parse).
///
/// It consists of the command's log index and term, and a checksum of its contents. An ID that is mistyped, or that is
/// from another cluster, therefore matches no command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CommandId {
    entry: EntryId,
    checksum: u32,
}

/// The error returned when a text is not a [`CommandId`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("invalid command ID; copy it from the health status or the error message, such as 57@3-1a2b3c4d")]
#[non_exhaustive]
pub struct InvalidCommandId;

impl CommandId {
    /// Returns `None` if the entry has no command of the application, but one of the supervisor or of sessions.
    pub(crate) fn of<M: Machine>(entry: EntryId, command: &[u8]) -> Option<Self> {
        if is_own(command) {
            return None;
        }
        // A retry has another session header and another stamp.
        let inner = M::inner_command(command)?;
        let contents = split_stamp(inner).map_or(inner, |(contents, _stamp)| contents);
        let checksum = crc32c::crc32c(contents);
        Some(Self { entry, checksum })
    }

    pub(crate) fn index(self) -> Index {
        self.entry.index
    }

    /// True if `other` is this command, or a later one with the same contents in the same term.
    ///
    /// A client that gets no response retries, so a command that cannot be applied is usually in the log several times.
    /// Restarting all members begins a new term. After that, it no longer matters which of them still have this ID.
    pub(crate) fn covers(self, other: Self) -> bool {
        self.checksum == other.checksum
            && self.entry.term == other.entry.term
            && self.entry.index <= other.entry.index
    }
}

impl fmt::Display for CommandId {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let EntryId { index, term } = self.entry;
        write!(formatter, "{}@{}-{:08x}", index.0, term.0, self.checksum)
    }
}

impl FromStr for CommandId {
    type Err = InvalidCommandId;

    fn from_str(text: &str) -> Result<Self, InvalidCommandId> {
        let parse = || {
            let (index, rest) = text.trim().split_once('@')?;
            let (term, checksum) = rest.split_once('-').filter(|(_, checksum)| checksum.len() == 8)?;
            Some(Self {
                entry: EntryId::new(Index(index.parse().ok()?), Term(term.parse().ok()?)),
                checksum: u32::from_str_radix(checksum, 16).ok()?,
            })
        };
        parse().ok_or(InvalidCommandId)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_complete_ids_are_parsed() {
        let id: CommandId = " 57@3-0a2b3c4d\n".parse().unwrap();
        assert_eq!(id.to_string(), "57@3-0a2b3c4d");
        for text in ["", "57", "57@3", "57@3-0a2b3c4", "57@-0a2b3c4d", "57@3-0a2b3c4x"] {
            assert_eq!(text.parse::<CommandId>(), Err(InvalidCommandId), "{text}");
        }
    }

    #[test]
    fn id_covers_only_later_copies_in_its_term() {
        let id = |text: &str| text.parse::<CommandId>().unwrap();
        for (other, is_covered) in [
            ("57@3-0000000a", true),
            ("90@3-0000000a", true),
            ("56@3-0000000a", false),
            ("90@4-0000000a", false),
            ("57@3-0000000b", false),
        ] {
            assert_eq!(id("57@3-0000000a").covers(id(other)), is_covered, "{other}");
        }
    }
}
