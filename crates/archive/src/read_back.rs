//! Reads a *base* (a full backup) from the bucket to confirm that its objects are intact.
//!
//! A base consists of numbered *parts* and an *end object*, which holds its metadata and marks it as finished. A
//! listing does not reveal corruption, so a base is read before it is marked as finished, and again before older bases
//! are deleted in reliance on it.
//!
//! Invariants:
//!
//! - A step reads at most one object, so a large base does not block the other work on the same thread.
//! - A part counts only after it has passed its checksum and been decoded. A failed step can therefore be retried
//!   without skipping that part.
//!
//! Only listed objects are read. The caller must check that the listing lacks no part.

use prost::Message as _;

use crate::archive::{Archive, Base};
use crate::error::ArchiveError;
use crate::objects::Part;

/// A base that is being read.
pub(crate) struct ReadBack {
    base: Base,
    parts_read: usize,
}

/// The outcome of a step.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ReadStep {
    More,
    AllIntact,
}

impl ReadBack {
    pub(crate) fn new(base: Base) -> Self {
        Self { base, parts_read: 0 }
    }

    pub(crate) fn base(&self) -> &Base {
        &self.base
    }

    /// Reads the next object. Fails with [`ArchiveError::Damaged`] if it is corrupt or missing. Other errors, such as a
    /// failed request or a wrong encryption key, say nothing about the object.
    pub(crate) fn step(&mut self, archive: &Archive) -> Result<ReadStep, ArchiveError> {
        if let Some(part) = self.base.parts().nth(self.parts_read) {
            archive
                .reading([part])
                .next_as(|bytes| Part::decode(bytes).ok())?;
            self.parts_read += 1;
            return Ok(ReadStep::More);
        }

        // A restore also needs the metadata, but a base that is still being uploaded has none yet. `base_end` reads the
        // end object and fails if it is absent, so calling it then would fail every upload.
        if self.base.is_finished() {
            archive.base_end(&self.base)?;
        }
        Ok(ReadStep::AllIntact)
    }
}
