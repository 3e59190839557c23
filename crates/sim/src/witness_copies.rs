//! Checks that a witness replaces the second copy of an entry only while full voters are failing (I7).
//!
//! A witness's acknowledgment can commit an entry, but the witness does not store the command. So when a leader sends
//! it an uncommitted entry, either two full voters have that entry on disk, or every responsive one has. A voter,
//! including the leader, is responsive if it has confirmed a write within an election timeout and is not reported gone.

use std::collections::BTreeMap;

use quorate_node::driver::DriverInput;
use quorate_raft::invariants::View;
use quorate_raft::message::{AppendEntriesResponse, Message};
use quorate_raft::{Configuration, Envelope, Index, MemberKind, Node, NodeId, RoleKind, Status};

use crate::invariant::{Invariant, Violation};
use crate::ports::Input;

/// The voters whose disks one leader knows to be working.
#[derive(Debug, Default)]
pub(crate) struct WitnessCopiesCheck {
    election_ticks: u32,
    /// The ticks since each responsive member last confirmed a write.
    responsive: BTreeMap<NodeId, u32>,
    /// The members that became responsive in this turn, perhaps after the leader sent its entries.
    returned_in_turn: Vec<NodeId>,
}

impl WitnessCopiesCheck {
    pub(crate) fn new(election_ticks: u32) -> Self {
        Self {
            election_ticks,
            ..Self::default()
        }
    }

    /// Records an input for the core's next turn. `before` is the state of the core.
    pub(crate) fn given(&mut self, before: &View, input: &Input) {
        if before.role != RoleKind::Leader {
            self.responsive.clear();
        } else if let DriverInput::Receive(envelope) = input {
            let is_acknowledgment = matches!(
                envelope.message,
                Message::AppendEntriesResponse(AppendEntriesResponse::Accepted { .. })
            );
            if is_acknowledgment && envelope.term == before.term {
                self.note_write(envelope.from);
            }
        } else if matches!(input, DriverInput::Persisted(_)) {
            self.note_write(before.id);
        } else if let DriverInput::PeerGone(peer) = input {
            self.responsive.remove(peer);
        } else if matches!(input, DriverInput::Tick) {
            self.responsive.retain(|_, ticks| {
                *ticks += 1;
                *ticks < self.election_ticks
            });
        }
    }

    /// Checks the messages of a finished turn. `members` is `None` if the configuration changed during the turn.
    pub(crate) fn turned(
        &mut self,
        node: &Node,
        members: Option<&Configuration>,
        sends: &[Envelope],
    ) -> Result<(), Violation> {
        for envelope in sends {
            if let Message::AppendEntries(append) = &envelope.message
                && members.is_some_and(|members| members.kind(envelope.to) == MemberKind::Witness)
                && append.slice.last().index > append.commit.max(append.slice.prev().index)
            {
                self.check_copies(&node.status(), envelope.to, append.slice.last().index)?;
            }
        }
        self.returned_in_turn.clear();
        Ok(())
    }

    fn note_write(&mut self, node: NodeId) {
        if self.responsive.insert(node, 0).is_none() {
            self.returned_in_turn.push(node);
        }
    }

    /// Relies on the leader's match indexes, which other checks compare with the disks.
    fn check_copies(&self, leader: &Status, witness: NodeId, index: Index) -> Result<(), Violation> {
        if leader.role != RoleKind::Leader {
            return Ok(());
        }
        let members = &leader.configuration;
        let peers = leader
            .progress
            .iter()
            .map(|(node, peer)| (*node, peer.match_index));
        let (holders, others): (Vec<_>, Vec<_>) = peers
            .chain([(leader.id, leader.durable_index)])
            .filter(|(node, _)| members.is_voter(*node) && members.kind(*node) == MemberKind::Full)
            .partition(|(_, stored)| *stored >= index);
        let bypassed = others
            .iter()
            .find(|(node, _)| self.responsive.contains_key(node) && !self.returned_in_turn.contains(node));
        match bypassed {
            Some((voter, _)) if holders.len() < 2 => Err(Invariant::DurableOnQuorum.violation(format!(
                "{} sent entry {index} to witness {witness} before two full voters had stored it, although \
                 the disk of {voter} is responsive",
                leader.id
            ))),
            Some(_) | None => Ok(()),
        }
    }
}
