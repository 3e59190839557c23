//! Parses and validates the members file, in which an operator declares the members of a managed cluster.
//!
//! The leader adds and removes members to match this file, and each process rereads its own copy while it runs.
//!
//! # Invariants
//!
//! - A [`Wanted`] is always valid: names and addresses are unique, and at least one member stores data. Host names are
//!   not resolved, so two addresses can still lead to the same process.
//! - One invalid entry rejects the whole file. Skipping the entry would look like a request to remove that member.
//! - Members are sorted and addresses are normalized, so files that differ only in formatting have the same checksum.
//!   Different spellings of one IPv6 address, such as `[::1]` and `[0::1]`, are not normalized and count as different.
//!   Processes compare checksums before they bootstrap a cluster or apply the file.
//! - A syntax error never quotes the line, because a wrong path may lead to a file that contains a secret.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv6Addr};
use std::num::NonZeroU16;
use std::str::FromStr;

use quorate_raft::{MemberInfo, MemberKind};

use super::Site;
use crate::codec::MemberContext;

/// The desired membership of a managed cluster, parsed from a members file.
///
/// Members with the keyword `standby` form a second [`Site`], which replicates without voting. Each site must have
/// either one member or at least three. Names and addresses must be unique.
///
/// ```text
/// # One member on each line, or separated by commas.
/// a=10.0.0.1:2380
/// b=10.0.0.2:2380
/// c=10.0.0.3:2380 witness
/// d=10.1.0.1:2380 standby
/// ```
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Wanted {
    /// Sorted by name.
    members: Vec<WantedMember>,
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
    /// The site that the member belongs to. Its role depends on [which site is active](Wanted::active_site).
    pub site: Site,
}

/// The error returned when a members file is invalid. The message explains how to correct the file.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct WantedError(String);

/// A problem in one line of the file.
#[derive(Debug, thiserror::Error)]
enum SyntaxError {
    #[error("expected each member as NAME=HOST:PORT, optionally followed by `witness`, `standby` or both")]
    Member,
    #[error("a comment must start with `#`")]
    Comment,
    #[error("missing or invalid peer port; expected a port from 1 to 65535, as in a=10.0.0.1:2380")]
    Port,
    #[error(
        "invalid peer address; expected HOST:PORT, or an http:// or https:// URL without a path or \
         credentials"
    )]
    PathOrCredentials,
    #[error(
        "0.0.0.0 and [::] are not valid peer addresses; specify an address that the other members can \
         connect to"
    )]
    UnspecifiedAddress,
    #[error(
        "`recover` lines are not supported; delete this line, and run `quorate recover` after quorum loss"
    )]
    RecoverLine,
}

/// A problem with the file as a whole.
#[derive(Debug, thiserror::Error)]
enum ValidationError {
    #[error("duplicate member name {name:?}; each member needs a unique name")]
    DuplicateName { name: String },
    #[error("duplicate peer address {address}; each member needs a unique address")]
    DuplicateAddress { address: String },
    #[error("no members are listed: {}", SyntaxError::Member)]
    NoMembers,
    #[error(
        "a two-member cluster loses quorum if either member fails; list one member or at least three (the \
         third can be a witness). On two machines, list one member and mark the other as `standby`"
    )]
    TwoMembers,
    #[error("{count} members are listed, but the maximum is {MAX_MEMBERS}")]
    TooManyMembers { count: usize },
    #[error("all members are witnesses; at least one member must store data")]
    OnlyWitnesses,
    #[error("all members are marked `standby`; if this is the only remaining site, remove the keyword")]
    OnlyStandbys,
    #[error("the {0} site must be able to run the cluster alone, but {1}")]
    InSite(Site, Box<ValidationError>),
}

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

    /// Returns the first member of the primary site, by name, that is not a witness. Only this member imports or
    /// automatically restores the data of a new cluster.
    #[must_use]
    pub fn first_full_member(&self) -> &WantedMember {
        self.members_of(Site::Primary)
            .find(|listed| listed.kind == MemberKind::Full)
            .expect("the parser rejects a members file that lists only witnesses")
    }

    /// Returns the member with the given address, if it is listed.
    pub(super) fn at_address(&self, address: &str) -> Option<&WantedMember> {
        self.members.iter().find(|member| member.address == address)
    }

    /// Returns the addresses of all members except the one with the given name.
    #[must_use]
    pub fn others(&self, name: &str) -> Vec<String> {
        let others = self.members.iter().filter(|member| member.name != name);
        others.map(|member| member.address.clone()).collect()
    }

    /// Returns true if any address uses `https://`. A member without peer TLS rejects such a file.
    #[must_use]
    pub fn has_https(&self) -> bool {
        self.has_https
    }

    /// Returns the checksum with which processes compare their files. The hashed text is part of the peer protocol: if
    /// it changed, different releases would never agree on a file.
    pub(super) fn checksum(&self) -> u32 {
        self.members.iter().fold(0, |sum, member| {
            let is_witness = member.kind == MemberKind::Witness;
            let site = match member.site {
                Site::Primary => "",
                Site::Standby => " standby",
            };
            let line = format!("{}={} {is_witness}{site}\n", member.name, member.address);
            crc32c::crc32c_append(sum, line.as_bytes())
        })
    }

    /// Adds one member. `item` contains no comma or comment.
    fn parse_item(&mut self, item: &str) -> Result<(), SyntaxError> {
        // Remove spaces around `=`, so that `NAME = ADDRESS` is a single word.
        let item = match item.split_once('=') {
            Some((name, rest)) => format!("{}={}", name.trim_end(), rest.trim_start()),
            None => item.to_owned(),
        };
        // The scheme is discarded below. Remember it, so that a request for TLS is not silently ignored.
        self.has_https |= item.contains("https://");

        let words: Vec<_> = item.split_whitespace().collect();
        match *words {
            // A blank line, a comment or a trailing comma.
            [] => {}
            // A member that is commented out in another syntax would otherwise be listed under a new name.
            [first, ..] if first.starts_with(';') || first.starts_with("//") => {
                return Err(SyntaxError::Comment);
            }
            // This arm only selects a more helpful message than the ones below.
            ["recover", ..] => return Err(SyntaxError::RecoverLine),
            [member, ref keywords @ ..] => self.members.push(WantedMember::parse(member, keywords)?),
        }
        Ok(())
    }

    fn validate(&self) -> Result<(), ValidationError> {
        // A process finds its entry by name, and the leader finds an entry's voter by address. A duplicate would let
        // one process count as two members.
        let mut names = BTreeSet::new();
        let mut addresses = BTreeSet::new();
        for WantedMember { name, address, .. } in &self.members {
            if !names.insert(name) {
                return Err(ValidationError::DuplicateName { name: name.clone() });
            }
            if !addresses.insert(address) {
                return Err(ValidationError::DuplicateAddress {
                    address: address.clone(),
                });
            }
        }

        match self.members.len() {
            // This only selects the message. The check of the sites below would also reject an empty file.
            0 => return Err(ValidationError::NoMembers),
            count if count > MAX_MEMBERS => return Err(ValidationError::TooManyMembers { count }),
            _ => {}
        }

        if self.members_of(Site::Primary).next().is_none() {
            return Err(ValidationError::OnlyStandbys);
        }
        if self.has_two_sites() {
            for site in [Site::Primary, Site::Standby] {
                self.validate_site(site)
                    .map_err(|problem| ValidationError::InSite(site, Box::new(problem)))?;
            }
        } else {
            self.validate_site(Site::Primary)?;
        }
        Ok(())
    }

    fn validate_site(&self, site: Site) -> Result<(), ValidationError> {
        // Replacing a member needs a quorum without it, which two members never have.
        if self.members_of(site).count() == 2 {
            return Err(ValidationError::TwoMembers);
        }
        if !self.members_of(site).any(WantedMember::stores_data) {
            return Err(ValidationError::OnlyWitnesses);
        }
        Ok(())
    }
}

impl FromStr for Wanted {
    type Err = WantedError;

    fn from_str(text: &str) -> Result<Self, WantedError> {
        let mut wanted = Self {
            members: Vec::new(),
            has_https: false,
        };
        for (number, line) in (1..).zip(text.trim_start_matches(BYTE_ORDER_MARK).lines()) {
            let items = line.split_once('#').map_or(line, |(items, _comment)| items);
            for item in items.split(',') {
                wanted
                    .parse_item(item)
                    .map_err(|problem| WantedError(format!("line {number}: {problem}")))?;
            }
        }

        wanted.members.sort_by(|a, b| a.name.cmp(&b.name));
        wanted
            .validate()
            .map_err(|problem| WantedError(problem.to_string()))?;
        Ok(wanted)
    }
}

impl WantedMember {
    /// Parses `NAME=ADDRESS` with the words that follow it, and normalizes the address to lowercase `host:port`.
    fn parse(text: &str, keywords: &[&str]) -> Result<Self, SyntaxError> {
        let keywords: Vec<_> = keywords.iter().map(|word| word.trim_matches(QUOTES)).collect();
        let (kind, site) = match *keywords {
            [] => (MemberKind::Full, Site::Primary),
            ["witness"] => (MemberKind::Witness, Site::Primary),
            ["standby"] => (MemberKind::Full, Site::Standby),
            ["witness", "standby"] | ["standby", "witness"] => (MemberKind::Witness, Site::Standby),
            // If other words were ignored, a missing comma would drop a member.
            _ => return Err(SyntaxError::Member),
        };

        let (name, address) = text.split_once('=').ok_or(SyntaxError::Member)?;
        let name = name.trim_matches(QUOTES);
        let address = strip_scheme(address.trim_matches(QUOTES));
        // This only selects the message. The checks of the port and host would also reject these characters.
        if address.contains(['/', '@']) {
            return Err(SyntaxError::PathOrCredentials);
        }

        let (host, port) = address.rsplit_once(':').ok_or(SyntaxError::Port)?;
        let port: NonZeroU16 = port.parse().map_err(|_| SyntaxError::Port)?;
        // Names are printed in logs and terminals, which control characters would garble. An empty name is how etcd's
        // clients recognize a member that has never started.
        if name.is_empty() || name.contains(char::is_control) {
            return Err(SyntaxError::Member);
        }
        validate_host(host)?;

        Ok(Self {
            name: name.to_owned(),
            address: format!("{}:{port}", host.to_ascii_lowercase()),
            kind,
            site,
        })
    }

    /// A witness only votes. It has no data to serve or to recover from.
    fn stores_data(&self) -> bool {
        self.kind == MemberKind::Full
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

/// Accepts the URL form of an address, which etcd's `--initial-cluster` uses.
fn strip_scheme(address: &str) -> &str {
    for scheme in ["http://", "https://"] {
        if let Some(rest) = address.strip_prefix(scheme) {
            return rest.trim_end_matches('/');
        }
    }
    address
}

/// Accepts a host name, an IPv4 address, or an IPv6 address in brackets. A malformed host would otherwise show up only
/// later, as an unreachable member. Without brackets, the last group of an IPv6 address could be mistaken for the port.
fn validate_host(host: &str) -> Result<(), SyntaxError> {
    let is_name_byte = |byte: u8| byte.is_ascii_alphanumeric() || b"-._".contains(&byte);
    let in_brackets = host.strip_prefix('[').and_then(|host| host.strip_suffix(']'));
    let is_valid = match in_brackets {
        Some(ip) => ip.parse::<Ipv6Addr>().is_ok(),
        None => !host.is_empty() && host.bytes().all(is_name_byte),
    };
    if !is_valid {
        return Err(SyntaxError::Member);
    }

    // A wildcard is valid for listening, but a peer that connects to it reaches its own machine.
    let ip = in_brackets.unwrap_or(host).parse::<IpAddr>();
    if ip.is_ok_and(|ip| ip.is_unspecified()) {
        return Err(SyntaxError::UnspecifiedAddress);
    }
    Ok(())
}

/// Quotes are ignored, because entries are often copied from a shell command or a YAML file.
const QUOTES: [char; 2] = ['"', '\''];
/// Some editors start a file with this character, which would otherwise become part of the first name.
const BYTE_ORDER_MARK: char = '\u{feff}';
/// The number of members that fit in a health report.
const MAX_MEMBERS: usize = 64;
