//! Snapshot metadata and log retention bounds.
//!
//! A node handles only snapshot metadata. The caller saves, transfers and restores the snapshot data.

use std::fmt;
use std::sync::Arc;

use crate::members::configuration::Configuration;
use crate::types::{EntryId, Index};

/// The metadata that identifies a snapshot (paper §7, figure 12).
///
/// A new Raft group is bootstrapped from a snapshot at index 0, which represents an empty state machine and
/// the initial membership.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SnapshotMeta {
    /// The ID of the last entry included in the snapshot. This entry is always committed.
    pub id: EntryId,
    /// The membership configuration as of the last included entry.
    pub configuration: Arc<Configuration>,
}

impl fmt::Display for SnapshotMeta {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}", self.id, self.configuration)
    }
}

/// Log compaction bounds that override [`crate::Limits::retained_entries`].
///
/// The caller can use these bounds to base log retention on entry sizes, free disk space or older snapshots.
/// Set them with [`crate::Node::bound_log`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LogBounds {
    /// Entries up to and including this index are compacted as soon as a snapshot covers them, unless a
    /// follower needs them to catch up after an ongoing snapshot transfer.
    pub delete_through: Index,
    /// Entries after this index are retained. If the two bounds conflict, `delete_through` takes precedence.
    pub keep_after: Option<Index>,
}
