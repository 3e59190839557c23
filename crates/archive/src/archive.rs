//! The handle through which backup objects are listed, read and created. It also decides whether a backup exists.
//!
//! A backup consists of numbered *lineages*, each an uninterrupted history of one cluster. A lineage has *bases* (full
//! backups) and numbered *log chunks* ([`LogChunk`]) with committed Raft entries. See
//! `docs/internals/design/backup.md`.
//!
//! A *bootstrap* here means creating an empty cluster. *Expiry* deletes history older than the retention period.
//!
//! Invariants:
//!
//! - Contents are returned only after their checksum has been verified.
//! - Listings contain only names of the backup format, so unrelated files are never restored or expired.
//! - A location is reported as empty only if every listing succeeded. An empty mount point also counts as empty.
//! - Nothing is cached. Other members may create or delete objects between any two calls.

mod base;
mod reading;
mod tip;

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use quorate_node::managed::Backup;

pub(crate) use self::base::Base;
pub use self::reading::{Progress, Watch};
pub(crate) use self::reading::{ProgressMeter, bytes_of};
pub(crate) use self::tip::{NumberedChunk, Tip};
use crate::bucket::{Bucket, Creation, Object};
use crate::error::{ArchiveError, Damage, or_damage};
use crate::keys::Keys;
use crate::names::{CHUNKS_PER_DIRECTORY, Lineage};
use crate::objects::LogChunk;

/// A handle to a continuous backup in a directory or object storage bucket. Its methods block. Clones share the
/// same connection.
#[derive(Clone, derive_more::Debug)]
#[debug("Archive {{ .. }}")]
pub struct Archive {
    pub(crate) bucket: Arc<dyn Bucket>,
    pub(crate) keys: Keys,
}

/// Listed log chunks by chunk number.
pub(crate) type LogListing = BTreeMap<u64, Object>;

impl Archive {
    /// Creates a handle to the backup at the root of `bucket`.
    #[doc(hidden)]
    #[must_use]
    pub fn new(bucket: Arc<dyn Bucket>, keys: Keys) -> Self {
        Self { bucket, keys }
    }

    /// Returns `true` if this backup location holds no log chunk and no object of a base.
    ///
    /// # Errors
    /// Returns an error if the backup location cannot be read.
    pub fn is_empty(&self) -> Result<bool, ArchiveError> {
        for lineage in self.lineages()?.into_iter().rev() {
            if !self.is_unused(lineage)? {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Reports whether a backup exists and may be restored automatically, for a member that starts without data. Only
    /// [`Backup::Absent`] permits a bootstrap. `may_restore` is the operator's setting for automatic restore.
    #[doc(hidden)]
    #[must_use]
    pub fn look(&self, may_restore: bool) -> Backup {
        match self.is_empty() {
            // An unmounted backup volume also looks empty. Unless the caller has detected that, or a member has data or
            // sees the backup, only `--initial-cluster-state existing` prevents an empty cluster.
            Ok(true) => Backup::Absent,
            Ok(false) if may_restore => Backup::Restorable,
            // The operator decides: an empty cluster would hide the data loss from clients.
            Ok(false) => Backup::RestoreDisabled,
            // Reporting `Absent` would let members bootstrap an empty cluster during a storage outage.
            Err(error) => Backup::Unknown(error.to_string()),
        }
    }

    /// All lineages, the oldest first.
    pub(crate) fn lineages(&self) -> Result<Vec<Lineage>, ArchiveError> {
        let directories = self.bucket.list("")?.folders;
        let mut lineages = Vec::from_iter(
            directories
                .iter()
                .filter_map(|directory| Lineage::parse(directory)),
        );
        lineages.sort();
        Ok(lineages)
    }

    /// Returns `true` if the lineage has no objects. Its directory alone is not a backup: a crash or a failed write can
    /// leave empty directories, which must not block a bootstrap. Any chunk or part of a base counts, even if it cannot
    /// be restored, because it proves that a cluster has existed.
    fn is_unused(&self, lineage: Lineage) -> Result<bool, ArchiveError> {
        // `newest_log` searches past empty directories, so its result is empty only if there is no chunk at all.
        // `bases` includes unfinished ones.
        Ok(self.newest_log(lineage)?.is_empty() && self.bases(lineage)?.is_empty())
    }

    /// Lists the log chunks of a lineage whose numbers are in `range`.
    pub(crate) fn log(&self, lineage: Lineage, range: Range<u64>) -> Result<LogListing, ArchiveError> {
        let mut objects = LogListing::new();
        for first in self.log_directories(lineage)? {
            // Each directory costs a request, and a long retention period produces many directories.
            let overlaps_range = first < range.end && range.start < first + CHUNKS_PER_DIRECTORY;
            if overlaps_range {
                objects.extend(self.log_directory(lineage, first)?);
            }
        }
        // The first and last directory can also hold chunks outside the range, which the caller must not replay or
        // delete.
        objects.retain(|number, _| range.contains(number));
        Ok(objects)
    }

    /// Lists the directories of a log in ascending order. Each is identified by the lowest chunk number that it can
    /// hold.
    pub(crate) fn log_directories(&self, lineage: Lineage) -> Result<Vec<u64>, ArchiveError> {
        let directories = self.bucket.list(&lineage.log())?.folders;
        let mut firsts = Vec::from_iter(
            directories
                .iter()
                .filter_map(|name| lineage.parse_log_directory(name)),
        );
        firsts.sort_unstable();
        Ok(firsts)
    }

    /// Lists the chunks in the directory that starts at chunk number `first`.
    pub(crate) fn log_directory(&self, lineage: Lineage, first: u64) -> Result<LogListing, ArchiveError> {
        let mut chunks = LogListing::new();
        for object in self.bucket.list(&lineage.log_directory(first))?.objects {
            // Any other name is an unrelated file, or a chunk in the wrong directory.
            if let Some(number) = lineage.parse_log_object(&object.name) {
                chunks.insert(number, object);
            }
        }
        Ok(chunks)
    }

    /// Compresses, encrypts and stores `contents`, unless an object with this name exists.
    ///
    /// After an error or a crash, the object may or may not exist. A retry is safe because it cannot overwrite
    /// anything, but [`Creation::Exists`] does not tell whose contents were stored.
    pub(crate) fn create(&self, name: String, contents: &[u8]) -> Result<(Creation, Object), ArchiveError> {
        let sealed = self.keys.seal(&name, contents)?;
        let bytes = sealed.len() as u64;
        let creation = self.bucket.create(&name, sealed)?;
        Ok((creation, Object::unlisted(name, bytes)))
    }

    /// Reads one log chunk. The inner error means that the chunk is lost. The outer error, such as a timeout or a wrong
    /// key, means that it may be intact.
    pub(crate) fn log_object(&self, object: &Object) -> Result<Result<LogChunk, Damage>, ArchiveError> {
        or_damage(self.reading([object]).next_as(LogChunk::decode))
    }
}
