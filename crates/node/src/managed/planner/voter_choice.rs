//! Chooses the member ID that should vote for a *listed member*: a name and an address in the members file.
//!
//! Several IDs can compete for one address: the current voter, learners from attempts to replace it, and the process
//! that *answered* the leader's latest status request there. The leader proposes the chosen ID as a voter and removes
//! the others, so a wrong choice evicts a healthy member. This file performs no I/O.
//!
//! A member is *active* if Raft has had contact with it within an election timeout, and *unreachable* once it has been
//! inactive for several. Its *recorded* name and address are those in the Raft configuration.
//!
//! `answers.of` returns the answer at a listed address only if it has the listed name. `answers.node_at` returns the ID
//! that answered at an address under any name, and ignores nodes of other clusters. `moved` has the members whose Raft
//! traffic the leader redirects to a listed address. `wanted` is the leader's own members file. Unless a quorum of
//! voters has the same file, the caller derives the listed members from the configuration instead.
//!
//! # Invariants
//!
//! - A voter that responds to the leader at a listed address is never displaced by another process at that address.
//! - A voter is replaced only by a process that has answered, never just because it is unreachable.
//! - A leader change alone does not reverse a replacement.
//! - A process that appears to run on a copy of a member's data directory does not get that member's ID.

use quorate_raft::{MemberInfo, NodeId, PeerMode, Target};

use super::Planner;
use crate::codec::MemberContext;
use crate::managed::{State, WantedMember, is_active};
use crate::roster::address_of;

impl Planner<'_> {
    /// Returns the ID that should vote for `listed`, or `None` if none of the four rules below finds one.
    pub(super) fn choose_voter(&self, listed: &WantedMember) -> Option<NodeId> {
        let members = &self.status.configuration;
        let (voters, learners): (Vec<_>, Vec<_>) =
            self.members_at(listed).partition(|node| members.is_voter(*node));

        // 1. A working member, preferably the voter. Otherwise a second process with the same name, such as a
        //    duplicate pod, would evict it.
        let mut recorded = voters.iter().chain(&learners).copied();
        if let Some(node) = recorded.find(|node| self.is_working(*node)) {
            return Some(node);
        }

        // 2. The process that answered. This is how members are added, replaced and moved.
        if let Some(node) = self.eligible_process(listed) {
            return Some(node);
        }

        // 3. A learner that was just added, which does not answer while its node starts. An unreachable one is
        //    skipped, because waiting for it to catch up would block the whole membership change.
        //    A learner that the pending change removes is skipped too, or this would undo its removal.
        let may_be_starting = |node: &NodeId| self.is_staying(*node) && !self.unreachable.contains(node);
        if let Some(node) = learners.into_iter().find(may_be_starting) {
            return Some(node);
        }

        // 4. The inactive voter. Removing it would let a partition or a reboot shrink the cluster.
        voters.first().copied()
    }

    /// A new leader presumes that every member is active for one election timeout. That is enough to keep a member,
    /// but not to bring back one that is being replaced: each election would discard the replacement's progress.
    fn is_working(&self, node: NodeId) -> bool {
        is_active(self.status, node) && (self.is_staying(node) || self.has_responded(node))
    }

    /// True if `node` remains a member after the pending membership change, if there is one.
    pub(super) fn is_staying(&self, node: NodeId) -> bool {
        Target::of(&self.status.configuration).info().contains_key(&node)
    }

    /// True for the leader, and for a member that has responded to it in this term. Only a vote or a response takes a
    /// member out of probe mode, or raises its match index. A member that has only rejected entries does not count.
    fn has_responded(&self, node: NodeId) -> bool {
        let progress = self.status.progress.get(&node);
        node == self.status.id
            || progress.is_some_and(|peer| peer.match_index.0 > 0 || peer.mode == PeerMode::Replicate)
    }

    /// Returns the ID of the process that answered with the name and address of `listed`, if it may become a voter.
    fn eligible_process(&self, listed: &WantedMember) -> Option<NodeId> {
        match self.answers.of(listed)? {
            // The process has no usable data, and offers a new random ID: `candidate`.
            State::Unjoined(joiner) => {
                // While the voters' files differ, `listed` comes from the configuration instead. If the leader's own
                // file omits the name, a new ID would add a voter that is about to be removed.
                let is_in_own_file = self.wanted.named(&listed.name).is_some();
                // A wrong address must not make a member of another cluster set its data aside.
                let may_join = joiner.prior_data.may_join(self.cluster);
                (is_in_own_file && may_join).then_some(joiner.candidate)
            }
            // The process runs a Raft node. If that is in another cluster, an equal member ID means nothing.
            State::Member(peer) => {
                // A removed ID is never added again. Its directory may be an old copy that has forgotten votes.
                let is_member =
                    peer.cluster == self.cluster && self.status.configuration.is_member(peer.node);
                (is_member && !self.may_be_copy(peer.node, listed)).then_some(peer.node)
            }
        }
    }

    /// True if the process that answered as `node` for `listed` may run on a copy of that member's data directory.
    /// Recording the copy's address would disconnect the original, whose later votes and entries the copy lacks.
    fn may_be_copy(&self, node: NodeId, listed: &WantedMember) -> bool {
        let members = &self.status.configuration;
        // Without a recorded address, there is no original to disconnect.
        let Some(recorded_address) = address_of(members, node) else {
            return false;
        };
        // The address does not change. The check below would mistake a voter for one that displaces itself.
        if recorded_address == listed.address {
            return false;
        }

        // Under both a new name and a new address, a standby could take a voter's entry or the reverse.
        if self.has_two_sites() && self.name_of(node) != listed.name {
            return true;
        }

        // If one voter's directory was copied over another's, accepting the move would merge two voters into one.
        let displaces_voter = self.members_at(listed).any(|other| members.is_voter(other));
        displaces_voter || self.runs_under_other_name(node, &recorded_address, listed)
    }

    /// True if `node` also runs under a name other than that of `listed`. Two addresses can lead to one process, but
    /// two names imply two processes.
    fn runs_under_other_name(&self, node: NodeId, recorded_address: &str, listed: &WantedMember) -> bool {
        // The leader is the original and knows its own name, which may be newer than the recorded one.
        if node == self.status.id {
            return self.name != listed.name;
        }
        // An answer with another ID comes from a process that took over the address, and says nothing about `node`.
        if let Some(answer) = self.answers.0.get(recorded_address)
            && self.answers.node_at(recorded_address, self.cluster) == Some(node)
        {
            return answer.name != listed.name;
        }

        // The answer may have been lost. Raft traffic also shows that the original runs, unless it is redirected.
        let is_active_at_recorded_address = is_active(self.status, node) && !self.moved.contains_key(&node);
        is_active_at_recorded_address && self.name_of(node) != listed.name
    }

    /// Returns the members whose recorded address is that of `listed`, except those known to have moved away.
    pub(super) fn members_at(&self, listed: &WantedMember) -> impl Iterator<Item = NodeId> {
        let members = &self.status.configuration;
        members.members().into_iter().filter(move |node| {
            let is_recorded_here = address_of(members, *node).as_ref() == Some(&listed.address);
            is_recorded_here && !self.has_moved_away(*node, listed)
        })
    }

    /// True if `node`, which is recorded at the address of `listed`, runs at another listed address. Without this
    /// exception, members that have swapped addresses would block each other's moves forever.
    fn has_moved_away(&self, node: NodeId, listed: &WantedMember) -> bool {
        // An entry that is not in the file was derived from the configuration, because the voters' files differ. The
        // new address does not count yet, so the member must keep this entry.
        let file = self.wanted.members();
        if !file.contains(listed) {
            return false;
        }
        // Raft traffic is already redirected to the new address.
        if self.moved.contains_key(&node) {
            return true;
        }
        // Raft still reaches the peer at the recorded address, so a process with its ID elsewhere is a copy. The
        // leader is always active, which says nothing about its address.
        if node != self.status.id && is_active(self.status, node) {
            return false;
        }

        // Without another process here, nothing needs the address, and the ordinary move applies. Without an answer
        // elsewhere, `node` may just be down, and must stay here to be kept or replaced.
        let answered_at = |member: &WantedMember| self.answers.node_at(&member.address, self.cluster);
        let other_answers_here = answered_at(listed).is_some_and(|other| other != node);
        let answers_elsewhere = file.iter().any(|member| answered_at(member) == Some(node));
        other_answers_here && answers_elsewhere
    }

    /// Returns the metadata to record for `node`, the voter chosen for `listed`. An existing member keeps its kind:
    /// editing the file cannot give a witness the data of a full member.
    pub(super) fn member_info(&self, node: NodeId, listed: &WantedMember) -> MemberInfo {
        let members = &self.status.configuration;
        // A new ID has no recorded metadata, so its name, address and kind come from the listed member.
        if !members.is_member(node) {
            return listed.info();
        }

        let recorded = members.info(node);
        // `context` holds the name, the address and the application's fields. Only a move replaces it, because that
        // discards the application's fields.
        let keeps_address = self.members_at(listed).any(|member| member == node);
        if !keeps_address {
            return MemberInfo {
                context: listed.info().context,
                ..recorded
            };
        }
        if self.is_renamed(node, listed) {
            return with_name(recorded, &listed.name);
        }
        recorded
    }

    /// True if the file and the member's own process agree on a new name. Either of them alone may be a typo.
    fn is_renamed(&self, node: NodeId, listed: &WantedMember) -> bool {
        let has_answered = self.answers.node_at(&listed.address, self.cluster) == Some(node);
        let has_listed_name = self.answers.of(listed).is_some();
        // Without the comparison, `with_name` would append the same name again, and cause a needless change.
        self.name_of(node) != listed.name && has_answered && has_listed_name
    }
}

/// Changes the name in `info`. In protobuf the last value of a field wins, so appending the name preserves the fields
/// that the application has added.
fn with_name(info: MemberInfo, name: &str) -> MemberInfo {
    let name_only = MemberContext {
        name: name.to_owned(),
        addresses: Vec::new(),
    };
    let context = [&info.context[..], &name_only.encode()].concat().into();
    MemberInfo { context, ..info }
}
