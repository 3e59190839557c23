//! Downloads backup objects in batches, verifies them, and reports progress.
//!
//! A log has many small objects, and fetching them one at a time would cost a round trip each.
//!
//! Invariants:
//!
//! - Results are returned in the requested order, one per object, even if an object is missing or corrupt. Callers
//!   iterate over their own listing in step, so skipping a result would attribute contents to the wrong object.
//! - A decoder sees contents only after their checksum has been verified.
//! - At most one batch is buffered, so a backup can be larger than memory.

use std::collections::VecDeque;
use std::ops::ControlFlow;

use bytes::Bytes;

use super::Archive;
use crate::bucket::Object;
use crate::error::{ArchiveError, Damage, DamageKind};

/// The download progress of a restore or backup verification.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Progress {
    /// The number of bytes read so far.
    pub done: u64,
    /// The estimated total number of bytes to read. Never less than `done`.
    pub total: u64,
}

/// A progress callback for a long-running operation. Return [`ControlFlow::Break`] to cancel the operation.
pub type Watch<'a> = dyn FnMut(Progress) -> ControlFlow<()> + 'a;

impl Archive {
    /// Prepares to read these objects in order. Nothing is fetched until the first result is requested.
    pub(crate) fn reading<'a>(&self, objects: impl IntoIterator<Item = &'a Object>) -> Reading<'_> {
        Reading {
            archive: self,
            waiting: objects.into_iter().cloned().collect(),
            fetched: VecDeque::new(),
        }
    }
}

/// A sequence of objects that is being downloaded.
pub(crate) struct Reading<'a> {
    archive: &'a Archive,
    /// The objects that have not been requested yet.
    waiting: VecDeque<Object>,
    /// The rest of the current batch, not yet verified. `None` means that the object does not exist.
    fetched: VecDeque<(Object, Option<Bytes>)>,
}

impl Reading<'_> {
    /// Verifies and decodes the next object. An unreadable object is consumed too, so the caller can continue after it.
    /// After [`ArchiveError::Bucket`] the caller must stop, because the whole batch has been discarded.
    ///
    /// # Panics
    /// If all objects have been consumed.
    pub(crate) fn next_as<T>(&mut self, decode: impl FnOnce(Bytes) -> Option<T>) -> Result<T, ArchiveError> {
        if self.fetched.is_empty() {
            self.fetch_batch()?;
        }
        let (object, sealed) = self
            .fetched
            .pop_front()
            .expect("a bucket returns one result per object");

        // A listed object can be deleted before it is read, for example by expiry.
        let sealed = sealed.ok_or_else(|| Damage::missing(&object.name))?;
        let contents = self.archive.keys.open(&object.name, &sealed)?;
        // Decoding can allocate, so release the stored copy first.
        drop(sealed);
        decode(contents).ok_or_else(|| Damage::new(&object.name, DamageKind::Undecodable).into())
    }

    fn fetch_batch(&mut self) -> Result<(), ArchiveError> {
        assert!(!self.waiting.is_empty(), "read more objects than were requested");

        let count = batch_len(&self.waiting);
        let objects = Vec::from_iter(self.waiting.drain(..count));
        // Every `Bucket` returns one result per object, in order, and reports a failed request as an error.
        let results = self.archive.bucket.read(&objects)?;
        self.fetched.extend(objects.into_iter().zip(results));
        Ok(())
    }
}

/// The number of objects from the front of `waiting` to fetch together.
fn batch_len(waiting: &VecDeque<Object>) -> usize {
    let mut count = 0;
    let mut bytes = 0_u64;
    for object in waiting.iter().take(MAX_BATCH_OBJECTS) {
        bytes = bytes.saturating_add(object.bytes);
        if bytes > MAX_BATCH_BYTES {
            break;
        }
        count += 1;
    }

    // An object above the byte limit is fetched alone. Otherwise it could never be read.
    count.max(1)
}

/// Counts the bytes that an operation has read, and reports them to its [`Watch`].
pub(crate) struct ProgressMeter<'a, 'b> {
    progress: Progress,
    watch: &'a mut Watch<'b>,
}

impl<'a, 'b> ProgressMeter<'a, 'b> {
    pub(crate) fn new(total: u64, watch: &'a mut Watch<'b>) -> Self {
        let progress = Progress { done: 0, total };
        Self { progress, watch }
    }

    /// Adds an object to the progress. Returns [`ArchiveError::Stopped`] if the callback cancels the operation.
    pub(crate) fn count(&mut self, object: &Object) -> Result<(), ArchiveError> {
        self.progress.done = self.progress.done.saturating_add(object.bytes);
        // The total is an estimate, and progress must not exceed 100%.
        self.progress.total = self.progress.total.max(self.progress.done);
        (self.watch)(self.progress)
            .continue_value()
            .ok_or(ArchiveError::Stopped)
    }
}

/// The total size of `objects`. It saturates, because sizes come from the bucket and must not cause an overflow.
pub(crate) fn bytes_of<'a>(objects: impl IntoIterator<Item = &'a Object>) -> u64 {
    objects
        .into_iter()
        .fold(0, |sum, object| sum.saturating_add(object.bytes))
}

/// Hides most of the latency of small objects, while limiting concurrent requests and reads past a restore target.
const MAX_BATCH_OBJECTS: usize = 32;
/// Limits the memory of a batch. Large objects are limited by bandwidth, and gain little from batching.
const MAX_BATCH_BYTES: u64 = 16 << 20;
