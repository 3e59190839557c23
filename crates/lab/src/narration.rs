//! Plain words for events, messages and entries.

use std::collections::BTreeSet;

use quorate_kv::{Assign, Command, Proposal, Put};
use quorate_raft::message::AppendEntriesResponse;
use quorate_raft::{Configuration, Entry, EntryId, Event, Message, NodeId, Payload, RoleKind, StepDown};

use crate::command::Stop;
use crate::counter::Update;
use crate::machine::pair;
use crate::network::{Content, Packet};
use crate::server::Server;
use crate::tally::{has_copy, share};

/// The topic and the text of a note about an event, if it deserves one.
#[expect(
    clippy::wildcard_enum_match_arm,
    reason = "the other events explain themselves"
)]
pub(crate) fn event(server: &Server, event: &Event) -> Option<(&'static str, String)> {
    let id = server.id;
    let status = server.status()?;
    let leads = status.role == RoleKind::Leader;
    let ballot = server.ballot();
    let voted = |voter| ballot.is_some_and(|ballot| ballot.is_granted_by(voter));
    let election = |text| Some(("election", text));
    let log = |text| Some(("log", text));
    match event {
        Event::BecamePreCandidate { term } => election(format!(
            "{id} has no leader and requests pre-votes for term {}.",
            term.next()
        )),
        Event::BecameCandidate { term } => election(format!(
            "{id} becomes a candidate in term {term}, votes for itself and sends RequestVote."
        )),
        Event::BecameLeader { term } => election(format!(
            "{id} becomes leader in term {term} with votes from {}.",
            share(&status.configuration, voted)
        )),
        Event::LeaderGone { leader } => election(format!(
            "{id} detects that the connection to leader {leader} has closed, and skips the election timeout."
        )),
        Event::LogFetched { from, last } => log(format!(
            "{id} cannot win with its own log, so it fetches {from}'s more up-to-date log through index {}.",
            last.index
        )),
        Event::SteppedDown { reason, .. } => election(format!(
            "{id} steps down: {}.",
            match reason {
                StepDown::HigherTerm => "it has seen a higher term",
                StepDown::LostQuorum => "it cannot reach a quorum",
                StepDown::Removed => "it is no longer a member",
                StepDown::StalledDisk => "its disk has stalled",
            }
        )),
        Event::Committed { index } if leads => log(format!(
            "{id} advances its commit index to {index}. That entry is stored on {}.",
            share(&status.configuration, |node| has_copy(&status, node, *index))
        )),
        Event::ConfigurationChanged { .. } if leads => log(format!(
            "{id} switches to a new configuration. {}.",
            members(&status.configuration)
        )),
        Event::LogTruncated { from } => log(format!(
            "{id} deletes its conflicting log entries, starting at index {from}."
        )),
        Event::SnapshotInstalled { id: last } => log(format!(
            "{id} installs a snapshot of entries 1 to {}.",
            last.index
        )),
        Event::CaughtUp { node } => log(format!("{node} has caught up with {id}'s log.")),
        Event::SnapshotNeeded { by } => log(format!(
            "{by} needs a snapshot, because {id} has compacted its log."
        )),
        Event::TransferStarted { to } => election(format!("{id} starts a leadership transfer to {to}.")),
        Event::TransferAborted { to } => election(format!("{id} aborts the leadership transfer to {to}.")),
        Event::SecondLeader { term, other } => {
            election(format!("{id} detects a second leader in term {term}: {other}."))
        }
        Event::BecameFollower { leader: None, .. }
        | Event::Committed { .. }
        | Event::ConfigurationChanged { .. } => None,
        _ => election(format!("{id} {event}.")),
    }
}

pub(crate) fn stop(id: NodeId, how: Stop, lost: &[EntryId]) -> String {
    let loss = match lost {
        [] => "No log entries are lost.".to_owned(),
        [only] => format!("Entry {} was not synced and is lost.", only.index),
        [first, .., last] => format!(
            "Entries {} to {} were not synced and are lost.",
            first.index, last.index
        ),
    };
    match how {
        Stop::Kill => {
            format!(
                "{id}'s process is killed. The operating system keeps its written data and closes its connections. {loss}"
            )
        }
        Stop::Unplug | Stop::Tear => format!("{id} loses power without closing its connections. {loss}"),
        Stop::Wipe => format!("{id} loses its disk, including its log, term and vote."),
    }
}

/// The kind of a packet for the picture, and a description.
pub(crate) fn packet(packet: &Packet) -> (&'static str, String) {
    if let Some(reason) = &packet.reason {
        return ("no", format!("Rejected. {reason}"));
    }
    let envelope = match &packet.content {
        Content::Message(envelope) => envelope,
        Content::Snapshot(request, _) => &request.announcement,
        Content::Closed => {
            return (
                "closed",
                "Connection closed: the sender's process has exited.".to_owned(),
            );
        }
    };
    let (kind, text) = match &envelope.message {
        Message::RequestPreVote(_) => (
            "prevote",
            "Pre-vote request: checks whether the sender could be elected.",
        ),
        Message::PreVoteResponse(_) => ("yes", "Pre-vote granted."),
        Message::RequestVote(_) => return ("vote", format!("RequestVote for term {}.", envelope.term)),
        Message::VoteResponse(_) => ("yes", "Vote granted."),
        Message::AppendEntries(append) => {
            let EntryId { index, term } = append.slice.prev();
            let last = append.slice.last().index;
            return if append.slice.is_empty() {
                (
                    "other",
                    format!("Empty AppendEntries: checks for entry {index} from term {term}."),
                )
            } else {
                (
                    "append",
                    format!("AppendEntries up to index {last}, following entry {index} from term {term}."),
                )
            };
        }
        Message::AppendEntriesResponse(AppendEntriesResponse::Accepted { match_index }) => {
            return (
                "yes",
                format!("AppendEntries accepted up to index {match_index}."),
            );
        }
        Message::AppendEntriesResponse(AppendEntriesResponse::Rejected { .. }) | Message::StaleTerm => {
            ("no", "Rejected.")
        }
        Message::Commit(index) => return ("beat", format!("The leader's commit index is {index}.")),
        Message::Heartbeat(_) => ("beat", "Heartbeat from the leader."),
        Message::HeartbeatResponse(_) => ("echo", "Heartbeat response."),
        Message::InstallSnapshot(_) => (
            "snapshot",
            "InstallSnapshot: replaces the follower's state and log.",
        ),
        Message::TimeoutNow => (
            "other",
            "TimeoutNow: starts an election for a leadership transfer.",
        ),
        Message::FetchLog(_) => (
            "other",
            "Request for log entries that the sender needs to be elected.",
        ),
        Message::LogSuffix(_) => ("other", "Log entries requested by a pre-candidate."),
        Message::Forward(_) | Message::Reconfigure(_) => ("other", "Client request forwarded to the leader."),
        Message::ReadIndex(_) => ("other", "ReadIndex request for a linearizable read."),
        Message::ForwardResponse(_) | Message::ReconfigureResponse(_) | Message::ReadIndexResponse(_) => {
            ("other", "Response to a forwarded client request.")
        }
    };
    (kind, text.to_owned())
}

/// The content of an entry in a word.
pub(crate) fn entry(entry: &Entry) -> String {
    match &entry.payload {
        Payload::Noop | Payload::Stripped => "no-op",
        Payload::Configuration(members) if members.is_joint() => "joint",
        Payload::Configuration(members) if members.pending().is_some() => "learner",
        Payload::Configuration(_) => "voters",
        Payload::Command(bytes) => match Proposal::decode(bytes.clone()).map(|proposal| proposal.command) {
            Ok(Command::Put(Put {
                key,
                value: Assign::Set(value),
                ..
            })) => return pair(&key, &value),
            Ok(Command::DeleteRange(_)) => "del",
            Ok(Command::Txn(_)) => "txn",
            Ok(Command::Compact { .. }) => "compact",
            Ok(_) | Err(_) => match Update::decode(bytes) {
                Some(update) => return update.label(),
                None => "command",
            },
        },
    }
    .to_owned()
}

/// Names nodes in a sentence: "n1, n2 and n3".
pub(crate) fn names(ids: impl IntoIterator<Item = NodeId>) -> String {
    let names: Vec<String> = ids.into_iter().map(|id| id.to_string()).collect();
    match names.split_last() {
        Some((last, others)) if !others.is_empty() => format!("{} and {last}", others.join(", ")),
        _ => names.concat(),
    }
}

pub(crate) fn members(members: &Configuration) -> String {
    let names = |ids: &BTreeSet<NodeId>| ids.iter().map(NodeId::to_string).collect::<Vec<_>>().join(" ");
    let voters = names(members.voters());
    if members.is_unknown() {
        "No configuration received yet".to_owned()
    } else if members.is_joint() {
        format!("Old voters: {}; new voters: {voters}", names(members.outgoing()))
    } else if members.learners().is_empty() {
        format!("Voters: {voters}")
    } else {
        format!("Voters: {voters}; learners: {}", names(members.learners()))
    }
}
