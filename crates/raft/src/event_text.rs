//! Log messages for events. The `Display` implementation of [`Event`] uses the compact syntax of traces.

use crate::{Event, IncompleteLeader, NodeId, Term};

impl Event {
    /// Returns a message for an operator's log. `name` formats the nodes that the event refers to.
    #[must_use]
    pub fn log_message(&self, name: impl Fn(NodeId) -> String) -> String {
        match self {
            Self::BecameFollower { term, leader } => match leader {
                Some(leader) => format!("became follower of leader {} at term {term}", name(*leader)),
                None if *term == Term(0) => "started as follower; no leader is known yet".to_owned(),
                None => format!("became follower at term {term}; no leader is known yet"),
            },
            Self::BecamePreCandidate { term } => format!("became pre-candidate at term {term}"),
            Self::BecameCandidate { term } => format!("became candidate at term {term}"),
            Self::BecameLeader { term } => format!("became leader at term {term}"),
            Self::LeaderGone { leader } => format!("leader {} has exited; starting failover", name(*leader)),
            Self::LeaderSilent { leader, ticks } => {
                format!(
                    "received no message from leader {} for {ticks} Raft ticks; starting failover",
                    name(*leader)
                )
            }
            Self::SteppedDown { term, reason } => {
                format!("stepped down as leader at term {term} (reason: {reason})")
            }
            Self::VoteGranted { term, to } => format!("voted for candidate {} at term {term}", name(*to)),
            Self::LogTruncated { from } => {
                format!("truncated conflicting Raft log entries from index {from}")
            }
            Self::LogFetched { from, last } => format!(
                "fetched missing Raft log entries up to index {} (term {}) from member {}",
                last.index,
                last.term,
                name(*from)
            ),
            Self::Committed { index } => format!("commit index advanced to {index}"),
            Self::ConfigurationChanged { index } => {
                format!("switched to the membership configuration at Raft index {index}")
            }
            Self::Removed { index } => {
                format!("this member was removed from the cluster at Raft index {index}")
            }
            Self::CaughtUp { node } => format!("learner {} has caught up with the leader's log", name(*node)),
            Self::TransferStarted { to } => format!("started leadership transfer to member {}", name(*to)),
            Self::TransferAborted { to } => format!("aborted leadership transfer to member {}", name(*to)),
            Self::SnapshotNeeded { by } => format!(
                "sending a snapshot to member {}, which needs Raft log entries that were compacted",
                name(*by)
            ),
            Self::SnapshotInstalled { id } => {
                format!("installing snapshot at index {} (term {})", id.index, id.term)
            }
            Self::LeaderLacksCommitted(IncompleteLeader { leader, from, to }) => {
                format!(
                    "rejected leader {}, whose Raft log is missing committed entries {from} to {to}",
                    name(*leader)
                )
            }
            Self::SecondLeader { term, other } => {
                format!("detected a second leader, {}, at term {term}", name(*other))
            }
            Self::EntriesLost {
                leader,
                acknowledged,
                last,
            } => format!(
                "this member has lost Raft log entries: its log ends at index {last}, but it previously \
                 acknowledged index {acknowledged} to leader {}",
                name(*leader)
            ),
            Self::Ignored { from, what } => format!("ignored Raft message from peer {}: {what}", name(*from)),
        }
    }
}
