//! Finds, reads and creates the objects in a bucket. Everything that leaves this module has passed its checksum.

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
pub(crate) use self::tip::Tip;
use crate::bucket::{Bucket, Creation, Object};
use crate::error::{ArchiveError, Damage, or_damage};
use crate::keys::Keys;
use crate::names::{Lineage, OBJECTS_IN_A_FOLDER};
use crate::objects::LogObject;

/// A handle to a continuous backup in a directory or object storage bucket. Its methods block. Clones share the
/// same connection.
#[derive(Clone, derive_more::Debug)]
#[debug("Archive {{ .. }}")]
pub struct Archive {
    pub(crate) bucket: Arc<dyn Bucket>,
    pub(crate) keys: Keys,
}

/// Log objects by their numbers.
pub(crate) type LogListing = BTreeMap<u64, Object>;

impl Archive {
    /// Creates a handle to the backup at the root of `bucket`.
    #[doc(hidden)]
    #[must_use]
    pub fn new(bucket: Arc<dyn Bucket>, keys: Keys) -> Self {
        Self { bucket, keys }
    }

    /// Returns `true` if no cluster has written to this backup location.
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

    /// Reports whether a backup exists and may be restored automatically, for a member that starts without data.
    #[doc(hidden)]
    #[must_use]
    pub fn look(&self, may_restore: bool) -> Backup {
        match self.is_empty() {
            Ok(true) => Backup::Absent,
            Ok(false) if may_restore => Backup::Restorable,
            Ok(false) => Backup::Kept,
            Err(error) => Backup::Unknown(error.to_string()),
        }
    }

    /// All lineages, the oldest first.
    pub(crate) fn lineages(&self) -> Result<Vec<Lineage>, ArchiveError> {
        let folders = self.bucket.list("")?.folders;
        let mut lineages = Vec::from_iter(folders.iter().filter_map(|folder| Lineage::parse(folder)));
        lineages.sort();
        Ok(lineages)
    }

    /// True if the lineage has no objects. A failed write to a file system can leave empty folders.
    fn is_unused(&self, lineage: Lineage) -> Result<bool, ArchiveError> {
        Ok(self.newest_log(lineage)?.is_empty() && self.bases(lineage)?.is_empty())
    }

    /// The log objects of a lineage whose numbers are in `range`.
    pub(crate) fn log(&self, lineage: Lineage, range: Range<u64>) -> Result<LogListing, ArchiveError> {
        let mut objects = LogListing::new();
        for first in self.log_folders(lineage)? {
            if first < range.end && range.start < first + OBJECTS_IN_A_FOLDER {
                objects.extend(self.log_folder(lineage, first)?);
            }
        }
        objects.retain(|number, _| range.contains(number));
        Ok(objects)
    }

    pub(crate) fn log_folders(&self, lineage: Lineage) -> Result<Vec<u64>, ArchiveError> {
        let folders = self.bucket.list(&lineage.log())?.folders;
        let mut firsts = Vec::from_iter(folders.iter().filter_map(|name| lineage.parse_log_folder(name)));
        firsts.sort_unstable();
        Ok(firsts)
    }

    pub(crate) fn log_folder(&self, lineage: Lineage, first: u64) -> Result<LogListing, ArchiveError> {
        let objects = self.bucket.list(&lineage.log_folder(first))?.objects.into_iter();
        Ok(objects
            .filter_map(|it| Some((lineage.parse_log_object(&it.name)?, it)))
            .collect())
    }

    /// Stores contents under a name, unless that is taken.
    pub(crate) fn create(&self, name: String, contents: &[u8]) -> Result<(Creation, Object), ArchiveError> {
        let sealed = self.keys.seal(&name, contents)?;
        let bytes = sealed.len() as u64;
        Ok((self.bucket.create(&name, sealed)?, Object::unlisted(name, bytes)))
    }

    /// Reads one object of a log.
    pub(crate) fn log_object(&self, object: &Object) -> Result<Result<LogObject, Damage>, ArchiveError> {
        or_damage(self.reading([object]).next_as(LogObject::decode))
    }
}
