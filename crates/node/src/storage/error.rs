//! The errors of a data directory, each with its remedy.

use std::io;

use quorate_raft::EntryId;

use super::{Contradiction, Loss, damage, room};
use crate::codec::DecodeError;

/// The reason why storage cannot be opened, or cannot go on.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum StorageError {
    /// Another process uses the directory.
    #[error(transparent)]
    Locked(#[from] quorate_wal::LockError),
    /// The directory belongs to another cluster or node.
    #[error(
        "{directory} belongs to {what} {found}, this is {what} {expected}; choose another data directory, or start with the settings of its owner"
    )]
    Foreign {
        /// The directory.
        directory: String,
        /// "cluster" or "node".
        what: &'static str,
        /// The expected owner.
        expected: String,
        /// The owner that was found.
        found: String,
    },
    /// The directory holds the data of another kind of machine.
    #[error(
        "it holds the data of {found}, and was opened for {expected}; open it with {start}, or choose another data directory"
    )]
    OtherKind {
        /// The kind that wrote the data.
        found: String,
        /// The kind of the machine that was given.
        expected: String,
        /// The call that starts a machine of the right kind.
        start: &'static str,
    },
    /// The directory contains another data store.
    #[error(
        "{directory} is not a data directory of Quorate, and contains {found}, which belongs to another data store; correct the path, or move that data away"
    )]
    NotEmpty {
        /// The directory.
        directory: String,
        /// The name of one of these files.
        found: String,
    },
    /// A restore into the directory has begun and has not finished.
    #[error(
        "{directory}: a restore into this directory was interrupted or is still running, so its data is incomplete. Wait for the restore, or run it again. To start without its data instead, delete {staging}"
    )]
    UnfinishedRestore {
        /// The data directory.
        directory: String,
        /// The temporary directory of the restore.
        staging: String,
    },
    /// An older copy of the directory was written into the files of the running node.
    #[error(
        "an older copy was written over the files of this running member, so it has stopped. Replace the member, or restore the copy into an empty directory"
    )]
    Overwritten,
    /// A managed member cannot set its data aside, because files on another file system do not fit.
    #[error(
        "{directory}: cannot move the old data to set-aside, because the part of it that is on another file system does not fit. Nothing was moved. Free another {} MiB on this disk",
        missing_bytes.div_ceil(1 << 20)
    )]
    NoSpaceToSetAside {
        /// The data directory.
        directory: String,
        /// The additional free space that the move needs.
        missing_bytes: u64,
    },
    /// The directory has the layout of etcd's data.
    #[error(
        "{directory} looks like etcd's data (member/wal, member/snap), which cannot be opened; stop etcd's writers, run `etcdctl snapshot save backup.db` while etcd runs, and make a new directory of that with `quorate snapshot restore` (docs/3-run/migration.md)"
    )]
    EtcdData {
        /// The directory.
        directory: String,
    },
    /// The path, or a part of it, is a file.
    #[error("{directory} is not a directory; choose another path")]
    NotADirectory {
        /// The path.
        directory: String,
    },
    /// The file with the directory's identity cannot be used.
    #[error(
        "{directory}/IDENTITY is not usable: {problem}; restore it from a copy of this very directory, or replace the member by a new one"
    )]
    Identity {
        /// The directory.
        directory: String,
        /// The problem and its remedy.
        problem: String,
    },
    /// The file with the peers' directories cannot be used.
    #[error(
        "{directory}/PEERS is not usable: {problem}; delete it: the node learns anew which directories its peers have"
    )]
    Peers {
        /// The directory.
        directory: String,
        /// The problem and its remedy.
        problem: String,
    },
    /// The file with the node's progress cannot be used.
    #[error(
        "{directory}/PROGRESS is not usable: {problem}. Without that file its peers would take the node for an older copy: restore it from a copy of this very directory, or replace the member by a new one"
    )]
    Progress {
        /// The directory.
        directory: String,
        /// The problem.
        problem: String,
    },
    /// The file with the peers' starts cannot be used.
    #[error(
        "{directory}/STARTS is not usable: {problem}. It only serves to notice older copies of other members' directories: delete that file"
    )]
    Starts {
        /// The directory.
        directory: String,
        /// The problem.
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
    /// The log lacks entries or a vote that the node is known to have had.
    #[error(
        "{directory}: {loss}: files of the log are missing, older or damaged. Restore the directory from a copy taken after the node last stopped, or replace the member by a new one (`Replica::replace`), which gets everything from the others"
    )]
    LostEnd {
        /// The directory.
        directory: String,
        /// The missing part.
        loss: Loss,
    },
    /// The directory must not be used any more: a peer has shown that it is an older copy or has lost entries, or the
    /// log of a managed member does not name that member.
    #[error("{directory}: {reason}")]
    Outdated {
        /// The directory.
        directory: String,
        /// The proof and the remedy.
        reason: String,
    },
    /// The number of known peers has reached its limit, so most of them must be strangers.
    #[error("{directory}/PEERS lists {most} peers already, and no further ones are accepted")]
    TooManyPeers {
        /// The directory.
        directory: String,
        /// The limit.
        most: usize,
    },
    /// The log and the snapshots contradict each other.
    #[error(
        "{directory}: {source}; restore the directory from a copy taken after the node last stopped, or replace the member by a new one"
    )]
    Recovery {
        /// The directory.
        directory: String,
        /// The contradiction.
        source: Contradiction,
    },
    /// The log cannot be opened.
    #[error(transparent)]
    Open(#[from] quorate_wal::OpenError),
    /// The log cannot be written.
    #[error(transparent)]
    Wal(#[from] quorate_wal::WalError),
    /// The log cannot be read.
    #[error(transparent)]
    Read(#[from] quorate_wal::ReadError),
    /// A snapshot's file cannot be written or read.
    #[error("snapshot {id}: {source}")]
    Snapshot {
        /// The id of the snapshot.
        id: EntryId,
        /// The cause.
        source: quorate_wal::CheckpointError,
    },
    /// The snapshots cannot be listed or removed.
    #[error(transparent)]
    Snapshots(#[from] quorate_wal::CheckpointError),
    /// The segments cannot be written.
    #[error(transparent)]
    Segments(#[from] quorate_segments::SegmentsError),
    /// The segments of a snapshot cannot be opened.
    #[error("{0}{advice}", advice = damage::segment_advice(.0))]
    OpenSegments(#[from] quorate_segments::OpenError),
    /// The list of segments in a snapshot cannot be used.
    #[error("snapshot {id}: {source}")]
    List {
        /// The id of the snapshot.
        id: EntryId,
        /// The cause.
        source: quorate_segments::ListError,
    },
    /// The snapshot lists segments, and this node's machine has none.
    #[error(
        "snapshot {id} keeps its records in segments, and this state machine has none; use the program that wrote it"
    )]
    NeedsSegments {
        /// The id of the snapshot.
        id: EntryId,
    },
    /// The snapshot does not exist.
    #[error("there is no snapshot {id}")]
    NoSnapshot {
        /// The id of the snapshot.
        id: EntryId,
    },
    /// The snapshot only records that the machine's store has synced.
    #[error("snapshot {id} has no copy of the store, so one with a copy is made first")]
    NoCopy {
        /// The id of the snapshot.
        id: EntryId,
    },
    /// The same snapshot is being written already.
    #[error("snapshot {id} is being written already")]
    Busy {
        /// The id of the snapshot.
        id: EntryId,
    },
    /// This program does not understand a record whose checksum is correct.
    #[error("the {what} on disk cannot be understood: {source}; was it written by a newer version?")]
    Record {
        /// The kind or name of the record.
        what: String,
        /// The cause.
        source: DecodeError,
    },
    /// An error of the disk or of the data on it, with the directory in which it occurred.
    #[error("{directory}: {source}{advice}")]
    In {
        /// The data directory.
        directory: String,
        /// The error.
        source: Box<StorageError>,
        /// The remedy; empty if the error names it.
        advice: &'static str,
    },
    /// The operating system refused the data directory itself.
    #[error("{directory}: {source}")]
    Directory {
        /// The directory.
        directory: String,
        /// The cause.
        source: io::Error,
    },
    /// The operating system refused a file or directory in the data directory.
    #[error("{path}: {source}")]
    Io {
        /// The path within the data directory.
        path: String,
        /// The cause.
        source: io::Error,
    },
}

impl StorageError {
    /// Adds the data directory to an error that only names paths inside of it.
    #[must_use]
    pub fn within(self, directory: &str) -> Self {
        if self.names_directory() || matches!(self, Self::Locked(_)) {
            return self;
        }
        Self::In {
            directory: directory.to_owned(),
            advice: self.advice(),
            source: Box::new(self),
        }
    }

    /// True for the errors whose message starts with the path of the data directory.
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
            return "; run as the user who owns these files, or give them to this user with `chown -R`";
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
            "; free some disk space: the log reserves a whole segment at a time, which is 64 MiB unless set otherwise"
        }
        false => "",
    }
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
