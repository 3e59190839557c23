//! Checks that a leader gives a follower a read index only with the confirmation of a quorum (H1; thesis §6.4).
//!
//! A missing confirmation rarely causes a stale read, because a partitioned leader usually steps down before its
//! successor commits. This check therefore examines the evidence for each read. These members count:
//!
//! - The leader, and the follower that sent the request in the leader's term.
//! - Each member that has responded to a round of heartbeats that was first sent after the request arrived.
//!
//! The leader's own reads wait for the same rounds. Only the clients' history checks them.

use std::collections::BTreeMap;

use quorate_node::driver::DriverInput;
use quorate_raft::invariants::View;
use quorate_raft::message::{Message, ReadId, ReadOutcome};
use quorate_raft::{Configuration, Envelope, NodeId, RoleKind, Round, Term};

use crate::invariant::{Invariant, Violation};
use crate::ports::Input;
use crate::safety::is_quorum;

/// The read requests and heartbeat rounds of one process.
#[derive(Debug, Default)]
pub(crate) struct ReadQuorumCheck {
    /// The latest round that the process has sent.
    sent: Option<(Term, Round)>,
    /// The latest round to which each peer has responded.
    responses: BTreeMap<NodeId, (Term, Round)>,
    /// The value of `sent` when each request first arrived. Answered requests stay, because the leader answers each
    /// copy of a request.
    requests: BTreeMap<(Term, NodeId, ReadId), Option<(Term, Round)>>,
}

impl ReadQuorumCheck {
    /// Records an input for the core's next turn.
    pub(crate) fn given(&mut self, input: &Input) {
        let DriverInput::Receive(envelope) = input else {
            return;
        };
        if let Message::ReadIndex(id) = &envelope.message {
            let request = (envelope.term, envelope.from, *id);
            self.requests.entry(request).or_insert(self.sent);
        } else if let Message::HeartbeatResponse(response) = &envelope.message {
            let round = (envelope.term, response.round);
            let latest = self.responses.entry(envelope.from).or_insert(round);
            *latest = round.max(*latest);
        }
    }

    /// Checks the messages of a finished turn. `members` is `None` if the configuration changed during the turn.
    pub(crate) fn turned(
        &mut self,
        after: &View,
        members: Option<&Configuration>,
        sends: &[Envelope],
    ) -> Result<(), Violation> {
        // A deposed leader may have used a configuration that was appended and truncated within this turn.
        let members = members.filter(|_| after.role == RoleKind::Leader);
        for envelope in sends {
            if let Message::Heartbeat(heartbeat) = &envelope.message {
                self.sent = self.sent.max(Some((envelope.term, heartbeat.round)));
            } else if let Message::ReadIndexResponse(response) = &envelope.message
                && matches!(response.outcome, ReadOutcome::Ready(_))
                && let Some(members) = members
            {
                self.check_response(envelope, response.id, members)?;
            }
        }
        Ok(())
    }

    fn check_response(
        &self,
        response: &Envelope,
        id: ReadId,
        members: &Configuration,
    ) -> Result<(), Violation> {
        let leader = response.from;
        let Some(sent_before) = self.requests.get(&(response.term, response.to, id)) else {
            let detail = format!("{leader} sent \"{response}\" without a request in that term");
            return Err(Invariant::Linearizable.violation(detail));
        };
        let has_responded = |node| self.responses.get(&node) > sent_before.as_ref();
        let confirms = |node| node == leader || node == response.to || has_responded(node);
        Invariant::Linearizable.require(is_quorum(members, confirms), || {
            format!(
                "{leader} sent \"{response}\" before a quorum confirmed its leadership, so the read could be \
                 stale (last round before the request: {sent_before:?}; responses: {:?}; configuration: \
                 {members})",
                self.responses
            )
        })
    }
}
