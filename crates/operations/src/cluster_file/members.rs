//! The `[members]` section: a members file in which the peer port is optional and determines the client port.

use super::parse_host;
use quorate::managed::{Site, Wanted, WantedError, WantedMember};
use quorate::members::MemberKind;
use std::collections::BTreeMap;
use std::fmt;
use std::net::{IpAddr, Ipv6Addr};

/// A member in a cluster file. `Display` formats its line.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct ListedMember {
    /// The member name.
    pub name: String,
    /// The host name or IP address, without brackets.
    pub host: String,
    /// The port for peer traffic.
    pub peer_port: u16,
    /// True if the member votes but stores no data.
    pub is_witness: bool,
    /// The site that the member belongs to.
    pub site: Site,
}

/// The reason why a member list is invalid.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum MemberError {
    /// The list is not a valid members file.
    #[error(transparent)]
    List(#[from] WantedError),
    /// The last group of this address could be meant as a port.
    #[error("the IPv6 address {0} needs brackets; write [ADDRESS] or [ADDRESS]:PORT")]
    Brackets(Ipv6Addr),
    /// The name cannot be part of a file name.
    #[error(
        "invalid member name {0:?}; use at most {MAX_NAME_BYTES} bytes, no `/` and no leading `-` or `;`"
    )]
    Name(String),
    /// A certificate cannot name the member's host.
    #[error("host {:?} of member {:?} is not a valid DNS name or IP address", .0.host, .0.name)]
    Host(ListedMember),
    /// There is no port below this member's peer port.
    #[error("member {0:?} needs a peer port above 1, because its client port is the peer port minus one")]
    NoClientPort(String),
    /// Two members would listen on the same port.
    #[error(
        "members {first:?} and {second:?} both use {address}; the client port is the peer port minus one, so \
         give members on one host peer ports such as 2380, 2382 and 2384"
    )]
    SharedPort {
        /// The name of one member.
        first: String,
        /// The name of the other member.
        second: String,
        /// The address that both would use.
        address: String,
    },
}

/// Parses the member list of a cluster file.
///
/// # Errors
/// Fails if an entry is invalid, or if the members cannot form a cluster.
pub fn parse_members(text: &str) -> Result<Wanted, MemberError> {
    let mut lines = Vec::new();
    for line in text.lines() {
        let items = line.split_once('#').map_or(line, |(items, _comment)| items);
        let items: Vec<String> = items.split(',').map(with_port).collect::<Result<_, _>>()?;
        lines.push(items.join(","));
    }
    let wanted = lines.join("\n").parse()?;
    validate(&wanted)?;
    Ok(wanted)
}

impl ListedMember {
    /// Returns the peer address as `HOST:PORT`.
    #[must_use]
    pub fn peer_address(&self) -> String {
        self.address(self.peer_port)
    }

    /// Returns the port for client traffic.
    #[must_use]
    pub fn client_port(&self) -> u16 {
        client_port(self.peer_port)
    }

    /// Returns the `https://` URL for clients.
    #[must_use]
    pub fn client_url(&self) -> String {
        format!("https://{}", self.address(self.client_port()))
    }

    fn address(&self, port: u16) -> String {
        join_address(&self.host, port)
    }
}

/// Formats `HOST:PORT`, with brackets around an IPv6 address.
pub(crate) fn join_address(host: &str, port: u16) -> String {
    if host.contains(':') {
        format!("[{host}]:{port}")
    } else {
        format!("{host}:{port}")
    }
}

/// Returns the client port of a member with the given peer port.
#[must_use]
pub fn client_port(peer_port: u16) -> u16 {
    peer_port.saturating_sub(1)
}

/// True if the host means the loopback interface on every machine.
#[must_use]
pub fn is_loopback_host(host: &str) -> bool {
    host == "localhost"
        || host.ends_with(".localhost")
        || host.parse().is_ok_and(|ip: IpAddr| ip.is_loopback())
}

impl From<&WantedMember> for ListedMember {
    fn from(member: &WantedMember) -> Self {
        let (host, peer_port) = quorate::split_address(&member.address).expect("a parsed address has a port");
        Self {
            name: member.name.clone(),
            host: host.to_owned(),
            peer_port,
            is_witness: member.kind == MemberKind::Witness,
            site: member.site,
        }
    }
}

impl fmt::Display for ListedMember {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}={}", self.name, self.peer_address())?;
        if self.is_witness {
            f.write_str(" witness")?;
        }
        if self.site == Site::Standby {
            f.write_str(" standby")?;
        }
        Ok(())
    }
}

/// Adds the default port to an entry that has none. Malformed entries are left for the members file parser to report.
fn with_port(item: &str) -> Result<String, MemberError> {
    let Some((name, rest)) = item.split_once('=') else {
        return Ok(item.to_owned());
    };
    let rest = rest.trim();
    let (address, keywords) = rest.split_once(char::is_whitespace).unwrap_or((rest, ""));
    let address = address.trim_matches(['"', '\'']);
    if let Ok(address) = address.parse() {
        return Err(MemberError::Brackets(address));
    }
    if address.contains(':') && !address.ends_with(']') {
        return Ok(item.to_owned());
    }
    Ok(format!("{name}={address}:{DEFAULT_PEER_PORT} {keywords}"))
}

fn validate(wanted: &Wanted) -> Result<(), MemberError> {
    let mut owners = BTreeMap::new();
    for member in wanted.members().iter().map(ListedMember::from) {
        // The name becomes part of file names and command lines.
        if member.name.len() > MAX_NAME_BYTES
            || member.name.contains('/')
            || member.name.starts_with(['-', ';'])
        {
            return Err(MemberError::Name(member.name));
        }
        if member.client_port() == 0 {
            return Err(MemberError::NoClientPort(member.name));
        }
        let Ok(host) = parse_host(&member.host) else {
            return Err(MemberError::Host(member));
        };
        for port in [member.peer_port, member.client_port()] {
            if let Some(first) = owners.insert((host.clone(), port), member.name.clone()) {
                return Err(MemberError::SharedPort {
                    first,
                    address: member.address(port),
                    second: member.name,
                });
            }
        }
    }
    Ok(())
}

const DEFAULT_PEER_PORT: u16 = 2380;
const MAX_NAME_BYTES: usize = 128;
