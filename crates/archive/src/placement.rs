//! Records where a cluster runs, so that a successor can prove that the cluster has stopped.
//!
//! Only one process can serve a peer address. If the members of a new cluster serve so many addresses of the old one
//! that the rest are not a quorum, the old cluster is *fenced*: it cannot have a leader.
//!
//! Addresses alone do not prove that, because a copy in an isolated network can use the same ones. The two clusters
//! must also share a *seat*: a data directory path, in one network namespace, during one boot of one machine.

use std::collections::BTreeSet;

/// The peer addresses and seats of some members of a cluster. The default value proves nothing.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Placement {
    /// The peer addresses, as `host:port`.
    pub addresses: BTreeSet<String>,
    /// The results of [`Self::seat`], as far as they are known.
    pub seats: BTreeSet<u64>,
}

impl Placement {
    /// Identifies a seat. Releases compare the result, so the computation must not change.
    #[must_use]
    pub fn seat(boot_id: &[u8], network_namespace: &[u8], data_dir: &[u8]) -> u64 {
        let description = [boot_id, network_namespace, data_dir].join(&0);
        let digest = ring::digest::digest(&ring::digest::SHA256, &description);
        u64::from_le_bytes(*digest.as_ref().first_chunk().expect("SHA-256 has 32 bytes"))
    }

    /// Whether the cluster with these voters cannot have a quorum, because `successors` run in their place.
    pub(crate) fn is_fenced_by(&self, successors: &Self) -> bool {
        let is_same_network = !self.seats.is_disjoint(&successors.seats);
        let remaining = self.addresses.difference(&successors.addresses).count();
        let may_have_quorum = self.addresses.is_empty() || 2 * remaining > self.addresses.len();
        is_same_network && !may_have_quorum
    }

    /// Whether a member is known to have had one of these addresses.
    pub(crate) fn is_at(&self, addresses: &BTreeSet<String>) -> bool {
        !self.addresses.is_disjoint(addresses)
    }

    /// Whether the members are known to have had none of these addresses.
    pub(crate) fn is_away_from(&self, addresses: &BTreeSet<String>) -> bool {
        !self.addresses.is_empty() && !self.is_at(addresses)
    }
}
