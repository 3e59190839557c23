//! Decides whether an unmanaged member with an empty data directory may join a recovered cluster without an operator.
//!
//! A recovery cannot instruct the members that are down, but it records their addresses. An empty member at such an
//! address has nothing to lose, and the operator has already chosen the cluster that continues.
//!
//! # Invariants
//!
//! - An invitation never replaces a member. One that has joined and is empty again may just lack its volume.
//! - There is no invitation once the cluster has regained its size, or while a peer serves another cluster.
//! - Removing a member ends all invitations, so that the removed machine cannot add itself again.

use std::collections::BTreeSet;

use super::Provenance;
use crate::codec::Introduction;
use crate::codec::frame::ClusterId;
use crate::roster::address_of;
use crate::storage::ancestry::Attempt;

/// The evidence that a recovered cluster is waiting for an empty member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Invitation {
    /// The recovery that created the cluster.
    pub attempt: Attempt,
    /// The cluster to join.
    pub cluster: ClusterId,
    /// The addresses at which its members may be running.
    pub peers: BTreeSet<String>,
}

impl Invitation {
    /// Looks for an invitation in the peers' answers to an inquiry about `address`.
    #[must_use]
    pub fn find(address: &str, answers: &[&Introduction]) -> Option<Self> {
        let invitation = answers.iter().find_map(|answer| Self::of(address, answer))?;
        let is_contradicted = answers.iter().any(|answer| {
            if answer.cluster == invitation.cluster {
                answer.node.is_some() || answer.was_here
            } else {
                Provenance::of(answer).is_none_or(|data| data.is_active)
            }
        });
        (!is_contradicted).then_some(invitation)
    }

    fn of(address: &str, answer: &Introduction) -> Option<Self> {
        let ancestry = Provenance::of(answer)?.ancestry;
        let members = answer.members.members();
        let has_vacancy = !answer.members.is_unknown() && members.len() < ancestry.peers.len();
        if !has_vacancy || !ancestry.peers.contains(address) {
            return None;
        }
        let current = members
            .into_iter()
            .filter_map(|node| address_of(&answer.members, node));
        Some(Self {
            attempt: ancestry.recovery?,
            cluster: answer.cluster,
            peers: current.chain(ancestry.peers).collect(),
        })
    }
}
