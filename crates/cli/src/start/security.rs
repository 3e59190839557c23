//! The flags of `quorate start` about certificates, which are etcd's.
//!
//! - A certificate and its key must be given together. `--auto-tls` has no effect beside them.
//! - Members with certificates always check each other's, with or without `--peer-client-cert-auth`.

use super::suites::Suites;
use anyhow::{bail, ensure};
use clap::Args;
use quorate_ctl::authorities;
use quorate_ctl::list::{List, list};
use quorate_server::{
    Allowed, AllowedPeers, ClientTls, Clients, CommonNames, KeyPairFiles, MemberTls, PeerTls,
};
use quorate_server::{PolicyError, TlsPolicy, TlsProtocol, Version};
use std::path::PathBuf;

/// The flags of `quorate start` about certificates.
#[derive(Args)]
pub(crate) struct Flags {
    /// Path to the PEM server certificate for TLS client connections
    #[arg(long, help_heading = FOR_CLIENTS, value_name = "FILE")]
    cert_file: Option<PathBuf>,
    /// Path to the PEM private key for --cert-file
    #[arg(long, help_heading = FOR_CLIENTS, value_name = "FILE")]
    key_file: Option<PathBuf>,
    /// Path to the PEM CA bundle for verifying client certificates. If set, clients must present a certificate
    #[arg(long, help_heading = FOR_CLIENTS, value_name = "FILE")]
    trusted_ca_file: Option<PathBuf>,
    /// Require client certificates signed by a CA in --trusted-ca-file. When authentication is enabled, a client
    /// that sends no token is authenticated as the user in its certificate's Common Name (CN)
    #[arg(long, help_heading = FOR_CLIENTS, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_value_t = false,
        default_missing_value = "true", action = clap::ArgAction::Set)]
    client_cert_auth: bool,
    /// Generate a self-signed server certificate for client connections. Traffic is encrypted, but clients cannot
    /// verify the server's identity
    #[arg(long, help_heading = FOR_CLIENTS, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_value_t = false,
        default_missing_value = "true", action = clap::ArgAction::Set)]
    auto_tls: bool,
    /// Path to the client certificate revocation list (CRL). Clients that present a revoked certificate are
    /// rejected
    #[arg(long, help_heading = FOR_CLIENTS, value_name = "FILE")]
    client_crl_file: Option<PathBuf>,
    /// Comma-separated Common Names (CNs) allowed in client certificates. Requires --trusted-ca-file
    #[arg(long, help_heading = FOR_CLIENTS, value_name = "NAMES", value_parser = list::<String>, default_value = "",
        hide_default_value = true)]
    client_cert_allowed_cn: List<String>,
    /// Accept only client certificates that are valid for one of these comma-separated host names. Requires
    /// --trusted-ca-file
    #[arg(long, help_heading = FOR_CLIENTS, value_name = "HOSTS", value_parser = list::<String>, default_value = "",
        hide_default_value = true)]
    client_cert_allowed_hostname: List<String>,
    /// Path to the PEM certificate for peer connections. The certificate must be valid for the host in this
    /// member's peer URL. Unless --peer-client-cert-file is set, it must also permit TLS client authentication
    #[arg(long, help_heading = BETWEEN_MEMBERS, value_name = "FILE")]
    peer_cert_file: Option<PathBuf>,
    /// Path to the PEM private key for --peer-cert-file
    #[arg(long, help_heading = BETWEEN_MEMBERS, value_name = "FILE")]
    peer_key_file: Option<PathBuf>,
    /// Path to the PEM client certificate for outgoing peer connections [default: --peer-cert-file]
    #[arg(long, help_heading = BETWEEN_MEMBERS, value_name = "FILE")]
    peer_client_cert_file: Option<PathBuf>,
    /// Path to the PEM private key for --peer-client-cert-file
    #[arg(long, help_heading = BETWEEN_MEMBERS, value_name = "FILE")]
    peer_client_key_file: Option<PathBuf>,
    /// Path to the PEM CA bundle for verifying peer certificates. Use separate CAs for peer and client certificates
    #[arg(long, help_heading = BETWEEN_MEMBERS, value_name = "FILE")]
    peer_trusted_ca_file: Option<PathBuf>,
    /// Require peers to present a valid certificate. Peer certificates are always required when --peer-cert-file is
    /// set, regardless of this flag
    #[arg(long, help_heading = BETWEEN_MEMBERS, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_value_t = false,
        default_missing_value = "true", action = clap::ArgAction::Set)]
    peer_client_cert_auth: bool,
    /// Generate a self-signed certificate for peer connections. Traffic is encrypted but peers are not
    /// authenticated, so anyone who can reach the peer port can impersonate a member
    #[arg(long, help_heading = BETWEEN_MEMBERS, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_value_t = false,
        default_missing_value = "true", action = clap::ArgAction::Set)]
    peer_auto_tls: bool,
    /// Comma-separated Common Names (CNs) allowed in peer certificates. Replaces the default check that a
    /// connecting peer's certificate matches the host in its peer URL
    #[arg(long, help_heading = BETWEEN_MEMBERS, value_name = "NAMES", value_parser = list::<String>, default_value = "",
        hide_default_value = true)]
    peer_cert_allowed_cn: List<String>,
    /// Accept only peer certificates that are valid for one of these comma-separated host names. Replaces the
    /// default check that a connecting peer's certificate matches the host in its peer URL
    #[arg(long, help_heading = BETWEEN_MEMBERS, value_name = "HOSTS", value_parser = list::<String>, default_value = "",
        hide_default_value = true)]
    peer_cert_allowed_hostname: List<String>,
    /// Path to the peer certificate revocation list (CRL). Peers that present a revoked certificate are rejected
    #[arg(long, help_heading = BETWEEN_MEMBERS, value_name = "FILE")]
    peer_crl_file: Option<PathBuf>,
    /// Minimum TLS version for client and peer connections: TLS1.2 or TLS1.3
    #[arg(long, help_heading = FOR_BOTH, value_name = "VERSION", default_value = "TLS1.2")]
    tls_min_version: Version,
    /// Maximum TLS version for client and peer connections: TLS1.2 or TLS1.3. If empty, the newest supported
    /// version is allowed
    #[arg(long, help_heading = FOR_BOTH, value_name = "VERSION", default_value = "", value_parser = newest)]
    tls_max_version: Version,
    /// Comma-separated TLS 1.2 cipher suites to allow, using the same names as etcd and Go. TLS 1.3 cipher suites
    /// are always allowed
    #[arg(long, help_heading = FOR_BOTH, value_name = "SUITES", default_value = "", hide_default_value = true)]
    cipher_suites: Suites,
}

impl Flags {
    /// Resolves contradictions that etcd accepts, with notes for the log.
    pub(super) fn settle(&mut self, notes: &mut Vec<String>) {
        let sides = [
            (&mut self.auto_tls, &self.cert_file, &self.key_file, ""),
            (
                &mut self.peer_auto_tls,
                &self.peer_cert_file,
                &self.peer_key_file,
                "peer-",
            ),
        ];
        for (auto, cert_file, key_file, side) in sides {
            if *auto && (cert_file.is_some() || key_file.is_some()) {
                *auto = false;
                notes.push(format!(
                    "--{side}auto-tls has no effect because --{side}cert-file is set"
                ));
            }
        }
        notes.extend(self.cipher_suites.note());
        if self.peer_cert_file.is_some() && self.peer_trusted_ca_file.is_none() {
            self.peer_trusted_ca_file = authorities::of_system();
            notes.extend(self.peer_trusted_ca_file.as_ref().map(|file| {
                format!(
                    "--peer-trusted-ca-file is not set; verifying peer certificates against the system CA \
                     bundle {}",
                    file.display()
                )
            }));
        }
    }

    /// The TLS settings for clients, or `None` without TLS.
    ///
    /// # Errors
    ///
    /// If the flags contradict each other.
    pub(crate) fn client_tls(&self) -> anyhow::Result<Option<ClientTls>> {
        let pair = pair(("--cert-file", &self.cert_file), ("--key-file", &self.key_file))?;
        match pair {
            Some(pair) => Ok(Some(ClientTls::Certificate {
                pair,
                clients: self.clients()?,
                terms: self.client_terms()?,
                names: match self.client_cert_auth {
                    true => CommonNames::Users,
                    false => CommonNames::Unused,
                },
            })),
            None => {
                let asks = self.client_cert_auth || self.trusted_ca_file.is_some();
                ensure!(
                    !asks && self.client_terms()?.revoked_file.is_none(),
                    "client certificate verification requires a server certificate; set --cert-file and \
                     --key-file"
                );
                let protocol = self.protocol()?;
                Ok(self.auto_tls.then_some(ClientTls::Automatic(protocol)))
            }
        }
    }

    fn client_terms(&self) -> anyhow::Result<TlsPolicy> {
        let (names, hosts) = (&self.client_cert_allowed_cn, &self.client_cert_allowed_hostname);
        let allowed = match (names.is_empty(), hosts.is_empty()) {
            (true, true) => Allowed::All,
            (false, true) => Allowed::CommonNames(names.iter().cloned().collect()),
            (true, false) => Allowed::Hosts(hosts.iter().cloned().collect()),
            (false, false) => {
                bail!("--client-cert-allowed-cn and --client-cert-allowed-hostname are mutually exclusive")
            }
        };
        let looks = self.client_crl_file.is_some() || allowed != Allowed::All;
        ensure!(
            !looks || self.trusted_ca_file.is_some(),
            "--client-crl-file, --client-cert-allowed-cn and --client-cert-allowed-hostname require a CA \
             bundle; set --trusted-ca-file"
        );
        Ok(TlsPolicy {
            protocol: self.protocol()?,
            revoked_file: self.client_crl_file.clone(),
            allowed,
        })
    }

    pub(super) fn protocol(&self) -> anyhow::Result<TlsProtocol> {
        let protocol = TlsProtocol {
            min: self.tls_min_version,
            max: self.tls_max_version,
            suites: self.cipher_suites.spoken().to_vec(),
        };
        protocol.check()?;
        Ok(protocol)
    }

    fn clients(&self) -> anyhow::Result<Clients> {
        match &self.trusted_ca_file {
            Some(file) => Ok(Clients::CertifiedBy(file.clone())),
            None if self.client_cert_auth => {
                bail!("--client-cert-auth requires a CA bundle; set --trusted-ca-file")
            }
            None => Ok(Clients::Anyone),
        }
    }

    /// The TLS settings between members, or `None` without TLS.
    ///
    /// # Errors
    ///
    /// If the flags contradict each other.
    pub(crate) fn peer_tls(&self) -> anyhow::Result<Option<MemberTls>> {
        let pair = pair(
            ("--peer-cert-file", &self.peer_cert_file),
            ("--peer-key-file", &self.peer_key_file),
        )?;
        let allowed = self.allowed_peers()?;
        match (pair, &self.peer_trusted_ca_file) {
            (Some(pair), Some(authority)) => Ok(Some(MemberTls::Certificates(PeerTls::Mutual {
                pair,
                trusted_ca_file: authority.clone(),
                allowed,
                terms: TlsPolicy {
                    protocol: self.protocol()?,
                    revoked_file: self.peer_crl_file.clone(),
                    ..TlsPolicy::default()
                },
            }))),
            (Some(_), None) => {
                bail!("peer TLS requires a CA bundle to verify peer certificates; set --peer-trusted-ca-file")
            }
            (None, authority) => {
                let is_strict = self.peer_client_cert_auth
                    || self.peer_crl_file.is_some()
                    || allowed != AllowedPeers::MemberHost;
                ensure!(
                    authority.is_none() && !is_strict,
                    "peer certificate verification requires a certificate for this member; set \
                     --peer-cert-file and --peer-key-file"
                );
                let protocol = self.protocol()?;
                Ok(self.peer_auto_tls.then_some(MemberTls::Automatic(protocol)))
            }
        }
    }

    pub(super) fn peer_client_pair(&self) -> anyhow::Result<Option<KeyPairFiles>> {
        pair(
            ("--peer-client-cert-file", &self.peer_client_cert_file),
            ("--peer-client-key-file", &self.peer_client_key_file),
        )
    }

    fn allowed_peers(&self) -> anyhow::Result<AllowedPeers> {
        let (names, hosts) = (&self.peer_cert_allowed_cn, &self.peer_cert_allowed_hostname);
        match (names.is_empty(), hosts.is_empty()) {
            (true, true) => Ok(AllowedPeers::MemberHost),
            (false, true) => Ok(AllowedPeers::CommonNames(names.iter().cloned().collect())),
            (true, false) => Ok(AllowedPeers::Hosts(hosts.iter().cloned().collect())),
            (false, false) => {
                bail!("--peer-cert-allowed-cn and --peer-cert-allowed-hostname are mutually exclusive")
            }
        }
    }
}

/// Parses `--tls-max-version`. As in etcd, an empty value means the newest version.
fn newest(text: &str) -> Result<Version, String> {
    match text {
        "" => Ok(Version::Tls13),
        _ => text.parse().map_err(|error: PolicyError| error.to_string()),
    }
}

/// A certificate with its key, or `None` if neither is given.
fn pair(
    (cert_flag, cert_file): (&str, &Option<PathBuf>),
    (key_flag, key_file): (&str, &Option<PathBuf>),
) -> anyhow::Result<Option<KeyPairFiles>> {
    match (cert_file.clone(), key_file.clone()) {
        (Some(cert_file), Some(key_file)) => Ok(Some(KeyPairFiles { cert_file, key_file })),
        (None, None) => Ok(None),
        _ => bail!("{cert_flag} and {key_flag} must be set together"),
    }
}

const FOR_CLIENTS: &str = "Client TLS";
const BETWEEN_MEMBERS: &str = "Peer TLS";
const FOR_BOTH: &str = "TLS versions and cipher suites";

#[cfg(test)]
mod tests {
    use super::*;
    use crate::start::tests::parse;

    fn flags(line: &str) -> Flags {
        parse(line).unwrap().security
    }

    fn clients(line: &str) -> Option<ClientTls> {
        flags(line).client_tls().unwrap()
    }

    fn peers(line: &str) -> Option<MemberTls> {
        flags(line).peer_tls().unwrap()
    }

    #[test]
    fn flags_that_fit_arrive() {
        assert_eq!(clients(""), None);
        assert_eq!(clients("--client-cert-auth=false --auto-tls=false"), None);
        assert_eq!(
            clients("--auto-tls"),
            Some(ClientTls::Automatic(TlsProtocol::default()))
        );
        let pair = KeyPairFiles {
            cert_file: "c".into(),
            key_file: "k".into(),
        };
        let required = |names| ClientTls::Certificate {
            pair: pair.clone(),
            clients: Clients::CertifiedBy("ca".into()),
            terms: TlsPolicy::default(),
            names,
        };
        let line = "--cert-file c --key-file k --trusted-ca-file ca";
        assert_eq!(clients(line), Some(required(CommonNames::Unused)));
        let line = "--cert-file c --key-file k --trusted-ca-file ca --client-cert-auth";
        assert_eq!(clients(line), Some(required(CommonNames::Users)));
        assert_eq!(
            peers("--peer-auto-tls"),
            Some(MemberTls::Automatic(TlsProtocol::default()))
        );
        let line = "--peer-cert-file c --peer-key-file k --peer-trusted-ca-file ca --peer-client-cert-auth \
                    --peer-cert-allowed-cn a,b";
        let names = ["a", "b"].map(str::to_owned);
        let expected = PeerTls::Mutual {
            pair,
            trusted_ca_file: "ca".into(),
            allowed: AllowedPeers::CommonNames(names.into()),
            terms: TlsPolicy::default(),
        };
        assert_eq!(peers(line), Some(MemberTls::Certificates(expected)));
    }

    #[test]
    fn versions_suites_lists_and_names_arrive_on_both_sides() {
        let protocol = TlsProtocol {
            min: Version::Tls12,
            max: Version::Tls12,
            suites: vec!["TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256".parse().unwrap()],
        };
        let spoken = "--tls-max-version TLS1.2 --cipher-suites TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256";
        let line = format!(
            "{spoken} --cert-file c --key-file k --trusted-ca-file ca --client-crl-file r --client-cert-allowed-cn a"
        );
        let Some(ClientTls::Certificate { terms, .. }) = clients(&line) else {
            panic!("{line}");
        };
        let expected = TlsPolicy {
            protocol: protocol.clone(),
            revoked_file: Some("r".into()),
            allowed: Allowed::CommonNames(["a".to_owned()].into()),
        };
        assert_eq!(terms, expected);
        let line = format!(
            "{spoken} --peer-cert-file c --peer-key-file k --peer-trusted-ca-file ca --peer-crl-file r"
        );
        let Some(MemberTls::Certificates(PeerTls::Mutual { terms, .. })) = peers(&line) else {
            panic!("{line}");
        };
        let allowed = Allowed::All;
        assert_eq!(terms, TlsPolicy { allowed, ..expected });
        let automatic = peers(&format!("{spoken} --peer-auto-tls"));
        assert_eq!(automatic, Some(MemberTls::Automatic(protocol)));
    }

    #[test]
    fn flags_that_contradict_each_other_are_refused() {
        for (line, flag) in [
            ("--cert-file c", "--key-file"),
            (
                "--cert-file c --key-file k --client-cert-auth",
                "--trusted-ca-file",
            ),
            ("--client-cert-auth", "--cert-file"),
            ("--auto-tls --trusted-ca-file ca", "--cert-file"),
            ("--auto-tls --client-crl-file r", "--trusted-ca-file"),
            (
                "--cert-file c --key-file k --client-cert-allowed-hostname h",
                "--trusted-ca-file",
            ),
            (
                "--cert-file c --key-file k --tls-min-version TLS1.3 --tls-max-version TLS1.2",
                "TLS1.3",
            ),
        ] {
            let error = flags(line).client_tls().expect_err(line).to_string();
            assert!(error.contains(flag), "{line}: {error}");
        }
        for (line, flag) in [
            ("--peer-key-file k", "--peer-cert-file"),
            ("--peer-cert-file c --peer-key-file k", "--peer-trusted-ca-file"),
            ("--peer-auto-tls --peer-client-cert-auth", "--peer-cert-file"),
            ("--peer-auto-tls --peer-crl-file r", "--peer-cert-file"),
            ("--peer-auto-tls --peer-cert-allowed-cn a", "--peer-cert-file"),
            (
                "--peer-cert-allowed-hostname h --peer-cert-allowed-cn a",
                "mutually exclusive",
            ),
        ] {
            let error = flags(line).peer_tls().expect_err(line).to_string();
            assert!(error.contains(flag), "{line}: {error}");
        }
    }
}
