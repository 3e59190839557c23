//! TLS certificates of a member, for its clients and for its peers.
//!
//! - Settings that contradict a URL are refused at the start, so that no connection is less secure than
//!   intended.
//! - A client is identified by the certificate that it presented and proved to own. A client without one has
//!   no identity.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use quorate::config::{AllowedPeers, TlsPolicy, TlsProtocol};
use quorate::managed::Managed;
use quorate::timeouts::HANDSHAKE;
use quorate::{PeerCredentials, PeerTls};
use quorate_tls::{Acceptor, CertificateWatch, Clients, KeyPairFiles, Refusal, Stream, TlsError};
use thiserror::Error;
use tokio::net::TcpStream;

use crate::config::ServerConfig;
use crate::server::StartOptions;
use crate::url::{Scheme, Url};

/// The TLS settings for clients that connect to `https://` URLs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ClientTls {
    /// The certificate and its key are read from files.
    Certificate {
        /// The paths of the files.
        pair: KeyPairFiles,
        /// The rule whether clients must present certificates.
        clients: Clients,
        /// Further requirements on connections and on clients' certificates.
        terms: TlsPolicy,
        /// The meaning of the common name in a client's certificate.
        names: CommonNames,
    },
    /// A self-signed certificate is created in the data directory. Clients cannot verify it.
    Automatic(TlsProtocol),
}

/// The meaning of the common name in a client's certificate while authentication is on.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum CommonNames {
    /// The common name is ignored.
    #[default]
    Unused,
    /// The common name is the user as whom the client acts, unless it presents a token.
    Users,
}

/// The TLS settings for connections between members, if their URLs begin with `https://`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MemberTls {
    /// The certificates are read from files.
    Certificates(PeerTls),
    /// Self-signed certificates are created in the data directories. They prevent eavesdropping, but anyone
    /// can pose as a member.
    Automatic(TlsProtocol),
}

/// TLS settings that contradict each other, with the way to correct them.
#[derive(Debug, Error, PartialEq, Eq)]
#[non_exhaustive]
pub enum SecurityError {
    /// A URL begins with `https://`, but there is no certificate.
    #[error("{url} requires a TLS certificate; set {files}, or use {automatic}")]
    NoCertificate {
        /// The URL.
        url: Url,
        /// The flags that name certificate files.
        files: &'static str,
        /// The flag that creates a self-signed certificate instead.
        automatic: &'static str,
    },
    /// There are certificates, but no URL begins with `https://`.
    #[error(
        "a TLS certificate is configured, but no URL in {urls} begins with https://, so connections would \
         not be encrypted; use an https:// URL, or remove the certificate settings"
    )]
    Unused {
        /// The flag that contains the URLs.
        urls: &'static str,
    },
    /// Some peer URLs begin with `http://` and others with `https://`.
    #[error("peer URLs {0} and {1} use different schemes; use either http:// or https:// for all peer URLs")]
    Mixed(Url, Url),
    /// A member with a cluster secret would serve clients without TLS.
    #[error(
        "{0} in --listen-client-urls would accept clients without a certificate; with a cluster file, use \
         https:// or unixs://, and use --listen-metrics-urls for probes"
    )]
    PlaintextClientUrl(Url),
    /// Plaintext is allowed in addition to TLS, but the member has no TLS.
    #[error("--allow-plaintext has no effect without TLS; set --cluster-file or the TLS flags, or remove it")]
    TransitionWithoutTls,
    /// A live migration would replace the users and roles with which certificates are registered.
    #[error(
        "--replicate-from cannot be used with a cluster file; finish the migration first, and then move the \
         cluster to a cluster file"
    )]
    ReplicatorWithSecret,
}

/// Checks that the TLS settings fit the URLs and each other.
pub(crate) fn check(config: &ServerConfig) -> Result<(), SecurityError> {
    let plaintext = config
        .listen_client_urls
        .iter()
        .find(|url| url.scheme() == Scheme::Http);
    if let Some(url) = plaintext
        && config.cluster_secret().is_some()
    {
        return Err(SecurityError::PlaintextClientUrl(url.clone()));
    }
    // `ServerConfig::check` has already refused an empty list.
    let own = &config.listen_peer_urls[0];
    if let Some(other) = config.all_peer_urls().find(|url| url.scheme() != own.scheme()) {
        return Err(SecurityError::Mixed(own.clone(), other.clone()));
    }
    let secured = |urls: &[Url]| urls.iter().find(|url| url.scheme() == Scheme::Https).cloned();
    match (secured(&config.listen_peer_urls), &config.peer_tls) {
        (Some(url), None) => Err(SecurityError::NoCertificate {
            url,
            files: "--peer-cert-file, --peer-key-file and --peer-trusted-ca-file",
            automatic: "--peer-auto-tls",
        }),
        (None, Some(_)) => Err(SecurityError::Unused {
            urls: "--listen-peer-urls",
        }),
        (Some(_), Some(_)) | (None, None) => Ok(()),
    }?;
    let client_urls = [&config.listen_client_urls[..], &config.listen_metrics_urls].concat();
    match (secured(&client_urls), &config.client_tls) {
        (Some(url), None) => Err(SecurityError::NoCertificate {
            url,
            files: "--cert-file and --key-file",
            automatic: "--auto-tls",
        }),
        (None, Some(_)) => Err(SecurityError::Unused {
            urls: "--listen-client-urls",
        }),
        (Some(_), Some(_)) | (None, None) => Ok(()),
    }
}

/// True if the common names in clients' certificates are users.
pub(crate) fn names_are_users(config: &ServerConfig) -> bool {
    match &config.client_tls {
        Some(ClientTls::Certificate { names, .. }) => *names == CommonNames::Users,
        Some(ClientTls::Automatic(_)) | None => false,
    }
}

/// The TLS settings of a member, with its certificates loaded.
pub(crate) struct Security {
    /// For listeners with `https://` client URLs.
    pub(crate) clients: Option<Arc<ClientTlsAcceptor>>,
    /// For the replica's connections to peers.
    pub(crate) peers: PeerCredentials,
}

impl Security {
    /// Loads the certificates, and creates the self-signed ones.
    pub(crate) fn open(
        config: &ServerConfig,
        options: &StartOptions,
        managed: Option<&Managed>,
    ) -> Result<Security, TlsError> {
        let acceptor = client_acceptor(config, &options.client_hosts)?;
        warn_of_other_hosts(config);
        let client_pair = peer_client_pair(config, options.peer_client_pair.as_ref(), managed)?;
        config.create_peer_certificate()?;
        let tls = config.peer_tls_files();
        let entry = |acceptor| Arc::new(ClientTlsAcceptor::new(acceptor, HANDSHAKE));
        Ok(Security {
            clients: acceptor.map(entry),
            peers: PeerCredentials { tls, client_pair },
        })
    }
}

fn client_acceptor(config: &ServerConfig, extra_hosts: &[String]) -> Result<Option<Acceptor>, TlsError> {
    let urls = config
        .listen_client_urls
        .iter()
        .chain(&config.advertise_client_urls);
    let acceptor = match (&config.client_tls, config.cluster_secret()) {
        (None, _) => return Ok(None),
        (Some(ClientTls::Certificate { terms, .. }), Some(secret)) => {
            let urls = urls
                .chain(&config.listen_metrics_urls)
                .chain(&config.initial_advertise_peer_urls);
            let hosts = [&certificate_hosts(urls), extra_hosts].concat();
            Acceptor::for_clients(secret, &hosts, terms.clone(), &PROTOCOLS)
        }
        (
            Some(ClientTls::Certificate {
                pair, clients, terms, ..
            }),
            None,
        ) => Acceptor::open_with(pair.clone(), clients, terms.clone(), &PROTOCOLS),
        (Some(ClientTls::Automatic(protocol)), _) => {
            let pair = automatic(&config.data_dir.join(DIRECTORY), "client", urls)?;
            let terms = TlsPolicy {
                protocol: protocol.clone(),
                ..TlsPolicy::default()
            };
            // There is no authority that could certify clients.
            Acceptor::open_with(pair, &Clients::Anyone, terms, &PROTOCOLS)
        }
    };
    acceptor.map(Some)
}

impl ServerConfig {
    /// Returns the TLS settings for peer connections. A self-signed certificate may not exist yet.
    #[doc(hidden)]
    pub fn peer_tls_files(&self) -> Option<PeerTls> {
        Some(match self.peer_tls.as_ref()? {
            MemberTls::Certificates(tls) => tls.clone(),
            MemberTls::Automatic(protocol) => PeerTls::EncryptedOnly {
                pair: quorate_tls::self_signed_files(&self.data_dir.join(DIRECTORY), "peer"),
                protocol: protocol.clone(),
            },
        })
    }

    /// Loads the operator's TLS files as a start would. Writes nothing.
    ///
    /// # Errors
    /// Fails if one of them is missing or invalid.
    #[doc(hidden)]
    pub fn check_tls_files(&self, options: &StartOptions) -> Result<(), TlsError> {
        if let Some(ClientTls::Certificate { .. }) = &self.client_tls {
            client_acceptor(self, &options.client_hosts)?;
        }
        if let Some(MemberTls::Certificates(tls)) = &self.peer_tls {
            let credentials = PeerCredentials {
                tls: Some(tls.clone()),
                client_pair: options.peer_client_pair.clone(),
            };
            quorate::PeerDialer::open(&credentials, options.plaintext_peers())?;
        }
        Ok(())
    }

    /// Creates the self-signed peer certificate, if the member uses one and it is missing.
    ///
    /// # Errors
    /// Fails if the certificate cannot be written.
    #[doc(hidden)]
    pub fn create_peer_certificate(&self) -> Result<(), TlsError> {
        if let Some(MemberTls::Automatic(_)) = &self.peer_tls {
            let urls = self
                .listen_peer_urls
                .iter()
                .chain(&self.initial_advertise_peer_urls);
            automatic(&self.data_dir.join(DIRECTORY), "peer", urls)?;
        }
        Ok(())
    }
}

/// The certificate for connecting to peers, if it is a separate one. Fails if the other members would refuse this one.
fn peer_client_pair(
    config: &ServerConfig,
    given: Option<&KeyPairFiles>,
    managed: Option<&Managed>,
) -> Result<Option<KeyPairFiles>, TlsError> {
    let Some(MemberTls::Certificates(PeerTls::Mutual { pair, allowed, .. })) = &config.peer_tls else {
        return Ok(None);
    };
    if config.peer_secret().is_some() {
        return Ok(None);
    }
    let shown = given.unwrap_or(pair);
    let urls = &config.initial_advertise_peer_urls;
    let problem = if !shown.is_for_clients()? {
        "it is not valid for client authentication; set --peer-client-cert-file and --peer-client-key-file \
         to a certificate and key that allow client authentication"
    } else if given.is_some()
        && *allowed == AllowedPeers::MemberHost
        && refused_urls(shown, urls).len() == urls.len()
    {
        "it is not valid for this member's host; use a certificate issued for the host in the peer URL, or \
         list the common names of all peer certificates in --peer-cert-allowed-cn on every member"
    } else {
        return Ok(given.cloned());
    };
    let file = shown.cert_file.clone();
    let problem = format!("other members will reject this peer certificate because {problem}");
    let has_peers = config.initial_cluster.iter().count() > 1 || managed.is_some_and(Managed::has_peers);
    // The member can run if its other certificate will do, or if it connects to nobody.
    if pair.is_for_clients()? || !has_peers {
        tracing::warn!(
            file = %file.display(),
            "{problem}. Using --peer-cert-file for outgoing peer connections until this is fixed"
        );
        return Ok(None);
    }
    Err(TlsError::Malformed { file, problem })
}

/// Warns the operator if clients will refuse the member's certificate at a URL that it advertises.
fn warn_of_other_hosts(config: &ServerConfig) {
    let Some(ClientTls::Certificate { pair, .. }) = &config.client_tls else {
        return;
    };
    if config.cluster_secret().is_some() {
        return;
    }
    for url in refused_urls(pair, &config.advertise_client_urls) {
        tracing::warn!(
            %url,
            file = %pair.cert_file.display(),
            "the server certificate is not valid for the host in this advertised client URL, so clients \
             that use the URL will reject it; correct --advertise-client-urls, or use a certificate issued \
             for that host"
        );
    }
}

/// Those of `urls` whose host is none of those that the certificate is for.
fn refused_urls<'a>(pair: &KeyPairFiles, urls: &'a [Url]) -> Vec<&'a Url> {
    let secured = urls.iter().filter(|url| url.scheme() == Scheme::Https);
    // A certificate that cannot be read is no reason to warn: the start fails on it.
    let is_refused = |url: &&Url| matches!(pair.is_for(url.host()), Ok(false));
    secured
        .filter(|url| url.socket().is_none())
        .filter(is_refused)
        .collect()
}

/// Creates a self-signed certificate for the hosts of `urls` and for the names of the local machine.
fn automatic<'a>(
    directory: &Path,
    name: &str,
    urls: impl Iterator<Item = &'a Url>,
) -> Result<KeyPairFiles, TlsError> {
    // If this fails, so does the next call, with an error that names the directory.
    let _ = quorate::storage::create_private(directory);
    let pair = quorate_tls::self_signed(directory, name, &certificate_hosts(urls))?;
    quorate::storage::inherit_owner(&pair.cert_file);
    quorate::storage::inherit_owner(&pair.key_file);
    Ok(pair)
}

/// The hosts of `urls` and the names of the local machine.
fn certificate_hosts<'a>(urls: impl Iterator<Item = &'a Url>) -> Vec<String> {
    // These addresses stand for all others, and a certificate cannot.
    let is_everywhere = |host: &str| host.parse().is_ok_and(|address: IpAddr| address.is_unspecified());
    let hosts = urls.map(Url::host).filter(|host| !is_everywhere(host));
    let hosts: BTreeSet<String> = hosts.chain(LOOPBACK).map(str::to_owned).collect();
    hosts.into_iter().collect()
}

/// The TLS settings of the client listeners.
pub(crate) struct ClientTlsAcceptor {
    acceptor: Acceptor,
    timeout: Duration,
}

impl ClientTlsAcceptor {
    pub(crate) fn new(acceptor: Acceptor, timeout: Duration) -> ClientTlsAcceptor {
        ClientTlsAcceptor { acceptor, timeout }
    }

    /// Performs the TLS handshake on a client's connection.
    pub(crate) async fn enter(
        &self,
        stream: TcpStream,
    ) -> Result<(Stream, Option<CertificateWatch>), Box<Refusal>> {
        self.acceptor.accept_or_identify(stream, self.timeout).await
    }

    pub(crate) fn acceptor(&self) -> &Acceptor {
        &self.acceptor
    }

    /// The dates of the certificates in use.
    pub(crate) fn validity(&self) -> Option<quorate_tls::Validity> {
        self.acceptor.validity()
    }

    /// Reloads the certificates when their files change. Never returns.
    pub(crate) async fn keep_fresh(&self) {
        self.acceptor.keep_fresh().await;
    }
}

/// The common name in the certificate with which the client's connection was opened. Requests carry it as an
/// extension if clients must present certificates and this one has exactly one common name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClientName {
    name: Arc<str>,
    is_operator: bool,
}

impl ClientName {
    /// The name of the client at the other end of `stream`.
    pub(crate) fn of(stream: &Stream) -> Option<ClientName> {
        let certificate = stream.peer_certificate()?;
        Some(ClientName {
            name: certificate.common_name()?.into(),
            is_operator: certificate.is_operator(),
        })
    }

    /// True for the certificate that a command issues itself from the cluster file.
    pub(crate) fn is_operator(&self) -> bool {
        self.is_operator
    }

    /// The common name.
    pub fn as_str(&self) -> &str {
        &self.name
    }
}

/// The protocols that a client may choose on a TLS connection (ALPN).
const PROTOCOLS: [&[u8]; 2] = [b"h2", b"http/1.1"];
/// The directory of self-signed certificates, inside the data directory.
const DIRECTORY: &str = "tls";
const LOOPBACK: [&str; 3] = ["localhost", "127.0.0.1", "::1"];

#[cfg(test)]
mod tests {
    use quorate_tls::testing::{Authority, Leaf};

    use super::*;

    #[test]
    fn urls_with_other_hosts_than_the_certificate_are_found() {
        let directory = tempfile::tempdir().unwrap();
        let leaf = Leaf::for_hosts(["a.example", "10.0.0.1", "::1"]);
        let pair = Authority::new("ca").issue(directory.path(), "server", &leaf);
        let urls = [
            "https://a.example:2379",
            "https://10.0.0.1:2379",
            "https://[::1]:2379",
            "https://b.example:2379",
            "http://b.example:2379",
            "https://10.0.0.2:2379",
        ];
        let urls = urls.map(|url| url.parse().unwrap());
        assert_eq!(refused_urls(&pair, &urls), [&urls[3], &urls[5]]);
    }
}
