//! The list of the members that a cluster should have, and its text.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::str::FromStr;

use quorate_raft::{EntryId, Index, MemberInfo, MemberKind, Term};

use super::PriorData;
use crate::codec::MemberContext;
use crate::codec::frame::ClusterId;

/// The desired membership of a managed cluster, parsed from a members file.
///
/// The file must list either one member or at least three. Names and addresses must be unique.
///
/// ```text
/// # One member on each line, or separated by commas.
/// a=10.0.0.1:2380
/// b=10.0.0.2:2380
/// c=10.0.0.3:2380 witness
/// ```
///
/// To recover from quorum loss, add the line `recover NAME CLUSTER-ID INDEX@TERM`. It selects the surviving member
/// whose data is used to bootstrap a new cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Wanted {
    /// In the order of their names.
    members: Vec<WantedMember>,
    recovery: Option<Recovery>,
    has_https: bool,
}

/// An entry in the members file.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct WantedMember {
    /// The member name.
    pub name: String,
    /// The peer address, as `host:port`.
    pub address: String,
    /// Whether the member joins as a full member or as a witness.
    pub kind: MemberKind,
}

/// A `recover` line in the members file, with which an operator declares permanent quorum loss and selects the member
/// to recover from. `Display` formats the line.
///
/// The line includes the cluster ID and the surviving member's last log entry. It therefore takes effect only once,
/// and is ignored if that member's log has grown.
#[derive(Clone, Debug, PartialEq, Eq, derive_more::Display)]
#[non_exhaustive]
#[display("recover {survivor} {cluster} {last}")]
pub struct Recovery {
    /// The name of the surviving member whose data is used to bootstrap the new cluster.
    pub survivor: String,
    /// The ID of the cluster that lost quorum.
    pub cluster: ClusterId,
    /// The last entry in the surviving member's Raft log.
    pub last: EntryId,
}

/// The error returned when a members file is invalid. The message explains how to correct the file.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct WantedError(String);

impl Wanted {
    /// Returns all members, sorted by name.
    #[must_use]
    pub fn members(&self) -> &[WantedMember] {
        &self.members
    }

    /// Returns the member with the given name, if it is listed.
    #[must_use]
    pub fn named(&self, name: &str) -> Option<&WantedMember> {
        self.members.iter().find(|member| member.name == name)
    }

    /// True if a process with `prior_data` may join `cluster`. Another cluster's data is refused, so that a wrong
    /// address cannot wipe it, unless the `recover` line names that other cluster.
    pub(super) fn admits(&self, prior_data: PriorData, cluster: ClusterId) -> bool {
        let recovered = self.recovery().map(|recovery| recovery.cluster);
        !matches!(prior_data, PriorData::Cluster(of) if of != cluster && Some(of) != recovered)
    }

    /// The addresses of all members but the one with this name.
    #[doc(hidden)]
    #[must_use]
    pub fn others(&self, name: &str) -> Vec<String> {
        let others = self.members.iter().filter(|member| member.name != name);
        others.map(|member| member.address.clone()).collect()
    }

    /// Returns the file's `recover` line, if there is one.
    #[must_use]
    pub fn recovery(&self) -> Option<&Recovery> {
        self.recovery.as_ref()
    }

    /// Returns true if any address uses `https://`. A member without peer TLS rejects such a file.
    #[must_use]
    pub fn has_https(&self) -> bool {
        self.has_https
    }

    /// A checksum of the members, by which processes see that they have the same list.
    pub(super) fn checksum(&self) -> u32 {
        self.members.iter().fold(0, |sum, member| {
            let is_witness = member.kind == MemberKind::Witness;
            let line = format!("{}={} {is_witness}\n", member.name, member.address);
            crc32c::crc32c_append(sum, line.as_bytes())
        })
    }

    fn parse_item(&mut self, item: &str) -> Result<(), String> {
        let item = &match item.split_once('=') {
            Some((name, rest)) => format!("{}={}", name.trim_end(), rest.trim_start()),
            None => item.to_owned(),
        };
        self.has_https |= item.contains("https://");
        match *item.split_whitespace().collect::<Vec<_>>() {
            [] => {}
            ["recover", ..] if self.recovery.is_some() => {
                return Err("only one `recover` line is allowed".into());
            }
            ["recover", survivor, cluster, last] => {
                self.recovery = Some(Recovery::parse(survivor, cluster, last).ok_or(RECOVER)?);
            }
            ["recover", ..] => return Err(RECOVER.into()),
            [member] => self.members.push(WantedMember::parse(member, MemberKind::Full)?),
            [member, kind] if kind.trim_matches(QUOTES) == "witness" => self
                .members
                .push(WantedMember::parse(member, MemberKind::Witness)?),
            _ => return Err(MEMBER.into()),
        }
        Ok(())
    }

    fn validate(&self) -> Result<(), String> {
        let (mut names, mut addresses) = (BTreeSet::new(), BTreeSet::new());
        for WantedMember { name, address, .. } in &self.members {
            if !names.insert(name) {
                return Err(format!(
                    "duplicate member name {name:?}; each member needs a unique name"
                ));
            }
            if !addresses.insert(address) {
                return Err(format!(
                    "duplicate peer address {address}; each member needs a unique address"
                ));
            }
        }
        let keeps_data = |member: &WantedMember| member.kind == MemberKind::Full;
        let survivor = self.recovery.as_ref().map(|recovery| &recovery.survivor);
        match self.members.len() {
            0 => Err(format!("no members are listed: {MEMBER}")),
            2 => Err(
                "a two-member cluster loses quorum if either member fails; list one member or at least \
                 three (the third can be a witness)"
                    .into(),
            ),
            count if count > MAX_MEMBERS => Err(format!(
                "{count} members are listed, but the maximum is {MAX_MEMBERS}"
            )),
            _ if !self.members.iter().any(keeps_data) => {
                Err("all members are witnesses; at least one member must store data".into())
            }
            _ => match survivor.filter(|name| !self.named(name).is_some_and(keeps_data)) {
                Some(name) => Err(format!(
                    "member {name:?} in the `recover` line is not listed or is a witness; specify a \
                     listed member that stores data"
                )),
                None => Ok(()),
            },
        }
    }
}

impl FromStr for Wanted {
    type Err = WantedError;

    fn from_str(text: &str) -> Result<Self, WantedError> {
        let (members, recovery, has_https) = (Vec::new(), None, false);
        let mut wanted = Self {
            members,
            recovery,
            has_https,
        };
        for (number, line) in (1..).zip(text.trim_start_matches('\u{feff}').lines()) {
            let items = line.split_once('#').map_or(line, |(items, _comment)| items);
            // The line is not quoted, because a wrong path may have led to a file with a secret.
            let added = items.split(',').try_for_each(|item| wanted.parse_item(item));
            added.map_err(|problem| WantedError(format!("line {number}: {problem}")))?;
        }
        wanted.members.sort_by(|a, b| a.name.cmp(&b.name));
        wanted.validate().map_err(WantedError)?;
        Ok(wanted)
    }
}

impl Recovery {
    /// Creates a `recover` line for the member `survivor` of `cluster`, whose last log entry is `last`.
    #[must_use]
    pub fn new(survivor: &str, cluster: ClusterId, last: EntryId) -> Self {
        let survivor = survivor.to_owned();
        Self {
            survivor,
            cluster,
            last,
        }
    }

    fn parse(survivor: &str, cluster: &str, last: &str) -> Option<Self> {
        let cluster = ClusterId(u64::from_str_radix(cluster, 16).ok()?);
        let (index, term) = last.split_once('@')?;
        let last = EntryId::new(Index(index.parse().ok()?), Term(term.parse().ok()?));
        Some(Self::new(survivor, cluster, last))
    }
}

impl WantedMember {
    fn parse(text: &str, kind: MemberKind) -> Result<Self, &'static str> {
        let (name, address) = text.split_once('=').ok_or(MEMBER)?;
        let (name, address) = (name.trim_matches(QUOTES), address.trim_matches(QUOTES));
        let url = address
            .strip_prefix("http://")
            .or(address.strip_prefix("https://"));
        let address = url.map_or(address, |url| url.trim_end_matches('/'));
        if address.contains(['/', '@']) {
            return Err(
                "invalid peer address; expected HOST:PORT, or an http:// or https:// URL without a path \
                 or credentials",
            );
        }
        let (host, port) = address.rsplit_once(':').ok_or(PORT)?;
        let is_name = |host: &str| {
            host.bytes()
                .all(|byte| byte.is_ascii_alphanumeric() || b"-._".contains(&byte))
        };
        let in_brackets = host.strip_prefix('[').and_then(|host| host.strip_suffix(']'));
        let is_host = in_brackets.map_or(is_name(host), |host| host.parse::<std::net::Ipv6Addr>().is_ok());
        let port = port.parse::<std::num::NonZeroU16>().map_err(|_| PORT)?;
        if name.is_empty() || name.contains(char::is_control) || host.is_empty() || !is_host {
            return Err(MEMBER);
        }
        let numeric = in_brackets.unwrap_or(host).parse::<IpAddr>();
        if numeric.is_ok_and(|host| host.is_unspecified()) {
            return Err(
                "0.0.0.0 and [::] are not valid peer addresses; specify an address that the other members \
                 can connect to",
            );
        }
        let (name, address) = (name.to_owned(), format!("{}:{port}", host.to_ascii_lowercase()));
        Ok(Self { name, address, kind })
    }

    /// Returns the [`MemberInfo`] with which this member is added to the cluster.
    #[must_use]
    pub fn info(&self) -> MemberInfo {
        MemberInfo {
            kind: self.kind,
            ..MemberContext::at(&self.name, &self.address).into_info()
        }
    }
}

const QUOTES: [char; 2] = ['"', '\''];
const MEMBER: &str = "expected each member as NAME=HOST:PORT, optionally followed by `witness`";
const PORT: &str = "missing or invalid peer port; expected a port from 1 to 65535, as in \
     a=10.0.0.1:2380";
const RECOVER: &str = "expected `recover NAME CLUSTER-ID INDEX@TERM`; copy the line from the surviving \
     member's log output";
/// As many as a report of health has room for.
const MAX_MEMBERS: usize = 64;
