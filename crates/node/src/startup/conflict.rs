//! The reasons why a member does not start, or starts without serving.

use quorate_raft::{ElectionHold, Index, NodeId};

use super::undecided_note;
use crate::codec::frame::ClusterId;
use crate::health::{Cause, Effect, Finding, RUN_RECOVERY};
use crate::succession::RestoreConflict;

/// The evidence that keeps a member from starting.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Conflict {
    /// The data directory is empty, but this peer has been in contact with the member before.
    #[error(
        "the data directory is empty, but {0} reports that this member has already been part of the cluster"
    )]
    DataLost(String),
    /// The data directory is empty, and bootstrapping a cluster would hide the data in the continuous backup.
    #[error(
        "the data directory is empty, but the continuous backup contains a cluster, and no reachable member has its data"
    )]
    BackupExists,
    /// The data directory is empty, but this peer was restored into a new cluster.
    #[error("the data directory is empty, but the peer {0:?} runs a cluster that was restored from a backup")]
    PeerRestored(String),
    /// The data directory is empty, and no peer has reported a member ID for it.
    #[error("the data directory is empty, and no reachable member has added this one")]
    NotAdded,
    /// The data is newly restored or imported, and a peer objects.
    #[error(transparent)]
    Restore(RestoreConflict),
    /// A recovery has replaced this cluster, to which the data belongs.
    #[error(
        "another cluster has replaced this member's cluster {0}, so the local data lacks the writes since then"
    )]
    Replaced(ClusterId),
    /// A volume with the data of this cluster was mounted while the member was serving another cluster.
    #[error(
        "a volume with data of cluster {0} was mounted while this member was serving another cluster, and switching to \
         it would hide acknowledged writes"
    )]
    Mounted(ClusterId),
}

/// The evidence that a member's data is outdated. Its node starts, but serves nothing until it has a leader.
///
/// This is normal for a follower that has missed writes, so it is not an error. If all members have it, they were
/// rolled back, and none is elected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Hold {
    /// The continuous backup has committed entries that the local log lacks.
    Behind {
        /// The end of the local log.
        last: Index,
        /// The end of the backup.
        backed_up: Index,
    },
    /// The cluster has continued its backup with a key that this member lacks, so the backup may have later entries.
    OutdatedKey,
}

impl Conflict {
    /// Returns the evidence followed by the operator's next step, for a member that takes part in recoveries.
    #[must_use]
    pub fn with_advice(&self) -> String {
        match self {
            Self::DataLost(_) => {
                format!("{self}. Mount the member's volume. If its data is lost, {RUN_RECOVERY}")
            }
            Self::BackupExists => format!(
                "{self}. Mount the member's volume, and start the other members. If their data is lost too, \
                 {RUN_RECOVERY}. To create an empty cluster instead, use a new backup location"
            ),
            Self::PeerRestored(_) => format!(
                "{self}. Mount the member's volume, or restore the same backup with the same members here. To join \
                 that cluster instead, {RUN_RECOVERY}"
            ),
            Self::NotAdded => {
                format!("{self}. Start the other members, and add this member to their cluster")
            }
            Self::Restore(conflict) => conflict.to_string(),
            Self::Replaced(_) => format!(
                "{self}. It may also have writes that the new cluster lacks, so do not delete it. Check that the right \
                 volume is mounted. To compare the two and continue with one, {RUN_RECOVERY}"
            ),
            Self::Mounted(cluster) => format!(
                "{self}. Those writes are in the newest directory in `set-aside`, or else still in the directory that \
                 was at this path before. To compare the two and continue with one, {RUN_RECOVERY}. Deleting `{}` in \
                 the data directory also starts the volume's data",
                undecided_note(*cluster)
            ),
        }
    }
}

impl Hold {
    /// Returns the restriction that the Raft core enforces.
    #[must_use]
    pub fn on_elections(self) -> ElectionHold {
        match self {
            Self::Behind { backed_up, .. } => ElectionHold::Committed(backed_up),
            // A candidate that has the key has compared its own log with the backup.
            Self::OutdatedKey => ElectionHold::NoCampaign,
        }
    }

    /// Returns the health finding of the member `node`.
    #[must_use]
    pub fn finding(self, node: NodeId) -> Finding {
        let detail = match self {
            Self::Behind { last, backed_up } => format!(
                "is not serving, because its Raft log ends at index {last}, but the continuous backup has writes up to \
                 index {backed_up}"
            ),
            Self::OutdatedKey => {
                "is not serving, because the continuous backup has writes with a newer encryption key \
                 than its cluster file or key file has (restart the member with the current file)"
                    .to_owned()
            }
        };
        Finding::new(node, Cause::BehindBackup, Effect::NotServing, detail)
    }
}
