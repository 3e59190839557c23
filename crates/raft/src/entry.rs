//! Log entries and validated ranges of consecutive entries.

use std::fmt;
use std::sync::Arc;

use bytes::Bytes;

use crate::members::configuration::Configuration;
use crate::types::{EntryId, Term};

/// An entry in the Raft log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry {
    /// The index and term of the entry.
    pub id: EntryId,
    /// The content of the entry.
    pub payload: Payload,
}

/// The content of a log entry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Payload {
    /// An empty entry. Every new leader appends a no-op entry in order to commit the entries from earlier
    /// terms (thesis §3.6.2, §6.4). A leader whose disk stalls appends one to test the other members' disks.
    Noop,
    /// A state machine command. The bytes are opaque to Raft.
    Command(Bytes),
    /// A membership configuration. It takes effect when the entry is appended, without waiting for the entry
    /// to be committed (thesis §4.1).
    Configuration(Arc<Configuration>),
    /// A placeholder for a command whose data was removed. Witnesses, which vote but hold no application
    /// data, store commands in this form.
    Stripped,
}

impl Entry {
    /// Returns the size of the entry in bytes, as counted against [`crate::Limits`]. The size includes the
    /// payload, the index and the term.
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
    /// Returns a copy of the entry for a witness. A command payload is replaced with [`Payload::Stripped`];
    /// other payloads are unchanged.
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

/// A range of consecutive log entries, together with the ID of the preceding entry (`prev`).
///
/// The constructor guarantees that, starting from `prev`, indexes are contiguous and terms never decrease.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogSlice {
    prev: EntryId,
    entries: Vec<Entry>,
    /// True if all entries are commands, as most are. It spares the searches for other entries.
    only_commands: bool,
}

/// The error returned when a sequence of entries is not a valid [`LogSlice`].
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum SliceError {
    /// An entry's index does not immediately follow the index of the preceding entry.
    #[error("log indexes are not contiguous: entry {found} follows entry {prev} (index@term)")]
    NotContiguous {
        /// The ID of the preceding entry.
        prev: EntryId,
        /// The ID of the entry with the unexpected index.
        found: EntryId,
    },
    /// An entry has a lower term than the preceding entry. Terms never decrease in a valid log, because each
    /// new leader appends entries with a higher term.
    #[error("log entry {found} has a lower term than the preceding entry {prev} (index@term)")]
    TermFell {
        /// The ID of the preceding entry.
        prev: EntryId,
        /// The ID of the entry with the lower term.
        found: EntryId,
    },
}

impl LogSlice {
    /// Creates a slice from the entries that follow `prev`.
    ///
    /// # Errors
    /// Returns an error if, starting from `prev`, the indexes are not contiguous or a term decreases.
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

    /// Returns the ID of the entry that precedes the slice.
    #[must_use]
    pub fn prev(&self) -> EntryId {
        self.prev
    }

    /// Returns the ID of the last entry, or [`Self::prev`] if the slice is empty.
    #[must_use]
    pub fn last(&self) -> EntryId {
        self.entries.last().map_or(self.prev, |entry| entry.id)
    }

    /// Returns the entries in the slice.
    #[must_use]
    pub fn entries(&self) -> &[Entry] {
        &self.entries
    }

    /// Consumes the slice and returns its entries.
    #[must_use]
    pub fn into_entries(self) -> Vec<Entry> {
        self.entries
    }

    /// Returns `true` if the slice contains no entries.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    /// Returns `true` if the slice contains an entry whose command data was removed for a witness
    /// ([`Payload::Stripped`]).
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

    /// Returns the term of the last entry, or the term of [`Self::prev`] if the slice is empty.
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

/// Returns the total size of `entries` in bytes, as computed by [`Entry::weight`].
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
