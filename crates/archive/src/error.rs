//! The errors of a continuous backup, and the rules for which of them an operation can continue after.
//!
//! A backup consists of objects in a bucket. Reading one can fail in three ways that must not be confused:
//!
//! | Failure | What it says about the object | Converted to [`Damage`] by |
//! |---|---|---|
//! | It is missing, corrupt or inconsistent | Its data is lost | [`or_damage`] and [`or_unreadable`] |
//! | It does not match the encryption keys | Other keys, or none, may read it | [`or_unreadable`] only |
//! | Anything else, such as a failed request | Nothing | Neither |
//!
//! A caller that receives `Damage` continues without that object, for example with an older full backup. Treating a
//! timeout or a newer format in the same way would make it skip or replace data that is intact.

use std::fmt;

use crate::bucket::BucketError;
use crate::objects::Point;

/// An error writing or reading a continuous backup. The error message suggests how to fix the problem.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ArchiveError {
    /// The backup URL or the encryption key file is invalid.
    #[error("{0}")]
    Setting(String),
    /// The backup directory or bucket could not be accessed.
    #[error(transparent)]
    Bucket(#[from] BucketError),
    /// The storage service does not support conditional writes: it overwrote an existing object despite
    /// `If-None-Match`.
    #[error(
        "the object storage service ignores the If-None-Match header, so two clusters could overwrite \
         each other's backups: upgrade the service, or use one that supports conditional writes"
    )]
    Overwrites,
    /// None of the supplied keys can decrypt the backup.
    #[error(
        "the backup is encrypted with a different key: add that key to the key file, use the latest \
         cluster file if the cluster has one, or use a different backup location"
    )]
    WrongKey,
    /// The backup is encrypted, but no key was supplied.
    #[error("the backup is encrypted: specify the file that contains its encryption key")]
    NeedsKey,
    /// A key was supplied, but the backup is not encrypted.
    #[error(
        "the backup is not encrypted, but a key file was specified: omit the key file, or use a different \
         backup location for encrypted backups"
    )]
    NotEncrypted,
    /// A backup object uses a newer format than this release supports. Contains the object's format version.
    #[error("unsupported backup format version {0}: use the Quorate release that wrote the backup")]
    Newer(u32),
    /// The backup directory is empty, although this cluster previously wrote backups to it.
    #[error(
        "the backup directory is empty, but this cluster previously wrote backups to it: mount the same \
         backup volume on all members, or create the subdirectory `lineage-000001` to start a new backup"
    )]
    Vanished,
    /// The cluster that owns the backup location has objected to a takeover. Contains that cluster's ID.
    #[error(
        "cluster {0:016x} is still running and writing to this backup location, so a new cluster would cause split \
         brain: reconnect to that cluster or stop it, or give these members their own backup location"
    )]
    OwnerRunning(u64),
    /// A recovery has given the backup location to a cluster that replaces this one.
    #[error("a recovery has replaced this cluster, and has taken over its backup location")]
    Replaced,
    /// More than one backup lineage (timeline) matches the restore target. Contains a description of those
    /// lineages.
    #[error(
        "more than one backup lineage (timeline) matches the restore target ({0}): select one with \
         `quorate backup restore --lineage`, or delete the directories of the other lineages"
    )]
    Ambiguous(String),
    /// The requested time falls between two restore points, and the writes between them have no timestamps.
    #[error(
        "cannot restore to the requested time: the backup has no timestamps for the writes between \
         {before} and {after}, because the member that uploaded them was down or lagging when they were \
         made; specify a revision, or the later of these two times"
    )]
    Undated {
        /// The last restore point before the requested time.
        before: Point,
        /// The first restore point after the requested time.
        after: Point,
    },
    /// The newest backup lineage belongs to a different cluster. Contains that cluster's ID.
    #[error(
        "refusing to modify the backup of another cluster (cluster ID {0:016x}): give this cluster its \
         own backup location, or run `quorate recover` with --keep to choose which of the two continues"
    )]
    OtherCluster(u64),
    /// The newest backup lineage contains log entries that this cluster does not have.
    #[error(
        "the backup contains writes that this cluster does not have; either a clone of this cluster wrote \
         them, or this cluster is running on an older copy of its data: give this cluster its own backup \
         location, or restore the backup to get those writes back"
    )]
    Diverged,
    /// The backup was written by a different type of state machine. Contains a description of the backup's
    /// contents.
    #[error("the backup contains {0}: restore it with the application that wrote it")]
    OtherKind(String),
    /// A backup object is corrupt or missing.
    #[error("backup object {0}: run `quorate backup verify` to see which revisions can still be restored")]
    Damaged(Damage),
    /// Log replay cannot reach the restore target because a log chunk is unusable.
    #[error(
        "backup object {damage}, so revisions between {reached} and the next full backup cannot be \
         restored: restore {reached}, or run `quorate backup verify` to list the restorable revisions"
    )]
    Broken {
        /// The unusable log chunk.
        damage: Damage,
        /// The last restore point before the unusable log chunk.
        reached: Point,
    },
    /// The backup location contains no completed full backup.
    #[error(
        "no complete backup found at this location: check the backup URL, or wait for the cluster to \
         finish its first full backup"
    )]
    Empty,
    /// The backup does not contain the requested revision, time or lineage.
    #[error(
        "the backup does not contain {0}: run `quorate backup list` to see the restorable revisions and \
         times"
    )]
    NotKept(String),
    /// A local file operation or the state machine failed.
    #[error("{0}")]
    Local(String),
    /// The caller canceled the operation, or a full backup upload was aborted because the state it depends on
    /// changed.
    #[error("the backup or restore operation was canceled")]
    Stopped,
}

/// A backup object that is missing, corrupt or otherwise unusable.
#[derive(Clone, PartialEq, Eq, derive_more::Display)]
#[non_exhaustive]
#[display("{object} {problem}")]
pub struct Damage {
    /// The name of the object.
    pub object: String,
    /// A description of the problem, phrased to follow the object name, such as "is missing".
    pub problem: &'static str,
    kind: DamageKind,
}

/// The reason why an object is unusable.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum DamageKind {
    Missing,
    /// The checksum, header, authentication tag or compressed data is invalid.
    Corrupt,
    /// The checksum is valid, but the contents are not what the object's name calls for.
    Undecodable,
    /// The parts of a full backup are readable, but do not form a snapshot.
    InconsistentParts,
    /// A log chunk or a full backup was written by another cluster.
    ForeignWriter,
    /// A restore found a log chunk that skips or contradicts the entries before it.
    DiscontiguousEntries,
    /// A verification found a log chunk that starts after the end of the previous one.
    DiscontiguousChunk,
    WrongKey,
    NeedsKey,
    NotEncrypted,
}

impl ArchiveError {
    /// Returns `true` if retrying is unlikely to succeed without operator action. Such errors raise a health
    /// warning immediately. Other errors raise a warning only if they persist.
    #[must_use]
    pub fn is_lasting(&self) -> bool {
        match self {
            // Only the storage backend can tell a configuration error from a temporary outage.
            Self::Bucket(error) => error.is_lasting,
            // `Diverged` also occurs in an ordinary failover, when the deposed leader sees entries that its successor
            // uploaded. An immediate warning would be a false alarm.
            Self::Diverged | Self::Local(_) | Self::Stopped => false,
            Self::Setting(_)
            | Self::OwnerRunning(_)
            | Self::Replaced
            | Self::Overwrites
            | Self::Vanished
            | Self::Ambiguous(_)
            | Self::Undated { .. }
            | Self::WrongKey
            | Self::NeedsKey
            | Self::NotEncrypted
            | Self::Newer(_)
            | Self::OtherCluster(_)
            | Self::OtherKind(_)
            | Self::Damaged(_)
            | Self::Broken { .. }
            | Self::Empty
            | Self::NotKept(_) => true,
        }
    }

    pub(crate) fn local(error: impl fmt::Display) -> Self {
        Self::Local(error.to_string())
    }
}

impl Damage {
    /// Returns `true` if the object is intact, but its encryption does not match the supplied keys.
    #[must_use]
    pub fn is_key_mismatch(&self) -> bool {
        self.key_error().is_some()
    }

    /// Recovers the original error of a key mismatch, so that the operator is told to fix the key file instead of
    /// being told that data is lost.
    pub(crate) fn key_error(&self) -> Option<ArchiveError> {
        match self.kind {
            DamageKind::WrongKey => Some(ArchiveError::WrongKey),
            DamageKind::NeedsKey => Some(ArchiveError::NeedsKey),
            DamageKind::NotEncrypted => Some(ArchiveError::NotEncrypted),
            DamageKind::Missing
            | DamageKind::Corrupt
            | DamageKind::Undecodable
            | DamageKind::InconsistentParts
            | DamageKind::ForeignWriter
            | DamageKind::DiscontiguousEntries
            | DamageKind::DiscontiguousChunk => None,
        }
    }

    pub(crate) fn new(object: &str, kind: DamageKind) -> Self {
        Self {
            object: object.to_owned(),
            problem: kind.description(),
            kind,
        }
    }

    pub(crate) fn missing(object: &str) -> Self {
        Self::new(object, DamageKind::Missing)
    }
}

impl fmt::Debug for Damage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // `kind` is omitted because `problem` describes it.
        f.debug_struct("Damage")
            .field("object", &self.object)
            .field("problem", &self.problem)
            .finish()
    }
}

impl DamageKind {
    fn description(self) -> &'static str {
        match self {
            Self::Missing => "is missing",
            Self::Corrupt => "is corrupt",
            Self::Undecodable => "cannot be decoded",
            Self::InconsistentParts => "belongs to a full backup whose parts are inconsistent",
            Self::ForeignWriter => "was written by a different cluster than the preceding objects",
            Self::DiscontiguousEntries => "is not contiguous with the preceding log entries",
            Self::DiscontiguousChunk => "is not contiguous with the preceding log chunk",
            Self::WrongKey => "is encrypted with a key that is not in the key file",
            Self::NeedsKey => "is encrypted, but no key file was specified",
            Self::NotEncrypted => "is not encrypted, but a key file was specified",
        }
    }
}

impl From<Damage> for ArchiveError {
    fn from(damage: Damage) -> Self {
        Self::Damaged(damage)
    }
}

/// Separates the loss of one object (the inner error) from failures that abort the operation (the outer error).
pub(crate) fn or_damage<T>(outcome: Result<T, ArchiveError>) -> Result<Result<T, Damage>, ArchiveError> {
    match outcome {
        Ok(value) => Ok(Ok(value)),
        Err(ArchiveError::Damaged(damage)) => Ok(Err(damage)),
        Err(error) => Err(error),
    }
}

/// Like [`or_damage`], but a key mismatch is also an inner error. Removing a retired key from the key file then
/// does not prevent listing or restoring newer data.
///
/// Never use the result to decide on a deletion: the object may be intact, and readable with another key file.
pub(crate) fn or_unreadable<T>(
    name: &str,
    outcome: Result<T, ArchiveError>,
) -> Result<Result<T, Damage>, ArchiveError> {
    let kind = match outcome {
        Err(ArchiveError::WrongKey) => DamageKind::WrongKey,
        Err(ArchiveError::NeedsKey) => DamageKind::NeedsKey,
        Err(ArchiveError::NotEncrypted) => DamageKind::NotEncrypted,
        outcome => return or_damage(outcome),
    };
    Ok(Err(Damage::new(name, kind)))
}
