//! Computes the membership change that the leader of a managed cluster proposes. Performs no I/O.
//!
//! Every process has its own copy of the *members file* ([`Wanted`]). Its entries, the *listed members*, have a name
//! and an address but no member ID. In each *round*, the leader requests the status of the processes at those
//! addresses. The planner maps each listed member to an ID, and then decides which other voters to remove.
//!
//! - A member is *active* if Raft has had contact with it within an election timeout, and *unreachable* once it has
//!   been inactive for several election timeouts.
//! - A process has *answered* if it replied to this round's status request.
//! - A *newcomer* is a learner that the pending change will promote. Raft changes no voter until all newcomers have
//!   caught up. Until then, the leader can replace the pending change with another.
//! - A *witness* is a voter that stores no data.
//! - A *standby* is a listed member of the site that does not vote. [`standbys`] plans for those.
//! - A [`Target`] is a membership to reach. `Target::of` returns that of the pending change, or else the current
//!   membership. Its `info()` has an entry for each voter and learner.
//!
//! # Invariants
//!
//! - The members file changes the membership only if a quorum of voters has the same file.
//! - A member gets a new address only if that member has answered at the address.
//! - A listed voter is never removed just because it is unreachable, so a partition cannot shrink the cluster.
//! - An unlisted voter is removed only if a working quorum remains.
//!
//! The caller proposes the result on the condition that the configuration is unchanged, so a stale plan has no effect.
//! The planner stores nothing. After a crash, the next leader plans again from the configuration in the Raft log.

mod standbys;
mod voter_choice;

use std::collections::{BTreeMap, BTreeSet};

use quorate_raft::{MemberInfo, NodeId, RoleKind, Status, Target};

pub(super) use self::standbys::is_switchover_pending;
use super::site::managed_members;
use super::{Answers, Membership, Site, Wanted, WantedMember, is_active, name_of};
use crate::codec::MemberContext;
use crate::codec::frame::ClusterId;
use crate::roster::address_of;

/// Everything that the leader knows at the end of a round.
#[derive(Clone)]
pub(super) struct Planner<'a> {
    /// The name with which the leader's process was started.
    pub(super) name: &'a str,
    pub(super) cluster: ClusterId,
    /// The leader's Raft status.
    pub(super) status: &'a Status,
    /// The leader's members file.
    pub(super) wanted: &'a Wanted,
    /// True if that file has been unchanged for several seconds.
    pub(super) is_file_stable: bool,
    pub(super) answers: &'a Answers,
    /// The members that the leader connects to at a listed address instead of the address in the configuration.
    pub(super) moved: &'a BTreeMap<NodeId, String>,
    pub(super) unreachable: BTreeSet<NodeId>,
}

impl Planner<'_> {
    /// Returns the membership to propose, or `None` if no change is needed or possible in this round.
    pub(super) fn target(&self) -> Option<Target> {
        assert_eq!(
            self.status.role,
            RoleKind::Leader,
            "only a leader knows which members are active"
        );
        if !self.can_propose() {
            return None;
        }

        let list = self.effective_list();
        let mut target = self.desired_membership(&list)?;

        // `target` omits unreachable newcomers. A dropped newcomer loses its ID and must fetch all data again, so on
        // an unreliable network it might never finish. Keep it unless it delays something else.
        if !self.has_other_change(&target, &list) {
            target = self.keeping_newcomers().desired_membership(&list)?;
        }

        // Otherwise the leader would repeat the same proposal in every round.
        let is_already_planned = target == Target::of(&self.status.configuration);
        if is_already_planned {
            return None;
        }
        Some(target)
    }

    /// Raft allows one configuration change at a time, because overlapping changes could create disjoint quorums.
    /// A joint configuration, which has both the old and the new voters, is the middle of such a change.
    fn can_propose(&self) -> bool {
        let is_committed = self.status.configuration_index <= self.status.commit_index;
        is_committed && !self.status.configuration.is_joint()
    }

    /// Returns a planner that treats no newcomer as unreachable.
    fn keeping_newcomers(&self) -> Self {
        Self {
            unreachable: &self.unreachable - &self.status.configuration.newcomers(),
            ..self.clone()
        }
    }

    /// True if `target` changes the voters or removes an unlisted learner. An unreachable newcomer blocks both.
    fn has_other_change(&self, target: &Target, list: &[WantedMember]) -> bool {
        let members = &self.status.configuration;
        // A learner at a listed address does not count, or dropping the newcomer would be its own justification.
        // That includes the old ID of a replaced standby, whose new ID replicates while the change is pending.
        let all_listed = [list, &self.effective_standbys()].concat();
        let is_removed =
            |node: &NodeId| !target.info().contains_key(node) && !self.has_listed_address(*node, &all_listed);
        target.voters() != members.voters() || members.learners().iter().any(is_removed)
    }

    /// Returns the listed members that should vote.
    fn effective_list(&self) -> Vec<WantedMember> {
        if let Some(active) = self.agreed_active_site() {
            return self.wanted.members_of(active).cloned().collect();
        }

        // Keep the planned names and addresses. This still replaces a member that has lost its data.
        let target = Target::of(&self.status.configuration);
        target
            .voters()
            .iter()
            .filter_map(|node| self.as_listed_member(*node))
            .collect()
    }

    /// Returns the site of the members file that votes, or `None` if the file must not be applied.
    fn agreed_active_site(&self) -> Option<Site> {
        // Without this check, one outdated or mistyped file would remove members whenever its process became leader.
        if self.quorum_has_same_file() {
            // This is `None` if the file would promote a standby or demote a voter.
            return self.wanted.active_site(&self.status.configuration);
        }
        None
    }

    /// Derives an entry from the configuration. A member without a recorded address has none, and so is unlisted.
    fn as_listed_member(&self, node: NodeId) -> Option<WantedMember> {
        let members = &self.status.configuration;
        let address = address_of(members, node)?;
        Some(WantedMember {
            name: self.name_of(node),
            kind: members.kind(node),
            // The site only matters when this entry is compared with the file.
            site: self
                .wanted
                .at_address(&address)
                .map_or(Site::Primary, |listed| listed.site),
            address,
        })
    }

    /// The leader counts without an answer, because it usually does not poll itself. A voter that has not answered
    /// counts as having a different file.
    fn quorum_has_same_file(&self) -> bool {
        let checksum = Some(self.wanted.checksum());
        self.status.configuration.has_quorum(|node| {
            node == self.status.id
                || self
                    .answer_of(node)
                    .is_some_and(|peer| peer.list_checksum == checksum)
        })
    }

    /// Returns the membership that best matches `list`, or `None` if it is invalid, such as one of only witnesses.
    fn desired_membership(&self, list: &[WantedMember]) -> Option<Target> {
        let members = &self.status.configuration;

        let mut voters = BTreeMap::new();
        for listed in list {
            // `choose_voter` prefers a working member at the address, then an eligible process that answered there,
            // then a starting learner, and last the inactive voter. An entry with none of these is skipped, so that it
            // does not block the other changes.
            if let Some(node) = self.choose_voter(listed) {
                voters.insert(node, self.member_info(node, listed));
            }
        }

        // A member at a listed address that was not chosen has been replaced, and is omitted from the result.
        // A chosen member that is moving still has its old address in the configuration, and must not count as
        // unlisted.
        let is_unlisted = |node: &NodeId| !voters.contains_key(node) && !self.has_listed_address(*node, list);
        let unlisted_voters: Vec<_> = members.voters().iter().copied().filter(is_unlisted).collect();
        // Apart from standbys, unlisted learners belong to the operator, who adds and removes them manually.
        let mut learners = Target::of(members)
            .learners()
            .iter()
            .copied()
            .filter(is_unlisted)
            .map(|node| (node, members.info(node)))
            .collect();
        self.update_standbys(&mut learners);

        voters.extend(unlisted_voters.iter().map(|node| (*node, members.info(*node))));
        let all_voters = voters.keys().copied().collect();
        for node in self.voters_to_remove(&all_voters, &unlisted_voters, list) {
            voters.remove(&node);
        }

        for (node, info) in &voters {
            self.assert_address_is_confirmed(*node, info);
        }
        Target::new(voters, learners).ok()
    }

    /// Selects the `unlisted` voters that are safe to remove from `voters` in this round.
    fn voters_to_remove(
        &self,
        voters: &BTreeSet<NodeId>,
        unlisted: &[NodeId],
        list: &[WantedMember],
    ) -> BTreeSet<NodeId> {
        let mut leaving: BTreeSet<_> = unlisted
            .iter()
            .copied()
            .filter(|node| self.may_leave(*node, list))
            .collect();

        // A listed member may never start, for example because of a typo. Removing working voters in the meantime
        // would leave fewer copies of the data than the operator asked for.
        // An unreachable voter provides no usable copy, and a successor replaces one, so those voters may still leave.
        let would_be_too_small = voters.len() - leaving.len() < list.len();
        if would_be_too_small {
            leaving.retain(|node| self.unreachable.contains(node) || self.has_successor(*node, list));
        }

        // A joint configuration needs a quorum of the new voters too. Without one, the cluster could commit nothing,
        // not even the reversal of this change.
        if !self.has_working_quorum(&(voters - &leaving), &leaving) {
            return BTreeSet::new();
        }
        leaving
    }

    /// True if there is enough evidence that the operator wants an unlisted voter or standby removed.
    fn may_leave(&self, node: NodeId, list: &[WantedMember]) -> bool {
        let name = self.name_of(node);
        if list.iter().any(|listed| listed.name == name) {
            // Only the address differs. It may be a typo, or the voter may be about to move there with its data.
            return self.has_successor(node, list);
        }
        // A new leader's timers start from zero. Requiring the evidence again would cancel the pending removal.
        if self.is_removal_pending(node) {
            return true;
        }
        // A partially written file can look like a shorter list on all machines at once.
        if !self.is_file_stable {
            return false;
        }

        // Files are updated at different times. A voter whose own file still lists it would treat its removal as a
        // lost member ID and wait to rejoin. An unreachable voter cannot agree, but must still be removable.
        // `is_wanted` means that the peer's own file lists its name. The leader's own file is the source of `list`.
        let agrees = node == self.status.id || self.answer_of(node).is_some_and(|peer| !peer.is_wanted);
        agrees || self.unreachable.contains(&node)
    }

    /// True if another member ID has been chosen for the name of `node`.
    fn has_successor(&self, node: NodeId, list: &[WantedMember]) -> bool {
        let name = self.name_of(node);
        let Some(listed) = list.iter().find(|listed| listed.name == name) else {
            return false;
        };
        let Some(chosen) = self.choose_voter(listed) else {
            return false;
        };

        // If the file pairs this name with another member's address, that member is not a replacement.
        let is_unrelated_member = self.status.configuration.is_member(chosen) && self.name_of(chosen) != name;
        chosen != node && !is_unrelated_member
    }

    /// True if a majority of the `remaining` voters can be expected to acknowledge the removal of `leaving`.
    fn has_working_quorum(&self, remaining: &BTreeSet<NodeId>, leaving: &BTreeSet<NodeId>) -> bool {
        // A member that has just crashed stays active for an election timeout, so starting a removal also requires an
        // answer in this round. Continuing one does not, or a single lost answer would cancel it. An answer alone is
        // not enough, because it does not show that Raft messages arrive.
        let is_continuation = leaving.iter().all(|node| self.is_removal_pending(*node));
        let is_working = |node: NodeId| {
            // Raft itself waits for a future voter to catch up before relying on it.
            let is_future_voter = !self.status.configuration.is_voter(node);
            if node == self.status.id || is_future_voter {
                return true;
            }
            is_active(self.status, node) && (is_continuation || self.answer_of(node).is_some())
        };

        let working = remaining.iter().filter(|node| is_working(**node)).count();
        2 * working > remaining.len()
    }

    /// Committing wrong addresses can cost the cluster its quorum, and then no leader can correct them.
    /// `choose_voter` returns only an ID that either has the listed address or has answered there.
    fn assert_address_is_confirmed(&self, node: NodeId, info: &MemberInfo) {
        let address = MemberContext::of(info).addresses.into_iter().next();
        let answered = address
            .as_deref()
            .and_then(|address| self.answers.node_at(address, self.cluster));
        assert!(
            address == address_of(&self.status.configuration, node) || answered == Some(node),
            "{}: {node} would get the address {address:?}, at which it has not answered",
            self.status.id
        );
    }

    fn is_removal_pending(&self, node: NodeId) -> bool {
        !managed_members(&Target::of(&self.status.configuration)).any(|staying| staying == node)
    }

    /// True if the configuration has `node` at an address in `list`, and `node` is not known to have moved away.
    fn has_listed_address(&self, node: NodeId, list: &[WantedMember]) -> bool {
        list.iter()
            .any(|listed| self.members_at(listed).any(|member| member == node))
    }

    /// Returns the answer that a member of this cluster gave in this round, at any address.
    /// Member IDs are unique only within a cluster, so another cluster's node must not answer for it.
    fn answer_of(&self, node: NodeId) -> Option<&Membership> {
        self.answers
            .members()
            .find(|peer| peer.cluster == self.cluster && peer.node == node)
    }

    fn name_of(&self, node: NodeId) -> String {
        name_of(&self.status.configuration, node)
    }
}
