//! One batch of history, cut into parts that several threads can read at the same time.

use crate::record::Position;
use crate::store::Store;
use crate::{Error, HistoryBatch, HistoryLimits, KeyRanges, Reader, Revision};

/// Some whole revisions of the history.
#[derive(Debug)]
pub struct HistoryPart {
    /// It ends with the last revision of the part.
    store: Store,
    from: Revision,
}

impl Reader {
    /// Cuts the history from a revision on into 1 to `most` parts. Together they fill about one batch, if their records
    /// are of the usual size and all are wanted. No file is read.
    #[must_use]
    pub fn history_parts(&self, mut from: Revision, limits: &HistoryLimits, most: usize) -> Vec<HistoryPart> {
        let (size, mut parts) = (self.store.size(), Vec::new());
        let records = (limits.bytes / (size.total_bytes / size.versions.max(1)).max(1)).min(limits.revisions);
        let stored_bytes = records * self.store.log.mean_stored_bytes() / most.max(1);
        loop {
            let end = self
                .store
                .log
                .position_after(Position::start_of(from), stored_bytes);
            let through = end
                .map_or(Revision::NEWEST, |end| end.prev().main)
                .min(self.revision());
            let mut store = self.store.clone();
            store.advance_to(through);
            parts.push(HistoryPart { store, from });
            if through == self.revision() || parts.len() >= most {
                return parts;
            }
            from = through.next();
        }
    }
}

impl HistoryPart {
    /// As [`Reader::history`], for this part.
    ///
    /// # Errors
    /// As [`Reader::history`].
    pub fn read(&self, keys: &KeyRanges, limits: &HistoryLimits) -> Result<HistoryBatch, Error> {
        self.store.history(keys, self.from, limits)
    }

    /// Appends the batch of this part to that of the parts before it, unless a limit has ended that one early.
    pub fn append(&self, mut own: HistoryBatch, before: &mut HistoryBatch) {
        if before.through.next() == self.from {
            before.changes.append(&mut own.changes);
            before.through = own.through;
        }
    }
}
