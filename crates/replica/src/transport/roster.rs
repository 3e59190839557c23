//! The addresses of the members, as the settings and the sockets have them. [`Roster`] decides which ones count.

use std::collections::BTreeMap;

pub(crate) use quorate_node::roster::{Contact, Roster};
use quorate_raft::NodeId;

use crate::config::Config;

/// The names and addresses of the members in the settings.
pub(crate) fn settings(config: &Config) -> BTreeMap<NodeId, Contact> {
    let contact = |(node, address): (&NodeId, &String)| {
        let contact = Contact {
            name: config.names.get(node).cloned().unwrap_or_default(),
            address: address.clone(),
        };
        (*node, contact)
    };
    config.peers.iter().map(contact).collect()
}

/// The host in `host:port`, without brackets.
pub(crate) fn host_of(address: &str) -> &str {
    quorate_node::address::split_address(address).map_or(address, |(host, _)| host)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_host_has_no_port_and_no_brackets() {
        for (address, host) in [
            ("a:1", "a"),
            ("10.0.0.1:2", "10.0.0.1"),
            ("[::1]:3", "::1"),
            ("a", "a"),
        ] {
            assert_eq!(host_of(address), host);
        }
    }
}
