//! The peers that a node dials and admits, and their addresses.
//!
//! - They come from the configuration in effect. The settings fill gaps: the address of a member without one,
//!   or all members while no configuration is known. A node without a leader also tries them, because nobody could
//!   correct a wrong address then.
//! - A node refuses peers that are not in its configuration. But a newly added leader is the only one that can send the
//!   entries that add it. So a node that may be behind also admits *later members*: those that are in its peers'
//!   configurations but not in its own.
//! - A managed member that has [moved](crate::managed::Reconciler::moved) is dialed at its new address.

use std::collections::BTreeMap;
use std::sync::Arc;

use quorate_raft::{Configuration, MemberKind, NodeId};

use crate::codec::MemberContext;

/// The name and the address of another member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Contact {
    /// Its name, which is empty if nobody has given one.
    pub name: String,
    /// Its peer port, as `host:port`.
    pub address: String,
}

impl Contact {
    fn describe(&self, node: NodeId, new_name: Option<String>) -> String {
        let Self { name, address } = self;
        let id = node.0;
        match new_name.as_ref().unwrap_or(name).as_str() {
            "" => format!("{id:016x} at {address}"),
            name => format!("{name:?} ({id:016x}) at {address}"),
        }
    }
}

/// The other members at one moment.
#[derive(Clone, Debug)]
pub struct Roster {
    own: NodeId,
    configuration: Arc<Configuration>,
    settings: BTreeMap<NodeId, Contact>,
    /// The contacts that only other members know as members.
    later: BTreeMap<NodeId, Contact>,
    moved: BTreeMap<NodeId, String>,
    /// The result of all the above.
    contacts: BTreeMap<NodeId, Contact>,
}

impl Roster {
    /// The roster of the node `own` at its start.
    #[must_use]
    pub fn new(own: NodeId, configuration: Arc<Configuration>, settings: &BTreeMap<NodeId, Contact>) -> Self {
        let roster = Self {
            own,
            configuration,
            settings: settings.clone(),
            later: BTreeMap::new(),
            moved: BTreeMap::new(),
            contacts: BTreeMap::new(),
        };
        roster.changed(|_| {})
    }

    /// The same roster with another configuration in effect.
    #[must_use]
    pub fn with_configuration(&self, configuration: Arc<Configuration>) -> Self {
        self.changed(|roster| roster.configuration = configuration)
    }

    /// The same roster with these addresses instead of those in the log.
    #[must_use]
    pub fn with_moved(&self, moved: &BTreeMap<NodeId, String>) -> Self {
        self.changed(|roster| roster.moved.clone_from(moved))
    }

    /// The same roster with the later members of these configurations, which are those of peers in its cluster.
    #[must_use]
    pub fn with_later(&self, of_peers: &[Configuration]) -> Self {
        let mut later = BTreeMap::new();
        for members in of_peers.iter().filter(|members| members.is_member(self.own)) {
            let contacts = members.members().into_iter();
            later.extend(contacts.filter_map(|node| Some((node, contact(node, members, None)?))));
        }
        self.changed(|roster| roster.later = later)
    }

    /// True if it has later members, which it keeps only while it [may be behind](Self::may_be_behind).
    #[must_use]
    pub fn has_later(&self) -> bool {
        !self.later.is_empty()
    }

    /// True unless the log of a node names both itself and its leader.
    #[must_use]
    pub fn may_be_behind(members: &Configuration, own: NodeId, leader: Option<NodeId>) -> bool {
        !(members.is_member(own) && leader.is_some_and(|leader| members.is_member(leader)))
    }

    /// The addresses of the peers to ask about later members. Later members themselves are not asked, because a removed
    /// one would vouch for itself.
    pub fn known_addresses(&self) -> impl Iterator<Item = &String> {
        let known = self
            .contacts
            .iter()
            .filter(|(node, _)| !self.later.contains_key(node));
        known.map(|(_, contact)| &contact.address)
    }

    fn changed(&self, change: impl FnOnce(&mut Self)) -> Self {
        let mut roster = self.clone();
        change(&mut roster);
        let members = &roster.configuration;
        let settings = &roster.settings;
        let of_member = |node| Some((node, contact(node, members, settings.get(&node))?));
        let mut contacts: BTreeMap<NodeId, Contact> = if members.is_unknown() {
            settings.clone()
        } else {
            members.members().into_iter().filter_map(of_member).collect()
        };
        contacts.remove(&roster.own);
        roster
            .later
            .retain(|node, _| *node != self.own && !contacts.contains_key(node));
        contacts.extend(roster.later.clone());
        for (node, contact) in &mut contacts {
            if let Some(address) = roster.moved.get(node) {
                contact.address.clone_from(address);
            }
        }
        Self { contacts, ..roster }
    }

    /// The other members whose addresses are known.
    pub fn contacts(&self) -> &BTreeMap<NodeId, Contact> {
        &self.contacts
    }

    /// The contact of `node` in the settings, for a node without a leader. The handshake shows whether it is that member.
    pub fn fallback(&self, node: NodeId) -> Option<&Contact> {
        self.settings.get(&node)
    }

    /// The other members whose addresses are known, each with its kind, so that a repair asks no witness for data.
    pub fn kinds(&self) -> Vec<(NodeId, MemberKind)> {
        Vec::from_iter(
            self.contacts
                .keys()
                .map(|peer| (*peer, self.configuration.kind(*peer))),
        )
    }

    /// The configuration in effect.
    pub fn configuration(&self) -> &Arc<Configuration> {
        &self.configuration
    }

    /// True if `node` may connect: it is a member, or this node does not know the members yet.
    pub fn admits(&self, node: NodeId) -> bool {
        self.configuration.is_unknown()
            || self.configuration.is_member(node)
            || self.later.contains_key(&node)
    }

    /// True if this node and the connected ones form a quorum.
    pub fn has_quorum(&self, is_connected: impl Fn(NodeId) -> bool) -> bool {
        self.configuration
            .has_quorum(|node| node == self.own || is_connected(node))
    }

    /// The other voters that are not connected.
    pub fn missing(&self, is_connected: impl Fn(NodeId) -> bool) -> Vec<NodeId> {
        let members = self.configuration.members().into_iter();
        members
            .filter(|node| *node != self.own && self.configuration.is_voter(*node) && !is_connected(*node))
            .collect()
    }

    /// True if more than half of the other voters say that this node was removed, so that it is not the mistake of
    /// a few.
    ///
    /// Their word is final: a voter is left out of the configuration only by an entry that is appended after the
    /// joint configuration is committed (thesis §4.3).
    pub fn was_removed(&self, says_so: impl Fn(NodeId) -> bool) -> bool {
        let members = self.configuration.members().into_iter();
        let others = members.filter(|node| *node != self.own && self.configuration.is_voter(*node));
        let mut voters = 0_usize;
        let mut confirming = 0;
        for node in others {
            voters += 1;
            confirming += usize::from(says_so(node));
        }
        confirming * 2 > voters
    }

    /// The node's description in log lines: name, id in hexadecimal digits, address. `name` is its present name, if
    /// that is known, and `former` its contact from before it was removed.
    pub fn describe(&self, node: NodeId, name: Option<String>, former: Option<&Contact>) -> String {
        match self.contacts.get(&node).or(former) {
            Some(contact) => contact.describe(node, name),
            None => match name {
                Some(name) => format!("{name:?} ({:016x})", node.0),
                None => format!("{:016x}", node.0),
            },
        }
    }
}

/// The contact of `node` according to the configuration, or else according to the settings.
fn contact(node: NodeId, configuration: &Configuration, settings: Option<&Contact>) -> Option<Contact> {
    let MemberContext { name, addresses } = MemberContext::of(&configuration.info(node));
    let Some(address) = addresses.into_iter().next() else {
        return settings.cloned();
    };
    let name = match settings {
        Some(set) if name.is_empty() => set.name.clone(),
        Some(_) | None => name,
    };
    Some(Contact { name, address })
}

/// True if another member has the address of `node`: one of them is about to replace the other.
#[must_use]
pub fn shares_address(members: &Configuration, node: NodeId) -> bool {
    let address = |node| address_of(members, node);
    let is_there = |other: NodeId| other != node && address(other) == address(node);
    address(node).is_some() && members.members().into_iter().any(is_there)
}

/// The address of a member according to the configuration.
#[must_use]
pub fn address_of(members: &Configuration, node: NodeId) -> Option<String> {
    let MemberContext { addresses, .. } = MemberContext::of(&members.info(node));
    addresses.into_iter().next()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn settings() -> BTreeMap<NodeId, Contact> {
        let contact = |id: u64| {
            let contact = Contact {
                name: format!("s{id}"),
                address: format!("set:{id}"),
            };
            (NodeId(id), contact)
        };
        [1, 2, 3].map(contact).into()
    }

    fn roster(own: u64) -> Roster {
        let info = |id: u64| (NodeId(id), MemberContext::at("", format!("log:{id}")).into_info());
        let members = Configuration::new([1, 2, 3].map(NodeId), [NodeId(4)]).unwrap();
        let members = members.with_info([info(2), info(4)]).unwrap();
        Roster::new(NodeId(own), Arc::new(members), &settings())
    }

    fn address(roster: &Roster, id: u64) -> Option<&str> {
        let contact = roster.contacts().get(&NodeId(id))?;
        Some(contact.address.as_str())
    }

    #[test]
    fn the_log_says_where_members_are_and_settings_fill_in() {
        let roster = roster(1);
        assert_eq!(address(&roster, 1), None, "nobody dials itself");
        assert_eq!(address(&roster, 2), Some("log:2"));
        assert_eq!(address(&roster, 3), Some("set:3"));
        assert_eq!(address(&roster, 4), Some("log:4"));
        let describe =
            |id, name: Option<&str>, former| roster.describe(NodeId(id), name.map(str::to_owned), former);
        assert_eq!(describe(2, None, None), "\"s2\" (0000000000000002) at log:2");
        assert_eq!(
            describe(4, Some("d"), None),
            "\"d\" (0000000000000004) at log:4",
            "it has a name since it was started"
        );
        assert!(roster.admits(NodeId(4)) && !roster.admits(NodeId(5)));
        let left = Contact {
            name: "e".to_owned(),
            address: "log:5".to_owned(),
        };
        assert_eq!(
            describe(5, None, Some(&left)),
            "\"e\" (0000000000000005) at log:5",
            "it was left out"
        );
        assert_eq!(
            describe(2, None, Some(&left)),
            "\"s2\" (0000000000000002) at log:2"
        );
    }

    #[test]
    fn who_knows_no_members_yet_listens_to_the_cluster_and_dials_those_it_was_told() {
        let roster = Roster::new(NodeId(9), Arc::new(Configuration::unknown()), &settings());
        assert_eq!(roster.contacts().len(), 3);
        assert!(roster.admits(NodeId(77)));
        assert!(!roster.has_quorum(|_| true));
    }

    #[test]
    fn a_node_was_removed_if_most_of_the_other_voters_say_so() {
        assert!(roster(1).was_removed(|node| node.0 != 1), "both others");
        assert!(
            !roster(1).was_removed(|node| node.0 == 2),
            "one may be mistaken, or lie"
        );
        assert!(
            !roster(1).was_removed(|node| node.0 == 4),
            "a learner is not counted"
        );
        assert!(
            roster(9).was_removed(|node| node.0 <= 2),
            "its log does not name it any more"
        );
        let unknown = Roster::new(NodeId(9), Arc::new(Configuration::unknown()), &settings());
        assert!(!unknown.was_removed(|_| true), "it is to be added first");
    }

    #[test]
    fn a_majority_is_more_than_half_of_the_voters() {
        let roster = roster(1);
        assert!(roster.has_quorum(|node| node == NodeId(2)));
        assert!(
            !roster.has_quorum(|node| node == NodeId(4)),
            "a learner is not counted"
        );
        assert_eq!(roster.missing(|node| node == NodeId(2)), [NodeId(3)]);
    }
}
