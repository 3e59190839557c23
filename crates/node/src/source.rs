//! Describes a copy of a cluster's data, so that it can be compared with other copies.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::path::PathBuf;
use std::time::Duration;

use quorate_raft::{Configuration, EntryId, Index, MemberKind, NodeId, Term};

use crate::codec::frame::ClusterId;
use crate::roster::address_of;
use crate::storage::SET_ASIDE;
use crate::storage::ancestry::Ancestry;

/// A location in a member's data directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Slot {
    /// The data directory itself.
    Current,
    /// The subdirectory of `set-aside` with this number.
    SetAside(u32),
}

/// One copy of a cluster's data.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Data {
    /// The position in the cluster's history. `None` if unknown, as in a snapshot file from etcd.
    pub log: Option<LogSummary>,
    /// How its cluster was created.
    pub ancestry: Ancestry,
    /// What the copy can be used for.
    pub condition: Condition,
    /// The ID of the member that wrote a data directory, and the last configuration in its log.
    pub membership: Option<(NodeId, Configuration)>,
    /// True if the copy has committed entries that a leader of its cluster lacked.
    pub is_disputed: bool,
    /// The latest revision, if it is known without replaying the log.
    pub revision: Option<u64>,
    /// An estimate of the free space that a member needs to build a cluster from this copy.
    pub required_bytes: u64,
    /// For a continuous backup, the time that its last upload records, since the Unix epoch.
    pub current_at: Option<Duration>,
    /// For a continuous backup, its last upload. That may be beyond the last entry that can be restored.
    pub upload: Option<Upload>,
    /// True if a recovery has replaced the copy's cluster, which therefore never runs again.
    pub is_replaced: bool,
}

/// The last upload to a lineage of a continuous backup.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Upload {
    /// The cluster that made it.
    pub cluster: ClusterId,
    /// The last entry in the lineage.
    pub last: Index,
    /// The peer addresses of the cluster's voters.
    pub addresses: BTreeSet<String>,
}

/// What a copy can be used for.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum Condition {
    /// No problem is known.
    #[default]
    Intact,
    /// It can be read, but its member ID must not run again, for example because it was restored from an old copy.
    Retired,
    /// It cannot be read completely.
    Corrupt,
}

/// The extent of a Raft log.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LogSummary {
    /// The cluster that wrote it.
    pub cluster: ClusterId,
    /// The last entry.
    pub last: EntryId,
    /// The highest index that is known to be committed.
    pub committed: Index,
    /// The first retained entry of each of the latest terms, in ascending order. Earlier terms may be omitted.
    pub term_starts: Vec<EntryId>,
}

/// A copy of a cluster's data, and where it is.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Source {
    /// Where it is.
    pub id: SourceId,
    /// What it contains.
    pub data: Data,
}

/// Names a source.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum SourceId {
    /// Data in the directory of the member with this name.
    Member(String, Slot),
    /// The latest state of the continuous backup lineage with this number. `None` stands for the whole backup.
    Backup(Option<u64>),
    /// The snapshot file or data directory at this path on the local machine.
    Path(String),
}

impl Slot {
    /// Returns the path of the slot, relative to the data directory.
    #[must_use]
    pub fn path(self) -> PathBuf {
        match self {
            Self::Current => PathBuf::new(),
            Self::SetAside(number) => format!("{SET_ASIDE}/{number}").into(),
        }
    }
}

impl Data {
    /// Returns the cluster that the copy belongs to, if known.
    #[must_use]
    pub fn cluster(&self) -> Option<ClusterId> {
        self.log.as_ref().map(|log| log.cluster)
    }

    /// Returns the last log entry, if known.
    #[must_use]
    pub fn last(&self) -> Option<EntryId> {
        self.log.as_ref().map(|log| log.last)
    }

    /// True if the copy is a witness's log, which has no commands.
    #[must_use]
    pub fn is_witness(&self) -> bool {
        self.membership
            .as_ref()
            .is_some_and(|(node, members)| members.kind(*node) == MemberKind::Witness)
    }

    /// Returns the peer addresses of the voters that the copy has last recorded.
    pub(crate) fn voter_addresses(&self) -> impl Iterator<Item = String> {
        let uploaded = self
            .upload
            .iter()
            .flat_map(|upload| upload.addresses.iter().cloned());
        let stored = self.membership.iter().flat_map(|(_, members)| {
            members
                .voters()
                .iter()
                .filter_map(|node| address_of(members, *node))
        });
        uploaded.chain(stored)
    }

    /// True if a cluster can be built from the copy.
    #[must_use]
    pub fn is_restorable(&self) -> bool {
        self.condition != Condition::Corrupt && !self.is_witness() && !self.is_empty()
    }

    /// True for the directory of a member that has never received an entry.
    pub(crate) fn is_empty(&self) -> bool {
        self.condition != Condition::Corrupt && self.last().is_some_and(|last| last.index == Index::ZERO)
    }

    /// True if the cluster with `ancestry` has all entries of this copy, or an operator has agreed to lose them.
    pub(crate) fn is_accounted_for_by(&self, ancestry: &Ancestry) -> bool {
        self.log.as_ref().is_some_and(|log| {
            // A corrupt log may have lost its end, and a disputed one differs from its cluster's at the same positions.
            let is_comparable = log.committed <= log.last.index && !self.is_disputed;
            is_comparable && ancestry.accounts_for(log.cluster, log.last)
        })
    }

    /// True if the copy can be restored and has lost its cluster ID, but cannot belong to the cluster with `ancestry`.
    pub(crate) fn is_unidentified_outsider(&self, ancestry: &Ancestry) -> bool {
        self.log.is_none() && self.is_restorable() && self.ancestry != *ancestry
    }

    /// Returns a revision that the copy has reached.
    pub(crate) fn known_revision(&self) -> u64 {
        self.revision.unwrap_or(self.ancestry.first_revision)
    }
}

/// Returns a member's copies of the last cluster from which it has received entries. Its latest writes can be in any of
/// them, because it sets its data aside before a new member ID has caught up.
pub(crate) fn latest_copies(all: &BTreeMap<Slot, Data>) -> impl Iterator<Item = (&Slot, &Data)> {
    let mut newest_first = all.get(&Slot::Current).into_iter().chain(all.values().rev());
    let cluster = newest_first.find(|data| !data.is_empty()).map(Data::cluster);
    all.iter()
        .filter(move |(_, data)| Some(data.cluster()) == cluster)
}

impl LogSummary {
    /// Returns the term of the entry at `index`, if the summary covers it.
    fn term_at(&self, index: Index) -> Option<Term> {
        if index > self.last.index {
            return None;
        }
        let mut known = self.term_starts.iter().chain([&self.last]);
        known.rfind(|start| start.index <= index).map(|start| start.term)
    }

    /// True if both logs are known to have different entries at `index`. By the Log Matching property (paper §5.3),
    /// equal terms at one index imply equal entries at all earlier ones.
    pub(crate) fn conflicts_at(&self, other: &Self, index: Index) -> bool {
        let is_later = |one: &Self, other: &Self| {
            one.term_at(index)
                .zip(other.highest_term_at(index))
                .is_some_and(|(term, limit)| term > limit)
        };
        is_later(self, other) || is_later(other, self)
    }

    /// Terms never decrease along a log, so the first entry of the summary limits those that it omits.
    fn highest_term_at(&self, index: Index) -> Option<Term> {
        let first = self.term_starts.first().unwrap_or(&self.last);
        if index < first.index {
            Some(first.term)
        } else {
            self.term_at(index)
        }
    }

    /// Returns the highest index up to which this log has entries that `other` knows to be committed.
    pub(crate) fn committed_according_to(&self, other: &Self) -> Index {
        // A running node reports too few terms for a comparison, so Raft's election rule stands in for it.
        if self.last >= other.last && self.covers(other, other.committed) {
            return other.committed;
        }
        // A common prefix can end only where one of the logs ends or changes its term.
        let limit = other.committed.min(self.last.index);
        let starts = self.term_starts.iter().chain(&other.term_starts);
        let ends = starts.map(|start| Index(start.index.0.saturating_sub(1)).min(limit));
        let is_shared = |index: &Index| {
            self.term_at(*index)
                .is_some_and(|term| other.term_at(*index) == Some(term))
        };
        ends.chain([limit]).filter(is_shared).max().unwrap_or(Index::ZERO)
    }

    /// True unless this log is known to lack one of the entries that `other` has up to `index`.
    pub(crate) fn covers(&self, other: &Self, index: Index) -> bool {
        self.last.index >= index && !self.conflicts_at(other, index)
    }
}

impl fmt::Display for SourceId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Member(name, Slot::Current) => write!(f, "member {name:?}"),
            Self::Member(name, Slot::SetAside(number)) => write!(f, "set-aside/{number} on member {name:?}"),
            Self::Backup(Some(lineage)) => write!(f, "the continuous backup (lineage {lineage})"),
            Self::Backup(None) => f.write_str("the continuous backup"),
            Self::Path(path) => f.write_str(path),
        }
    }
}
