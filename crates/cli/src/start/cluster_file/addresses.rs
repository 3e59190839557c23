//! Decides which listed members belong to this machine.

use super::listeners::Listeners;
use quorate_operations::cluster_file::member_file::unknown_name;
use quorate_operations::cluster_file::{ClusterFile, ListedMember};
use std::net::{IpAddr, Ipv6Addr, ToSocketAddrs, UdpSocket};
use std::thread;

/// The listed members, with the locations of their hosts.
pub(super) struct Hosts(Vec<(ListedMember, Location)>);

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Location {
    /// The host has these addresses of this machine, of which there is at least one.
    Local(Vec<IpAddr>),
    /// The host is another machine, or this machine's address outside a NAT.
    Remote,
    Unresolved,
}

/// The reason why this machine's member cannot be determined.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum NameError {
    #[error(
        "no member's address belongs to this machine ({0}); correct the addresses, or pass --name if this \
         machine is behind NAT"
    )]
    NoneLocal(String),
    #[error("members {0:?} all have addresses of this machine; select one with --name")]
    SeveralLocal(Vec<String>),
    #[error(
        "this machine has the address of member {local:?}, but not that of member {name:?}; correct --name, or \
         set --listen-peer-urls if both members run here"
    )]
    WrongMachine { name: String, local: String },
}

/// Checks the name in `--name`, or finds the one member whose address belongs to this machine.
pub(crate) fn local_name(file: &ClusterFile, given: Option<&str>) -> anyhow::Result<String> {
    match given {
        Some(name) if file.member(name).is_none() => Err(unknown_name(file, name)),
        Some(name) => Ok(name.to_owned()),
        None => Ok(Hosts::resolve(file.members()).local_name()?),
    }
}

impl Hosts {
    /// Resolves all hosts concurrently, so that a DNS outage delays the start by only one resolver timeout.
    pub(super) fn resolve(members: Vec<ListedMember>) -> Self {
        let locations: Vec<Location> = thread::scope(|scope| {
            let lookups = Vec::from_iter(members.iter().map(|member| scope.spawn(|| locate(&member.host))));
            lookups
                .into_iter()
                .map(|lookup| lookup.join().unwrap_or(Location::Unresolved))
                .collect()
        });
        Self(members.into_iter().zip(locations).collect())
    }

    pub(super) fn local_name(&self) -> Result<String, NameError> {
        let names = Vec::from_iter(self.local().map(|member| member.name.clone()));
        match &names[..] {
            [name] => Ok(name.clone()),
            [] => Err(NameError::NoneLocal(self.describe())),
            _ => Err(NameError::SeveralLocal(names)),
        }
    }

    /// Refuses a command line that was copied from another member's machine, which would otherwise look like NAT.
    pub(super) fn check_machine(&self, name: &str) -> Result<(), NameError> {
        match (self.find(name), self.local().next()) {
            (Some((_, Location::Remote)), Some(local)) => Err(NameError::WrongMachine {
                name: name.to_owned(),
                local: local.name.clone(),
            }),
            _ => Ok(()),
        }
    }

    /// Returns the addresses on which the member `name` listens in order to be reachable at `host`.
    pub(super) fn listeners(&self, name: &str, host: &str, client_hosts: &[String]) -> Listeners {
        let (location, shares_port) = match self.find(name) {
            Some((member, location)) => (location.clone(), self.shares_port(member)),
            None => (locate(host), false),
        };
        if shares_port && let Location::Local(addresses) = location {
            return Listeners::only(addresses);
        }
        Listeners::choose(host, location, client_hosts)
    }

    /// True if listening on further addresses could take a port from another member on this machine.
    fn shares_port(&self, member: &ListedMember) -> bool {
        self.local()
            .any(|other| other != member && other.peer_port.abs_diff(member.peer_port) <= 1)
    }

    fn find(&self, name: &str) -> Option<&(ListedMember, Location)> {
        self.0.iter().find(|(member, _)| member.name == name)
    }

    fn local(&self) -> impl Iterator<Item = &ListedMember> {
        let local = self
            .0
            .iter()
            .filter(|(_, location)| matches!(location, Location::Local(_)));
        local.map(|(member, _)| member)
    }

    fn describe(&self) -> String {
        let entries = self.0.iter().map(|(member, location)| match location {
            Location::Unresolved => format!("{}={} does not resolve", member.name, member.host),
            Location::Local(_) | Location::Remote => format!("{}={}", member.name, member.host),
        });
        Vec::from_iter(entries).join(", ")
    }
}

fn locate(host: &str) -> Location {
    let Ok(resolved) = (host, 0).to_socket_addrs() else {
        return Location::Unresolved;
    };
    let mut addresses = Vec::from_iter(resolved.map(|address| address.ip()));
    addresses.sort();
    addresses.dedup();
    addresses.retain(|address| is_local(*address));
    if addresses.is_empty() {
        Location::Remote
    } else {
        Location::Local(addresses)
    }
}

/// True if the kernel would send from `address` to itself. The socket sends nothing.
///
/// Binding alone proves nothing with `ip_nonlocal_bind`, and listing the interfaces needs a netlink socket, which the
/// systemd unit forbids.
pub(super) fn is_local(address: IpAddr) -> bool {
    // IPv4 refuses to route from a foreign source. IPv6 does not, but selects a local destination as its own source.
    let address = address.to_canonical();
    let source = match address {
        IpAddr::V4(_) => address,
        IpAddr::V6(_) => Ipv6Addr::UNSPECIFIED.into(),
    };
    let routed = UdpSocket::bind((source, 0)).and_then(|socket| {
        socket.connect((address, socket.local_addr()?.port()))?;
        socket.local_addr()
    });
    routed.is_ok_and(|own| own.ip() == address)
}

#[cfg(test)]
mod tests {
    use super::Location::{Remote, Unresolved};
    use super::*;

    fn hosts(first_host: &str, locations: [Location; 3]) -> Hosts {
        let wanted =
            quorate_operations::cluster_file::parse_members(&format!("a={first_host},b=two,c=three"))
                .unwrap();
        Hosts(
            wanted
                .members()
                .iter()
                .map(ListedMember::from)
                .zip(locations)
                .collect(),
        )
    }

    fn local(address: &str) -> Location {
        Location::Local(vec![address.parse().unwrap()])
    }

    #[test]
    fn member_listens_where_its_peers_can_reach_it() {
        for (host, own, second, expected) in [
            ("one", local("192.0.2.1"), Remote, "0.0.0.0"),
            ("192.0.2.1", local("192.0.2.1"), Remote, "192.0.2.1"),
            ("one", local("2001:db8::1"), local("2001:db8::2"), "2001:db8::1"),
            ("one", local("127.0.1.1"), Remote, "0.0.0.0"),
            ("one", local("127.0.1.1"), local("127.0.1.2"), "127.0.1.1"),
            ("localhost", local("127.0.0.1"), Remote, "127.0.0.1"),
            ("192.0.2.1", Remote, Remote, "0.0.0.0"),
            ("one", Unresolved, Remote, "0.0.0.0"),
        ] {
            let addresses = hosts(host, [own, second, Remote]).listeners("a", host, &[]).peer;
            assert_eq!(addresses[0], expected.parse::<IpAddr>().unwrap());
            assert!(addresses[1..].iter().all(IpAddr::is_loopback));
        }
    }

    #[test]
    fn wrong_machine_is_distinguished_from_nat_and_dns_failure() {
        let machine_b = hosts("one", [Remote, local("127.0.1.1"), Unresolved]);
        assert_eq!(machine_b.local_name().unwrap(), "b");
        assert!(machine_b.check_machine("a").is_err());
        assert_eq!(machine_b.check_machine("c"), Ok(()));

        let behind_nat = hosts("one", [Remote, Remote, Remote]);
        assert!(matches!(behind_nat.local_name(), Err(NameError::NoneLocal(_))));
        assert_eq!(behind_nat.check_machine("a"), Ok(()));
    }
}
