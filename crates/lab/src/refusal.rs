//! The reason for a message that says no. The protocol often leaves it out, so it is read from the sender's state.

use quorate_raft::message::{AppendEntriesResponse, PreVerdict, Verdict};
use quorate_raft::{EntryId, Envelope, Message, Node, NodeId};

use crate::Millis;

/// A node's no to another node.
#[derive(Clone)]
pub(crate) struct Refusal {
    pub(crate) time: Millis,
    pub(crate) to: NodeId,
    /// The thing that is refused, as in "n2 refuses the entries of n1".
    pub(crate) what: &'static str,
    /// The reason in the sender's words. A colon parts the rule from the facts.
    pub(crate) reason: String,
}

impl Refusal {
    /// The refusal in a message that `sender` is about to send to a node whose log ends with `theirs`.
    pub(crate) fn of(
        time: Millis,
        sender: &Node,
        envelope: &Envelope,
        theirs: impl Fn() -> EntryId,
    ) -> Option<Self> {
        let passed = || format!("Your term is over: I am in term {}.", envelope.term);
        let (what, reason) = if let Message::PreVoteResponse(answer) = &envelope.message {
            let reason = match answer.verdict {
                PreVerdict::Granted => return None,
                PreVerdict::HasLeader => has_leader(sender),
                PreVerdict::MoreUpToDate(mine) => newer_log(mine, theirs()),
                PreVerdict::TermPassed => format!("You are late: I am in term {} already.", envelope.term),
            };
            ("the pre-vote of", reason)
        } else if envelope.message == Message::VoteResponse(Verdict::Denied) {
            (
                "to vote for",
                denied_vote(sender, envelope.to, theirs()).unwrap_or_else(passed),
            )
        } else if let Message::AppendEntriesResponse(AppendEntriesResponse::Rejected { prev, .. }) =
            &envelope.message
        {
            ("the entries of", mismatch(sender, *prev))
        } else if envelope.message == Message::StaleTerm {
            ("to follow", passed())
        } else {
            return None;
        };
        Some(Self {
            time,
            to: envelope.to,
            what,
            reason,
        })
    }
}

fn denied_vote(voter: &Node, candidate: NodeId, theirs: EntryId) -> Option<String> {
    let (view, status) = (voter.view(), voter.status());
    match view.vote.filter(|chosen| *chosen != candidate) {
        Some(chosen) if chosen == view.id => {
            Some(format!("One vote in term {}: I voted for myself.", view.term))
        }
        Some(chosen) => Some(format!("One vote in term {}: I voted for {chosen}.", view.term)),
        None if status.last > theirs => Some(newer_log(status.last, theirs)),
        None => status.leader.map(|_| has_leader(voter)),
    }
}

fn has_leader(voter: &Node) -> String {
    match voter.status().leader {
        Some(leader) if leader == voter.view().id => "There is a leader: I lead.".to_owned(),
        Some(leader) => format!("I have a leader: I heard {leader} just now."),
        None => "I have a leader: I heard it just now.".to_owned(),
    }
}

fn newer_log(mine: EntryId, theirs: EntryId) -> String {
    if mine.term > theirs.term {
        format!(
            "My log is newer: it ends in term {}, yours in {}.",
            mine.term, theirs.term
        )
    } else if mine > theirs {
        format!(
            "My log is newer: same last term, but {} entries to your {}.",
            mine.index, theirs.index
        )
    } else {
        "My log is newer: yours was behind when you asked.".to_owned()
    }
}

fn mismatch(follower: &Node, prev: EntryId) -> String {
    let EntryId { index, term } = prev;
    match follower.term_at(index) {
        Some(mine) => format!("Our logs differ: my entry {index} is of term {mine}, not {term}."),
        None => format!(
            "I lack entry {index}: my log ends at {}.",
            follower.status().last.index
        ),
    }
}
