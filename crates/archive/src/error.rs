//! The reasons why an archive cannot be written or read.

use std::fmt;

use crate::bucket::BucketError;
use crate::objects::Point;

/// The reason why a backup cannot be written or read, as a sentence that says what to do.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ArchiveError {
    /// The URL or the key file is wrong.
    #[error("{0}")]
    Setting(String),
    /// The folder or the bucket fails.
    #[error(transparent)]
    Bucket(#[from] BucketError),
    /// The bucket replaces an object that it was told to create only if it is missing.
    #[error(
        "the storage service ignores the condition If-None-Match, so two clusters could overwrite each other's backup: \
         upgrade it, or use another one"
    )]
    Overwrites,
    /// The objects were encrypted with none of the given keys.
    #[error("the backup is encrypted with another key: add that key to the key file, or use another folder")]
    WrongKey,
    /// The objects are encrypted, and there is no key.
    #[error("the backup is encrypted: give its key file")]
    NeedsKey,
    /// There is a key, and the objects are not encrypted.
    #[error(
        "the backup is not encrypted: leave out the key file, or use another folder for an encrypted backup"
    )]
    NotEncrypted,
    /// An object has this version of the format, which is newer than this program's.
    #[error("the backup has format {0}, which this program does not know: use the release that wrote it")]
    Newer(u32),
    /// The folder is empty, although the cluster has written its backup there.
    #[error(
        "the folder is empty, although this cluster has its backup there: mount it, the same on all members, or create \
         the folder `lineage-000001` in it to begin anew"
    )]
    Vanished,
    /// It is not known yet whether the cluster that has written the backup still runs.
    #[error(
        "it waits up to {0} s for a sign that the last writer of the backup still runs, and then takes its place; \
         if this lasts, stop that cluster, or give each a folder of its own"
    )]
    Waiting(u64),
    /// Several lineages, which this text names, have the state that was asked for.
    #[error(
        "the backup has more than one history ({0}): choose one with `quorate backup restore --lineage`, or delete \
         the folders of the others"
    )]
    Ambiguous(String),
    /// It is not known which of the writes between two points came before the time that was asked for.
    #[error(
        "the backup does not know when the writes after {before} and up to {after} were made, because its writer was \
         not following the cluster then: ask for a revision, or for the later time"
    )]
    Undated {
        /// The last point before that time.
        before: Point,
        /// The first point after it.
        after: Point,
    },
    /// The newest lineage belongs to the cluster with this id, which is not this cluster.
    #[error(
        "the folder holds the backup of another cluster ({0:016x}), which stays as it is: give this cluster a folder of its \
         own, or, if it has lost its data, stop it and restore that backup"
    )]
    OtherCluster(u64),
    /// The newest lineage has entries that this cluster does not have.
    #[error(
        "the backup has writes that this cluster lacks, so a copy of this cluster has written it, or this one runs on an \
         older copy of its data: give this cluster a folder of its own"
    )]
    Diverged,
    /// The backup has the data of another kind of machine, which this text names.
    #[error("the backup holds {0}: restore it with the program that wrote it")]
    OtherKind(String),
    /// An object is damaged or missing.
    #[error("{0}: `quorate backup verify` shows what can still be restored")]
    Damaged(Damage),
    /// The log cannot be read beyond a point.
    #[error(
        "{damage}, so nothing between {reached} and the next full copy can be restored: ask for that revision, or another that `quorate backup verify` shows"
    )]
    Broken {
        /// The object that is needed.
        damage: Damage,
        /// The last point before it.
        reached: Point,
    },
    /// There is no complete base.
    #[error(
        "there is no complete backup in this folder: check the URL, or wait until the cluster has written its first copy"
    )]
    Empty,
    /// The revision, the time or the lineage that was asked for is not kept.
    #[error("the backup does not have {0}: `quorate backup list` shows what it has")]
    NotKept(String),
    /// This machine's own files or state machine fail.
    #[error("{0}")]
    Local(String),
    /// The caller has stopped the work, or the upload of a base was given up because what it relies on has changed.
    #[error("the work was stopped")]
    Stopped,
}

/// An object that cannot be used.
#[derive(Clone, Debug, PartialEq, Eq, derive_more::Display)]
#[non_exhaustive]
#[display("{object} {problem}")]
pub struct Damage {
    /// The name of the object.
    pub object: String,
    /// The words that follow the name, such as "is missing".
    pub problem: &'static str,
}

impl ArchiveError {
    /// True if another attempt is not likely to succeed until a person acts. Health then warns at once.
    #[must_use]
    pub fn is_lasting(&self) -> bool {
        match self {
            Self::Bucket(error) => error.is_lasting,
            // A leader that has just been replaced finds entries that it lacks, too.
            Self::Diverged | Self::Waiting(_) | Self::Local(_) | Self::Stopped => false,
            Self::Setting(_)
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
    /// True if the object is intact, but the given keys do not match its encryption.
    #[must_use]
    pub fn is_key_mismatch(&self) -> bool {
        self.key_error().is_some()
    }

    /// The error that [`or_unreadable`] has turned into this value, if it was about keys.
    pub(crate) fn key_error(&self) -> Option<ArchiveError> {
        match self.problem {
            WRONG_KEY => Some(ArchiveError::WrongKey),
            NEEDS_KEY => Some(ArchiveError::NeedsKey),
            NOT_ENCRYPTED => Some(ArchiveError::NotEncrypted),
            _ => None,
        }
    }

    pub(crate) fn new(object: &str, problem: &'static str) -> Self {
        let object = object.to_owned();
        Self { object, problem }
    }

    pub(crate) fn missing(object: &str) -> Self {
        Self::new(object, "is missing")
    }
}

impl From<Damage> for ArchiveError {
    fn from(damage: Damage) -> Self {
        Self::Damaged(damage)
    }
}

/// Tells damage, which costs one object, from the errors that end the work.
pub(crate) fn or_damage<T>(outcome: Result<T, ArchiveError>) -> Result<Result<T, Damage>, ArchiveError> {
    match outcome {
        Ok(value) => Ok(Ok(value)),
        Err(ArchiveError::Damaged(damage)) => Ok(Err(damage)),
        Err(error) => Err(error),
    }
}

/// As [`or_damage`], but a key mismatch also costs only this object. Never use it to decide on a deletion: the object
/// is intact, and another key file can read it.
pub(crate) fn or_unreadable<T>(
    name: &str,
    outcome: Result<T, ArchiveError>,
) -> Result<Result<T, Damage>, ArchiveError> {
    let problem = match outcome {
        Err(ArchiveError::WrongKey) => WRONG_KEY,
        Err(ArchiveError::NeedsKey) => NEEDS_KEY,
        Err(ArchiveError::NotEncrypted) => NOT_ENCRYPTED,
        outcome => return or_damage(outcome),
    };
    Ok(Err(Damage::new(name, problem)))
}

const WRONG_KEY: &str = "is encrypted with another key, which is not in the key file";
const NEEDS_KEY: &str = "is encrypted, and no key file was given";
const NOT_ENCRYPTED: &str = "is not encrypted, although a key file was given";
