//! The errors that stop the apply side.

use std::io;

use quorate_raft::EntryId;

use crate::contract::{ApplyError, CorruptStore, RestoreError};
use crate::storage::{Damage, StorageError};

/// The reason why the apply side cannot go on. The node stops.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ApplyFailure {
    /// This process does not understand a committed command.
    #[error(transparent)]
    Apply(#[from] ApplyError),
    /// The machine panicked.
    #[error(
        "`apply` panicked at entry {0}; fix `apply` and restart. All members apply the same entries, so \
         the other members will also stop at this entry. Use `quorate::describe_entry` to inspect the \
         entry"
    )]
    Panicked(EntryId),
    /// Code of the machine panicked that has run at this entry, and is not the entry's own command.
    #[error(
        "{culprit} panicked at entry {id}; fix the panic and restart. The other members will also stop at \
         this entry"
    )]
    PanickedIn {
        /// The id of the entry.
        id: EntryId,
        /// The code, such as "`migrate` to version 2".
        culprit: String,
    },
    /// The data is sound, and this program must not use it. Unlike damage, that is no reason to replace the member.
    #[error("{0}")]
    Refused(String),
    /// The machine's own store has failed.
    #[error("the embedded store failed: {0}. Fix the cause and restart the member")]
    Store(String),
    /// The files of the machine's own store are corrupt.
    #[error(
        "{0}. A managed member with peers replaces its data automatically. Restart any other member once. If that \
         does not repair it, replace the member, or restore a backup if no other member has the data"
    )]
    CorruptStore(CorruptStore),
    /// The file of a snapshot cannot be opened.
    #[error(transparent)]
    Storage(#[from] StorageError),
    /// The state cannot be restored from a snapshot.
    #[error("snapshot {id}: {error}")]
    Restore {
        /// The id of the snapshot.
        id: EntryId,
        /// The cause.
        error: RestoreError,
    },
}

impl ApplyFailure {
    /// Classifies an error of the machine's own store.
    #[must_use]
    pub fn of_store(error: &io::Error) -> Self {
        match CorruptStore::of(error) {
            Some(corruption) => Self::CorruptStore(corruption.clone()),
            None => Self::Store(error.to_string()),
        }
    }

    /// The damage that this failure reports, if it reports any.
    #[must_use]
    pub fn damage(&self) -> Option<Damage> {
        match self {
            Self::Storage(error) => error.damage(),
            Self::CorruptStore(corruption) => Some(Damage::of_member(corruption.to_string())),
            Self::Restore { .. } => Some(Damage::of_member(self.to_string())),
            Self::Apply(_)
            | Self::Refused(_)
            | Self::Store(_)
            | Self::Panicked(_)
            | Self::PanickedIn { .. } => None,
        }
    }
}
