//! The reason for a message that says no. The protocol often leaves it out, so it is read from the sender's state.

use quorate_raft::message::{AppendEntriesResponse, PreVerdict, Verdict};
use quorate_raft::{EntryId, Envelope, Message, Node, NodeId};

use crate::Millis;

/// A node's no to another node.
#[derive(Clone)]
pub(crate) struct Refusal {
    pub(crate) time: Millis,
    pub(crate) to: NodeId,
    /// The thing that is refused, as in "n2 rejects AppendEntries from n1".
    pub(crate) what: &'static str,
    /// The reason, as a sentence. A colon parts the rule from the facts.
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
        let passed = || format!("Stale term: the current term is {}.", envelope.term);
        let (what, reason) = if let Message::PreVoteResponse(answer) = &envelope.message {
            let reason = match answer.verdict {
                PreVerdict::Granted => return None,
                PreVerdict::HasLeader => has_leader(sender),
                PreVerdict::MoreUpToDate(mine) => newer_log(mine, theirs()),
                PreVerdict::TermPassed => passed(),
            };
            ("a pre-vote request", reason)
        } else if envelope.message == Message::VoteResponse(Verdict::Denied) {
            (
                "RequestVote",
                denied_vote(sender, envelope.to, theirs()).unwrap_or_else(passed),
            )
        } else if let Message::AppendEntriesResponse(AppendEntriesResponse::Rejected { prev, .. }) =
            &envelope.message
        {
            ("AppendEntries", mismatch(sender, *prev))
        } else if envelope.message == Message::StaleTerm {
            ("a request", passed())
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
        Some(chosen) if chosen == view.id => Some(format!("Already voted for itself in term {}.", view.term)),
        Some(chosen) => Some(format!("Already voted for {chosen} in term {}.", view.term)),
        None if status.last > theirs => Some(newer_log(status.last, theirs)),
        None => status.leader.map(|_| has_leader(voter)),
    }
}

fn has_leader(voter: &Node) -> String {
    match voter.status().leader {
        Some(leader) if leader == voter.view().id => format!("{leader} is still the leader."),
        Some(leader) => format!("Leader {leader} is still active."),
        None => "The leader is still active.".to_owned(),
    }
}

fn newer_log(mine: EntryId, theirs: EntryId) -> String {
    if mine.term > theirs.term {
        format!(
            "Candidate's log is behind: last term {} < {}.",
            theirs.term, mine.term
        )
    } else if mine > theirs {
        format!(
            "Candidate's log is behind: same last term, last index {} < {}.",
            theirs.index, mine.index
        )
    } else {
        "Candidate's log was behind when it sent the request.".to_owned()
    }
}

fn mismatch(follower: &Node, prev: EntryId) -> String {
    let EntryId { index, term } = prev;
    match follower.term_at(index) {
        Some(mine) => format!("Log mismatch: entry {index} has term {mine}, not {term}."),
        None => format!(
            "Entry {index} is missing: the log ends at index {}.",
            follower.status().last.index
        ),
    }
}
