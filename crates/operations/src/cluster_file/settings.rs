//! The `KEY = VALUE` lines at the top of a cluster file.

use super::ClusterFileError;
use super::external_tls::{CLIENT_PORT, CLIENT_TLS, ExternalTls, Keys, PEER_TLS};
use super::syntax::{self, VERSION, is_word};
use quorate_tls::CertificateRecord;
use std::collections::BTreeSet;
use std::net::IpAddr;

/// The settings that all members share. A member reads them only when it starts.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Settings {
    /// The location of the continuous backup, which is encrypted with the secret's backup key.
    pub backup_url: Option<String>,
    /// The default of `--auto-compaction-retention`.
    pub auto_compaction_retention: Option<String>,
    /// Additional host names and IP addresses for the server certificates.
    pub client_hosts: Vec<String>,
    /// The certificate that a new cluster registers for the root user.
    pub admin_certificate: Option<CertificateRecord>,
}

/// The reason why a setting is invalid.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum SettingError {
    /// The line is not a setting.
    #[error("expected a setting as KEY = VALUE")]
    Syntax,
    /// No setting has this key.
    #[error(
        "unknown setting {0:?}; expected {BACKUP_URL}, {RETENTION}, {CLIENT_HOSTS}, {CLIENT_TLS}, \
         {PEER_TLS}, {CLIENT_PORT} or {ADMIN_CERTIFICATE} (members belong below `[members]`)"
    )]
    Unknown(String),
    /// This key appears twice.
    #[error("{0} is set twice; remove one of the lines")]
    Duplicate(String),
    /// The format version is not supported.
    #[error("this release supports only format {VERSION}; upgrade Quorate")]
    Format,
    /// A certificate cannot be issued for a host.
    #[error("a host must be a DNS name or an IP address, without a scheme or port")]
    Host,
    /// The administrator's certificate record is malformed.
    #[error("{ADMIN_CERTIFICATE} is corrupt; restore the line that `quorate init` wrote")]
    AdminCertificate,
    /// The format version is not a version number.
    #[error("invalid format version; set it to {VERSION}")]
    InvalidFormat,
    /// A quoted value does not end.
    #[error(
        "the closing quote is missing; note that `#` or `;` after a space starts a comment, also in quotes"
    )]
    Quote,
    /// A wildcard is not the whole first label of a name.
    #[error("a wildcard must be followed by a domain with at least two labels, as in *.example.com")]
    Wildcard,
    /// The setting with this key is in the member list.
    #[error("{0} is a setting, not a member; move this line above `[members]`")]
    BelowMembers(&'static str),
    /// The setting with this key names no TLS mode.
    #[error("{0} must be mutual, server or off")]
    TlsMode(&'static str),
    /// The client port is not a port number.
    #[error("{CLIENT_PORT} must be a number from 1 to 65535")]
    ClientPort,
}

impl Settings {
    /// Returns the keys that differ from `earlier` and take effect after a restart.
    #[must_use]
    pub fn changed_since(&self, earlier: &Self) -> Vec<&'static str> {
        let pairs = self.entries().into_iter().zip(earlier.entries());
        pairs
            .filter(|(new, old)| new != old)
            .map(|((key, _), _)| key)
            .filter(|key| *key != ADMIN_CERTIFICATE)
            .collect()
    }

    /// Parses the first lines of a file, from which comments have been removed.
    pub(super) fn parse(lines: &[&str]) -> Result<(Self, Option<ExternalTls>), ClusterFileError> {
        let mut settings = Self::default();
        let mut tls = Keys::default();
        let mut seen = BTreeSet::new();
        for (number, line) in syntax::setting_lines(lines) {
            let in_line = |problem| ClusterFileError::Setting(number, problem);
            let (key, value) = syntax::split(&line).map_err(in_line)?;
            if !seen.insert(key.to_owned()) {
                return Err(in_line(SettingError::Duplicate(key.to_owned())));
            }
            if !tls.set(key, value).map_err(in_line)? {
                settings.set(key, value).map_err(in_line)?;
            }
        }
        if !seen.contains(FORMAT) {
            return Err(ClusterFileError::NoFormat);
        }
        let tls = tls.finish()?;
        if tls.is_some() && !settings.client_hosts.is_empty() {
            return Err(ClusterFileError::HostsWithExternalTls);
        }
        Ok((settings, tls))
    }

    /// Omits the keys that do not apply.
    pub(super) fn to_text(&self, tls: Option<ExternalTls>) -> String {
        let mut text = format!("{FORMAT} = {VERSION}\n");
        for (key, value) in self.entries() {
            if tls.is_none() || ![CLIENT_HOSTS, ADMIN_CERTIFICATE].contains(&key) {
                text += format!("{key} = {value}").trim_end();
                text.push('\n');
            }
        }
        text + &tls.map(ExternalTls::to_text).unwrap_or_default()
    }

    fn set(&mut self, key: &str, value: &str) -> Result<(), SettingError> {
        let optional = Some(value).filter(|value| !value.is_empty());
        match key {
            FORMAT => syntax::check_version(value)?,
            BACKUP_URL => self.backup_url = optional.map(str::to_owned),
            RETENTION => self.auto_compaction_retention = optional.map(str::to_owned),
            CLIENT_HOSTS => {
                self.client_hosts = syntax::items(value)
                    .map(parse_client_host)
                    .collect::<Result<_, _>>()?;
            }
            ADMIN_CERTIFICATE => {
                let record = optional.map(str::parse).transpose();
                self.admin_certificate = record.map_err(|_| SettingError::AdminCertificate)?;
            }
            _ => return Err(SettingError::Unknown(key.to_owned())),
        }
        Ok(())
    }

    fn entries(&self) -> [(&'static str, String); 4] {
        let admin = self.admin_certificate.as_ref().map(ToString::to_string);
        [
            (BACKUP_URL, self.backup_url.clone().unwrap_or_default()),
            (
                RETENTION,
                self.auto_compaction_retention.clone().unwrap_or_default(),
            ),
            (CLIENT_HOSTS, self.client_hosts.join(", ")),
            (ADMIN_CERTIFICATE, admin.unwrap_or_default()),
        ]
    }
}

/// Returns the canonical spelling of a DNS name or IP address, without brackets.
///
/// # Errors
/// Fails if a certificate cannot name the host.
pub fn parse_host(text: &str) -> Result<String, SettingError> {
    if let Ok(address) = text.trim_matches(['[', ']']).parse::<IpAddr>() {
        return Ok(address.to_canonical().to_string());
    }
    let name = text.strip_suffix('.').unwrap_or(text);
    let is_label = |label: &str| is_word(label) && !label.starts_with('-') && !label.ends_with('-');
    let last_label = name.rsplit('.').next().unwrap_or(name);
    let is_mistyped_address = last_label.bytes().all(|byte| byte.is_ascii_digit());
    if name.len() > MAX_HOST_BYTES || !name.split('.').all(is_label) || is_mistyped_address {
        return Err(SettingError::Host);
    }
    Ok(name.to_ascii_lowercase())
}

/// Like [`parse_host`], and also accepts a wildcard name such as `*.example.com`.
///
/// # Errors
/// Fails if a certificate cannot name the host.
pub fn parse_client_host(text: &str) -> Result<String, SettingError> {
    if !text.contains('*') {
        return parse_host(text);
    }
    let domain = text.strip_prefix("*.").and_then(|domain| parse_host(domain).ok());
    let domain = domain.filter(|domain| domain.contains('.') && domain.parse::<IpAddr>().is_err());
    domain
        .map(|domain| format!("*.{domain}"))
        .ok_or(SettingError::Wildcard)
}

/// Refuses a setting in the member list, where it would be read as a member that never starts.
pub(super) fn check_member_line(line: &str) -> Result<(), SettingError> {
    let Ok((name, value)) = syntax::split(line) else {
        return Ok(());
    };
    let stem = |key: &str| {
        key.to_ascii_lowercase()
            .trim_end_matches('s')
            .replace(['-', '_'], "")
    };
    let keys = [
        FORMAT,
        BACKUP_URL,
        RETENTION,
        CLIENT_HOSTS,
        ADMIN_CERTIFICATE,
        CLIENT_TLS,
        PEER_TLS,
        CLIENT_PORT,
    ];
    match keys.into_iter().find(|key| stem(key) == stem(name)) {
        // This ordinary word can also be the name of a member.
        Some(FORMAT) if value.parse::<u32>().is_err() => Ok(()),
        Some(key) => Err(SettingError::BelowMembers(key)),
        None => Ok(()),
    }
}

const FORMAT: &str = "format";
const BACKUP_URL: &str = "backup-url";
const RETENTION: &str = "auto-compaction-retention";
const CLIENT_HOSTS: &str = "client-hosts";
const ADMIN_CERTIFICATE: &str = "admin-certificate";
const MAX_HOST_BYTES: usize = 253;
