//! Determines which members a process expects, and at which addresses it trusts them during a recovery.
//!
//! An address in a request is never trusted by itself. It must also be in the receiver's settings or data directory.

use std::collections::{BTreeMap, BTreeSet};

use quorate_raft::{Configuration, NodeId};

use super::wire::{is_address, is_name};
use super::{MemberReport, Peer, Site};
use crate::codec::MemberContext;
use crate::managed::Wanted;

impl Peer {
    /// Returns the members in a members file, by name.
    #[must_use]
    pub fn listed_in(wanted: &Wanted) -> BTreeMap<String, Self> {
        let peers = wanted.members().iter().map(|member| {
            let peer = Self {
                address: member.address.clone(),
                kind: member.kind,
                site: member.site,
            };
            (member.name.clone(), peer)
        });
        peers.collect()
    }

    /// Returns the members of a configuration, by name. `name_of` provides names that are more recent than the recorded
    /// ones. A member without any name has its address as its name.
    pub fn recorded_in(
        members: &Configuration,
        name_of: impl Fn(NodeId) -> Option<String>,
    ) -> BTreeMap<String, Self> {
        let peers = members.members().into_iter().filter_map(|node| {
            let context = MemberContext::of(&members.info(node));
            let address = context
                .addresses
                .into_iter()
                .find(|address| is_address(address))?;
            let name = name_of(node)
                .into_iter()
                .chain([context.name])
                .find(|name| is_name(name));
            let name = name.unwrap_or_else(|| address.clone());
            Some((
                name,
                Self {
                    address,
                    kind: members.kind(node),
                    site: Site::Primary,
                },
            ))
        });
        peers.collect()
    }
}

impl MemberReport {
    /// Returns the addresses from which members may return to an unmanaged cluster after a recovery. A managed cluster
    /// has none, because its members file is authoritative.
    #[must_use]
    pub fn former_addresses(&self) -> BTreeSet<&String> {
        if self.is_managed {
            return BTreeSet::new();
        }
        let replaced = self.current().into_iter().flat_map(|data| &data.ancestry.peers);
        let rejoin = self.fence.iter().filter_map(|fence| fence.rejoin.as_ref());
        replaced.chain(rejoin.flat_map(|rejoin| &rejoin.peers)).collect()
    }

    /// Returns the address from which this member fetches an instruction of `sender`, who claims to be at `claimed`.
    ///
    /// A removed machine must have no authority, so only current members qualify. The exception is a member that is
    /// alone: a recovery or a lost disk may have separated it from the others, who must be able to bring it back.
    #[must_use]
    pub fn address_of_sender<'a>(
        &'a self,
        configured: &BTreeMap<String, Peer>,
        sender: &str,
        claimed: &'a str,
    ) -> Option<&'a str> {
        let is_member = self.peers.values().any(|peer| peer.address == claimed);
        let is_alone = self.peers.len() == 1;
        if is_member || (is_alone && self.knows_address(configured, claimed)) {
            return Some(claimed);
        }
        self.peers.get(sender).map(|peer| peer.address.as_str())
    }

    /// True if this member, whose settings list `configured`, knows `address` as that of a current or former member.
    #[must_use]
    pub fn knows_address(&self, configured: &BTreeMap<String, Peer>, address: &str) -> bool {
        let peers = self.peers.values().chain(configured.values());
        peers
            .map(|peer| &peer.address)
            .chain(self.former_addresses())
            .any(|known| known == address)
    }
}
