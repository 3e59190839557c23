//! The two sites of a cluster that has standby members, and which of them votes.
//!
//! The `standby` keyword divides the members file ([`Wanted`]) into two [`Site`]s. The members of the *active* site are
//! the voters. Those of the other site are *standbys*: learners that carry a mark in the Raft configuration. The mark
//! distinguishes them from an operator's own learners, even after they have been deleted from the file.
//!
//! # Invariants
//!
//! - The active site is not stored. It is the site in which the file lists the voters, so a failover or switchover
//!   needs no edit, and moving the keyword from one whole site to the other changes nothing.
//! - No file promotes a standby or demotes a voter. A file that would do so has no active site, and is not applied.

use quorate_raft::{Configuration, NodeId, Target};

use super::{Wanted, WantedMember};
use crate::codec::MemberContext;
use crate::codec::standby::is_marked;

/// One of the two groups in a members file. The members of the *active* site vote, and the others only replicate.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, derive_more::Display)]
pub enum Site {
    /// The members without the `standby` keyword.
    #[default]
    #[display("primary")]
    Primary,
    /// The members with the `standby` keyword. This site is active after a failover or switchover.
    #[display("standby")]
    Standby,
}

impl Site {
    pub(super) fn other(self) -> Self {
        match self {
            Self::Primary => Self::Standby,
            Self::Standby => Self::Primary,
        }
    }
}

impl Wanted {
    /// Returns the site whose members vote in `members`, counting a pending change as done. Returns `None` if the file
    /// does not fit the configuration, for example because it lists a voter and a standby in the same site.
    #[must_use]
    pub fn active_site(&self, members: &Configuration) -> Option<Site> {
        let target = Target::of(members);
        let mut implied = Vec::new();
        for node in members.members() {
            let recorded = MemberContext::of(&members.info(node));
            // Either the name or the address identifies a member, because the other may have just been edited.
            let sites = self
                .members()
                .iter()
                .filter(|listed| listed.name == recorded.name || recorded.addresses.contains(&listed.address))
                .map(|listed| listed.site);
            if is_planned_standby(&target, node) {
                implied.extend(sites.map(Site::other));
            } else if members.is_voter(node) || target.voters().contains(&node) {
                implied.extend(sites);
            }
        }

        // If the file replaces every member, nothing shows which of two sites is meant to vote.
        let Some(&active) = implied.first() else {
            return (!self.has_two_sites()).then_some(Site::Primary);
        };
        let is_unanimous = implied.iter().all(|site| *site == active);
        // After a failover, a file from before the standby was added lists only the inactive site.
        let has_members = self.members_of(active).next().is_some();
        (is_unanimous && has_members).then_some(active)
    }

    pub(super) fn members_of(&self, site: Site) -> impl Iterator<Item = &WantedMember> {
        self.members().iter().filter(move |listed| listed.site == site)
    }

    pub(super) fn has_two_sites(&self) -> bool {
        self.members_of(Site::Standby).next().is_some()
    }
}

/// True if `node` is a standby once the membership has reached `target`.
pub(super) fn is_planned_standby(target: &Target, node: NodeId) -> bool {
    target.learners().contains(&node) && target.info().get(&node).is_some_and(is_marked)
}

/// Returns the voters and standbys of `target`, which are the members that a members file lists.
pub(super) fn managed_members(target: &Target) -> impl Iterator<Item = NodeId> {
    let is_managed = |node: &NodeId| target.voters().contains(node) || is_planned_standby(target, *node);
    target.info().keys().copied().filter(is_managed)
}
