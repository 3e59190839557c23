//! The messages from a coordinator to the members. All are idempotent, and may be lost or repeated.

use std::collections::BTreeSet;

use super::{Site, Slot};
use crate::codec::frame::ClusterId;
use crate::managed::Directory;
use crate::storage::SET_ASIDE;
use crate::storage::ancestry::{Ancestry, Attempt};

/// One step of a recovery on one member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Instruction {
    /// Check that a fence could be stored, and change nothing.
    Probe,
    /// Stop the node, and start none until another instruction of this attempt allows it.
    Fence {
        /// The recovery.
        attempt: Attempt,
        /// The member that may build a new cluster.
        builder: Option<String>,
    },
    /// Replace the current data with a new single-member cluster, and run it.
    Build(Box<Build>),
    /// Give up the current member ID, and join a cluster.
    Rejoin {
        /// The recovery.
        attempt: Attempt,
        /// The cluster to join.
        cluster: ClusterId,
        /// The addresses at which its members may be running.
        peers: BTreeSet<String>,
    },
    /// Continue with the current data.
    Resume(Attempt),
    /// Undo the fence of this attempt, which has built nothing. A member that was already fenced stays fenced.
    Cancel(Attempt),
    /// Move the votes of this running cluster to this site. Only its leader acts on this, and no fence is needed.
    Switchover(ClusterId, Site),
}

/// The parameters of a new cluster. See [`Rebuild`](super::Rebuild).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Build {
    /// The recovery.
    pub attempt: Attempt,
    /// The data.
    pub input: BuildInput,
    /// The clusters that it replaces.
    pub ancestry: Ancestry,
    /// The highest revision in any source.
    pub highest_revision: u64,
    /// The URL checksum of the backup location, if the recovery has not reached it. The new cluster takes it over
    /// later.
    pub pending_takeover: Option<u32>,
}

/// Where a builder finds the data of the new cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BuildInput {
    /// It replays its own data.
    Own(Slot),
    /// The coordinator, which runs on the same machine, has written a complete data directory to [`Build::directory`].
    Prepared,
}

impl Build {
    /// The prefix of the name of each [`Self::directory`].
    pub const PREFIX: &str = Directory::BUILD_PREFIX;

    /// Returns the path in the builder's data directory to which the new data of `attempt` is written. Each attempt has
    /// its own, so that a superseded one cannot overwrite the data of its successor.
    #[must_use]
    pub fn directory(attempt: Attempt) -> String {
        format!("{SET_ASIDE}/{}{:016x}", Self::PREFIX, attempt.nonce)
    }
}
