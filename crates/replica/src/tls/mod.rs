//! TLS between peers, and for clients. In builds without the feature `tls`, `no_tls` replaces this module.

mod clients;
mod security;

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

pub(crate) use clients::{ClientSecurity, PortSecurity};
pub use clients::{ClientTls, PortTls};
pub(crate) use quorate_tls::{CertificateWatch, HandshakeError, PeerCertificate, Stream};
pub use quorate_tls::{
    ClusterSecret, KeyPairFiles, Policy as TlsPolicy, Protocol as TlsProtocol, SecretError, SecretId,
    SecretStage, TlsError,
};
pub(crate) use security::Security;

use crate::config::{Config, Plaintext};

/// The TLS configuration for incoming and outgoing peer connections. TLS 1.2 and 1.3 are supported.
///
/// All members must use the same TLS mode. A node with TLS enabled cannot communicate with a node that uses
/// plain TCP, except with [`Config::allow_plaintext_peers`]. The certificate files are reloaded when they
/// change, and new connections use the updated certificates.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PeerTls {
    /// Mutual TLS: peers authenticate each other with certificates.
    Mutual {
        /// This node's certificate and private key. The certificate must permit both server and client
        /// authentication, and should be valid for the host in the node's peer address.
        pair: KeyPairFiles,
        /// The PEM-encoded CA bundle for verifying peer certificates. Use a different CA for client
        /// certificates.
        trusted_ca_file: PathBuf,
        /// Restricts which of the certificates signed by a trusted CA are accepted as peers.
        allowed: AllowedPeers,
        /// Additional TLS requirements for incoming and outgoing connections. [`TlsPolicy::allowed`] is
        /// ignored in favor of this variant's `allowed` field.
        terms: TlsPolicy,
    },
    /// Encryption without authentication. Certificates are not verified and may be self-signed, so anyone who
    /// can reach the peer port can impersonate a member.
    EncryptedOnly {
        /// This node's certificate and private key.
        pair: KeyPairFiles,
        /// The allowed TLS versions and cipher suites.
        protocol: TlsProtocol,
    },
}

/// The rule that determines whether a certificate signed by a trusted CA is accepted as a peer.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum AllowedPeers {
    /// The certificate must be valid for the host in the member's peer address.
    #[default]
    MemberHost,
    /// The certificate must have one of these common names (CNs). A matching certificate can authenticate as
    /// any member.
    CommonNames(BTreeSet<String>),
    /// The certificate must be valid for one of these hosts. A matching certificate can authenticate as any
    /// member.
    Hosts(BTreeSet<String>),
}

impl PeerTls {
    /// Creates a mutual TLS configuration in which each member's certificate must be valid for the host in
    /// its peer address.
    #[must_use]
    pub fn mutual(pair: KeyPairFiles, trusted_ca_file: impl Into<PathBuf>) -> PeerTls {
        PeerTls::Mutual {
            pair,
            trusted_ca_file: trusted_ca_file.into(),
            allowed: AllowedPeers::MemberHost,
            terms: TlsPolicy::default(),
        }
    }

    /// Creates a mutual TLS configuration in which the node issues and renews its own certificate from the
    /// [`ClusterSecret`] in `file`. Anyone who has the secret can authenticate as any member.
    #[must_use]
    pub fn from_secret(file: impl Into<PathBuf>) -> PeerTls {
        let file = file.into();
        PeerTls::Mutual {
            pair: KeyPairFiles {
                cert_file: file.clone(),
                key_file: file.clone(),
            },
            trusted_ca_file: file,
            allowed: AllowedPeers::secret_holders(),
            terms: TlsPolicy::default(),
        }
    }

    /// Returns the file that contains the cluster secret, if this configuration is from [`Self::from_secret`].
    #[must_use]
    pub fn secret_file(&self) -> Option<&Path> {
        let PeerTls::Mutual {
            pair,
            trusted_ca_file,
            allowed,
            ..
        } = self
        else {
            return None;
        };
        let is_one_file = pair.cert_file == *trusted_ca_file && pair.key_file == *trusted_ca_file;
        // The reserved name distinguishes a secret from a PEM file that combines a certificate, its key and its CA.
        (is_one_file && *allowed == AllowedPeers::secret_holders()).then_some(trusted_ca_file)
    }
}

impl AllowedPeers {
    /// All peer certificates that are issued from a cluster secret have the same name.
    fn secret_holders() -> Self {
        Self::CommonNames([quorate_tls::PEER_NAME.to_owned()].into())
    }
}

impl Config {
    /// Enables mutual TLS for peer connections, with certificates that the node issues and renews itself.
    ///
    /// Create `file` once with [`ClusterSecret::create`], and copy it to every member. The node reloads the file
    /// every second, so the secret can be rotated without a restart.
    #[must_use]
    pub fn cluster_secret(self, file: impl Into<PathBuf>) -> Self {
        self.tls(PeerTls::from_secret(file))
    }

    /// Lets a node with TLS communicate with peers that do not use TLS yet.
    ///
    /// To move a running cluster to TLS, restart each member with TLS and this setting, and then restart each member
    /// without this setting. Until then, anyone who can reach a peer port can impersonate a member.
    #[must_use]
    pub fn allow_plaintext_peers(mut self) -> Self {
        self.plaintext_peers = Plaintext::Allowed;
        self
    }

    /// Enables TLS for peer connections.
    #[must_use]
    pub fn tls(mut self, tls: PeerTls) -> Self {
        self.tls = Some(tls);
        self
    }
}

/// True if `bytes` contain any part of a cluster secret.
pub(crate) fn contains_secret(bytes: &[u8]) -> bool {
    ClusterSecret::is_in(bytes)
}

pub(crate) fn is_plaintext(stream: &Stream) -> bool {
    matches!(stream, Stream::Plain(_))
}

/// The socket of a stream.
pub(crate) fn socket_of(stream: &Stream) -> &tokio::net::TcpStream {
    match stream {
        Stream::Plain(socket) => socket,
        Stream::Tls(stream) => stream.get_ref().0,
    }
}
