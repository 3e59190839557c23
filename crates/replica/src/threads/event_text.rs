//! Log messages for Raft events. The `Display` implementation of [`Event`] uses the compact syntax of traces.

use quorate_raft::{Event, IncompleteLeader, NodeId};

/// Returns the log message for `event`. `name` formats the nodes that the event refers to.
pub(super) fn describe(event: &Event, name: impl Fn(NodeId) -> String) -> String {
    match event {
        Event::BecameFollower { term, leader } => match leader {
            Some(leader) => format!("became follower of leader {} at term {term}", name(*leader)),
            None => format!("became follower at term {term}; no leader is known yet"),
        },
        Event::BecamePreCandidate { term } => format!("became pre-candidate at term {term}"),
        Event::BecameCandidate { term } => format!("became candidate at term {term}"),
        Event::BecameLeader { term } => format!("became leader at term {term}"),
        Event::LeaderGone { leader } => format!("leader {} has exited; starting failover", name(*leader)),
        Event::LeaderSilent { leader, ticks } => {
            format!(
                "no message from leader {} for {ticks} ticks; starting failover",
                name(*leader)
            )
        }
        Event::SteppedDown { term, reason } => format!("stepped down as leader at term {term}: {reason}"),
        Event::VoteGranted { term, to } => format!("voted for {} at term {term}", name(*to)),
        Event::LogTruncated { from } => format!("truncated conflicting log entries from index {from}"),
        Event::LogFetched { from, last } => {
            format!(
                "fetched log entries up to index {} from {}",
                last.index,
                name(*from)
            )
        }
        Event::Committed { index } => format!("committed log entries up to index {index}"),
        Event::ConfigurationChanged { index } => format!("switched to the membership at log index {index}"),
        Event::Removed { index } => format!("this node was removed from the cluster at log index {index}"),
        Event::CaughtUp { node } => format!("learner {} caught up with the leader", name(*node)),
        Event::TransferStarted { to } => format!("started leadership transfer to {}", name(*to)),
        Event::TransferAborted { to } => format!("aborted leadership transfer to {}", name(*to)),
        Event::SnapshotNeeded { by } => format!("sending snapshot to lagging follower {}", name(*by)),
        Event::SnapshotInstalled { id } => format!("installed snapshot at index {}", id.index),
        Event::LeaderLacksCommitted(IncompleteLeader { leader, from, to }) => {
            format!(
                "rejected leader {}, whose log is missing committed entries {from} to {to}",
                name(*leader)
            )
        }
        Event::SecondLeader { term, other } => {
            format!("detected a second leader, {}, at term {term}", name(*other))
        }
        Event::EntriesLost {
            leader,
            acknowledged,
            last,
        } => format!(
            "this member has lost entries: its Raft log ends at index {last}, but it previously \
             acknowledged index {acknowledged} to leader {}",
            name(*leader)
        ),
        Event::Ignored { from, what } => format!("ignored a message from peer {}: {what}", name(*from)),
        _ => event.to_string(),
    }
}
