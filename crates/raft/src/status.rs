//! Node status for monitoring and diagnostics.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::members::configuration::{Configuration, Stage};
use crate::members::membership::Target;
use crate::types::{EntryId, Index, NodeId, Term};

/// The current state of a node, as returned by [`crate::Node::status`].
#[derive(Clone, Debug)]
pub struct Status {
    /// The node ID.
    pub id: NodeId,
    /// The node's current term.
    pub term: Term,
    /// The node's current role.
    pub role: RoleKind,
    /// The ID of the current leader, if known. A leader reports its own ID.
    pub leader: Option<NodeId>,
    /// The highest log index known to be committed.
    pub commit_index: Index,
    /// The highest log index applied to the state machine.
    pub applied_index: Index,
    /// The ID of the last log entry.
    pub last: EntryId,
    /// The highest log index known to be persisted on this node.
    pub durable_index: Index,
    /// The ID of the last compacted entry. The log starts immediately after this entry.
    pub base: EntryId,
    /// The ID of the last entry included in the latest snapshot.
    pub snapshot: EntryId,
    /// The active membership configuration, which may not be committed yet.
    pub configuration: Arc<Configuration>,
    /// The index of the log entry or snapshot that contains the active configuration. The bootstrap
    /// configuration has index 0.
    pub configuration_index: Index,
    /// Whether the node has been removed from the cluster. This flag is derived from the log, so it reverts
    /// to `false` if a removed node compacts its log and then restarts.
    pub removed: bool,
    /// The leader that this node rejected because the leader's log is missing committed entries. Reset to
    /// `None` once the node accepts entries from a leader with a matching log.
    pub refuses: Option<IncompleteLeader>,
    /// The replication progress of each peer. Empty unless this node is the leader.
    pub progress: BTreeMap<NodeId, PeerStatus>,
    /// The node's memory usage and pending read count.
    pub load: Load,
}

/// A leader whose log is missing committed entries.
///
/// This indicates that a member that voted for the leader has lost acknowledged entries, because its data
/// directory was restored from an older copy or its disk is corrupt.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct IncompleteLeader {
    /// The node ID of the leader.
    pub leader: NodeId,
    /// The index of the first committed entry known to be missing from the leader's log.
    pub from: Index,
    /// The commit index of the node that detected the missing entries.
    pub to: Index,
}

impl IncompleteLeader {
    /// The cause and the recommended operator action, for use in error and log messages.
    pub const ADVICE: &str = "the logs have diverged because a member that voted for the leader lost \
                              committed entries (its data directory was restored from an older copy, or \
                              its disk is corrupt). Both histories are kept; back up the data directories \
                              of this member and the leader before removing either member";
}

/// A node's current usage of the resources bounded by [`crate::Limits`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Load {
    /// The total size, in bytes, of the entries that this node has appended as leader and that are not yet
    /// both committed and persisted locally.
    pub uncommitted_bytes: u64,
    /// The largest amount of in-flight (sent but unacknowledged) entry data for any one follower, in bytes.
    pub inflight_bytes: u64,
    /// The total size, in bytes, of the entries passed to the state machine but not yet reported as applied.
    pub applying_bytes: u64,
    /// The total size of the log entries cached in memory, in bytes.
    pub window_bytes: u64,
    /// The number of reads waiting for quorum confirmation.
    pub pending_reads: usize,
}

impl Status {
    /// Returns the membership change in progress, if any.
    #[must_use]
    pub fn reconfiguration(&self) -> Option<Reconfiguration> {
        let target = self.configuration.pending()?;
        let lacks = |node: &NodeId| {
            let match_index = self.progress.get(node)?.match_index;
            Some(self.last.index.0.saturating_sub(match_index.0))
        };
        let newcomers = self.configuration.newcomers();
        Some(Reconfiguration {
            stage: match self.configuration.stage() {
                Stage::Joint => ChangeStage::Joint,
                Stage::CatchingUp(_) | Stage::Settled => ChangeStage::CatchingUp,
            },
            target: target.clone(),
            newcomers: newcomers.iter().map(|node| (*node, lacks(node))).collect(),
        })
    }
}

/// The status of a membership change in progress.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Reconfiguration {
    /// The current stage of the membership change.
    pub stage: ChangeStage,
    /// The membership after the change completes.
    pub target: Target,
    /// The nodes waiting to be promoted to voter, each with its replication lag in entries. The lag is
    /// available only on the leader and is `None` on other nodes.
    pub newcomers: BTreeMap<NodeId, Option<u64>>,
}

/// The stage of a membership change in progress.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ChangeStage {
    /// The future voters are catching up with the log as learners.
    CatchingUp,
    /// Joint consensus: elections and commits require a majority of both the old and the new voters.
    Joint,
}

/// The Raft role of a node (paper, figure 4), including the pre-candidate role (thesis §9.6).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RoleKind {
    /// The node is replicating the leader's log, or waiting for a leader to be elected.
    Follower,
    /// The node is running a pre-vote to check whether it could win an election.
    PreCandidate,
    /// The node has started an election and is requesting votes.
    Candidate,
    /// The node is the leader of its current term.
    Leader,
}

/// The replication progress of a follower, as tracked by the leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PeerStatus {
    /// The highest index at which the follower's log is known to match the leader's log.
    pub match_index: Index,
    /// The index of the next entry to send to the follower.
    pub next_index: Index,
    /// The follower's replication mode.
    pub mode: PeerMode,
    /// Whether the leader received a message from the follower within the last election timeout.
    pub active: bool,
}

/// The mode in which the leader replicates its log to a follower.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PeerMode {
    /// The leader sends one AppendEntries request at a time until it finds the last index at which the logs
    /// match.
    Probe,
    /// The leader pipelines AppendEntries requests without waiting for responses.
    Replicate,
    /// The leader is sending a snapshot, because the entries that the follower needs have been compacted.
    Snapshot,
}
