//! Loads another cluster's snapshot into a replica, through the log.
//!
//! A snapshot lists its key versions in order of revision, so the replica appends those that it lacks. This serves the
//! first load and any later backlog. If the snapshot is compacted beyond the replica, deletions are missing from that
//! list. To close this *gap*, the replica deletes the keys that the snapshot does not have at its compacted revision, and
//! compacts to that revision.
//!
//! - The replica's [`LoadPosition`] is the only record of progress, so a load can resume with a newer snapshot.
//! - The keyspace is *incomplete* until the first load has finished, inside a gap, and in the middle of a revision. Its
//!   owner must not serve it then: see [`Keyspace::check_complete`](crate::Keyspace::check_complete).
//! - An entry is validated before it changes anything.
//!
//! `plan.rs` makes the entries, and `apply.rs` applies them. The items of this module may change in any release.

mod apply;
mod plan;

use bytes::Bytes;
use prost::{Message, Oneof};

use crate::Revision;
use crate::record::{Position, Record};

pub use plan::{LoadLimits, plan};

/// The reasons why a keyspace is incomplete.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Message)]
pub struct LoadState {
    /// The last revision at which the keyspace was complete.
    #[prost(int64, tag = "1")]
    pub complete_revision: i64,
    /// True until the first load has finished.
    #[prost(bool, tag = "2")]
    pub is_first: bool,
    /// The compacted revision at which the current gap ends.
    #[prost(int64, optional, tag = "3")]
    pub gap_end: Option<i64>,
    /// The next sub-revision, if the keyspace has only a part of its newest revision.
    #[prost(uint32, optional, tag = "4")]
    pub next_sub: Option<u32>,
}

/// A position in the source's history. A replica's position is the first one that it has not loaded.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Message)]
pub struct LoadPosition {
    /// The revision.
    #[prost(int64, tag = "1")]
    pub revision: i64,
    /// The index among the changes of that revision.
    #[prost(uint32, tag = "2")]
    pub sub: u32,
}

/// One step of a load.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct LoadEntry {
    /// The replica's position before the step. The deletions at the end of a gap are not counted.
    #[prost(message, required, tag = "1")]
    pub from: LoadPosition,
    /// The snapshot's compacted revision.
    #[prost(int64, tag = "2")]
    pub compacted: i64,
    /// The change.
    #[prost(oneof = "LoadStep", tags = "3, 4, 5, 6, 7")]
    pub step: Option<LoadStep>,
}

/// The change that a [`LoadEntry`] makes.
#[derive(Clone, PartialEq, Eq, Oneof)]
pub enum LoadStep {
    /// Grants leases, or corrects their TTLs.
    #[prost(message, tag = "3")]
    Grant(Grants),
    /// Appends key versions.
    #[prost(message, tag = "4")]
    Append(Versions),
    /// At the end of a gap, deletes the keys of a range that the snapshot does not have.
    #[prost(message, tag = "5")]
    Retain(LiveKeys),
    /// Ends a gap by compacting to its end.
    #[prost(message, tag = "6")]
    CloseGap(()),
    /// Ends the first load. The users must have been copied before.
    #[prost(message, tag = "7")]
    Finish(()),
}

/// Some of the snapshot's leases.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Grants {
    /// Their IDs.
    #[prost(int64, repeated, tag = "1")]
    pub ids: Vec<i64>,
    /// Their TTLs, in the same order.
    #[prost(int64, repeated, tag = "2")]
    pub ttl_secs: Vec<i64>,
}

/// All versions that the snapshot has between two positions.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Versions {
    /// The versions in order, in the keyspace's record format.
    #[prost(bytes = "bytes", repeated, tag = "1")]
    pub records: Vec<Bytes>,
    /// The replica's position afterwards.
    #[prost(message, required, tag = "2")]
    pub until: LoadPosition,
}

/// All keys of a range that exist at the snapshot's compacted revision.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct LiveKeys {
    /// The key after which the range begins. It is empty for the first range.
    #[prost(bytes = "bytes", tag = "1")]
    pub after: Bytes,
    /// The keys, in order.
    #[prost(bytes = "bytes", repeated, tag = "2")]
    pub keys: Vec<Bytes>,
    /// True if the range has no end. Otherwise it ends with the last of `keys`.
    #[prost(bool, tag = "3")]
    pub is_last: bool,
}

impl LoadPosition {
    /// The position of a replica with this revision and state.
    #[must_use]
    pub fn of(revision: Revision, state: Option<LoadState>) -> LoadPosition {
        match state.and_then(|state| state.next_sub) {
            Some(sub) => Position { main: revision, sub }.into(),
            None => LoadPosition::after(revision),
        }
    }

    fn after(revision: Revision) -> LoadPosition {
        Position::start_of(revision.next()).into()
    }
}

impl From<Position> for LoadPosition {
    fn from(position: Position) -> LoadPosition {
        LoadPosition {
            revision: position.main.0,
            sub: position.sub,
        }
    }
}

impl LoadEntry {
    /// Removes the versions after `last`, for a point-in-time recovery.
    pub fn truncate(&mut self, last: Revision) {
        if let Some(LoadStep::Append(versions)) = &mut self.step
            && versions.until.revision > last.0
        {
            let is_kept = |block: &Bytes| Record::parse(block.clone()).is_none_or(|it| it.revision() <= last);
            versions.records.retain(is_kept);
            versions.until = LoadPosition::after(last);
        }
    }

    /// True if the snapshot may lack deletions at or after `from`. etcd can drop those of the compacted revision itself.
    fn is_in_gap(&self) -> bool {
        self.compacted >= self.from.revision
    }
}

/// The TTL of a placeholder for a lease that has ended at the source, but that the history of a key still names.
/// Clients rarely choose this value.
pub const PLACEHOLDER_TTL_SECS: i64 = 601;
