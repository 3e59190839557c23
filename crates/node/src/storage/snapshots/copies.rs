//! Tracks whether a snapshot with a full copy of the [store](crate::embedded_store) is needed. Trying to send a
//! snapshot without a copy sets the flag, and the applier then makes one with a copy.

use quorate_raft::EntryId;

use super::{Outgoing, SnapshotFile, Snapshots, StorageError};
use crate::embedded_store::copy::WITHOUT_COPY;

impl Snapshots {
    pub(super) fn require_copy(&self, id: EntryId, outgoing: Outgoing) -> Result<Outgoing, StorageError> {
        if !self.has_store() {
            return Ok(outgoing);
        }
        let lacks_copy = lacks_copy(&outgoing.reader);
        if self.ids()?.last() == Some(&id) {
            self.shared.in_use.lock().wants_copy = lacks_copy;
        }
        if lacks_copy {
            return Err(StorageError::NoCopy { id });
        }
        Ok(outgoing)
    }

    /// True if the snapshot only records that the store has synced.
    pub(crate) fn lacks_copy(&self, id: EntryId) -> bool {
        self.has_store() && self.file(id).is_ok_and(|file| lacks_copy(&file))
    }

    pub(crate) fn is_copy_wanted(&self) -> bool {
        self.shared.in_use.lock().wants_copy
    }

    /// Withdraws the request for a copy, until somebody tries to send a snapshot again.
    pub(crate) fn forget_demand(&self) {
        self.shared.in_use.lock().wants_copy = false;
    }

    pub(crate) fn note_store(&self) {
        self.shared.in_use.lock().has_store = true;
    }

    pub(crate) fn is_sending(&self, id: EntryId) -> bool {
        self.shared.in_use.lock().sending.contains_key(&id)
    }

    fn has_store(&self) -> bool {
        self.shared.in_use.lock().has_store
    }
}

fn lacks_copy(file: &SnapshotFile) -> bool {
    file.chunks() == 1 && file.chunk(0).is_ok_and(|chunk| chunk == WITHOUT_COPY)
}
