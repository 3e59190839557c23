//! Chooses whether a snapshot saves the whole state or only the changes since an earlier one
//! (docs/internals/design/storage.md).
//!
//! Either can be saved as a layer: a file that later snapshots share. Only a machine that keeps its data as records in
//! segment files can have layers.

use super::{Applier, Respond};
use crate::contract::Machine;
use crate::storage::RecordStore;

impl<M: Machine, A: Respond<M::Answer>> Applier<M, A> {
    /// Freezes a view of the machine's state for the next snapshot, and plans its layers.
    pub(super) fn begin_view(&mut self) -> M::Snapshot {
        let layered = self
            .records
            .clone()
            .and_then(|records| Some((self.layer_mark(&records)?, records)));
        let Some((mark, records)) = layered else {
            return self.machine.begin_snapshot();
        };
        let kept = records.layers.lock().worth_keeping().to_vec();
        let changes = kept.last().and_then(|last| self.machine.begin_changes(last.mark));
        let kept = if changes.is_some() { &kept[..] } else { &[] };
        records.layers.lock().plan(kept, mark);
        changes.unwrap_or_else(|| self.machine.begin_snapshot())
    }

    /// The least bytes of log between two snapshots: four times as many as the next one is expected to write.
    pub(super) fn least_log_bytes(&self, records: &RecordStore) -> u64 {
        let all = records.snapshot_bytes();
        if self.layer_mark(records).is_none() {
            return all * LOG_PER_SNAPSHOT;
        }
        let layers = records.layers.lock();
        // Each snapshot writes its list of segments again. Before the first layer, `all` is mostly the state. That goes
        // into a layer which later snapshots share, so its size must not delay this one.
        let list = if layers.bytes() > 0 {
            all.saturating_sub(layers.bytes())
        } else {
            0
        };
        self.policy
            .every_bytes
            .max((list + layers.usual_bytes) * LOG_PER_SNAPSHOT)
    }

    /// The [`Machine::change_mark`] of the present state, if the next snapshot is to have layers. A small snapshot has
    /// no layers, so older releases can open it.
    fn layer_mark(&self, records: &RecordStore) -> Option<u64> {
        let is_large = records.snapshot_bytes() * LOG_PER_SNAPSHOT > self.policy.every_bytes;
        self.machine
            .change_mark()
            .filter(|_| is_large && records.layers.lock().are_allowed())
    }
}

const LOG_PER_SNAPSHOT: u64 = 4;
