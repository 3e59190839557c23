//! Errors that mean damage to a data directory, and their remedies.
//!
//! Errors with a remedy elsewhere do not count as damage: a full disk, missing permissions, or a program that is
//! too old. A managed member applies the remedy for damage by itself: it deletes the file or, unless it is alone, sets
//! its data aside and rejoins. Otherwise the operator is told.

use quorate_wal::{CheckpointError, OpenError, ReadError};

use super::StorageError;

/// Damage to a data directory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Damage {
    /// The problem, and its location.
    pub problem: String,
    /// The remedy.
    pub remedy: Remedy,
}

/// The remedy for a damaged data directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Remedy {
    /// Delete a file without which the node can work.
    DeleteFile {
        /// The name of the file in the directory.
        name: &'static str,
        /// The consequence of deleting it, as text for the operator.
        cost: &'static str,
    },
    /// Replace the member by a new one with an empty directory, because promises of the old one may be lost.
    ReplaceMember,
}

impl Damage {
    pub(crate) fn of_member(problem: String) -> Self {
        let remedy = Remedy::ReplaceMember;
        Self { problem, remedy }
    }
}

impl StorageError {
    /// The damage that this error reports, if it reports any.
    #[must_use]
    pub fn damage(&self) -> Option<Damage> {
        self.spare_file()
            .or_else(|| self.damaged().map(Damage::of_member))
    }

    /// Damage to a file without which the node can work.
    #[allow(
        clippy::wildcard_enum_match_arm,
        reason = "there are two such files, whatever else can be wrong"
    )]
    fn spare_file(&self) -> Option<Damage> {
        let (directory, problem, name, cost) = match self {
            Self::Peers { directory, problem } => (directory, problem, "PEERS", PEERS_COST),
            Self::Starts { directory, problem } => (directory, problem, "STARTS", STARTS_COST),
            _ => return None,
        };
        Some(Damage {
            problem: format!("{directory}/{name} is not usable: {problem}"),
            remedy: Remedy::DeleteFile { name, cost },
        })
    }

    /// Damage to anything else, as text.
    fn damaged(&self) -> Option<String> {
        match self {
            Self::Identity { directory, problem } => {
                Some(format!("{directory}/IDENTITY is not usable: {problem}"))
            }
            // Not a spare file: without it the node would count its starts anew, and its peers would take its
            // directory for an older copy.
            Self::Progress { directory, problem } => {
                Some(format!("{directory}/PROGRESS is not usable: {problem}"))
            }
            Self::Recovery { directory, source } => Some(format!("{directory}: {source}")),
            Self::LostEnd { directory, loss } => Some(format!(
                "{directory}: {loss}: WAL files are missing, outdated or corrupt"
            )),
            Self::Outdated { .. } => Some(self.to_string()),
            Self::In {
                directory, source, ..
            } => Some(format!("{directory}: {}", source.damaged()?)),
            Self::Open(OpenError::Damaged {
                file, offset, what, ..
            }) => Some(format!("{} is corrupt at byte {offset}: {what}", file.display())),
            Self::OpenSegments(error @ quorate_segments::OpenError::Damaged { .. }) => {
                Some(error.to_string())
            }
            Self::Read(ReadError::Io { source, .. }) if quorate_wal::is_unreadable(source) => {
                Some(self.to_string())
            }
            Self::List {
                source: quorate_segments::ListError::Damaged(_),
                ..
            }
            | Self::Read(ReadError::Damaged { .. })
            | Self::Snapshot {
                source: CheckpointError::Damaged { .. },
                ..
            } => Some(self.to_string()),
            Self::Locked(_)
            | Self::Foreign { .. }
            | Self::NotEmpty { .. }
            | Self::UnfinishedRestore { .. }
            | Self::NoSpaceToSetAside { .. }
            | Self::Overwritten
            | Self::EtcdData { .. }
            | Self::NotADirectory { .. }
            | Self::NewerFormat { .. }
            | Self::Peers { .. }
            | Self::Starts { .. }
            | Self::TooManyPeers { .. }
            | Self::Open(_)
            | Self::Wal(_)
            | Self::Read(_)
            | Self::Snapshot { .. }
            | Self::Snapshots(_)
            | Self::Segments(_)
            | Self::OpenSegments(_)
            | Self::List { .. }
            | Self::NeedsSegments { .. }
            | Self::OtherKind { .. }
            | Self::NoSnapshot { .. }
            | Self::NoCopy { .. }
            | Self::Busy { .. }
            | Self::Record { .. }
            | Self::Directory { .. }
            | Self::Io { .. } => None,
        }
    }
}

/// The remedy for a damaged segment that no other member can send.
pub(super) fn segment_advice(error: &quorate_segments::OpenError) -> &'static str {
    if matches!(error, quorate_segments::OpenError::Damaged { .. }) {
        "; restore the file from a copy of this member's data directory, or restore the cluster from \
             a backup"
    } else {
        ""
    }
}

const PEERS_COST: &str = "the member records its peers' data directory IDs again when they reconnect";
const STARTS_COST: &str =
    "the member rebuilds the record of peer progress that it uses to detect outdated data directories";
