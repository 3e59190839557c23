//! Chooses the voter for a listed member.

use super::*;

impl Planner<'_> {
    /// The node that should vote in a place.
    pub(super) fn choose_voter(&self, listed_member: &WantedMember) -> Option<NodeId> {
        let members = &self.status.configuration;
        let answered = match self.answers.of(listed_member) {
            // A member that may be about to leave needs no new id.
            Some(State::Unjoined(_)) if self.wanted.named(&listed_member.name).is_none() => None,
            Some(State::Unjoined(unjoined)) => self
                .wanted
                .admits(unjoined.prior_data, self.cluster)
                .then_some(unjoined.candidate),
            // A node that is no member any more may have an old copy of its directory. It has to apply again.
            Some(State::Member(peer)) => {
                let is_member = peer.cluster == self.cluster && members.is_member(peer.node);
                (is_member && !self.may_be_copy(peer.node, listed_member)).then_some(peer.node)
            }
            None => None,
        };
        let (voters, newcomers): (Vec<NodeId>, _) = self
            .members_at(listed_member)
            .partition(|node| members.is_voter(*node));
        let present = Target::of(members);
        let is_staying = |node: &NodeId| present.info().contains_key(node);
        // A new leader counts every member as heard for one election timeout. That presumption may protect a member,
        // but must not bring back an id that is being replaced.
        let has_claim = |node: &NodeId| is_staying(node) || self.has_responded(*node);
        let heard = voters
            .iter()
            .chain(&newcomers)
            .copied()
            .find(|node| is_active(self.status, *node) && has_claim(node));
        // Skip a non-voter that has long been silent: waiting for it to catch up would block the whole change.
        let starting = newcomers
            .iter()
            .copied()
            .find(|node| is_staying(node) && !self.unreachable.contains(node));
        heard.or(answered).or(starting).or(voters.first().copied())
    }

    /// True for the leader, and for a member that has responded to it in this term. Each term begins by probing with a
    /// match index of zero, and only a response advances either.
    pub(super) fn has_responded(&self, node: NodeId) -> bool {
        let progress = self.status.progress.get(&node);
        node == self.status.id
            || progress.is_some_and(|peer| peer.match_index.0 > 0 || peer.mode == PeerMode::Replicate)
    }

    /// True if the process that answers as `node` in a new place may run on a copy of that member's directory: the place
    /// has a voter that was not found elsewhere, or the member still runs under another name.
    pub(super) fn may_be_copy(&self, node: NodeId, listed_member: &WantedMember) -> bool {
        let members = &self.status.configuration;
        let logged = address_of(members, node).filter(|address| *address != listed_member.address);
        let Some(logged) = logged else { return false };
        let there = self
            .answers
            .0
            .get(&logged)
            .filter(|_| self.answers.node_at(&logged, self.cluster) == Some(node));
        let runs_elsewhere = match there {
            _ if node == self.status.id => self.name != listed_member.name,
            Some(process_status) => process_status.name != listed_member.name,
            None => {
                is_active(self.status, node)
                    && !self.moved.contains_key(&node)
                    && self.name_of(node) != listed_member.name
            }
        };
        runs_elsewhere
            || self
                .members_at(listed_member)
                .any(|other| members.is_voter(other))
    }

    /// The members that have the address of a place.
    pub(super) fn members_at(&self, listed_member: &WantedMember) -> impl Iterator<Item = NodeId> {
        let members = &self.status.configuration;
        let is_there = |node: &NodeId| address_of(members, *node).as_ref() == Some(&listed_member.address);
        let nodes = members.members().into_iter();
        nodes.filter(move |node| is_there(node) && !self.has_moved_away(*node, listed_member))
    }

    /// True if a member runs at another listed address than this one, which the log gives it.
    pub(super) fn has_moved_away(&self, node: NodeId, listed_member: &WantedMember) -> bool {
        let (listed, found) = (self.wanted.members(), |at: &WantedMember| {
            self.answers.node_at(&at.address, self.cluster)
        });
        let is_displaced = found(listed_member).is_some_and(|it| it != node)
            && listed.iter().any(|at| found(at) == Some(node));
        // If the member is still heard at this address, it has not moved: the process at the other one is a copy.
        let is_here = node != self.status.id && is_active(self.status, node);
        (is_displaced && !is_here || self.moved.contains_key(&node)) && listed.contains(listed_member)
    }

    /// The description of a node in a place. One that has moved or was renamed gets the new address or name.
    pub(super) fn member_info(&self, node: NodeId, listed_member: &WantedMember) -> MemberInfo {
        let members = &self.status.configuration;
        match (
            members.is_member(node),
            self.members_at(listed_member).any(|other| other == node),
        ) {
            (false, _) => listed_member.info(),
            (true, true) if self.is_renamed(node, listed_member) => {
                with_name(members.info(node), &listed_member.name)
            }
            (true, true) => members.info(node),
            (true, false) => MemberInfo {
                context: listed_member.info().context,
                ..members.info(node)
            },
        }
    }

    /// True if the list and the process agree on a name that the log lacks. Either of them alone may be a typo.
    pub(super) fn is_renamed(&self, node: NodeId, listed_member: &WantedMember) -> bool {
        let is_there = self.answers.node_at(&listed_member.address, self.cluster) == Some(node);
        let has_listed_name = self.answers.of(listed_member).is_some();
        self.name_of(node) != listed_member.name && is_there && has_listed_name
    }
}

/// Changes the name in a description. In protobuf the last value of a field wins, so appending the name preserves the
/// fields that the application has added.
pub(super) fn with_name(info: MemberInfo, name: &str) -> MemberInfo {
    let name_only = MemberContext {
        name: name.to_owned(),
        addresses: Vec::new(),
    };
    let context = [&info.context[..], &name_only.encode()].concat().into();
    MemberInfo { context, ..info }
}
