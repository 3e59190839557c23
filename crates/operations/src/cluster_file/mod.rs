//! Reads and writes the cluster file, which holds the settings, the members and the secret of a cluster.
//!
//! - The secret comes last and has a checksum, so a truncated file is never mistaken for a shorter member list.
//! - The secret is split off before anything else is parsed, so no error can quote it. Errors do not quote the values
//!   of settings either, because a backup URL may contain a password.

#[doc(hidden)]
pub mod creation;
mod external_tls;
#[doc(hidden)]
pub mod marker;
#[doc(hidden)]
pub mod member_file;
mod members;
mod settings;
#[doc(hidden)]
pub mod syntax;
#[cfg(test)]
mod tests;

pub use external_tls::{ExternalTls, TlsMode};
#[doc(hidden)]
pub use members::is_loopback_host;
pub(crate) use members::join_address;
pub use members::{ListedMember, MemberError, client_port, parse_members};
pub use settings::{SettingError, Settings, parse_client_host, parse_host};

use anyhow::{Context, ensure};
use quorate::managed::{Site, Wanted};
use quorate_tls::{ClusterSecret, SecretError};
use std::fs;
use std::path::Path;
use syntax::without_comment;

/// The contents of a valid cluster file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClusterFile {
    /// The settings that all members share.
    pub settings: Settings,
    /// The secret from which certificates and backup keys come.
    pub secret: ClusterSecret,
    wanted: Wanted,
    external_tls: Option<ExternalTls>,
    /// The checksums of the addresses with which the file was created. Empty if the file does not record them.
    first_members: Vec<String>,
}

/// The reason why a cluster file is invalid.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ClusterFileError {
    /// The secret is missing or corrupt.
    #[error(transparent)]
    Secret(#[from] SecretError),
    /// The secret is not the last part of the file.
    #[error("there is text after the cluster secret; move it above the secret, which must come last")]
    TextAfterSecret,
    /// The file has no member list.
    #[error("the line `[members]` is missing; add it between the settings and the members")]
    NoMembers,
    /// The file does not state its format version.
    #[error("the line `format = 1` is missing; add it at the top of the file")]
    NoFormat,
    /// The setting in the line with this number is invalid.
    #[error("line {0}: {1}")]
    Setting(usize, SettingError),
    /// The member list is invalid.
    #[error(transparent)]
    Members(#[from] MemberError),
    /// The line with this number has a character in a legacy encoding, outside a comment.
    #[error("line {0}: a character is not valid UTF-8; save the file as UTF-8")]
    Encoding(usize),
    /// The file describes only part of a cluster with external TLS.
    #[error(
        "a cluster with your own certificates needs both client-tls and peer-tls; set both to mutual, server or off"
    )]
    IncompleteTls,
    /// The file has names for certificates that it does not issue.
    #[error("client-hosts has no effect with client-tls, because no certificates are issued; remove it")]
    HostsWithExternalTls,
}

impl ClusterFile {
    /// Assembles a file. `wanted` must come from [`parse_members`].
    #[must_use]
    pub fn new(settings: Settings, wanted: Wanted, secret: ClusterSecret) -> Self {
        Self {
            settings,
            secret,
            first_members: address_checksums(&wanted).collect(),
            wanted,
            external_tls: None,
        }
    }

    /// Makes the members use the certificates in their flags, instead of certificates from the secret.
    #[must_use]
    pub fn with_external_tls(mut self, tls: Option<ExternalTls>) -> Self {
        self.external_tls = tls;
        self
    }

    /// Returns `None` if the certificates are issued from the secret.
    #[must_use]
    pub fn external_tls(&self) -> Option<ExternalTls> {
        self.external_tls
    }

    /// Returns the client port of the member that has this peer port.
    #[must_use]
    pub fn client_port(&self, peer_port: u16) -> u16 {
        let fixed = self.external_tls.and_then(|tls| tls.client_port);
        fixed.map_or(client_port(peer_port), Into::into)
    }

    /// Reads a cluster file.
    ///
    /// # Errors
    /// Fails, naming the file, if it is unreadable or invalid.
    pub fn read(path: &Path) -> anyhow::Result<Self> {
        let shown = path.display();
        let bytes = read_bytes(path).with_context(|| format!("cannot read cluster file {shown}"))?;
        Self::parse(&bytes).with_context(|| format!("invalid cluster file {shown}"))
    }

    /// Parses a cluster file. Accepts CRLF line endings, a byte order mark and UTF-16.
    ///
    /// # Errors
    /// Fails if any part of the file is invalid.
    pub fn parse(bytes: &[u8]) -> Result<Self, ClusterFileError> {
        let text = quorate_tls::decode_text(bytes);
        let (before, secret, after) = ClusterSecret::split(&text)?;
        if after.lines().any(|line| !without_comment(line).is_empty()) {
            return Err(ClusterFileError::TextAfterSecret);
        }

        let mut lines: Vec<&str> = before.lines().map(without_comment).collect();
        if let Some(index) = lines
            .iter()
            .position(|line| line.contains(char::REPLACEMENT_CHARACTER))
        {
            return Err(ClusterFileError::Encoding(index + 1));
        }
        let is_heading = |line: &&str| line.replace(' ', "").eq_ignore_ascii_case(MEMBERS_HEADING);
        let heading = lines.iter().position(is_heading);
        let heading = heading.ok_or(ClusterFileError::NoMembers)?;
        for (number, line) in (1..).zip(&lines).skip(heading) {
            settings::check_member_line(line)
                .map_err(|problem| ClusterFileError::Setting(number, problem))?;
        }
        let (settings, external_tls) = Settings::parse(&lines[..heading])?;

        // Blank lines in place of the settings keep the line numbers in errors correct.
        lines[..=heading].fill("");
        let wanted = parse_members(&lines.join("\n"))?;
        let first_members = before
            .lines()
            .find_map(|line| line.trim().strip_prefix(FIRST_MEMBERS));
        Ok(Self {
            settings,
            secret,
            wanted,
            external_tls,
            first_members: first_members
                .unwrap_or_default()
                .split_whitespace()
                .map(str::to_owned)
                .collect(),
        })
    }

    /// Returns the text of the file, including the secret.
    #[must_use]
    pub fn to_text(&self) -> String {
        let lines: Vec<String> = self.members().iter().map(ToString::to_string).collect();
        let first_members = match self.first_members.as_slice() {
            [] => String::new(),
            checksums => format!("{FIRST_MEMBERS} {}\n\n", checksums.join(" ")),
        };
        let access = match self.external_tls {
            None => "has full access to the cluster and can decrypt its backups",
            Some(_) => "can decrypt the cluster's backups",
        };
        format!(
            "{HEADER}\n# Anyone who can read it {access}.\n\n{SETTINGS_COMMENT}\n{}\n\
             {MEMBERS_HEADING}\n{MEMBERS_COMMENT}\n{}\n\n{first_members}{}",
            self.settings.to_text(self.external_tls),
            lines.join("\n"),
            self.secret.to_text()
        )
    }

    /// True if no member has an address with which the file was created. The cluster then probably exists on other
    /// machines, of which the listed ones may know nothing else.
    #[must_use]
    pub fn has_only_new_addresses(&self) -> bool {
        !self.first_members.is_empty()
            && address_checksums(&self.wanted).all(|checksum| !self.first_members.contains(&checksum))
    }

    /// Returns the desired membership.
    #[must_use]
    pub fn wanted(&self) -> &Wanted {
        &self.wanted
    }

    /// Returns all members, including witnesses and standbys, sorted by name.
    #[must_use]
    pub fn members(&self) -> Vec<ListedMember> {
        self.wanted.members().iter().map(ListedMember::from).collect()
    }

    /// Returns the member with the given name, if it is listed.
    #[must_use]
    pub fn member(&self, name: &str) -> Option<ListedMember> {
        self.wanted.named(name).map(ListedMember::from)
    }

    /// Returns the client URLs of the members that store data. Standbys come last; clients need them after a failover.
    #[must_use]
    pub fn client_urls(&self) -> Vec<String> {
        let mut members = self.members();
        members.retain(|member| !member.is_witness);
        members.sort_by_key(|member| member.site == Site::Standby);
        members.iter().map(ListedMember::client_url).collect()
    }
}

/// A search and replace of addresses must not change the record, so it has checksums.
fn address_checksums(wanted: &Wanted) -> impl Iterator<Item = String> {
    let members = wanted.members().iter();
    members.map(|member| format!("{:08x}", crc32c::crc32c(member.address.as_bytes())))
}

fn read_bytes(path: &Path) -> anyhow::Result<Vec<u8>> {
    // Opening a pipe could block forever, and a member could not reload it.
    let metadata = fs::metadata(path)?;
    ensure!(metadata.is_file(), "it is not a regular file");
    ensure!(
        metadata.len() <= MAX_BYTES,
        "it exceeds the maximum size of 1 MiB"
    );
    Ok(fs::read(path)?)
}

/// The name that `quorate init` gives the file.
pub const FILE_NAME: &str = "cluster.conf";
const MAX_BYTES: u64 = 1 << 20;
const MEMBERS_HEADING: &str = "[members]";

/// This line is a comment, so that release 0.2.3 accepts the file.
pub(crate) const FIRST_MEMBERS: &str = "# first-members:";
const HEADER: &str = "# Quorate cluster file. Keep it identical on all members, and keep a copy offline.";
const SETTINGS_COMMENT: &str = "# After changing a setting, restart the members one at a time.";
const MEMBERS_COMMENT: &str = "\
# NAME=HOST[:PEER_PORT] [witness] [standby]. The client port is the peer port minus one.
# Running members reload this list.";
