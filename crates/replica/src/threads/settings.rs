//! Compares the members in the settings with those in the log, and says so once if they differ.
//!
//! Settings that only lack later members, or name former ones, are normal: tools such as kubeadm write them once. A
//! member at another address is worth a warning.
//!
//! The comparison waits for some seconds after a start. By then a node that was down while the members changed has
//! heard of that from the leader, and there is nothing to warn about.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use quorate_node::codec::MemberContext;
use quorate_raft::{Configuration, NodeId};

use crate::config::{Config, Host, Start};

/// The comparison that a node makes after its start.
#[derive(Debug)]
pub(super) struct SettingsCheck {
    own: NodeId,
    host: Host,
    /// The members in the settings.
    named: Vec<Named>,
    due: Instant,
}

#[derive(Debug)]
struct Named {
    id: NodeId,
    name: Option<String>,
    address: String,
}

impl SettingsCheck {
    /// `None` for a node that joins: its settings only say whom to ask.
    pub(super) fn new(config: &Config, now: Instant) -> Option<Self> {
        let named = config.peers.iter().map(|(id, address)| Named {
            id: *id,
            name: config.names.get(id).filter(|name| !name.is_empty()).cloned(),
            address: address.clone(),
        });
        (config.start != Start::Join).then(|| Self {
            own: config.node,
            host: config.host,
            named: named.collect(),
            due: now + HEARS_OF_CHANGES,
        })
    }

    pub(super) fn is_due(&self, now: Instant) -> bool {
        now >= self.due
    }

    /// Logs if the settings name other members than the log, which has the last word.
    pub(super) fn warn(&self, members: &Configuration) {
        let Some(log) = self.differing(members) else {
            return;
        };
        let settings = Vec::from_iter(self.addresses()).join(", ");
        if self.has_moved(members) {
            tracing::warn!(
                %settings,
                %log,
                "configured peer addresses differ from the stored cluster membership, which takes \
                 precedence; if a member has moved, update its address with {}",
                self.host.update_member()
            );
        } else {
            tracing::info!(
                %settings,
                %log,
                "configured initial members differ from the stored cluster membership; using the stored \
                 membership"
            );
        }
    }

    fn addresses(&self) -> BTreeSet<&str> {
        self.named.iter().map(|named| named.address.as_str()).collect()
    }

    /// True if the settings have a member of the log at another address, or do not have the address of this node.
    fn has_moved(&self, members: &Configuration) -> bool {
        members.members().into_iter().any(|node| {
            let logged = MemberContext::of(&members.info(node));
            let is_it = |named: &Named| named.id == node || named.name.as_ref() == Some(&logged.name);
            let is_there = |named: &Named| logged.addresses.contains(&named.address);
            (node == self.own || self.named.iter().any(is_it)) && !self.named.iter().any(is_there)
        })
    }

    /// The members of the log, if the settings name others.
    fn differing(&self, members: &Configuration) -> Option<String> {
        let infos = members.members().into_iter().map(|node| members.info(node));
        let known: Vec<Vec<String>> = infos.map(|info| MemberContext::of(&info).addresses).collect();
        // The settings do count for members that have no address in the log.
        if known.is_empty() || known.iter().any(Vec::is_empty) {
            return None;
        }
        let named = self.addresses();
        let is_known = |address: &&str| known.iter().flatten().any(|own| own == address);
        let is_named = |member: &Vec<String>| member.iter().any(|own| named.contains(own.as_str()));
        // Settings that name only this node leave the others to the log, so there is nothing to warn about.
        let are_all_named = named.len() < 2 || known.iter().all(is_named);
        let log: Vec<String> = known.iter().map(|member| member.join(" ")).collect();
        (!named.iter().all(is_known) || !are_all_named).then(|| log.join(", "))
    }
}

const HEARS_OF_CHANGES: Duration = Duration::from_secs(5);

#[cfg(test)]
mod tests {
    use super::*;

    fn members(second: &str) -> Configuration {
        let members = Configuration::new([1, 2].map(NodeId), []).unwrap();
        let info = |(id, address): (u64, &str)| (NodeId(id), MemberContext::at("", address).into_info());
        members.with_info([(1, "a:1"), (2, second)].map(info)).unwrap()
    }

    #[test]
    fn a_member_that_has_moved_is_compared_once_it_could_hear_of_its_update() {
        let now = Instant::now();
        let config = Config::new(2).peers([(1, "a:1"), (2, "c:1")]);
        let check = SettingsCheck::new(&config, now).unwrap();
        assert!(!check.is_due(now) && check.is_due(now + HEARS_OF_CHANGES));
        assert_eq!(check.differing(&members("b:1")).as_deref(), Some("a:1, b:1"));
        assert!(check.has_moved(&members("b:1")));
        assert_eq!(check.differing(&members("c:1")), None);
    }

    /// The ids in the settings of a server that has joined are not those of the log.
    #[test]
    fn members_that_came_or_left_since_the_settings_were_written_have_not_moved() {
        let has_moved = |peers: [(u64, &str); 2]| {
            let check = SettingsCheck::new(&Config::new(2).peers(peers), Instant::now()).unwrap();
            assert!(check.differing(&members("b:1")).is_some());
            check.has_moved(&members("b:1"))
        };
        assert!(!has_moved([(7, "gone:1"), (8, "b:1")]));
        assert!(has_moved([(7, "a:1"), (8, "c:1")]), "this node");
        assert!(has_moved([(1, "c:1"), (8, "b:1")]), "another");
    }
}
