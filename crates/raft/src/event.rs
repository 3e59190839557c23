//! Events inside a node, for people to read: golden traces, logs, metrics and pictures print them.

use std::fmt;

use crate::status::IncompleteLeader;
use crate::types::{EntryId, Index, NodeId, Term};

/// An event inside a node.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Event {
    /// The node became a follower, with or without a leader.
    BecameFollower {
        /// The node's term.
        term: Term,
        /// The leader that it follows, if known.
        leader: Option<NodeId>,
    },
    /// The node asks whether it could win an election.
    BecamePreCandidate {
        /// The node's term, which stays as it was.
        term: Term,
    },
    /// The node asks for votes.
    BecameCandidate {
        /// The term in which it campaigns.
        term: Term,
    },
    /// The node was elected.
    BecameLeader {
        /// The term in which it leads.
        term: Term,
    },
    /// The process of the node's leader was reported gone. The node looks for another leader at once.
    LeaderGone {
        /// The leader that is gone.
        leader: NodeId,
    },
    /// The node's leader has been silent for longer than the node has learned to expect. The node looks for
    /// another leader at once.
    LeaderSilent {
        /// The leader that is silent.
        leader: NodeId,
        /// The length of the silence.
        ticks: u32,
    },
    /// The node stopped leading.
    SteppedDown {
        /// The term in which it led.
        term: Term,
        /// The reason.
        reason: StepDown,
    },
    /// The node gave its vote.
    VoteGranted {
        /// The term of the vote.
        term: Term,
        /// The candidate.
        to: NodeId,
    },
    /// Entries that conflicted with the leader's were removed (paper §5.3).
    LogTruncated {
        /// The index of the first removed entry.
        from: Index,
    },
    /// A pre-candidate took over entries that it lacked from a voter that had denied it a pre-vote.
    LogFetched {
        /// The voter.
        from: NodeId,
        /// The last entry taken over.
        last: EntryId,
    },
    /// The commit index grew.
    Committed {
        /// The new commit index.
        index: Index,
    },
    /// The node now uses another configuration.
    ConfigurationChanged {
        /// The index of the entry or snapshot with that configuration.
        index: Index,
    },
    /// This node was removed from the group, and its removal is committed.
    Removed {
        /// The index of the entry with the removal.
        index: Index,
    },
    /// A new voter has caught up with the log.
    CaughtUp {
        /// The new voter.
        node: NodeId,
    },
    /// A leader begins to hand over to another node (thesis §3.10).
    TransferStarted {
        /// The successor.
        to: NodeId,
    },
    /// A leader gave up handing over.
    TransferAborted {
        /// The node that was to take over.
        to: NodeId,
    },
    /// A follower needs entries that were deleted, so it is sent a snapshot.
    SnapshotNeeded {
        /// The follower.
        by: NodeId,
    },
    /// A leader's snapshot replaced the log.
    SnapshotInstalled {
        /// The last entry that the snapshot covers.
        id: EntryId,
    },
    /// The leader lacks entries that are committed here, so the node does not follow it.
    LeaderLacksCommitted(IncompleteLeader),
    /// Another node leads in the same term. One of the voters has forgotten its vote.
    SecondLeader {
        /// The term with two leaders.
        term: Term,
        /// The other leader.
        other: NodeId,
    },
    /// This node's log ends before entries that it acknowledged to the leader of this term. Its disk has lost them,
    /// or its directory is an older copy, and it may have forgotten a vote too.
    EntriesLost {
        /// The leader that counts on the entries.
        leader: NodeId,
        /// The last entry that the leader tells this node to commit.
        acknowledged: Index,
        /// The last entry of the log.
        last: Index,
    },
    /// A message was ignored. Usually its sender is late, removed or broken.
    Ignored {
        /// The sender.
        from: NodeId,
        /// The reason, as a clause about the sender.
        what: &'static str,
    },
}

/// The reason why a leader stopped leading.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StepDown {
    /// It learned of a higher term.
    HigherTerm,
    /// It heard from no quorum for an election timeout (thesis §6.2).
    LostQuorum,
    /// It is not a voter of the new configuration (thesis §4.2.2).
    Removed,
    /// Its disk has not answered for an election timeout, and another node can lead.
    StalledDisk,
}

impl fmt::Display for Event {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::BecameFollower {
                term,
                leader: Some(leader),
            } => write!(f, "follows {leader} in term {term}"),
            Self::BecameFollower { term, leader: None } => write!(f, "follows nobody in term {term}"),
            Self::BecamePreCandidate { term } => write!(f, "is pre-candidate in term {term}"),
            Self::BecameCandidate { term } => write!(f, "is candidate in term {term}"),
            Self::LeaderGone { leader } => write!(f, "learns that the process of {leader} has ended"),
            Self::LeaderSilent { leader, ticks } => {
                write!(f, "takes {leader} for gone, after a silence of {ticks} ticks")
            }
            Self::BecameLeader { term } => write!(f, "leads term {term}"),
            Self::SteppedDown { term, reason } => write!(f, "steps down from term {term}: {reason}"),
            Self::VoteGranted { term, to } => write!(f, "votes for {to} in term {term}"),
            Self::LogTruncated { from } => write!(f, "truncates its log from {from}"),
            Self::LogFetched { from, last } => write!(f, "takes the log up to {last} from {from}"),
            Self::Committed { index } => write!(f, "commit={index}"),
            Self::ConfigurationChanged { index } => write!(f, "uses the configuration as of entry {index}"),
            Self::Removed { index } => write!(f, "was removed by entry {index}"),
            Self::CaughtUp { node } => write!(f, "finds that {node} has caught up"),
            Self::TransferStarted { to } => write!(f, "hands over to {to}"),
            Self::TransferAborted { to } => write!(f, "gives up handing over to {to}"),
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
