//! The rule by which every command selects its cluster. The first of these decides:
//!
//! 1. A flag, such as `--endpoints`, `--credentials`, `--cluster-file` or `--data-dir`.
//! 2. The variables that name a cluster: `ETCDCTL_ENDPOINTS`, `QUORATE_CREDENTIALS` and `QUORATE_CLUSTER_FILE`.
//! 3. What the command finds on this machine: a member, a cluster file, or the default endpoint.
//!
//! Some commands need a member or a cluster file even if a variable has decided. They describe what they have found as
//! a [`Candidate`], and use it only if it belongs to the named cluster. That check needs no running member.

use crate::local_member::LocalMember;
use crate::privileges::write_as_operator;
use anyhow::anyhow;
use clap::ArgMatches;
use clap::parser::ValueSource;
use quorate_ctl::credentials::{self, Credentials};
use quorate_ctl::endpoint::without_user;
use quorate_ctl::list;
use quorate_operations::cluster_file::{ClusterFile, FILE_NAME, client_port};
use quorate_server::Url;
use quorate_tls::{ClusterSecret, SecretId};
use std::collections::BTreeSet;
use std::env;
use std::ffi::OsString;
use std::io::ErrorKind;
use std::iter::successors;
use std::net::IpAddr;
use std::path::{Path, PathBuf};

/// The cluster of a member or a cluster file that was found on this machine.
///
/// A restored copy has the secret of its original, and a new cluster can have the addresses of an old one.
/// Both must therefore match.
#[derive(Default)]
pub(crate) struct Candidate {
    description: String,
    /// The canonical path of its cluster file.
    file: Option<PathBuf>,
    secret: Option<SecretId>,
    /// The hosts and ports at which clients reach it.
    addresses: BTreeSet<(String, u16)>,
}

/// A variable does not name a [`Candidate`]. Its value is not quoted, because it may be a misplaced secret.
#[derive(Debug, thiserror::Error)]
#[error("{variable} does not name the cluster of {candidate}{reason}")]
pub(crate) struct OtherCluster {
    pub(crate) variable: &'static str,
    candidate: String,
    reason: &'static str,
}

impl Candidate {
    pub(crate) fn of_file(path: &Path, file: &ClusterFile) -> Self {
        let mut candidate = Self {
            description: path.display().to_string(),
            file: path.canonicalize().ok(),
            secret: Some(file.secret.stage().id),
            ..Self::default()
        };
        candidate.add_listed(file);
        // The file does not say which of its members runs on this machine.
        for member in file.members() {
            candidate.add(LOCALHOST, member.client_port());
        }
        candidate
    }

    pub(crate) fn of_member(member: &LocalMember) -> Self {
        let config = &member.config;
        let mut candidate = Self {
            description: member.to_string(),
            ..Self::default()
        };
        for url in config
            .listen_client_urls
            .iter()
            .chain(&config.advertise_client_urls)
        {
            candidate.add(url.host(), url.port());
        }

        let Some(path) = config.cluster_secret() else {
            // The settings lack the other members' client URLs, which normally have the same port.
            for peer in member
                .recovery_client()
                .peers
                .values()
                .filter_map(|peer| parse(&peer.address))
            {
                for own in &config.listen_client_urls {
                    candidate.add(peer.host(), own.port());
                }
            }
            return candidate;
        };
        candidate.file = path.canonicalize().ok();
        // The secret and the member's own address remain known if another part of the file is invalid.
        candidate.secret = ClusterSecret::read(path).ok().map(|secret| secret.stage().id);
        for url in &config.initial_advertise_peer_urls {
            candidate.add(url.host(), client_port(url.port()));
        }
        if let Ok(file) = ClusterFile::read(path) {
            candidate.add_listed(&file);
        }
        candidate
    }

    /// Fails unless every variable that names a cluster names this one.
    pub(crate) fn check(&self) -> Result<(), OtherCluster> {
        // The process may have become the member's user, who cannot read the operator's credentials.
        write_as_operator(|| {
            let Some(variable) = self.contradicting_variable() else {
                return Ok(());
            };
            let is_missing =
                variable != ENDPOINTS && value_of(variable).is_some_and(|path| !Path::new(&path).exists());
            Err(OtherCluster {
                variable,
                candidate: self.description.clone(),
                reason: if is_missing {
                    ", because it names a file that does not exist"
                } else {
                    ""
                },
            })
        })
    }

    fn contradicting_variable(&self) -> Option<&'static str> {
        let endpoints = named_endpoints();
        if endpoints
            .as_ref()
            .is_some_and(|endpoints| !self.serves_any(endpoints))
        {
            return Some(ENDPOINTS);
        }
        [credentials::VARIABLE, CLUSTER_FILE]
            .into_iter()
            .find(|variable| {
                value_of(variable)
                    .is_some_and(|path| !self.is_named_by(Path::new(&path), endpoints.as_deref()))
            })
    }

    /// True for this cluster's credentials, even expired ones, and for its cluster file. As in every client,
    /// `endpoints` replaces the endpoints in the file.
    fn is_named_by(&self, path: &Path, endpoints: Option<&[String]>) -> bool {
        if self.file.is_some() && path.canonicalize().ok() == self.file {
            return true;
        }
        // A pipe can be read only once, and is left to the client.
        if !path.is_file() && !path.is_dir() {
            return false;
        }
        Credentials::read(path).is_ok_and(|named| {
            let issuer = named
                .certificate()
                .and_then(|certificate| certificate.secret_stage());
            issuer.map(|stage| stage.id) == self.secret
                && self.serves_any(endpoints.unwrap_or(&named.endpoints))
        })
    }

    /// One endpoint suffices, because members may have been added or removed since the list was written.
    pub(crate) fn serves_any(&self, endpoints: &[String]) -> bool {
        let mut urls = endpoints.iter().filter_map(|endpoint| parse(endpoint));
        urls.any(|url| self.addresses.contains(&(normalize(url.host()), url.port())))
    }

    fn add_listed(&mut self, file: &ClusterFile) {
        for url in file
            .members()
            .iter()
            .filter_map(|member| parse(&member.client_url()))
        {
            self.add(url.host(), url.port());
            for host in &file.settings.client_hosts {
                self.add(host, url.port());
            }
        }
    }

    fn add(&mut self, host: &str, port: u16) {
        self.addresses.insert((normalize(host), port));
    }
}

/// Fails if `ETCDCTL_ENDPOINTS` would redirect a command with `--credentials` to plaintext endpoints. Only TLS proves
/// that an endpoint belongs to the cluster that has issued the credentials.
pub(crate) fn check_credentials_flag(matches: &ArgMatches) -> Result<(), String> {
    let is_given = |id: &str| {
        let mut commands = successors(Some(matches), |matches| Some(matches.subcommand()?.1));
        commands.any(|matches| {
            let mut values = matches.try_get_raw(id).ok().flatten().into_iter().flatten();
            values.any(|value| !value.is_empty())
                && matches.value_source(id) == Some(ValueSource::CommandLine)
        })
    };
    let is_plaintext =
        named_endpoints().is_some_and(|urls| urls.iter().any(|url| url.starts_with("http://")));
    if is_plaintext && is_given("credentials") && !is_given("endpoints") {
        return Err(format!(
            "{ENDPOINTS} replaces the endpoints in --credentials with plaintext ones, which may belong to another \
             cluster; unset it"
        ));
    }
    Ok(())
}

/// Returns the given cluster file, or else the one in the working directory, or else the installed one.
pub(crate) fn cluster_file_path(given: Option<&Path>) -> Option<PathBuf> {
    // An inaccessible file is selected too, so that the error names it.
    let is_missing = |path: &Path| {
        path.symlink_metadata()
            .is_err_and(|error| error.kind() == ErrorKind::NotFound)
    };
    let defaults = [FILE_NAME, crate::install::CLUSTER_FILE].map(Path::new);
    let path = given.or_else(|| defaults.into_iter().find(|path| !is_missing(path)));
    path.map(Path::to_owned)
}

/// Fails if a variable names another cluster than a file that no flag has selected.
pub(crate) fn check_cluster_file(path: &Path, file: &ClusterFile) -> anyhow::Result<()> {
    Candidate::of_file(path, file)
        .check()
        .map_err(|other| anyhow!("{other}; select a cluster with --cluster-file, or unset the variable"))
}

/// Returns the file in `QUORATE_CLUSTER_FILE`.
pub(crate) fn named_cluster_file() -> Option<PathBuf> {
    value_of(CLUSTER_FILE).map(PathBuf::from)
}

/// Returns the endpoints in `ETCDCTL_ENDPOINTS`, which replace those of a credentials file.
pub(crate) fn named_endpoints() -> Option<Vec<String>> {
    value_of(ENDPOINTS).map(|list| list::urls(&[list.to_string_lossy().into_owned()]))
}

/// True if `QUORATE_CLUSTER_FILE` has this value.
pub(crate) fn is_cluster_file_variable(path: &Path) -> bool {
    value_of(CLUSTER_FILE).is_some_and(|value| value == path.as_os_str())
}

/// Returns the variable that supplies a client's endpoints, if one is set.
pub(crate) fn client_variable() -> Option<&'static str> {
    [ENDPOINTS, credentials::VARIABLE]
        .into_iter()
        .find(|variable| value_of(variable).is_some())
}

/// Returns the variable that points to a local member or its cluster file, if one is set.
pub(crate) fn local_variable() -> Option<&'static str> {
    // A configuration file replaces all other settings.
    let variables = [
        "QUORATE_CONFIG_FILE",
        "ETCD_CONFIG_FILE",
        "QUORATE_DATA_DIR",
        "ETCD_DATA_DIR",
        CLUSTER_FILE,
    ];
    variables
        .into_iter()
        .find(|variable| value_of(variable).is_some())
}

fn value_of(variable: &str) -> Option<OsString> {
    env::var_os(variable).filter(|value| !value.is_empty())
}

/// Parses an endpoint, which may omit its scheme and its host.
fn parse(endpoint: &str) -> Option<Url> {
    let endpoint = without_user(endpoint);
    if endpoint.contains("://") {
        return endpoint.parse().ok();
    }
    let host = if endpoint.starts_with(':') { LOCALHOST } else { "" };
    format!("http://{host}{endpoint}").parse().ok()
}

/// Gives all spellings of a host the same form. A listener on all interfaces also serves `localhost`.
fn normalize(host: &str) -> String {
    let host = host
        .parse::<IpAddr>()
        .map_or_else(|_| host.to_ascii_lowercase(), |address| address.to_string());
    match host.as_str() {
        "127.0.0.1" | "::1" | "0.0.0.0" | "::" => LOCALHOST.to_owned(),
        _ => host,
    }
}

pub(crate) const ENDPOINTS: &str = "ETCDCTL_ENDPOINTS";
pub(crate) const CLUSTER_FILE: &str = "QUORATE_CLUSTER_FILE";
const LOCALHOST: &str = "localhost";

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn endpoints_match_in_any_spelling() {
        let mut candidate = Candidate::default();
        for host in ["0.0.0.0", "A.example", "fd00:0::1"] {
            candidate.add(host, 2379);
        }
        for endpoint in [
            ":2379",
            "https://localhost:2379",
            "[::1]:2379",
            "a.example:2379",
            "http://[fd00::1]:2379/",
        ] {
            assert!(candidate.serves_any(&[endpoint.to_owned()]), "{endpoint}");
        }
        for endpoint in [":22379", "127.0.0.2:2379", "b.example:2379", "", "://"] {
            assert!(!candidate.serves_any(&[endpoint.to_owned()]), "{endpoint}");
        }
    }
}
