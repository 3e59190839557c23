//! The errors of a data directory, each with its remedy.

use std::io;

use quorate_raft::EntryId;

use super::{Contradiction, Loss, damage, room};
use crate::codec::DecodeError;

/// An error that occurred while opening or accessing a node's storage.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum StorageError {
    /// The data directory cannot be locked, typically because another process is using it.
    #[error(transparent)]
    Locked(#[from] quorate_wal::LockError),
    /// The directory belongs to another cluster or node.
    #[error(
        "{directory} belongs to {what} {found}, but this process is configured for {what} {expected}; use \
         a different data directory, or start with the settings that the directory was created with"
    )]
    Foreign {
        /// The data directory path.
        directory: String,
        /// Which ID does not match: "cluster" or "node".
        what: &'static str,
        /// The configured ID.
        expected: String,
        /// The ID recorded in the data directory.
        found: String,
    },
    /// The data directory was written by a different type of state machine.
    #[error(
        "the data directory was written by {found}, but was opened for {expected}; open it with {start}, \
         or use a different data directory"
    )]
    OtherKind {
        /// The type of state machine that wrote the data.
        found: String,
        /// The type of state machine that was configured.
        expected: String,
        /// The API to use to start the correct type of state machine.
        start: &'static str,
    },
    /// The directory contains a nested data directory, the files of another data store or, at a bootstrap, a node's data.
    #[error("{directory} {}", describe_not_empty(found))]
    NotEmpty {
        /// The data directory path.
        directory: String,
        /// The name of the nested data directory, or of a file that belongs to the other data store.
        found: String,
    },
    /// A restore into the data directory was interrupted or is still running.
    #[error(
        "{directory}: a restore into this directory was interrupted or is still running, so the restored \
         data is incomplete. Wait for the restore to finish, or run it again if it was interrupted. To \
         abandon the restore and start without the restored data, delete {staging}. The same applies \
         to an import"
    )]
    UnfinishedRestore {
        /// The data directory.
        directory: String,
        /// The restore's staging directory.
        staging: String,
    },
    /// The node's files were overwritten with an older copy while the node was running.
    #[error(
        "this member's data files were overwritten with an older copy while it was \
         running. Replace the member, or restore the copy into an empty directory"
    )]
    Overwritten,
    /// A managed member does not have enough disk space to copy its old data from another file system to `set-aside`.
    #[error(
        "{directory}: not enough disk space to move the old data to the set-aside subdirectory. The move \
         needs free space because some files must be copied from another file system. Nothing was moved. \
         Free another {} MiB on this disk, and restart the member if it has exited",
        missing_bytes.div_ceil(1 << 20)
    )]
    NoSpaceToSetAside {
        /// The data directory.
        directory: String,
        /// The additional free space that the move needs.
        missing_bytes: u64,
    },
    /// The directory appears to be an etcd data directory.
    #[error(
        "{directory} appears to be an etcd data directory (member/wal, member/snap), which Quorate cannot \
         open. To migrate, stop all writes to etcd, run `etcdctl snapshot save backup.db` while etcd is \
         running, and create a new data directory with `quorate snapshot restore backup.db \
         --bump-revision 0` (see `quorate docs migration`)"
    )]
    EtcdData {
        /// The data directory path.
        directory: String,
    },
    /// The path or one of its components is not a directory.
    #[error("{directory} is not a directory; choose another path")]
    NotADirectory {
        /// The data directory path.
        directory: String,
    },
    /// The `IDENTITY` file, which records the cluster ID and node ID, is missing or invalid.
    #[error(
        "{directory}/IDENTITY is not usable: {problem}; restore the file from a copy of this member's \
         data directory, or replace the member"
    )]
    Identity {
        /// The data directory path.
        directory: String,
        /// A description of the problem.
        problem: String,
    },
    /// The `PEERS` file, which records the peers' data directory IDs, is invalid.
    #[error(
        "{directory}/PEERS is not usable: {problem}; delete the file, and the member will rebuild it when \
         its peers reconnect"
    )]
    Peers {
        /// The data directory path.
        directory: String,
        /// A description of the problem.
        problem: String,
    },
    /// The `PROGRESS` file, which records the node's startup count and log position, is invalid.
    #[error(
        "{directory}/PROGRESS is not usable: {problem}. Without this file, peers would reject the data \
         directory as outdated; restore the file from a copy of this member's data directory, or replace \
         the member"
    )]
    Progress {
        /// The data directory path.
        directory: String,
        /// A description of the problem.
        problem: String,
    },
    /// The `STARTS` file, which records the peers' startup counts and log positions, is invalid.
    #[error(
        "{directory}/STARTS is not usable: {problem}; delete the file, which is used only to detect peers \
         with outdated data directories"
    )]
    Starts {
        /// The data directory path.
        directory: String,
        /// A description of the problem.
        problem: String,
    },
    /// A newer release wrote a metadata file in a format that this release cannot read. The file is not corrupt.
    #[error("{directory}/{file} is not usable: {problem}")]
    NewerFormat {
        /// The data directory.
        directory: String,
        /// The file name.
        file: &'static str,
        /// The format versions and the remedy.
        problem: String,
    },
    /// The WAL is missing entries or a vote that the node previously persisted.
    #[error(
        "{directory}: {loss}: WAL files are missing, outdated or corrupt. Restore the data directory from \
         a copy taken after the node last stopped, or use `Replica::replace` to replace the member with a \
         new one that replicates the data from the cluster"
    )]
    LostEnd {
        /// The data directory path.
        directory: String,
        /// The data that is missing.
        loss: Loss,
    },
    /// The data directory must no longer be used. Either a peer detected that it is an older copy or has lost
    /// entries, or a managed member is not part of the membership in its own Raft log.
    #[error("{directory}: {reason}")]
    Outdated {
        /// The data directory path.
        directory: String,
        /// How the problem was detected, and how to resolve it.
        reason: String,
    },
    /// The number of recorded peers has reached its limit.
    #[error("{directory}/PEERS has reached the limit of {most} peers; new peers are rejected")]
    TooManyPeers {
        /// The data directory path.
        directory: String,
        /// The maximum number of peers.
        most: usize,
    },
    /// The WAL and the snapshots are inconsistent.
    #[error(
        "{directory}: {source}; restore the data directory from a copy taken after the node last stopped, \
         or replace the member"
    )]
    Recovery {
        /// The data directory path.
        directory: String,
        /// The inconsistency that was detected.
        source: Contradiction,
    },
    /// The WAL cannot be opened.
    #[error(transparent)]
    Open(#[from] quorate_wal::OpenError),
    /// The WAL cannot be written.
    #[error(transparent)]
    Wal(#[from] quorate_wal::WalError),
    /// The WAL cannot be read.
    #[error(transparent)]
    Read(#[from] quorate_wal::ReadError),
    /// A snapshot file cannot be written or read.
    #[error("snapshot {id}: {source}")]
    Snapshot {
        /// The snapshot ID.
        id: EntryId,
        /// The underlying error.
        source: quorate_wal::CheckpointError,
    },
    /// The snapshots cannot be listed or removed.
    #[error(transparent)]
    Snapshots(#[from] quorate_wal::CheckpointError),
    /// The segment files cannot be written.
    #[error(transparent)]
    Segments(#[from] quorate_segments::SegmentsError),
    /// The segment files that a snapshot references cannot be opened.
    #[error("{0}{advice}", advice = damage::segment_advice(.0))]
    OpenSegments(#[from] quorate_segments::OpenError),
    /// A snapshot's segment list is invalid.
    #[error("snapshot {id}: {source}")]
    List {
        /// The snapshot ID.
        id: EntryId,
        /// The underlying error.
        source: quorate_segments::ListError,
    },
    /// The snapshot references segment files, but the node's state machine does not use them.
    #[error(
        "snapshot {id} stores its records in segment files, which this state machine does not use; open \
         it with the application that wrote it"
    )]
    NeedsSegments {
        /// The snapshot ID.
        id: EntryId,
    },
    /// The snapshot does not exist.
    #[error("snapshot {id} does not exist")]
    NoSnapshot {
        /// The snapshot ID.
        id: EntryId,
    },
    /// The snapshot records only that the embedded store was synced, and does not include the store's contents.
    #[error(
        "snapshot {id} does not include the embedded store's contents; a full snapshot will be created \
         first"
    )]
    NoCopy {
        /// The snapshot ID.
        id: EntryId,
    },
    /// The snapshot is already being written.
    #[error("snapshot {id} is already being written")]
    Busy {
        /// The snapshot ID.
        id: EntryId,
    },
    /// A record has a valid checksum, but this release cannot decode it.
    #[error(
        "failed to decode the stored {what}: {source}; the data may have been written by a newer release"
    )]
    Record {
        /// The kind or name of the record.
        what: String,
        /// The underlying error.
        source: DecodeError,
    },
    /// Another storage error, annotated with the data directory in which it occurred.
    #[error("{directory}: {source}{advice}")]
    In {
        /// The data directory.
        directory: String,
        /// The underlying error.
        source: Box<StorageError>,
        /// The suggested action, or an empty string if there is nothing to add to the underlying error.
        advice: &'static str,
    },
    /// An I/O error occurred on the data directory itself.
    #[error("{directory}: {source}")]
    Directory {
        /// The data directory path.
        directory: String,
        /// The underlying error.
        source: io::Error,
    },
    /// An I/O error occurred on a file or subdirectory in the data directory.
    #[error("{path}: {source}")]
    Io {
        /// The path within the data directory.
        path: String,
        /// The underlying error.
        source: io::Error,
    },
}

impl StorageError {
    /// Adds the data directory path to an error whose message contains only relative paths.
    #[must_use]
    pub fn within(mut self, directory: &str) -> Self {
        if let Self::NewerFormat { directory: named, .. } = &mut self
            && named == super::metadata::UNNAMED
        {
            directory.clone_into(named);
        }
        if self.names_directory() || matches!(self, Self::Locked(_)) {
            return self;
        }
        Self::In {
            directory: directory.to_owned(),
            advice: self.advice(),
            source: Box::new(self),
        }
    }

    /// Returns true if the error message starts with the data directory path.
    #[must_use]
    pub fn names_directory(&self) -> bool {
        match self {
            Self::Locked(error) => matches!(error, quorate_wal::LockError::Held { .. }),
            Self::Foreign { .. }
            | Self::NotEmpty { .. }
            | Self::UnfinishedRestore { .. }
            | Self::NoSpaceToSetAside { .. }
            | Self::EtcdData { .. }
            | Self::NotADirectory { .. }
            | Self::Identity { .. }
            | Self::Peers { .. }
            | Self::TooManyPeers { .. }
            | Self::Progress { .. }
            | Self::Starts { .. }
            | Self::LostEnd { .. }
            | Self::Outdated { .. }
            | Self::Recovery { .. }
            | Self::Directory { .. }
            | Self::NewerFormat { .. }
            | Self::In { .. } => true,
            Self::Open(_)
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
            | Self::Overwritten
            | Self::Record { .. }
            | Self::Io { .. } => false,
        }
    }

    fn advice(&self) -> &'static str {
        let causes = std::iter::successors(Some(self as &dyn std::error::Error), |error| error.source());
        let mut system_errors = causes.filter_map(|cause| cause.downcast_ref::<io::Error>());
        if system_errors.any(|error| error.kind() == io::ErrorKind::PermissionDenied) {
            return "; run as the user who owns these files, or change their owner with `chown -R`";
        }
        disk_full_advice(self)
    }

    pub(crate) fn io(path: &str, source: io::Error) -> Self {
        Self::Io {
            path: path.to_owned(),
            source,
        }
    }

    pub(super) fn directory(directory: &str, source: io::Error) -> Self {
        Self::Directory {
            directory: directory.to_owned(),
            source,
        }
    }

    pub(super) fn record(what: String, source: DecodeError) -> Self {
        Self::Record { what, source }
    }
}

/// The remedy for a full disk; empty for all other errors.
pub fn disk_full_advice(error: &(dyn std::error::Error + 'static)) -> &'static str {
    match room::is_full(error) {
        true => {
            "; free some disk space, because the WAL preallocates one whole file at a time (64 MiB by \
            default)"
        }
        false => "",
    }
}

fn describe_not_empty(found: &str) -> String {
    if found == super::identity::FILE {
        return "already contains node data; start the node without bootstrapping it again, or use a new directory".to_owned();
    }
    format!(
        "is not a Quorate data directory: it contains {found}, which is a nested data directory or belongs to \
         another data store; correct the path, or move that data elsewhere"
    )
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;

    #[test]
    fn a_full_disk_is_reported_with_the_directory_and_what_to_do() {
        let file = Path::new("wal/unfinished.tmp").to_owned();
        let full = quorate_wal::OpenError::Io {
            action: "allocate",
            file,
            source: io::ErrorKind::StorageFull.into(),
        };
        let text = StorageError::from(full).within("/data").to_string();
        assert!(text.starts_with("/data: ") && text.contains("64 MiB"), "{text}");
        let other = StorageError::io("wal", io::ErrorKind::PermissionDenied.into()).within("/data");
        assert!(!other.to_string().contains("64 MiB"), "{other}");
    }

    #[test]
    fn the_directory_is_named_whatever_it_is_called() {
        for directory in ["wal", "/", "PEERS", "e"] {
            let error = StorageError::io("wal/PEERS", io::ErrorKind::PermissionDenied.into());
            let text = error.within(directory).to_string();
            assert!(text.starts_with(&format!("{directory}: wal/PEERS: ")), "{text}");
            let error = StorageError::directory(directory, io::ErrorKind::PermissionDenied.into());
            let once = error.to_string();
            assert_eq!(error.within(directory).to_string(), once);
        }
    }
}
