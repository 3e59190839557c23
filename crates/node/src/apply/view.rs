//! The view of the state at one index, of which a snapshot is made: when one is due, and how it is read.
//!
//! It is read chunk by chunk between batches, so that commands wait for one chunk at a time. With
//! [`Typed`](crate::application::Typed) they wait for the whole state, which is encoded at once.

use std::sync::Arc;

use bytes::Bytes;
use quorate_raft::{Index, MemberKind, SnapshotMeta};

use super::storing::{NO_ROOM, ROOM_LEFT};
use super::{Applier, Respond};
use crate::contract::{Machine, SnapshotError};
use crate::embedded_store::Copying;
use crate::tuning::CHUNK_BYTES;

/// Controls how often a node takes a snapshot.
///
/// A node takes a snapshot when the log entries since the previous snapshot reach either threshold and their total
/// size is at least half the size of that snapshot. The size condition prevents a large state from being rewritten
/// after only a few entries: over time, snapshots write at most three times as many bytes as the log.
///
/// If the state machine uses segment files, its snapshots contain only an index, and the entries must total four
/// times the snapshot size. If that amount exceeds [`Self::every_bytes`], a state machine that supports [incremental
/// snapshots](Machine::begin_changes) saves one after every `every_bytes` bytes of entries instead.
#[derive(Clone, Copy, Debug)]
pub struct SnapshotPolicy {
    /// The threshold for the number of entries since the previous snapshot. Defaults to 100,000.
    pub every_entries: u64,
    /// The threshold for the total size of the entries since the previous snapshot, in bytes. Defaults to 64 MiB.
    pub every_bytes: u64,
}

impl Default for SnapshotPolicy {
    fn default() -> Self {
        Self {
            every_entries: 100_000,
            every_bytes: 64 << 20,
        }
    }
}

/// The state of the snapshot being made.
#[derive(derive_more::Debug)]
pub(super) enum View<M: Machine> {
    None,
    /// A witness's snapshot, which has no chunks.
    Empty,
    /// The chunks are being read.
    #[debug("Open")]
    Open(M::Snapshot),
    /// The same for a machine with a store.
    #[debug("Copying")]
    Copying(Copying),
    /// All chunks were read, and are being written or discarded.
    Read,
}

#[derive(Debug, Default)]
pub(super) struct Since {
    pub(super) entries: u64,
    pub(super) bytes: u64,
}

/// The counters to return to if a snapshot is put off.
#[derive(Debug)]
pub(super) struct Before {
    since: Since,
    snapshot_bytes: u64,
}

impl<M: Machine, A: Respond<M::Answer>> Applier<M, A> {
    /// True if enough was applied since the last snapshot that another one should be begun, or if one was put off.
    ///
    /// Stays true until one is begun: the need is not forgotten if it arises while another snapshot is being made.
    #[must_use]
    pub fn snapshot_due(&self) -> bool {
        let SnapshotPolicy {
            every_entries,
            every_bytes,
        } = self.policy;
        let (spacing, least) = match &self.records {
            Some(records) => (records.spacing(), self.least_log_bytes(records)),
            None => (1, self.snapshot_bytes / 2),
        };
        let entries = self.since.entries / spacing;
        let bytes = self.since.bytes / spacing;
        let reached = entries >= every_entries || bytes >= every_bytes;
        self.is_owed || (reached && bytes >= least)
    }

    /// Makes a snapshot due even if nothing was applied, unless one is being made. See
    /// [`release_garbage`](crate::storage::Snapshots::release_garbage).
    pub fn request_snapshot(&mut self) {
        self.is_owed |= matches!(self.view, View::None);
    }

    /// Freezes a view of the state. Returns `None` if a snapshot is being made already, if there is nothing new, or if
    /// the members are not known yet: every snapshot names them.
    pub fn begin_snapshot(&mut self) -> Option<SnapshotMeta> {
        if self.since.entries == 0 && !self.is_owed {
            return None;
        }
        self.begin_snapshot_again()
    }

    /// As [`Self::begin_snapshot`], even if nothing was applied since the last one. Used when the file of the last
    /// one is damaged. A snapshot that must [wait for its turn](Self::awaits_turn) stays due.
    pub fn begin_snapshot_again(&mut self) -> Option<SnapshotMeta> {
        // Members take turns at snapshots, but a copy of the store must not wait: the turn may belong to the member
        // that needs the copy, which would learn that only after receiving it.
        let needs_turn = self.can_snapshot() && !self.is_copy_due();
        if needs_turn && self.machine.supervisor().is_some_and(|it| !it.may_snapshot()) {
            self.is_owed = true;
            return None;
        }
        self.begin_snapshot_now()
    }

    fn can_snapshot(&self) -> bool {
        let is_idle = matches!(self.view, View::None) && self.applied.index > Index::ZERO;
        // The core accepts no snapshot beyond the last entry that it has handed over.
        is_idle
            && !self.configuration.is_unknown()
            && self.given >= self.applied.index
            && !self.has_unfetched_copy()
    }

    pub(super) fn begin_snapshot_now(&mut self) -> Option<SnapshotMeta> {
        if !self.can_snapshot() {
            return None;
        }
        self.view = match self.kind {
            MemberKind::Full if self.storing.is_some() => View::Copying(self.begin_copying()?),
            MemberKind::Full => View::Open(self.begin_view()),
            MemberKind::Witness => View::Empty,
        };
        if let Some(records) = &self.records
            && records.cut(self.applied).is_err()
        {
            // The engine has stopped, and its next step stops the node.
            self.close_view(View::None);
            return None;
        }
        self.before = Some(Before {
            since: std::mem::take(&mut self.since),
            snapshot_bytes: std::mem::take(&mut self.snapshot_bytes),
        });
        self.is_owed = false;
        self.retry = None;
        Some(SnapshotMeta {
            id: self.applied,
            configuration: Arc::clone(&self.configuration),
        })
    }

    /// Returns the next chunk of the view, of about `max_bytes` bytes at most, or `None` at its end.
    ///
    /// # Errors
    /// If the machine cannot encode its state, or was restored from a received snapshot since the view was fixed.
    /// This snapshot has no further chunks.
    pub fn snapshot_chunk(&mut self, max_bytes: usize) -> Result<Option<Bytes>, SnapshotError> {
        let is_short = || self.snapshots.free().is_ok_and(|free| free < ROOM_LEFT);
        let chunk = match &mut self.view {
            View::Empty => Ok(None),
            View::Open(view) => self.machine.snapshot_chunk(view, max_bytes),
            View::Copying(_) if self.snapshot_bytes >= CHUNK_BYTES as u64 && is_short() => {
                Err(SnapshotError(NO_ROOM.to_owned()))
            }
            View::Copying(chunks) => chunks
                .next()
                .transpose()
                .map_err(|error| SnapshotError(error.to_string())),
            View::None | View::Read => {
                return Err(SnapshotError(
                    "superseded by a snapshot received from another member".to_owned(),
                ));
            }
        };
        if let Ok(Some(chunk)) = &chunk {
            self.snapshot_bytes += chunk.len() as u64;
        }
        if chunk.is_err() {
            self.put_copy_off();
        }
        // The machine need not keep the view until the file is durable.
        if !matches!(chunk, Ok(Some(_))) {
            self.close_view(View::Read);
        }
        chunk
    }

    /// Ends the present snapshot, which is durable or was given up. Another one may be begun.
    pub fn snapshot_ended(&mut self) {
        self.close_view(View::None);
    }

    /// Undoes the beginning of the present snapshot, for which there is no room at the moment: a snapshot is due
    /// again. The owner decides when to retry.
    pub fn snapshot_put_off(&mut self) {
        self.close_view(View::None);
        // Without earlier counters, a received snapshot has replaced the state: there is nothing to restore.
        if let Some(before) = self.before.take() {
            // Added, because entries were applied in the meantime.
            self.since.entries += before.since.entries;
            self.since.bytes += before.since.bytes;
            self.snapshot_bytes = before.snapshot_bytes;
            self.is_owed = true;
        }
    }

    pub(super) fn close_view(&mut self, next: View<M>) {
        if let (View::None, Some(records)) = (&next, &self.records) {
            records.end_cut();
        }
        if let View::Open(view) = std::mem::replace(&mut self.view, next) {
            self.machine.end_snapshot(view);
        }
    }
}
