//! An applier without a node, which replays the log of a stopped one.

use std::sync::Arc;

use quorate_raft::{Configuration, EntryId, MemberKind, SnapshotMeta};
use quorate_wal::MemDisk;

use super::{Applier, Respond, SnapshotPolicy};
use crate::contract::Machine;
use crate::storage::Snapshots;

impl<M: Machine, A: Respond<M::Answer>> Applier<M, A> {
    /// Takes a machine that has the state after the entry `applied`, and its segments if it needs any. The applier
    /// touches no disk.
    #[must_use]
    #[allow(clippy::missing_panics_doc, reason = "a witness reads nothing")]
    pub fn detached(machine: M, applied: EntryId) -> Self {
        let start = SnapshotMeta {
            id: applied,
            configuration: Arc::new(Configuration::unknown()),
        };
        let snapshots = Snapshots::of(Arc::new(MemDisk::new()));
        // A witness's applier begins at a snapshot without restoring the machine.
        let applier = Self::new_witness(machine, snapshots, &start, SnapshotPolicy::default());
        let mut applier = applier.expect("a witness reads nothing");
        applier.kind = MemberKind::Full;
        applier.storing = applier.machine.embedded_store().map(|_| Default::default());
        applier
    }
}
