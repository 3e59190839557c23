//! The storage interface of a continuous backup, implemented by directories, cloud object stores and the simulator.
//!
//! An *object* is an immutable byte string with a name. In an object store, a *directory* is a name prefix.
//! The backup's safety depends on these guarantees from every implementation:
//!
//! - Creation never overwrites. This is the backup's only lock: writers compete for the name of the next log chunk, and
//!   at most one wins. Otherwise a deposed leader or a cloned cluster could replace writes that were already backed up.
//! - A created object is durable, because members may then discard its entries from their own logs.
//! - A failed request is an error, never an empty listing or a missing object. Otherwise an outage would look like an
//!   unused backup location, and members without data would bootstrap an empty cluster instead of restoring.
//! - Every call returns within a bounded time, so that a hung request is reported and retried.
//!
//! Contents need not be protected here: each object carries its own checksum.

use bytes::Bytes;

/// A store of named objects. Names are relative to the backup location, with `/` between directories.
pub trait Bucket: Send + Sync {
    /// Stores an object durably, unless an object with this name exists.
    ///
    /// # Errors
    /// If the outcome is unknown: the object may exist then, or may appear later.
    fn create(&self, name: &str, bytes: Bytes) -> Result<Creation, BucketError>;

    /// Reads objects, possibly concurrently. Returns one result per object, in order, with `None` for a missing one.
    ///
    /// # Errors
    /// If any of them cannot be fetched.
    fn read(&self, objects: &[Object]) -> Result<Vec<Option<Bytes>>, BucketError>;

    /// The contents of a directory, in any order. `""` is the root, and a directory that does not exist is empty.
    ///
    /// # Errors
    /// If the list cannot be fetched, or the bucket itself does not exist.
    fn list(&self, directory: &str) -> Result<Listing, BucketError>;

    /// Deletes objects, in any order. A missing object is not an error, so an interrupted call can be retried.
    ///
    /// # Errors
    /// If some of them may still exist.
    fn delete(&self, names: &[String]) -> Result<(), BucketError>;

    /// Returns `true` for a file system. There, an empty root may be the mount point of a volume that is not mounted,
    /// so it does not prove that no backup exists.
    /// Only a member that remembers a backup can act on this. The check before a bootstrap does not.
    fn is_file_system(&self) -> bool;

    /// Creates a top-level directory. On a file system, [`Self::create`] fails if that directory is missing. Otherwise,
    /// after the volume is unmounted, objects would be written to the local disk below the mount point.
    ///
    /// # Errors
    /// If the directory may not exist.
    fn create_folder(&self, name: &str) -> Result<(), BucketError>;

    /// Tests whether [`Self::create`] overwrites objects, as some S3-compatible services do.
    ///
    /// `name` must be unique to the caller. If another member deleted the probe between the two writes, a correct
    /// store would fail the test. The caller refuses to back up to a store that fails it.
    ///
    /// # Errors
    /// If either write fails, which leaves the answer unknown.
    fn overwrites(&self, name: &str) -> Result<bool, BucketError> {
        // Either outcome will do: the probe may remain from an earlier call that crashed.
        self.create(name, Bytes::from_static(b"1"))?;
        let second = self.create(name, Bytes::from_static(b"2"))?;

        // A leftover probe is harmless, because readers ignore names that are not part of the backup format.
        _ = self.delete(&[name.to_owned()]);
        Ok(second == Creation::Created)
    }
}

/// The outcome of [`Bucket::create`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Creation {
    /// The object was stored.
    Created,
    /// The name was taken, possibly by an earlier attempt of the same call.
    Exists,
}

/// The contents of a directory.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Listing {
    /// The names of its subdirectories, relative to the root and without a trailing `/`.
    pub folders: Vec<String>,
    /// Its objects.
    pub objects: Vec<Object>,
}

/// An object in a listing.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Object {
    /// The name, relative to the root.
    pub name: String,
    /// The stored size in bytes.
    pub bytes: u64,
    /// An opaque value that changes when the object is rewritten, such as its entity tag. It lets the leader notice
    /// that a verified object was replaced, without downloading the object again.
    pub version: String,
}

impl Object {
    /// An object that is known by its name, and not from a listing. Its version is empty.
    #[must_use]
    pub fn unlisted(name: String, bytes: u64) -> Self {
        Self {
            name,
            bytes,
            version: String::new(),
        }
    }
}

/// An error accessing the backup directory or bucket.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{problem}")]
pub struct BucketError {
    /// A description of the error and how to fix it. Never contains secrets.
    pub problem: String,
    /// Whether retrying is unlikely to succeed without operator action. Such errors raise a health warning
    /// immediately.
    pub is_lasting: bool,
}
