//! Downloads objects and reports progress.

use std::collections::VecDeque;
use std::ops::ControlFlow;

use bytes::Bytes;

use super::Archive;
use crate::bucket::Object;
use crate::error::{ArchiveError, Damage};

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
    /// Begins to read these objects, in this order.
    pub(crate) fn reading<'a>(&self, objects: impl IntoIterator<Item = &'a Object>) -> Reading<'_> {
        Reading {
            archive: self,
            waiting: objects.into_iter().cloned().collect(),
            fetched: VecDeque::new(),
        }
    }
}

/// Objects that are being read. Several are fetched at once, because each request takes a round trip.
pub(crate) struct Reading<'a> {
    archive: &'a Archive,
    waiting: VecDeque<Object>,
    fetched: VecDeque<(Object, Option<Bytes>)>,
}

impl Reading<'_> {
    /// Decodes the next object. A damaged object is consumed too, so the next call reads the one after it.
    ///
    /// # Panics
    /// If all objects were taken.
    pub(crate) fn next_as<T>(&mut self, decode: impl FnOnce(Bytes) -> Option<T>) -> Result<T, ArchiveError> {
        if self.fetched.is_empty() {
            let mut bytes = 0_u64;
            let fitting = self.waiting.iter().take(MAX_BATCH_OBJECTS).take_while(|object| {
                bytes = bytes.saturating_add(object.bytes);
                bytes <= MAX_BATCH_BYTES
            });
            let count = fitting.count().max(1);
            let objects = Vec::from_iter(self.waiting.drain(..count));
            let read = self.archive.bucket.read(&objects)?;
            self.fetched.extend(objects.into_iter().zip(read));
        }
        let (Object { name, .. }, bytes) = self.fetched.pop_front().expect("the caller counts the objects");
        let contents = self
            .archive
            .keys
            .open(&name, &bytes.ok_or_else(|| Damage::missing(&name))?)?;
        Ok(decode(contents).ok_or_else(|| Damage::new(&name, "cannot be decoded"))?)
    }
}

/// Counts the bytes of a long call for its [`Watch`].
pub(crate) struct ProgressMeter<'a, 'b> {
    progress: Progress,
    watch: &'a mut Watch<'b>,
}

impl<'a, 'b> ProgressMeter<'a, 'b> {
    pub(crate) fn new(total: u64, watch: &'a mut Watch<'b>) -> Self {
        let progress = Progress { done: 0, total };
        Self { progress, watch }
    }

    pub(crate) fn count(&mut self, object: &Object) -> Result<(), ArchiveError> {
        self.progress.done = self.progress.done.saturating_add(object.bytes);
        self.progress.total = self.progress.total.max(self.progress.done);
        (self.watch)(self.progress)
            .continue_value()
            .ok_or(ArchiveError::Stopped)
    }
}

pub(crate) fn bytes_of<'a>(objects: impl IntoIterator<Item = &'a Object>) -> u64 {
    objects
        .into_iter()
        .fold(0, |sum, object| sum.saturating_add(object.bytes))
}

const MAX_BATCH_OBJECTS: usize = 32;
const MAX_BATCH_BYTES: u64 = 16 << 20;
