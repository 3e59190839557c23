//! The reasons why a supervised machine cannot apply an entry or restore a snapshot.

use std::io;

use quorate_raft::EntryId;

use crate::application::encoding::DecodeError;
use crate::contract::{ApplyError, RestoreError};

/// The reason why a committed entry cannot be applied. The member must stop, because others may have applied it.
#[derive(Debug, thiserror::Error)]
pub(super) enum EntryError {
    #[error(
        "{0}. If a newer application version wrote the command, upgrade this member. If an \
         older version wrote it, keep the old variants and fields in the command type, and mark \
         new fields `#[serde(default)]`"
    )]
    Command(DecodeError),
    #[error(
        "failed to decode the command for timer {name:?}: {cause}. The application must \
         support this command until the timer has fired"
    )]
    TimerCommand { name: String, cause: DecodeError },
    #[error(transparent)]
    Version(#[from] VersionError),
    #[error("failed to read the embedded store: {0}")]
    Store(io::Error),
    #[error(
        "the migration to state machine version {version} failed after the upgrade was committed: {cause}. No \
         data was lost. If the cause is not a local storage failure, restart this member with a build in which \
         the migration succeeds"
    )]
    Migration { version: u32, cause: io::Error },
    /// Unlike the others, this does not stop the member.
    #[error("the entry was undone until the members have decided about its long write")]
    Undecided,
    /// The application's `apply` failed.
    #[error(transparent)]
    Application(io::Error),
}

impl EntryError {
    pub(super) fn at_entry(self, id: EntryId) -> ApplyError {
        ApplyError(format!("entry {id}: {self}"))
    }
}

/// The reason why this build rejects a snapshot.
#[derive(Debug, thiserror::Error)]
pub(super) enum InvalidSnapshot {
    #[error(transparent)]
    Version(#[from] VersionError),
    #[error(transparent)]
    Decode(#[from] DecodeError),
    #[error("none of the snapshot's fields (such as `{field}`) exist in this state machine")]
    OtherMachine { field: String },
    #[error(
        "the snapshot contains the field `{field}`, which this application version does not \
         recognize. Start the version that wrote the snapshot. If you removed the field \
         intentionally, increase `VERSION`"
    )]
    UnknownField { field: String },
}

impl From<InvalidSnapshot> for RestoreError {
    fn from(error: InvalidSnapshot) -> Self {
        Self::Invalid(error.to_string())
    }
}

/// The data requires another version of the application or of Quorate.
#[derive(Debug, thiserror::Error)]
pub(super) enum VersionError {
    #[error(
        "the cluster uses state machine version {version}, but this application supports only up \
         to version {newest}. An upgrade cannot be rolled back after all members have run the new \
         version; start a build with version {version}"
    )]
    TooNew { version: u32, newest: u32 },
    #[error(
        "the data uses state machine version {version}, but this application supports only \
         version {oldest} and later; start a build whose `OLDEST_VERSION` is at most {version}"
    )]
    TooOld { version: u32, oldest: u32 },
    #[error("the entry was written by a newer Quorate release; upgrade this member")]
    NewerRelease,
}
