//! Replaces the machine's state with that of a snapshot.

use std::io;
use std::sync::Arc;

use bytes::Bytes;
use quorate_raft::{EntryId, MemberKind, SnapshotMeta};

use super::view::{Since, View};
use super::{Applier, ApplyFailure, Respond};
use crate::contract::{Machine, RestoreError};

impl<M: Machine, A: Respond<M::Answer>> Applier<M, A> {
    pub(super) fn restore(&mut self, meta: &SnapshotMeta) -> Result<(), ApplyFailure> {
        let id = meta.id;
        assert!(
            id.index >= self.applied.index,
            "snapshot {id} is older than the state at {}: the core must not go back",
            self.applied
        );
        if !matches!(self.view, View::None) {
            // Not `None`: the file of the interrupted snapshot is still open, and there may be only one.
            self.close_view(View::Read);
        }
        self.is_owed = false;
        self.retry = None;
        self.applied = match self.kind {
            MemberKind::Full if self.storing.is_some() => self.resume_store(meta)?,
            MemberKind::Full => self.restore_machine(meta).map(|()| id)?,
            MemberKind::Witness => id,
        };
        self.configuration = Arc::clone(&meta.configuration);
        self.since = Since::default();
        self.before = None;
        Ok(())
    }

    fn restore_machine(&mut self, meta: &SnapshotMeta) -> Result<(), ApplyFailure> {
        let id = meta.id;
        let snapshot = self.snapshots.restore(meta)?;
        if let Some(segments) = snapshot.segments {
            self.machine.attach(segments);
            // Until a snapshot lists the segments, each start has to append all records again.
            self.is_owed = !snapshot.is_listed;
        }
        let mut bytes = 0;
        let count = |chunk: &io::Result<Bytes>| bytes += chunk.as_ref().map_or(0, |chunk| chunk.len() as u64);
        let restored = self.machine.restore(&mut snapshot.chunks.inspect(count));
        self.snapshot_bytes = bytes;
        restored.map_err(|error| self.not_restored(id, error))
    }

    pub(super) fn not_restored(&mut self, id: EntryId, error: RestoreError) -> ApplyFailure {
        match error {
            // The checksums of the file were right, so the user's types are at fault.
            RestoreError::Invalid(_) if self.machine.supervisor().is_some() => {
                ApplyFailure::Refused(format!("snapshot {id}: {error}"))
            }
            RestoreError::Invalid(_) | RestoreError::Read(_) => ApplyFailure::Restore { id, error },
        }
    }
}
