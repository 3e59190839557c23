//! Votes and copies, counted towards a majority as the candidate or the leader knows them.
//!
//! Whether a count is enough is always asked of the core's `Configuration`, so a deliberate bug shows here too.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use quorate_raft::message::{PreVerdict, Verdict};
use quorate_raft::{Configuration, Entry, Envelope, Index, Message, NodeId, RoleKind, Status, Term};

use crate::narration;
use crate::server::Server;

/// The answers that have reached a node in its latest campaign.
pub(crate) struct Ballot {
    /// The term that the node wants to lead.
    term: Term,
    is_pre_vote: bool,
    answers: BTreeMap<NodeId, bool>,
}

impl Ballot {
    /// Begins the ballot of a node that has just become a candidate or a pre-candidate.
    pub(crate) fn new(id: NodeId, term: Term, role: RoleKind) -> Self {
        Self {
            term,
            is_pre_vote: role == RoleKind::PreCandidate,
            answers: BTreeMap::from([(id, true)]),
        }
    }

    /// Counts a message if it answers this campaign.
    pub(crate) fn count(&mut self, envelope: &Envelope) {
        let is_granted = match (&envelope.message, self.is_pre_vote) {
            (Message::PreVoteResponse(answer), true) if answer.term == self.term => {
                answer.verdict == PreVerdict::Granted
            }
            (Message::VoteResponse(verdict), false) if envelope.term == self.term => {
                *verdict == Verdict::Granted
            }
            _ => return,
        };
        *self.answers.entry(envelope.from).or_default() |= is_granted;
    }

    pub(crate) fn is_granted_by(&self, id: NodeId) -> bool {
        self.answers.get(&id) == Some(&true)
    }
}

/// One count.
pub(crate) struct Tally {
    /// The node that counts.
    pub(crate) node: NodeId,
    /// `pre-votes`, `votes` or `copies`.
    pub(crate) kind: &'static str,
    pub(crate) term: Term,
    pub(crate) title: String,
    /// One group, or two during a joint change.
    pub(crate) groups: Vec<Group>,
    pub(crate) is_decided: bool,
    /// The meaning of the count, in a few words.
    pub(crate) result: &'static str,
}

/// Voters of which a majority is needed.
pub(crate) struct Group {
    /// `old`, `new`, or empty for the only group.
    pub(crate) name: &'static str,
    pub(crate) needed: usize,
    /// Each voter with its answer, if it has given one.
    pub(crate) seats: Vec<(NodeId, Option<bool>)>,
}

impl Group {
    pub(crate) fn count(&self) -> usize {
        self.seats
            .iter()
            .filter(|(_, answer)| *answer == Some(true))
            .count()
    }
}

/// The counts of a node: its votes, and if it leads the copies of its first open entry and of its last one.
pub(crate) fn of(server: &Server) -> Vec<Tally> {
    let Some(status) = server.status() else {
        return Vec::new();
    };
    let mut tallies: Vec<Tally> = votes(server, &status).into_iter().collect();
    if status.role == RoleKind::Leader {
        let last = status.last.index;
        let indexes = BTreeSet::from([status.commit_index.next().min(last), last]);
        let entries = indexes.into_iter().filter_map(|index| server.entry(index));
        tallies.extend(entries.map(|entry| copies(&status, entry)));
    }
    tallies
}

fn votes(server: &Server, status: &Status) -> Option<Tally> {
    let ballot = server.ballot()?;
    let (id, term) = (status.id, ballot.term);
    let (kind, title) = match status.role {
        RoleKind::Follower => return None,
        RoleKind::PreCandidate => ("pre-votes", format!("Pre-votes for {id}")),
        RoleKind::Candidate | RoleKind::Leader => ("votes", format!("Votes for {id} in term {term}")),
    };
    let is_decided = status.role == RoleKind::Leader;
    Some(Tally {
        node: id,
        kind,
        term,
        title,
        groups: groups(&status.configuration, |id| ballot.answers.get(&id).copied()),
        is_decided,
        result: if is_decided { "elected" } else { "no quorum" },
    })
}

fn copies(status: &Status, entry: &Entry) -> Tally {
    let (index, term) = (entry.id.index, entry.id.term);
    let has = |id| has_copy(status, id, index);
    let is_decided = index <= status.commit_index;
    Tally {
        node: status.id,
        kind: "copies",
        term,
        title: format!("Copies of entry {index} ({})", narration::entry(entry)),
        groups: groups(&status.configuration, |id| has(id).then_some(true)),
        is_decided,
        result: match (is_decided, status.configuration.has_quorum(has)) {
            (true, _) => "committed",
            (false, true) if term < status.term => "not committed: from an earlier term",
            (false, _) if status.configuration.is_joint() => "not committed: requires both majorities",
            (false, _) => "not committed",
        },
    }
}

/// True if a leader knows that a node has an entry on its disk.
pub(crate) fn has_copy(leader: &Status, id: NodeId, index: Index) -> bool {
    match leader.progress.get(&id) {
        Some(peer) => peer.match_index >= index,
        None => id == leader.id && leader.durable_index >= index,
    }
}

fn groups(members: &Configuration, answer: impl Fn(NodeId) -> Option<bool>) -> Vec<Group> {
    let group = |name, voters: &BTreeSet<NodeId>| Group {
        name,
        needed: needed(voters),
        seats: voters.iter().map(|id| (*id, answer(*id))).collect(),
    };
    match members.is_joint() {
        true => vec![group("old", members.outgoing()), group("new", members.voters())],
        false => vec![group("", members.voters())],
    }
}

/// The size of the smallest quorum of these voters.
fn needed(voters: &BTreeSet<NodeId>) -> usize {
    let alone = Configuration::new(voters.iter().copied(), []);
    let is_enough = |count: &usize| {
        let agrees = |id| voters.iter().take(*count).any(|voter| *voter == id);
        alone.as_ref().is_ok_and(|members| members.has_quorum(agrees))
    };
    (1..voters.len()).find(is_enough).unwrap_or(voters.len())
}

/// A count in words: "2 of 3 voters", or "2 of 3 old voters and 1 of 3 new voters".
pub(crate) fn share(members: &Configuration, agrees: impl Fn(NodeId) -> bool) -> String {
    let words = |group: &Group| {
        let space = if group.name.is_empty() { "" } else { " " };
        format!(
            "{} of {} {}{space}voters",
            group.count(),
            group.seats.len(),
            group.name
        )
    };
    let groups = groups(members, |id| Some(agrees(id)));
    groups.iter().map(words).collect::<Vec<_>>().join(" and ")
}

impl fmt::Display for Tally {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:", self.title)?;
        for group in &self.groups {
            let seat = |(id, answer): &(NodeId, Option<bool>)| match answer {
                Some(true) => format!("{id} yes"),
                Some(false) => format!("{id} no"),
                None => format!("{id} -"),
            };
            let seats: Vec<String> = group.seats.iter().map(seat).collect();
            let (count, needed) = (group.count(), group.needed);
            write!(
                f,
                " {}[{}] {count}, needs {needed};",
                group.name,
                seats.join(", ")
            )?;
        }
        write!(f, " {}", self.result)
    }
}
