//! The calls that an archive needs of a folder or a bucket.

use bytes::Bytes;

/// A place for named objects. Names are relative, with `/` between folders. Every call ends within a bounded time.
pub trait Bucket: Send + Sync {
    /// Stores an object durably, unless one has this name.
    ///
    /// # Errors
    /// If the outcome is unknown: the object may exist then, or may appear later.
    fn create(&self, name: &str, bytes: Bytes) -> Result<Creation, BucketError>;

    /// Reads objects, possibly several at once. A missing one is `None`.
    ///
    /// # Errors
    /// If any of them cannot be fetched.
    fn read(&self, objects: &[Object]) -> Result<Vec<Option<Bytes>>, BucketError>;

    /// The contents of a folder, in any order. `""` is the root, and a folder that does not exist is empty.
    ///
    /// # Errors
    /// If the list cannot be fetched, or the bucket itself does not exist.
    fn list(&self, folder: &str) -> Result<Listing, BucketError>;

    /// Deletes objects, in any order. A missing one is no error.
    ///
    /// # Errors
    /// If some of them may still exist.
    fn delete(&self, names: &[String]) -> Result<(), BucketError>;

    /// True for a file system. An empty root may be a mount point there, and so proves nothing.
    fn is_file_system(&self) -> bool;

    /// Creates a folder in the root. A file system creates no object in one that is missing, so that nothing is
    /// written beneath a mount that has gone.
    ///
    /// # Errors
    /// If it may not exist.
    fn create_folder(&self, name: &str) -> Result<(), BucketError>;

    /// True if [`Self::create`] replaces objects, as some imitations of S3 do. It tries that with a name of the caller's own.
    ///
    /// # Errors
    /// If that is still unknown.
    fn overwrites(&self, name: &str) -> Result<bool, BucketError> {
        self.create(name, Bytes::from_static(b"1"))?;
        let second = self.create(name, Bytes::from_static(b"2"))?;
        // If the object stays, it does no harm.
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

/// The contents of a folder.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Listing {
    /// The whole names of its folders, without a `/` at the end.
    pub folders: Vec<String>,
    /// Its objects.
    pub objects: Vec<Object>,
}

/// An object in a listing.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Object {
    /// Its whole name.
    pub name: String,
    /// Its size.
    pub bytes: u64,
    /// An opaque value that changes when the object is rewritten, such as its entity tag.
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
