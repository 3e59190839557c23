//! Events that a node emits for logging, metrics, visualization and golden trace tests.

use std::fmt;

use crate::status::IncompleteLeader;
use crate::types::{EntryId, Index, NodeId, Term};

/// A state change or anomaly reported by a node.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Event {
    /// The node became a follower, or its term or leader changed while it was a follower.
    BecameFollower {
        /// The node's current term.
        term: Term,
        /// The current leader, if known.
        leader: Option<NodeId>,
    },
    /// The node became a pre-candidate and started a pre-vote.
    BecamePreCandidate {
        /// The node's current term. A pre-vote does not increment the term.
        term: Term,
    },
    /// The node became a candidate and started an election.
    BecameCandidate {
        /// The term of the election.
        term: Term,
    },
    /// The node won an election and became leader.
    BecameLeader {
        /// The term in which the node was elected.
        term: Term,
    },
    /// The caller reported that the leader's process has exited. The node starts failover without waiting for
    /// the election timeout.
    LeaderGone {
        /// The leader that was reported as failed.
        leader: NodeId,
    },
    /// No message arrived from the leader within the adaptive failure detection timeout (see
    /// [`crate::Node::with_learned_timeout`]). The node starts failover without waiting for the election
    /// timeout.
    LeaderSilent {
        /// The unresponsive leader.
        leader: NodeId,
        /// The number of ticks since the last message from the leader.
        ticks: u32,
    },
    /// The node stepped down as leader.
    SteppedDown {
        /// The term in which the node was leader.
        term: Term,
        /// The reason the leader stepped down.
        reason: StepDown,
    },
    /// The node granted its vote to a candidate.
    VoteGranted {
        /// The term of the election.
        term: Term,
        /// The candidate that received the vote.
        to: NodeId,
    },
    /// The node truncated its log to remove entries that conflict with the leader's log (paper §5.3).
    LogTruncated {
        /// The index of the first removed entry.
        from: Index,
    },
    /// As a pre-candidate, the node fetched missing log entries from a voter that had rejected its pre-vote
    /// request.
    LogFetched {
        /// The voter that supplied the entries.
        from: NodeId,
        /// The ID of the last fetched entry.
        last: EntryId,
    },
    /// The commit index advanced.
    Committed {
        /// The new commit index.
        index: Index,
    },
    /// The active membership configuration changed.
    ConfigurationChanged {
        /// The index of the log entry or snapshot that contains the new configuration.
        index: Index,
    },
    /// A configuration that removes this node from the cluster was committed.
    Removed {
        /// The index of the configuration entry that removed the node.
        index: Index,
    },
    /// A node waiting to be promoted to voter has caught up with the leader's log.
    CaughtUp {
        /// The node that caught up.
        node: NodeId,
    },
    /// The leader started a leadership transfer (thesis §3.10).
    TransferStarted {
        /// The target of the leadership transfer.
        to: NodeId,
    },
    /// The leader aborted a leadership transfer that timed out.
    TransferAborted {
        /// The target of the aborted leadership transfer.
        to: NodeId,
    },
    /// The leader is sending a snapshot to a follower, because the entries that the follower needs have been
    /// compacted.
    SnapshotNeeded {
        /// The follower that needs the snapshot.
        by: NodeId,
    },
    /// The node replaced its log with a snapshot received from the leader.
    SnapshotInstalled {
        /// The ID of the last entry included in the snapshot.
        id: EntryId,
    },
    /// The node rejected the leader, because the leader's log is missing entries that this node has
    /// committed.
    LeaderLacksCommitted(IncompleteLeader),
    /// The node detected two leaders in the same term. This indicates that a voter lost its persisted vote
    /// and voted twice.
    SecondLeader {
        /// The term that has two leaders.
        term: Term,
        /// The ID of the conflicting leader.
        other: NodeId,
    },
    /// This node's log is missing entries that the node previously acknowledged to the current leader. Either
    /// the disk lost data or the data directory was restored from an older copy. The persisted vote may also
    /// have been lost.
    EntriesLost {
        /// The leader to which the missing entries were acknowledged.
        leader: NodeId,
        /// The commit index sent by the leader. This node had acknowledged entries up to at least this index.
        acknowledged: Index,
        /// The last index in this node's log.
        last: Index,
    },
    /// The node ignored a message, typically because the message was stale or came from a removed or faulty
    /// peer.
    Ignored {
        /// The sender of the ignored message.
        from: NodeId,
        /// A human-readable description of what the sender did wrong.
        what: &'static str,
    },
}

/// The reason a leader stepped down.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StepDown {
    /// The leader received a message with a higher term.
    HigherTerm,
    /// The leader did not receive responses from a quorum within an election timeout (CheckQuorum,
    /// thesis §6.2).
    LostQuorum,
    /// A membership change removed the leader or demoted it to a learner (thesis §4.2.2).
    Removed,
    /// The leader's disk completed no pending write for an election timeout, and another voter can take over.
    StalledDisk,
}

impl fmt::Display for Event {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::BecameFollower {
                term,
                leader: Some(leader),
            } => write!(f, "follows {leader} in term {term}"),
            Self::BecameFollower { term, leader: None } => write!(f, "has no leader in term {term}"),
            Self::BecamePreCandidate { term } => write!(f, "is pre-candidate in term {term}"),
            Self::BecameCandidate { term } => write!(f, "is candidate in term {term}"),
            Self::LeaderGone { leader } => write!(f, "detects that the process of {leader} has exited"),
            Self::LeaderSilent { leader, ticks } => {
                write!(
                    f,
                    "suspects that {leader} has failed after {ticks} ticks without a message"
                )
            }
            Self::BecameLeader { term } => write!(f, "leads term {term}"),
            Self::SteppedDown { term, reason } => write!(f, "steps down from term {term}: {reason}"),
            Self::VoteGranted { term, to } => write!(f, "votes for {to} in term {term}"),
            Self::LogTruncated { from } => write!(f, "truncates its log from {from}"),
            Self::LogFetched { from, last } => write!(f, "fetches the log up to {last} from {from}"),
            Self::Committed { index } => write!(f, "commit={index}"),
            Self::ConfigurationChanged { index } => write!(f, "uses the configuration as of entry {index}"),
            Self::Removed { index } => write!(f, "was removed by entry {index}"),
            Self::CaughtUp { node } => write!(f, "finds that {node} has caught up"),
            Self::TransferStarted { to } => write!(f, "transfers leadership to {to}"),
            Self::TransferAborted { to } => write!(f, "aborts the leadership transfer to {to}"),
            Self::SnapshotNeeded { by } => write!(f, "finds that {by} needs a snapshot"),
            Self::SnapshotInstalled { id } => write!(f, "installs snapshot {id}"),
            Self::LeaderLacksCommitted(IncompleteLeader { leader, from, to }) => {
                write!(
                    f,
                    "does not follow {leader}, which lacks the committed entries {from} to {to}"
                )
            }
            Self::SecondLeader { term, other } => write!(f, "sees {other} lead term {term} too"),
            Self::EntriesLost {
                leader,
                acknowledged,
                last,
            } => write!(
                f,
                "has lost entries: its log ends at {last}, and it acknowledged those up to {acknowledged} to {leader}"
            ),
            Self::Ignored { from, what } => write!(f, "ignores {from}: {what}"),
        }
    }
}

impl fmt::Display for StepDown {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::HigherTerm => "higher term",
            Self::LostQuorum => "lost quorum",
            Self::Removed => "removed",
            Self::StalledDisk => "stalled disk",
        })
    }
}
