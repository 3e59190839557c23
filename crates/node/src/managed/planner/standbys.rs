//! Plans the changes that involve *standbys*: the learners of the site that does not vote. Performs no I/O.
//!
//! A *listed* member is an entry of the members file. A process has *answered* if it replied to the leader's latest
//! status request, and a member is *unreachable* once Raft has had no contact with it for several election timeouts. A
//! *switchover* is one joint change that makes the standbys the voters, and the voters the standbys.
//!
//! # Invariants
//!
//! - Outside a switchover, no change waits for a standby to catch up, so a standby that is down blocks nothing.
//! - A switchover adds and removes no member, so it can be canceled until Raft enters the joint configuration.
//! - A switchover starts only if every member of the new site is working. The joint configuration could otherwise commit
//!   nothing, not even its own reversal.

use std::collections::{BTreeMap, BTreeSet};

use quorate_raft::{Configuration, MemberInfo, NodeId, PeerMode, Target};

use super::Planner;
use crate::codec::standby::marked;
use crate::managed::site::is_planned_standby;
use crate::managed::{Site, WantedMember, is_standby};

impl Planner<'_> {
    /// Adds, replaces, moves and removes the standbys among `learners`, so that they match the members file.
    pub(super) fn update_standbys(&self, learners: &mut BTreeMap<NodeId, MemberInfo>) {
        let list = self.effective_standbys();
        learners.retain(|node, _| {
            !self.has_listed_address(*node, &list) && !self.may_remove_standby(*node, &list)
        });
        for listed in &list {
            // A standby is chosen like a voter. An unreachable one keeps its ID, so that it only has to catch up later.
            let unreachable = || self.members_at(listed).find(|node| self.is_staying(*node));
            if let Some(node) = self.choose_voter(listed).or_else(unreachable) {
                let info = marked(self.member_info(node, listed));
                self.assert_address_is_confirmed(node, &info);
                learners.insert(node, info);
            }
        }
    }

    /// Returns the membership in which `site` votes, or `None` if it already does or is not ready.
    pub(in crate::managed) fn switchover(&self, site: Site) -> Option<Target> {
        let members = &self.status.configuration;
        let is_settled = self.can_propose() && members.pending().is_none();
        if !is_settled || self.agreed_active_site()? == site {
            return None;
        }

        let mut voters = BTreeSet::new();
        for listed in self.wanted.members_of(site) {
            let ready = self
                .members_at(listed)
                .find(|node| self.is_ready_to_vote(*node))?;
            voters.insert(ready);
        }
        with_voters(members, &voters)
    }

    /// Returns the membership from before the pending switchover.
    pub(in crate::managed) fn cancel_switchover(&self) -> Option<Target> {
        let members = &self.status.configuration;
        with_voters(members, members.voters()).filter(|_| self.can_propose())
    }

    /// True if the members file or the configuration has a standby.
    pub(super) fn has_two_sites(&self) -> bool {
        let members = &self.status.configuration;
        self.wanted.has_two_sites() || members.learners().iter().any(|node| is_standby(members, *node))
    }

    /// Returns the listed members that should be standbys. If the file does not apply, these are the current ones.
    pub(super) fn effective_standbys(&self) -> Vec<WantedMember> {
        if let Some(active) = self.agreed_active_site() {
            return self.wanted.members_of(active.other()).cloned().collect();
        }
        let target = Target::of(&self.status.configuration);
        let standbys = target
            .learners()
            .iter()
            .filter(|node| is_planned_standby(&target, **node));
        standbys.filter_map(|node| self.as_listed_member(*node)).collect()
    }

    /// A standby whose address is not listed needs the same evidence for its removal as a voter.
    fn may_remove_standby(&self, node: NodeId, list: &[WantedMember]) -> bool {
        is_standby(&self.status.configuration, node) && self.may_leave(node, list)
    }

    fn is_ready_to_vote(&self, node: NodeId) -> bool {
        let progress = self.status.progress.get(&node);
        let is_replicating = progress.is_some_and(|peer| peer.active && peer.mode == PeerMode::Replicate);
        // The new voters' files decide the membership from then on. This also excludes releases without standbys.
        let checksum = Some(self.wanted.checksum());
        let is_prepared = self
            .answer_of(node)
            .is_some_and(|peer| peer.list_checksum == checksum && peer.is_intact);
        is_standby(&self.status.configuration, node) && is_replicating && is_prepared
    }
}

/// True if a switchover is waiting for the new site to catch up.
pub(in crate::managed) fn is_switchover_pending(members: &Configuration) -> bool {
    let demotes_all_voters = |target| {
        members
            .voters()
            .iter()
            .all(|node| is_planned_standby(target, *node))
    };
    members.pending().is_some_and(demotes_all_voters)
}

/// Returns the same members with these voters. Other voters become standbys. `None` if none of `voters` stores data.
fn with_voters(members: &Configuration, voters: &BTreeSet<NodeId>) -> Option<Target> {
    let as_learner = |node: NodeId| {
        let mut info = members.info(node);
        if members.is_voter(node) {
            info = marked(info);
        }
        (node, info)
    };
    let learners = (&members.members() - voters).into_iter().map(as_learner);
    Target::new(voters.iter().map(|node| (*node, members.info(*node))), learners).ok()
}
