//! Plain words for events, messages and entries.

use std::collections::BTreeSet;

use quorate_kv::{Assign, Command, Proposal, Put};
use quorate_raft::message::AppendEntriesResponse;
use quorate_raft::{Configuration, Entry, EntryId, Event, Message, NodeId, Payload, RoleKind, StepDown};

use crate::command::Stop;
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
    let (id, status) = (server.id, server.status()?);
    let (leads, ballot) = (status.role == RoleKind::Leader, server.ballot());
    let voted = |voter| ballot.is_some_and(|ballot| ballot.is_granted_by(voter));
    let election = |text| Some(("election", text));
    let log = |text| Some(("log", text));
    match event {
        Event::BecamePreCandidate { term } => election(format!(
            "{id} has no leader, and asks if it could win term {} (pre-vote).",
            term.next()
        )),
        Event::BecameCandidate { term } => election(format!(
            "{id} begins term {term}: it votes for itself and asks for votes."
        )),
        Event::BecameLeader { term } => election(format!(
            "{id} has the votes of {}, and leads term {term}.",
            share(&status.configuration, voted)
        )),
        Event::LeaderGone { leader } => election(format!(
            "{id} sees its connection to {leader} close. It knows that its leader is gone, and does not wait for its timer."
        )),
        Event::LogFetched { from, last } => log(format!(
            "{id} cannot win with its own log, so it fetches the newer log of {from}, up to entry {}.",
            last.index
        )),
        Event::SteppedDown { reason, .. } => election(format!(
            "{id} stops leading: {}.",
            match reason {
                StepDown::HigherTerm => "it has seen a higher term",
                StepDown::LostQuorum => "no majority answers it",
                StepDown::Removed => "it is no longer a member",
                StepDown::StalledDisk => "its disk does not answer",
            }
        )),
        Event::Committed { index } if leads => log(format!(
            "{id} commits the log up to entry {index}, which is on the disks of {}.",
            share(&status.configuration, |node| has_copy(&status, node, *index))
        )),
        Event::ConfigurationChanged { .. } if leads => log(format!(
            "{id} uses new members. {}.",
            members(&status.configuration)
        )),
        Event::LogTruncated { from } => log(format!(
            "{id} deletes its entries from {from} on: they conflict with a newer log."
        )),
        Event::SnapshotInstalled { id: last } => log(format!(
            "{id} installs a snapshot of entries 1 to {}.",
            last.index
        )),
        Event::CaughtUp { .. } | Event::SnapshotNeeded { .. } => log(format!("{id} {event}.")),
        Event::BecameFollower { leader: None, .. }
        | Event::Committed { .. }
        | Event::ConfigurationChanged { .. } => None,
        _ => election(format!("{id} {event}.")),
    }
}

pub(crate) fn stop(id: NodeId, how: Stop, lost: &[EntryId]) -> String {
    let loss = match lost {
        [] => "No entry is lost by that.".to_owned(),
        [only] => format!("Entry {} was not synced and is gone from its log.", only.index),
        [first, .., last] => format!(
            "Entries {} to {} were not synced and are gone from its log.",
            first.index, last.index
        ),
    };
    match how {
        Stop::Kill => {
            format!(
                "The process of {id} ends; its machine keeps what it wrote, and closes its connections. {loss}"
            )
        }
        Stop::Unplug | Stop::Tear => format!("{id} is off, and nobody is told. {loss}"),
        Stop::Wipe => format!("{id} loses its disk, with its log, its term and its vote."),
    }
}

/// The kind of a packet for the picture, and its meaning in the sender's words.
pub(crate) fn packet(packet: &Packet) -> (&'static str, String) {
    if let Some(reason) = &packet.reason {
        return ("no", format!("No. {reason}"));
    }
    let envelope = match &packet.content {
        Content::Message(envelope) => envelope,
        Content::Snapshot(request, _) => &request.announcement,
        Content::Closed => {
            return (
                "closed",
                "The operating system closes the connection: the process has ended.".to_owned(),
            );
        }
    };
    let (kind, text) = match &envelope.message {
        Message::RequestPreVote(_) => ("prevote", "Would you vote for me?"),
        Message::PreVoteResponse(_) => ("yes", "I would vote for you."),
        Message::RequestVote(_) => return ("vote", format!("Vote for me in term {}.", envelope.term)),
        Message::VoteResponse(_) => ("yes", "You have my vote."),
        Message::AppendEntries(append) => {
            let (EntryId { index, term }, last) = (append.slice.prev(), append.slice.last().index);
            return match append.slice.is_empty() {
                true => ("other", format!("Do you have entry {index} of term {term}?")),
                false => (
                    "append",
                    format!("If you have entry {index} of term {term}, store what follows, up to {last}."),
                ),
            };
        }
        Message::AppendEntriesResponse(AppendEntriesResponse::Accepted { match_index }) => {
            return ("yes", format!("My disk has your log up to entry {match_index}."));
        }
        Message::AppendEntriesResponse(AppendEntriesResponse::Rejected { .. }) | Message::StaleTerm => {
            ("no", "No.")
        }
        Message::Commit(index) => return ("beat", format!("The log is committed up to entry {index}.")),
        Message::Heartbeat(_) => ("beat", "I still lead."),
        Message::HeartbeatResponse(_) => ("echo", "I still follow you."),
        Message::InstallSnapshot(_) => ("snapshot", "Replace your keys and your log by this snapshot."),
        Message::TimeoutNow => ("other", "Take over: begin an election now."),
        Message::FetchLog(_) => ("other", "Send me the entries that I need to be elected."),
        Message::LogSuffix(_) => ("other", "This is the end of my log."),
        Message::Forward(_) | Message::Reconfigure(_) => ("other", "A client gave me this request for you."),
        Message::ReadIndex(_) => ("other", "Up to which entry must I apply before I answer a read?"),
        Message::ForwardResponse(_) | Message::ReconfigureResponse(_) | Message::ReadIndexResponse(_) => {
            ("other", "This is my answer about your client's request.")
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
            Ok(_) | Err(_) => "command",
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
        "It knows no members yet".to_owned()
    } else if members.is_joint() {
        format!("Old voters: {}; new voters: {voters}", names(members.outgoing()))
    } else if members.learners().is_empty() {
        format!("Voters: {voters}")
    } else {
        format!("Voters: {voters}; learning: {}", names(members.learners()))
    }
}
