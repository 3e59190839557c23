//! Checks that a leader with a stalled disk steps down only if another member can succeed it (L2).
//!
//! Such a leader still serves reads, but cannot persist a vote. When it begins the transfer, it therefore needs this
//! evidence:
//!
//! - A peer has stored an entry that was appended during the stall.
//! - A quorum without the leader has responded within an election timeout, and has not been reported gone since.

use std::collections::BTreeMap;

use quorate_node::driver::DriverInput;
use quorate_raft::event::StepDown;
use quorate_raft::invariants::View;
use quorate_raft::message::{AppendEntriesResponse, Message};
use quorate_raft::{Configuration, Event, Index, NodeId, Term};

use crate::invariant::{Invariant, Violation};
use crate::ports::Input;
use crate::safety::is_quorum;

/// What one process knows about its possible successors.
#[derive(Debug, Default)]
pub(crate) struct StallHandoverCheck {
    election_ticks: u32,
    /// The ticks since each peer's last message. A peer that is unreachable or gone has no entry.
    reachable: BTreeMap<NodeId, u32>,
    /// The peers that left `reachable` in this turn, perhaps after the leader made its decision.
    lost_in_turn: Vec<NodeId>,
    /// The end of the log when the disk last responded before this turn.
    last_at_sync: Index,
    /// The next value of `last_at_sync`, if the disk has responded in this turn.
    synced_in_turn: Option<Index>,
    /// The latest entry that a peer has acknowledged, with the term of the acknowledgment.
    stored_by_peer: (Term, Index),
    /// The evidence that was missing when the last transfer began.
    missing: Option<&'static str>,
}

impl StallHandoverCheck {
    pub(crate) fn new(election_ticks: u32) -> Self {
        Self {
            election_ticks,
            missing: Some("it began no leadership transfer"),
            ..Self::default()
        }
    }

    /// Records an input for the core's next turn. `before` is the state of the core.
    pub(crate) fn given(&mut self, before: &View, input: &Input) {
        // Acknowledgments from an earlier term are no evidence.
        self.stored_by_peer = self.stored_by_peer.max((before.term, Index::ZERO));
        if let DriverInput::Receive(envelope) = input {
            self.reachable.insert(envelope.from, 0);
            if let Message::AppendEntriesResponse(AppendEntriesResponse::Accepted { match_index }) =
                envelope.message
            {
                self.stored_by_peer = self.stored_by_peer.max((envelope.term, match_index));
            }
        } else if matches!(input, DriverInput::Tick) {
            let silent = self.reachable.extract_if(.., |_, ticks| {
                *ticks += 1;
                *ticks >= self.election_ticks
            });
            self.lost_in_turn.extend(silent.map(|(peer, _)| peer));
        } else if let DriverInput::PeerGone(peer) = input {
            if self.reachable.remove(peer).is_some() {
                self.lost_in_turn.push(*peer);
            }
        } else if matches!(input, DriverInput::Persisted(_)) {
            self.synced_in_turn = Some(before.last.index);
        }
    }

    /// Checks the events of a finished turn. `members` is `None` if the configuration changed during the turn.
    pub(crate) fn turned(
        &mut self,
        node: NodeId,
        members: Option<&Configuration>,
        events: &[Event],
    ) -> Result<(), Violation> {
        for event in events {
            if matches!(event, Event::TransferStarted { .. }) {
                self.missing = self.missing_evidence(members);
            } else if let Event::SteppedDown { reason, .. } = event
                && *reason == StepDown::StalledDisk
                && let Some(missing) = self.missing
            {
                let detail = format!("{node} stepped down because of its stalled disk, although {missing}");
                return Err(Invariant::LeaderSheltered.violation(detail));
            }
        }
        self.lost_in_turn.clear();
        self.last_at_sync = self.synced_in_turn.take().unwrap_or(self.last_at_sync);
        Ok(())
    }

    fn missing_evidence(&self, members: Option<&Configuration>) -> Option<&'static str> {
        let (_, stored) = self.stored_by_peer;
        let is_reachable = |node| self.reachable.contains_key(&node) || self.lost_in_turn.contains(&node);
        if stored <= self.last_at_sync {
            Some("it had no evidence that a peer's disk works")
        } else if members.is_some_and(|members| !is_quorum(members, is_reachable)) {
            Some("the reachable voters could not elect a successor")
        } else {
            None
        }
    }
}
