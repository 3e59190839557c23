//! Decides what a running member does once it has had no leader for several election timeouts. Performs no I/O.
//!
//! The evidence is the [`Answers`] to status requests, sent to the addresses in the members file and in the Raft
//! configuration.
//!
//! A process answers as `Member` if it runs a Raft node, and as `Unjoined` if it waits to start one with the ID
//! `candidate`. The caller executes the result: `GiveUp` rejoins with a new member ID, `Abandon` deletes the node's
//! files first, and `Halted` only logs instructions for the operator.
//!
//! # Invariants
//!
//! - Giving up a member ID is always safe. To the other members it looks like a crash, and the data is kept.
//! - A node's files are deleted ([`Action::Abandon`]) only if its log is empty.
//! - A recovery can lose acknowledged writes, so no timeout triggers one. Only an operator does.

use std::time::Duration;

use quorate_raft::{Index, MemberKind, NodeId, Status};

use super::{Action, Reconciler};
use crate::managed::{Answers, Membership, State};
use crate::roster::address_of;

impl Reconciler {
    /// Returns `None` if the member should keep waiting for a leader.
    pub(super) fn decide_without_leader(
        &mut self,
        status: &Status,
        answers: &Answers,
        now: Duration,
    ) -> Option<Action> {
        assert!(
            status.leader.is_none(),
            "{} must not give up while it has a leader",
            status.id
        );
        // This timer keeps running only if its condition is found again below.
        let witness_quorum_since = self.witness_quorum_since.take();
        // Another cluster's configuration omits this node, and would look like its removal.
        let peers: Vec<_> = answers
            .members()
            .filter(|peer| peer.cluster == self.cluster)
            .collect();

        // A member that was removed while it was down never hears from a leader again, and would wait forever.
        if self.was_removed(status, &peers) {
            return Some(Action::GiveUp);
        }
        // A peer knows a leader, so this member may merely be partitioned. A recovery could cause split brain.
        if peers.iter().any(|peer| peer.has_leader) {
            return None;
        }
        // An empty log has nothing to lose or recover, but a running node prevents the others from bootstrapping.
        // While a quorum is still possible, the node stays, because the first election may need its vote.
        if status.last.index == Index::ZERO {
            return is_quorum_lost(status, &peers, answers).then_some(Action::Abandon);
        }

        // A cluster that can still elect a leader loses no write by waiting.
        match reachable_quorum(status, &peers) {
            ReachableQuorum::FullMembers => return None,
            ReachableQuorum::NeedsWitness => {
                self.witness_quorum_since = Some(witness_quorum_since.unwrap_or(now));
                if !self.has_lasted(self.witness_quorum_since, now) {
                    return None;
                }
            }
            ReachableQuorum::Missing => {}
        }

        Some(Action::Halted)
    }

    /// True if the newest committed configuration that a peer reports omits this node.
    fn was_removed(&self, status: &Status, peers: &[&Membership]) -> bool {
        // A lagging peer may not know yet that this node was added. Believing it would force a needless resync.
        // `joined_at` is a commit index at which a peer listed this node. It covers a new node whose own log has no
        // configuration yet.
        let min_commit_index = status.configuration_index.max(self.joined_at);
        // The newest report decides, because older ones may predate the removal.
        let newest = peers
            .iter()
            // A peer reports an unknown, empty configuration while its latest one is uncommitted.
            .filter(|peer| !peer.members.is_unknown() && peer.commit_index >= min_commit_index)
            .max_by_key(|peer| peer.commit_index);
        newest.is_some_and(|peer| !peer.members.is_member(status.id))
    }
}

/// Whether this node and the peers that answered can elect a leader.
enum ReachableQuorum {
    /// The members that store data are a quorum, so the one with the most up-to-date log can win an election.
    FullMembers,
    /// The quorum depends on a witness, which votes but stores no data. If its log is ahead of the others, it votes
    /// for none of them. The election therefore gets another five election timeouts, and at least 5 seconds
    /// (`has_lasted`), before the cluster counts as halted.
    NeedsWitness,
    /// Too few voters answered.
    Missing,
}

fn reachable_quorum(status: &Status, peers: &[&Membership]) -> ReachableQuorum {
    let members = &status.configuration;
    let stores_data = |node| members.kind(node) == MemberKind::Full;

    if !members.has_quorum(|node| is_running(node, status, peers)) {
        ReachableQuorum::Missing
    } else if members.has_quorum(|node| is_running(node, status, peers) && stores_data(node)) {
        ReachableQuorum::FullMembers
    } else {
        ReachableQuorum::NeedsWitness
    }
}

/// True if other processes have taken the addresses of so many voters that the rest cannot form a quorum.
fn is_quorum_lost(status: &Status, peers: &[&Membership], answers: &Answers) -> bool {
    let members = &status.configuration;
    // A node that has just joined knows no voters, which would otherwise always look like quorum loss.
    if members.is_unknown() {
        return false;
    }

    // The closure returns true for a voter that is lost. One that runs at any address has at most moved.
    members.cannot_have_quorum(|node| {
        // A voter that does not answer may come back with its data.
        let Some(answer) = address_of(members, node).and_then(|address| answers.0.get(&address)) else {
            return false;
        };
        // An initial member that is slow to start still answers as unjoined, but with the voter's ID.
        let is_starting = matches!(answer.state, State::Unjoined(joiner) if joiner.candidate == node);
        !is_running(node, status, peers) && !is_starting
    })
}

/// This node counts without an answer, because it usually does not poll itself.
fn is_running(node: NodeId, status: &Status, peers: &[&Membership]) -> bool {
    node == status.id || peers.iter().any(|peer| peer.node == node)
}
