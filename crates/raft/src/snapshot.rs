//! The identity of snapshots. A node never sees their data: its caller saves, sends and restores it.

use std::fmt;
use std::sync::Arc;

use crate::members::configuration::Configuration;
use crate::types::{EntryId, Index};

/// The identity of a snapshot (paper §7, figure 12).
///
/// A new group starts from the snapshot at index 0: an empty state machine and the first members.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SnapshotMeta {
    /// The last entry whose effect is in the snapshot. It was committed.
    pub id: EntryId,
    /// The members as of that entry.
    pub configuration: Arc<Configuration>,
}

impl fmt::Display for SnapshotMeta {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}", self.id, self.configuration)
    }
}

/// The part of the log before the snapshot that is kept, where the number of entries does not decide: the caller knows
/// their bytes, the room on its disk, and its older snapshots.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LogBounds {
    /// Entries up to this one go once a snapshot covers them, unless a follower that is being sent one needs them.
    pub delete_through: Index,
    /// Entries after this one stay, unless `delete_through` reaches them.
    pub keep_after: Option<Index>,
}
