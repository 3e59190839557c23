//! Compares the term of each incoming message with the node's own, before the message reaches a role (paper §5.1).

use std::cmp::Ordering;

use super::{Next, Node, Role};
use crate::event::Event;
use crate::leader::reads::refuse_read;
use crate::message::{Envelope, Message, Verdict};

impl Node {
    /// The rule about terms (paper §5.1): a newer term is adopted, and a message of an older one does not
    /// count. Pre-votes and protected leaders need exceptions.
    pub(super) fn receive(&mut self, envelope: Envelope) -> Next {
        if let Some(what) = self.wrong_with(&envelope) {
            self.core.event(Event::Ignored {
                from: envelope.from,
                what,
            });
            return Next::Stay;
        }
        self.core.note_heard(envelope.from, &envelope.message);
        match envelope.term.cmp(&self.core.term()) {
            Ordering::Less => self.receive_older(envelope),
            Ordering::Equal => self.deliver(envelope),
            Ordering::Greater => self.receive_newer(envelope),
        }
    }

    /// The reason why no correct peer can have sent this message to this node, if there is one.
    fn wrong_with(&self, envelope: &Envelope) -> Option<&'static str> {
        let config = &self.core.config;
        if envelope.group != config.group {
            Some("the message is addressed to another Raft group")
        } else if envelope.to != config.id {
            Some("the message is addressed to another node")
        } else if envelope.from == config.id {
            Some("the sender has the same ID as this node")
        } else {
            envelope.fault()
        }
    }

    /// A newer term ends whatever this node did in its own (paper §5.1), so that two leaders cannot both go
    /// on.
    fn receive_newer(&mut self, envelope: Envelope) -> Next {
        if matches!(
            &envelope.message,
            Message::RequestPreVote(_) | Message::FetchLog(_)
        ) {
            // A question about an election changes nothing (thesis §9.6).
            return self.deliver(envelope);
        }
        let promised = self.core.promise.forbids(envelope.from);
        // A leader that asks for votes in a newer term has stopped leading, so it needs no protection.
        let hears_leader = self.protects_leader() && self.leader() != Some(envelope.from);
        if envelope.message.is_unrequested_campaign() && (hears_leader || promised) {
            // Thesis §4.2.3: a node that was removed or cut off must not depose a leader that works.
            return Next::Stay;
        }
        let leader = envelope.message.is_from_leader().then_some(envelope.from);
        self.core.adopt_term(envelope.term);
        if matches!(self.role, Role::Leader(_)) && !matches!(envelope.message, Message::RequestVote(_)) {
            self.core.refute_suspicions(envelope.from);
        }
        self.turn(Next::Follow(leader));
        self.deliver(envelope)
    }

    /// A message of an older term comes from a node that missed an election, or was delayed. It changes
    /// nothing here, but most senders are told, so that they stop waiting. Questions about elections and
    /// answers to requests are valid in any term.
    fn receive_older(&mut self, envelope: Envelope) -> Next {
        let from = envelope.from;
        match envelope.message {
            Message::RequestPreVote(_) | Message::PreVoteResponse(_) | Message::ForwardResponse(_) => {
                return self.deliver(envelope);
            }
            Message::FetchLog(_) | Message::LogSuffix(_) => return self.deliver(envelope),
            Message::ReadIndexResponse(_) | Message::ReconfigureResponse(_) => return self.deliver(envelope),
            Message::RequestVote(_) => self.core.send(from, Message::VoteResponse(Verdict::Denied)),
            Message::ReadIndex(id) => refuse_read(&mut self.core, from, id),
            // Without an answer, a leader that was cut off would keep leading its old term for ever.
            Message::AppendEntries(_) | Message::Heartbeat(_) | Message::InstallSnapshot(_) => {
                self.core.send(from, Message::StaleTerm);
            }
            Message::VoteResponse(_)
            | Message::AppendEntriesResponse(_)
            | Message::HeartbeatResponse(_)
            | Message::Commit(_)
            | Message::TimeoutNow
            | Message::StaleTerm
            // An earlier copy may have been appended, so a refusal could be wrong. The sender finds out by
            // itself.
            | Message::Forward(_)
            | Message::Reconfigure(_) => {}
        }
        Next::Stay
    }
}
