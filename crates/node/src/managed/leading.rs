//! The members that a leader asks for, after one round of questions.

use std::collections::{BTreeMap, BTreeSet};

use quorate_raft::{MemberInfo, NodeId, Status, Target};

use super::keeper::{address_of, is_heard};
use super::{Answers, Former, Membership, State, Wanted, WantedMember};
use crate::codec::MemberContext;
use crate::codec::frame::ClusterId;

/// The knowledge of a leader in one round.
pub(super) struct Round<'a> {
    pub(super) name: &'a str,
    pub(super) cluster: ClusterId,
    pub(super) status: &'a Status,
    pub(super) wanted: &'a Wanted,
    pub(super) answers: &'a Answers,
    /// The members that have been silent for longer than the keeper's patience.
    pub(super) gone: BTreeSet<NodeId>,
}

impl Round<'_> {
    /// The members that the cluster should have now, unless it has them or is changing to them.
    pub(super) fn target(&self) -> Option<Target> {
        let members = &*self.status.configuration;
        if members.is_joint() || self.status.configuration_index > self.status.commit_index {
            return None;
        }
        let (mut voters, mut settled) = (BTreeMap::new(), BTreeSet::new());
        for member in self.wanted.members() {
            if let Some(node) = self.occupant(member) {
                voters.insert(node, self.info(node, member));
            }
            settled.extend(self.at(member));
        }
        let present = Target::of(members);
        let is_unlisted = |node: &&NodeId| !settled.contains(*node) && !voters.contains_key(*node);
        let described = |node: &NodeId| (*node, members.info(*node));
        let learners: Vec<_> = present
            .learners()
            .iter()
            .filter(is_unlisted)
            .map(described)
            .collect();
        let unlisted: Vec<NodeId> = members.voters().iter().filter(is_unlisted).copied().collect();
        let (mut leaving, staying): (Vec<NodeId>, _) =
            unlisted.iter().partition(|node| self.may_leave(**node));
        voters.extend(staying.iter().map(described));
        // A list with names that never come, for example by a typing error, must not cost copies of the data.
        if voters.len() < self.wanted.members().len() {
            let is_needed = |node: &mut NodeId| !self.gone.contains(node) && !self.has_successor(*node);
            voters.extend(leaving.extract_if(.., is_needed).map(|node| described(&node)));
        }
        // A change needs a majority of the new voters too. Newcomers count, because it waits until they have caught up.
        // A member that has just died is still heard, so a removal begins only with answers of this round.
        let has_begun = leaving.iter().all(|node| !present.voters().contains(node));
        let works = |node: NodeId| is_heard(self.status, node) && (has_begun || self.has_answered(node));
        let working = voters
            .keys()
            .filter(|node| works(**node) || !members.is_voter(**node));
        if 2 * working.count() <= voters.len() {
            voters.extend(leaving.iter().map(described));
        }
        Target::new(voters, learners)
            .ok()
            .filter(|target| *target != present)
    }

    /// The node that should vote in the place of a wanted member.
    fn occupant(&self, member: &WantedMember) -> Option<NodeId> {
        let members = &self.status.configuration;
        if member.name == self.name {
            return Some(self.status.id);
        }
        let answered = match self.answers.of(member) {
            Some(State::Vacant(vacancy)) => self.admits(vacancy.former).then_some(vacancy.candidate),
            // A node that is no member any more may have an old copy of its directory. It has to apply again.
            Some(State::Member(peer)) => {
                (peer.cluster == self.cluster && members.is_member(peer.node)).then_some(peer.node)
            }
            None => None,
        };
        let (voters, newcomers): (Vec<NodeId>, _) = self.at(member).partition(|node| members.is_voter(*node));
        let heard = voters
            .iter()
            .chain(&newcomers)
            .copied()
            .find(|node| is_heard(self.status, *node));
        // A newcomer that is gone would hold up all others.
        let starting = newcomers.iter().copied().find(|node| !self.gone.contains(node));
        heard.or(answered).or(starting).or(voters.first().copied())
    }

    /// The members that have the address of a wanted member.
    fn at(&self, member: &WantedMember) -> impl Iterator<Item = NodeId> {
        let members = &self.status.configuration;
        let is_there = |node: &NodeId| address_of(members, *node).as_ref() == Some(&member.address);
        members.members().into_iter().filter(is_there)
    }

    /// False for the data of another cluster, which a wrong address must not cost.
    fn admits(&self, former: Former) -> bool {
        let recovered = self.wanted.recovery().map(|recovery| recovery.cluster);
        match former {
            Former::Nothing | Former::Declared | Former::Unknown => true,
            Former::Cluster(cluster) => cluster == self.cluster || Some(cluster) == recovered,
        }
    }

    /// The description of a node in the place of a wanted member. One that has moved gets the new address.
    fn info(&self, node: NodeId, member: &WantedMember) -> MemberInfo {
        let members = &self.status.configuration;
        match (
            members.is_member(node),
            self.at(member).any(|other| other == node),
        ) {
            (false, _) => member.info(),
            (true, true) => members.info(node),
            (true, false) => MemberInfo {
                context: member.info().context,
                ..members.info(node)
            },
        }
    }

    /// True if a voter that this leader's list lacks is gone, has a successor, or agrees. Lists reach the members at
    /// different times.
    fn may_leave(&self, node: NodeId) -> bool {
        let agrees = |peer: &Membership| peer.cluster == self.cluster && peer.node == node && !peer.is_wanted;
        let is_leaving = !Target::of(&self.status.configuration).voters().contains(&node);
        node == self.status.id
            || is_leaving
            || self.has_successor(node)
            || self.gone.contains(&node)
            || self.answers.members().any(agrees)
    }

    /// True if the name of a member is listed at another address, and another node has that place.
    fn has_successor(&self, node: NodeId) -> bool {
        let name = MemberContext::of(&self.status.configuration.info(node)).name;
        let occupant = self.wanted.named(&name).and_then(|member| self.occupant(member));
        occupant.is_some_and(|occupant| occupant != node)
    }

    fn has_answered(&self, node: NodeId) -> bool {
        let is_it = |peer: &Membership| peer.cluster == self.cluster && peer.node == node;
        node == self.status.id || self.answers.members().any(is_it)
    }
}
