//! Log entries, and slices of a log whose order is checked once, when they are built.

use std::fmt;
use std::sync::Arc;

use bytes::Bytes;

use crate::members::configuration::Configuration;
use crate::types::{EntryId, Term};

/// One entry of the replicated log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry {
    /// Its position in the log, and the term of the leader that made it.
    pub id: EntryId,
    /// Its content.
    pub payload: Payload,
}

/// The content of an entry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Payload {
    /// No content. Each new leader appends one such entry, and commits the entries of earlier leaders with it
    /// (thesis §3.6.2, §6.4).
    Noop,
    /// A command for the state machine. Only the application knows what the bytes mean.
    Command(Bytes),
    /// The members from this entry on, whether the entry is committed or not (thesis §4.1).
    Configuration(Arc<Configuration>),
    /// A command without its bytes, as witnesses store it: they vote but keep no data.
    Stripped,
}

impl Entry {
    /// The size of the entry that counts towards [`crate::Limits`], in bytes: its payload, its index and its
    /// term.
    #[must_use]
    #[inline]
    pub fn weight(&self) -> u64 {
        match &self.payload {
            Payload::Command(bytes) => command_weight(bytes),
            Payload::Configuration(configuration) => configuration.weight() + IDENTITY_BYTES,
            Payload::Noop | Payload::Stripped => IDENTITY_BYTES,
        }
    }
}

impl Entry {
    /// The entry as a witness stores it: a command loses its bytes, everything else stays.
    #[must_use]
    pub fn stripped(&self) -> Self {
        let payload = match &self.payload {
            Payload::Command(_) | Payload::Stripped => Payload::Stripped,
            Payload::Noop => Payload::Noop,
            Payload::Configuration(configuration) => Payload::Configuration(Arc::clone(configuration)),
        };
        Self { id: self.id, payload }
    }
}

impl fmt::Display for Entry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.payload {
            Payload::Noop => write!(f, "{}", self.id),
            Payload::Command(bytes) => write!(f, "{} {:?}", self.id, String::from_utf8_lossy(bytes)),
            Payload::Configuration(configuration) => write!(f, "{} {configuration}", self.id),
            Payload::Stripped => write!(f, "{} stripped", self.id),
        }
    }
}

/// Consecutive entries of a log, and the id of the entry before them.
///
/// Always true: each index is one more than the one before, and terms never fall, both counted from `prev`
/// on.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogSlice {
    prev: EntryId,
    entries: Vec<Entry>,
    /// True if all entries are commands, as most are. It spares the searches for other entries.
    only_commands: bool,
}

/// The reason why entries are not a slice of any log.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum SliceError {
    /// An entry's index is not one more than that of the entry before it.
    #[error("entry {found} follows {prev}: the log has a gap or goes back")]
    NotContiguous {
        /// The entry before.
        prev: EntryId,
        /// The entry that does not follow it.
        found: EntryId,
    },
    /// An entry's term is lower than that of the entry before it. Terms never fall along a log, since each
    /// leader appends with its own, higher term.
    #[error("entry {found} follows {prev}: terms never fall along a log")]
    TermFell {
        /// The entry before.
        prev: EntryId,
        /// The entry of the lower term.
        found: EntryId,
    },
}

impl LogSlice {
    /// A slice with the entries after `prev`.
    ///
    /// # Errors
    /// If the entries do not follow `prev` and each other.
    pub fn new(prev: EntryId, entries: Vec<Entry>) -> Result<Self, SliceError> {
        let mut last = prev;
        let mut only_commands = true;
        for entry in &entries {
            let found = entry.id;
            if found.index != last.index.next() {
                return Err(SliceError::NotContiguous { prev: last, found });
            }
            if found.term < last.term {
                return Err(SliceError::TermFell { prev: last, found });
            }
            last = found;
            only_commands &= matches!(entry.payload, Payload::Command(_));
        }
        Ok(Self {
            prev,
            entries,
            only_commands,
        })
    }

    /// The id of the entry before the first one.
    #[must_use]
    pub fn prev(&self) -> EntryId {
        self.prev
    }

    /// The id of the last entry, or `prev` if there are no entries.
    #[must_use]
    pub fn last(&self) -> EntryId {
        self.entries.last().map_or(self.prev, |entry| entry.id)
    }

    /// The entries after `prev`.
    #[must_use]
    pub fn entries(&self) -> &[Entry] {
        &self.entries
    }

    /// The entries after `prev`, owned.
    #[must_use]
    pub fn into_entries(self) -> Vec<Entry> {
        self.entries
    }

    /// True if there are no entries.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    /// True if a command's bytes were removed from the slice, as for a witness.
    #[must_use]
    pub fn is_stripped(&self) -> bool {
        self.non_commands()
            .any(|entry| matches!(entry.payload, Payload::Stripped))
    }

    /// The entries that are not commands.
    pub(crate) fn non_commands(&self) -> impl Iterator<Item = &Entry> {
        let entries = if self.only_commands { &[] } else { self.entries() };
        entries
            .iter()
            .filter(|entry| !matches!(entry.payload, Payload::Command(_)))
    }

    /// The highest term in the slice, `prev` included.
    #[must_use]
    pub fn last_term(&self) -> Term {
        self.last().term
    }
}

impl fmt::Display for LogSlice {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "prev={} [", self.prev)?;
        for (n, entry) in self.entries.iter().enumerate() {
            write!(f, "{}{entry}", if n == 0 { "" } else { ", " })?;
        }
        write!(f, "]")
    }
}

/// The sum of the entries' [`Entry::weight`], in bytes.
#[must_use]
pub fn weight_of(entries: &[Entry]) -> u64 {
    entries.iter().map(Entry::weight).sum()
}

/// The [`Entry::weight`] of an entry with `command`.
pub(crate) fn command_weight(command: &Bytes) -> u64 {
    command.len() as u64 + IDENTITY_BYTES
}

/// The encoded size of a term and an index.
const IDENTITY_BYTES: u64 = 16;
