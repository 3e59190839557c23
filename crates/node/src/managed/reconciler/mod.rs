//! Decides which processes a running member polls, and tracks how long failures have lasted. Performs no I/O.
//!
//! In each *round*, the caller requests the status of the processes at the addresses from
//! [`Reconciler::addresses_to_poll`], and passes the answers to [`Reconciler::decide`]. A leader then plans a change
//! that makes the membership match the *members file* ([`Wanted`]). A member without a leader checks whether it was
//! removed or quorum is lost.
//!
//! A *listed* name or address is in the members file, and a *recorded* one is in the Raft configuration. A member is
//! *active* if the leader has had contact with it within an election timeout.
//!
//! # Invariants
//!
//! - Only a leader changes the membership, and only from answers that it has requested itself.
//! - No other member returns an `Action` until it has been without a leader for the whole timeout.
//! - The reconciler polls nothing in a healthy cluster that matches its members file.
//! - All timers are in memory. A restart resets them, which can only delay an action.

mod findings;
mod leaderless;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use quorate_raft::{Configuration, Index, NodeId, RoleKind, Status, Target};

use super::planner::{Planner, is_switchover_pending};
use super::site::managed_members;
use super::{Answers, Site, State, Wanted, is_active, name_of};
use crate::codec::frame::ClusterId;
use crate::roster::address_of;

/// Reconciles the membership with the members file while one node runs.
#[derive(Debug)]
pub struct Reconciler {
    name: String,
    cluster: ClusterId,
    /// How long a condition must last before the reconciler acts on it.
    timeout: Duration,
    /// On a leader, when each inactive member was first seen to be inactive.
    inactive_since: BTreeMap<NodeId, Duration>,
    leaderless_since: Option<Duration>,
    /// Since when the members that answer have had no leader, and have been a quorum only by counting witnesses.
    witness_quorum_since: Option<Duration>,
    file_version: Option<FileVersion>,
    /// The time of the last call to `observe`.
    last_observed: Option<Duration>,
    /// See [`Self::moved`].
    moved: BTreeMap<NodeId, String>,
    /// A commit index at which this node was a member, if it has just joined. Its own log may not show that yet.
    joined_at: Index,
    /// The site to which an operator has asked to move the votes since the current round started.
    requested_site: Option<Site>,
    /// The request that the current round acts on.
    switching_to: Option<Site>,
    /// Since when a switchover has been waiting for the new site to catch up.
    switchover_since: Option<Duration>,
}

/// The current members file, and bounds on when it changed. The bounds are far apart if the process was paused.
#[derive(Clone, Copy, Debug)]
struct FileVersion {
    checksum: u32,
    /// When the previous version was last seen. Warnings count from here, so that a pause does not delay them.
    changed_after: Duration,
    /// When this version was first seen. Removals count from here, so that a pause does not shorten their wait.
    first_seen: Duration,
}

/// What a running member does at the end of a round.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action {
    /// Propose this membership, on the condition that the configuration is still the one it was planned from.
    Change(Target),
    /// Stop the node, keep its data, and rejoin with a new member ID.
    GiveUp,
    /// Stop the node, delete its files, and rejoin. Its log is empty, and no leader will ever replicate to it.
    Abandon,
    /// Report that the reachable members cannot elect a leader, and explain how to recover.
    Halted,
}

impl Reconciler {
    /// Creates the reconciler for a node that has just started.
    #[must_use]
    pub fn new(name: &str, cluster: ClusterId, election_timeout: Duration) -> Self {
        Self {
            name: name.to_owned(),
            cluster,
            timeout: MIN_TIMEOUT.max(ELECTION_TIMEOUTS * election_timeout),
            inactive_since: BTreeMap::new(),
            leaderless_since: None,
            witness_quorum_since: None,
            file_version: None,
            last_observed: None,
            moved: BTreeMap::new(),
            joined_at: Index::ZERO,
            requested_site: None,
            switching_to: None,
            switchover_since: None,
        }
    }

    /// Sets a commit index at which this node was a member, so that it does not mistake a peer's older configuration
    /// for its removal.
    pub(super) fn joined_at(self, joined_at: Index) -> Self {
        Self { joined_at, ..self }
    }

    /// See [`Lifecycle::switch_over`](super::Lifecycle::switch_over).
    pub(super) fn switch_over(&mut self, site: Site) {
        self.requested_site = Some(site);
    }

    /// Starts a round. Returns the addresses to poll.
    pub fn addresses_to_poll(&mut self, status: &Status, wanted: &Wanted, now: Duration) -> Vec<String> {
        self.observe(status, wanted, now);
        self.switching_to = self.requested_site.take();

        let needs_answers = if status.role == RoleKind::Leader {
            self.switching_to.is_some() || !self.is_converged(status, wanted)
        } else {
            self.has_lasted(self.leaderless_since, now)
        };
        // An optimization: `decide` would have nothing to do with the answers.
        if !needs_answers {
            return Vec::new();
        }

        // Recorded addresses are polled too. An unlisted voter must agree to its removal, and a member that answers
        // at both its old and its new address may have been copied.
        let members = &status.configuration;
        let mut addresses = listed_addresses(wanted);
        addresses.extend(recorded_addresses(members, &members.members()));
        // Skipping the member's own address saves a request.
        if let Some(own_address) = address_of(members, status.id)
            && !self.must_poll_own_address(&own_address, status, wanted)
        {
            addresses.remove(&own_address);
        }
        addresses.into_iter().collect()
    }

    /// Ends a round. `status` is the node's Raft status after the answers arrived.
    pub fn decide(
        &mut self,
        status: &Status,
        wanted: &Wanted,
        answers: &Answers,
        now: Duration,
    ) -> Option<Action> {
        self.observe(status, wanted, now);
        self.track_moved_members(status, wanted, answers);

        if status.role == RoleKind::Leader {
            let planner = Planner {
                name: &self.name,
                cluster: self.cluster,
                status,
                wanted,
                is_file_stable: self.has_lasted(self.file_version.map(|file| file.first_seen), now),
                answers,
                moved: &self.moved,
                unreachable: self.unreachable_members(now),
            };
            return self.plan(&planner, now).map(Action::Change);
        }

        // An ordinary election must not be reported as quorum loss, or trigger a recovery.
        if !self.has_lasted(self.leaderless_since, now) {
            return None;
        }
        self.decide_without_leader(status, answers, now)
    }

    /// Returns the addresses to connect to instead of the recorded ones. Without them, a cluster in which a majority
    /// has moved could not elect the leader that records the new addresses.
    #[must_use]
    pub fn moved(&self) -> &BTreeMap<NodeId, String> {
        &self.moved
    }

    /// Returns the membership that the leader proposes.
    fn plan(&self, planner: &Planner, now: Duration) -> Option<Target> {
        // A stalled switchover would block replacements, and could complete long after the operator has given up.
        if self.has_lasted(self.switchover_since, now) {
            return planner.cancel_switchover();
        }
        // Revising a pending switchover could hand the votes to only a part of the new site.
        if self.switchover_since.is_some() {
            return None;
        }
        planner
            .target()
            .or_else(|| planner.switchover(self.switching_to?))
    }

    /// True if the leader has nothing to add, remove, rename, move or replace, and so needs no answers.
    fn is_converged(&self, status: &Status, wanted: &Wanted) -> bool {
        let members = &status.configuration;
        let listed = listed_addresses(wanted);

        // `Target::of` is the membership after the pending change. Without answers, the leader could not revise that
        // change, or record the address of a redirected member.
        let is_change_pending = Target::of(members).voters() != members.voters() || !self.moved.is_empty();
        // A difference in addresses calls for an addition, removal or move, and one in names for a rename.
        let managed = managed_members(&Target::of(members)).collect();
        let addresses_match = recorded_addresses(members, &managed) == listed;
        let names_match = managed.iter().all(|node| has_listed_name(members, *node, wanted));

        // A process that has lost its data does not announce itself. The leader finds it by polling.
        let mut active = members.members();
        active.retain(|node| is_active(status, *node));
        let all_are_active = recorded_addresses(members, &active).is_superset(&listed);

        !is_change_pending && addresses_match && names_match && all_are_active
    }

    /// True if a decision depends on which process answers at this member's own recorded address.
    fn must_poll_own_address(&self, own_address: &str, status: &Status, wanted: &Wanted) -> bool {
        // If this member has moved, a peer may have taken over its old address and would never be found.
        let is_listed_there = wanted
            .named(&self.name)
            .is_some_and(|listed| listed.address == own_address);
        // A new name is recorded only after the member has answered with it. That includes the leader.
        let is_renamed_leader =
            status.role == RoleKind::Leader && !has_listed_name(&status.configuration, status.id, wanted);

        !is_listed_there || is_renamed_leader
    }

    /// Starts the timers of conditions that have appeared, and clears those of conditions that have ended.
    fn observe(&mut self, status: &Status, wanted: &Wanted, now: Duration) {
        // Each edit of the list restarts the wait before a removal, because the file may be partially written.
        let checksum = wanted.checksum();
        if self.file_version.is_none_or(|file| file.checksum != checksum) {
            self.file_version = Some(FileVersion {
                checksum,
                changed_after: self.last_observed.unwrap_or(now),
                first_seen: now,
            });
        }
        self.last_observed = Some(now);

        if status.leader.is_some() {
            self.leaderless_since = None;
            self.witness_quorum_since = None;
        } else {
            self.leaderless_since.get_or_insert(now);
        }

        let is_switching = is_switchover_pending(&status.configuration);
        self.switchover_since = is_switching.then(|| self.switchover_since.unwrap_or(now));

        // `progress` is empty unless this node leads, so these timers end with its leadership.
        let previous = std::mem::take(&mut self.inactive_since);
        for (node, peer) in &status.progress {
            if !peer.active {
                let since = previous.get(node).copied().unwrap_or(now);
                self.inactive_since.insert(*node, since);
            }
        }
    }

    /// Updates [`Self::moved`]. A redirection is never persisted, so one member's file is enough evidence for it.
    fn track_moved_members(&mut self, status: &Status, wanted: &Wanted, answers: &Answers) {
        // A leader can record new addresses in the log, so redirections are added only while there is none.
        if status.leader.is_none() {
            for listed in wanted.members() {
                // Only a running node that answers with the listed name is followed. A process that waits to join has
                // no node to connect to.
                let Some(State::Member(peer)) = answers.of(listed) else {
                    continue;
                };
                // This member's ID under another name is a second process on a copy of its directory, and not a move.
                // An ID from another cluster could redirect the traffic of an unrelated member with the same ID.
                let is_copy_of_self = peer.node == status.id && listed.name != self.name;
                if peer.cluster == self.cluster && !is_copy_of_self {
                    self.moved.insert(peer.node, listed.address.clone());
                }
            }
        }

        self.moved.retain(|node, new_address| {
            // Correcting the file must undo the redirection.
            if wanted.at_address(new_address).is_none() {
                return false;
            }
            // A node that has just joined has no configuration, and the address it was given may be outdated.
            let Some(recorded) = address_of(&status.configuration, *node) else {
                return true;
            };
            // If the member still answers at its recorded address, the other process may be a copy.
            let answers_at_recorded = answers.node_at(&recorded, self.cluster) == Some(*node);
            // Once the new address is recorded, the entry is redundant, and would keep the leader polling forever.
            recorded != *new_address && !answers_at_recorded
        });
    }

    /// Returns the members that have been inactive for the whole timeout.
    fn unreachable_members(&self, now: Duration) -> BTreeSet<NodeId> {
        self.inactive_since
            .iter()
            .filter(|(_, since)| self.has_lasted(Some(**since), now))
            .map(|(node, _)| *node)
            .collect()
    }

    fn has_lasted(&self, since: Option<Duration>, now: Duration) -> bool {
        since.is_some_and(|since| now.saturating_sub(since) >= self.timeout)
    }
}

/// True if the members file pairs the recorded name of `node` with its recorded address.
fn has_listed_name(members: &Configuration, node: NodeId, wanted: &Wanted) -> bool {
    let listed = wanted.named(&name_of(members, node));
    listed.map(|listed| &listed.address) == address_of(members, node).as_ref()
}

fn listed_addresses(wanted: &Wanted) -> BTreeSet<String> {
    wanted
        .members()
        .iter()
        .map(|listed| listed.address.clone())
        .collect()
}

fn recorded_addresses(members: &Configuration, nodes: &BTreeSet<NodeId>) -> BTreeSet<String> {
    nodes
        .iter()
        .filter_map(|node| address_of(members, *node))
        .collect()
}

/// The timeout in election timeouts. It leaves time for an election to be retried after a split vote.
const ELECTION_TIMEOUTS: u32 = 5;
/// Even with a short election timeout, a new member needs time to start its node before it counts as unreachable.
const MIN_TIMEOUT: Duration = Duration::from_secs(5);
