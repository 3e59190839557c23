//! Computes the membership that the leader should change to, from the answers of one round.
//!
//! A *place* is an entry of the list of wanted members. A member is *heard* if Raft has had contact with it within an
//! election timeout. A process *answers* if it has replied to this round's status request.
//!
//! 1. The leader's list counts only if a majority of the voters has the same one. Otherwise the present members take
//!    its place, so that lost directories are still replaced.
//! 2. Each listed address belongs to the member that is heard there, or else to the process that answers there. So no
//!    address is committed at which that very node has not answered. A copy of a member's directory gets no address.
//! 3. A voter without a listed address leaves if another node has taken over its name. If its name is not listed
//!    either, it leaves once the list is steady and the voter agrees or is gone.
//! 4. Nobody leaves if too few would remain, or too few that work.
//! 5. A replacement continues under a new leader. It is reversed only for a node that has actually responded, or if the
//!    new member has long been unreachable and blocks another change.
//! 6. A member gets its listed name once it answers under that name at its address.

mod voter_choice;

use std::collections::{BTreeMap, BTreeSet};

use quorate_raft::{MemberInfo, NodeId, PeerMode, Status, Target};

use super::reconciler::is_active;
use super::{Answers, Membership, State, Wanted, WantedMember};
use crate::codec::MemberContext;
use crate::codec::frame::ClusterId;
use crate::roster::address_of;

/// The knowledge of a leader in one round.
#[derive(Clone)]
pub(super) struct Planner<'a> {
    /// The name of the leader's process.
    pub(super) name: &'a str,
    pub(super) cluster: ClusterId,
    pub(super) status: &'a Status,
    pub(super) wanted: &'a Wanted,
    /// True if the list has not changed lately. A file that is being written can look like a shorter list.
    pub(super) is_file_stable: bool,
    pub(super) answers: &'a Answers,
    /// The members that are dialed at their listed addresses, and so are not heard at those in the log.
    pub(super) moved: &'a BTreeMap<NodeId, String>,
    /// The members that have been silent for longer than the reconciler's timeout.
    pub(super) unreachable: BTreeSet<NodeId>,
}

type Voters = BTreeMap<NodeId, MemberInfo>;

impl Planner<'_> {
    /// The members that the cluster should have now, unless it has them or is changing to them.
    pub(super) fn target(&self) -> Option<Target> {
        let members = &*self.status.configuration;
        if members.is_joint() || self.status.configuration_index > self.status.commit_index {
            return None;
        }
        let mut target = self.desired_membership()?;
        if !self.has_other_change(&target) {
            // Dropping an unreachable newcomer would gain nothing, and would cost it its id and the data it has fetched.
            let patient = Planner {
                unreachable: &self.unreachable - &members.newcomers(),
                ..self.clone()
            };
            target = patient.desired_membership()?;
        }
        (target != Target::of(members)).then_some(target)
    }

    /// True if `target` changes the voters or removes an unlisted learner. Both wait until all newcomers have caught up.
    fn has_other_change(&self, target: &Target) -> bool {
        let members = &self.status.configuration;
        let list = self.effective_list();
        let is_removed =
            |node: &NodeId| !target.info().contains_key(node) && !self.has_listed_address(*node, &list);
        target.voters() != members.voters() || members.learners().iter().any(is_removed)
    }

    /// The members that follow from the list and the answers. Newcomers that are gone are left out.
    fn desired_membership(&self) -> Option<Target> {
        let members = &*self.status.configuration;
        let (present, list) = (Target::of(members), self.effective_list());
        let described = |node: &NodeId| (*node, members.info(*node));
        let placed = |listed_member| {
            self.choose_voter(listed_member)
                .map(|node| (node, self.member_info(node, listed_member)))
        };
        let mut voters: Voters = list.iter().filter_map(placed).collect();
        let is_unplaced =
            |node: &&NodeId| !voters.contains_key(*node) && !self.has_listed_address(**node, &list);
        let learners = Vec::from_iter(present.learners().iter().filter(is_unplaced).map(described));
        let unplaced = members.voters().iter().filter(is_unplaced).copied();
        let (mut leaving, staying): (Vec<_>, Vec<_>) =
            unplaced.partition(|node| self.may_leave(*node, &list));
        voters.extend(staying.iter().map(described));
        // Listed members may never start, for example after a typo. Keep live voters meanwhile: they hold the data.
        if voters.len() < list.len() {
            let is_needed =
                |node: &mut NodeId| !self.unreachable.contains(node) && !self.has_successor(*node, &list);
            voters.extend(leaving.extract_if(.., is_needed).map(|node| described(&node)));
        }
        let has_begun = leaving.iter().all(|node| !present.voters().contains(node));
        if !self.has_working_quorum(&voters, |node| has_begun || self.answer_of(node).is_some()) {
            voters.extend(leaving.iter().map(described));
        }
        voters
            .iter()
            .for_each(|(node, info)| self.assert_reachable(*node, info));
        Target::new(voters, learners).ok()
    }

    fn has_listed_address(&self, node: NodeId, list: &[WantedMember]) -> bool {
        list.iter()
            .any(|listed_member| self.members_at(listed_member).any(|it| it == node))
    }

    /// The list that counts in this round.
    fn effective_list(&self) -> Vec<WantedMember> {
        let (members, own) = (&self.status.configuration, Some(self.wanted.checksum()));
        let agrees = |node| {
            node == self.status.id || self.answer_of(node).is_some_and(|peer| peer.list_checksum == own)
        };
        if members.has_quorum(agrees) {
            return self.wanted.members().to_vec();
        }
        let listed_member = |node: &NodeId| {
            Some(WantedMember {
                name: self.name_of(*node),
                address: address_of(members, *node)?,
                kind: members.kind(*node),
            })
        };
        Target::of(members)
            .voters()
            .iter()
            .filter_map(listed_member)
            .collect()
    }

    /// True if a voter without a listed address may be removed. A new list reaches the members at different times, so a
    /// running voter must confirm that its own list omits it too.
    fn may_leave(&self, node: NodeId, list: &[WantedMember]) -> bool {
        let is_leaving = !Target::of(&self.status.configuration).voters().contains(&node);
        let is_named = list
            .iter()
            .any(|listed_member| listed_member.name == self.name_of(node));
        let agrees = node == self.status.id || self.answer_of(node).is_some_and(|peer| !peer.is_wanted);
        let is_due = is_leaving || self.is_file_stable && (agrees || self.unreachable.contains(&node));
        !is_named && is_due || self.has_successor(node, list)
    }

    /// True if the name of a member is listed at another address, and another node of that name has that place.
    fn has_successor(&self, node: NodeId, list: &[WantedMember]) -> bool {
        let (members, name) = (&self.status.configuration, self.name_of(node));
        let listed_member = list.iter().find(|listed_member| listed_member.name == name);
        let occupant = listed_member.and_then(|listed_member| self.choose_voter(listed_member));
        occupant.is_some_and(|it| it != node && (!members.is_member(it) || self.name_of(it) == name))
    }

    /// A change needs a majority of the new voters too. Newcomers count, because it waits until they have caught up.
    /// A member that has just died is still heard, so each other one must also be `confirmed`.
    fn has_working_quorum(&self, voters: &Voters, is_confirmed: impl Fn(NodeId) -> bool) -> bool {
        let status = self.status;
        let works = |node: NodeId| node == status.id || is_active(status, node) && is_confirmed(node);
        let counts = |node: &&NodeId| works(**node) || !status.configuration.is_voter(**node);
        2 * voters.keys().filter(counts).count() > voters.len()
    }

    fn assert_reachable(&self, node: NodeId, info: &MemberInfo) {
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

    fn answer_of(&self, node: NodeId) -> Option<&Membership> {
        let is_it = |peer: &&Membership| peer.cluster == self.cluster && peer.node == node;
        self.answers.members().find(is_it)
    }

    fn name_of(&self, node: NodeId) -> String {
        MemberContext::of(&self.status.configuration.info(node)).name
    }
}
