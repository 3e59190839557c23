//! Watches messages and events for the reader: it counts votes, keeps refusals, and writes the notes.
//!
//! Nothing here changes a node or the trace.

use std::fmt::Write;

use quorate_raft::message::AppendEntriesResponse;
use quorate_raft::{Envelope, Event, Index, Message, NodeId, RoleKind};

use super::Cluster;
use crate::narration;
use crate::refusal::Refusal;
use crate::server::Server;
use crate::tally::Ballot;

impl Cluster {
    pub(super) fn watch_event(&mut self, id: NodeId, event: &Event) {
        let Ok(process) = self.process(id) else { return };
        // A node that is cut off asks for pre-votes again and again, which is news only once.
        let mut is_routine = false;
        if let Event::BecamePreCandidate { term } = event {
            process.ballot = Some(Ballot::new(id, term.next(), RoleKind::PreCandidate));
            is_routine = std::mem::replace(&mut process.has_asked, true);
        } else if let Event::BecameCandidate { term } = event {
            process.ballot = Some(Ballot::new(id, *term, RoleKind::Candidate));
        } else if let Event::BecameLeader { .. } | Event::BecameFollower { leader: Some(_), .. } = event {
            process.has_asked = false;
            process.refused_next.clear();
        }
        // Under load, commits would push all other notes out.
        is_routine |= self.background.load > 0 && matches!(event, Event::Committed { .. });
        let note = self.find(id).and_then(|server| narration::event(server, event));
        if let Some((topic, text)) = note.filter(|_| !is_routine && !self.is_without_raft) {
            self.journal.note(topic, text);
        }
    }

    /// Returns the reason if a message that is being sent says no. A node's repeated no gets one note.
    pub(super) fn watch_sending(&mut self, envelope: &Envelope) -> Option<String> {
        let (from, to) = (envelope.from, envelope.to);
        if let Message::AppendEntriesResponse(AppendEntriesResponse::Accepted { .. }) = envelope.message {
            // The two agree again, so the picture shows the refusal no longer.
            self.process(from).ok()?.refusals.remove(&to);
        }
        let theirs = || self.find(to).map(Server::last).unwrap_or_default();
        let refusal = Refusal::of(self.now(), self.find(from)?.node()?, envelope, theirs)?;
        let (what, reason) = (refusal.what, refusal.reason.clone());
        let earlier = self.process(from).ok()?.refusals.insert(to, refusal);
        if earlier.is_none_or(|earlier| earlier.reason != reason || earlier.time + SAME_REFUSAL < self.now())
        {
            self.journal
                .note("refusal", format!("{from} rejects {what} from {to}. {reason}"));
        }
        Some(reason)
    }

    /// Looks at a message that its receiver has just taken. Before that, its next index for the sender was `before`.
    pub(super) fn watch_arrival(&mut self, envelope: &Envelope, before: Option<Index>) {
        let (from, to, after) = (envelope.from, envelope.to, self.next_index(envelope));
        let Ok(process) = self.process(to) else { return };
        if let Some(ballot) = &mut process.ballot {
            ballot.count(envelope);
        }
        if let (Some(before), Some(after)) = (before, after)
            && after < before
        {
            let refused = process.refused_next.entry(from).or_default();
            refused.retain(|earlier| *earlier > before);
            refused.push(before);
            let text = format!("{to} lowers its next index for {from} from {before} to {after}.");
            self.journal.note("log", text);
        }
    }

    /// The receiver's next index for the sender, if the message refuses entries and the receiver leads.
    pub(super) fn next_index(&self, envelope: &Envelope) -> Option<Index> {
        let Message::AppendEntriesResponse(AppendEntriesResponse::Rejected { .. }) = envelope.message else {
            return None;
        };
        let status = self.find(envelope.to)?.status()?;
        Some(status.progress.get(&envelope.from)?.next_index)
    }

    /// What is true at this moment, as lines that a lesson can wait for. Each begins with `now`.
    pub(crate) fn facts(&self) -> String {
        let mut facts = String::new();
        for server in &self.servers {
            let id = server.id;
            let status = server.status();
            let commit = status.as_ref().map(|status| status.commit_index);
            for entry in &server.log {
                _ = writeln!(facts, "now {id} has {}", entry.id);
                if Some(entry.id.index) <= commit {
                    _ = writeln!(facts, "now {id} committed {}", entry.id);
                }
            }
            let leader = status.as_ref().and_then(|status| status.leader);
            if leader.is_some_and(|leader| leader != id) {
                _ = writeln!(facts, "now {id} follows");
            }
            let mut others = self.servers.iter().filter(|other| other.id != id);
            if others.all(|other| self.network.is_cut(id, other.id)) {
                _ = writeln!(facts, "now {id} is cut off");
            }
            if let Some(ballot) = server.ballot()
                && status.is_some_and(|status| status.role == RoleKind::Candidate)
            {
                let votes = self.servers.iter().filter(|voter| ballot.is_granted_by(voter.id));
                _ = writeln!(facts, "now {id} counts {} votes", votes.count());
            }
        }
        for id in self.safety.committed().take(FACTS_OF_COMMITS) {
            _ = writeln!(facts, "now committed {id}");
        }
        if !self.members.is_joint() && self.members.learners().is_empty() {
            let voters: Vec<String> = self.members.voters().iter().map(NodeId::to_string).collect();
            _ = writeln!(facts, "now voters={}.", voters.join(","));
        }
        if let Some(comparison) = self.compare_replicas() {
            let counts = self.replicas().map(|(_, store)| store.counter.history.len());
            let count = counts.min().unwrap_or(0);
            _ = writeln!(facts, "now replicas={} commands={count}.", comparison.name());
        }
        facts
    }
}

/// The time within which the same refusal counts as a repetition.
const SAME_REFUSAL: crate::Millis = 3000;
/// No lesson names a later entry.
const FACTS_OF_COMMITS: usize = 20;
