//! TLS between peers, and for clients. In builds without the feature `tls`, `no_tls` takes the place of this module.

mod clients;
mod security;

use std::collections::BTreeSet;
use std::path::PathBuf;

pub(crate) use clients::{ClientSecurity, PortSecurity};
pub use clients::{ClientTls, PortTls};
pub(crate) use quorate_tls::{CertificateWatch, HandshakeError, PeerCertificate, Stream};
pub use quorate_tls::{KeyPairFiles, Policy as TlsPolicy, Protocol as TlsProtocol, TlsError};
pub(crate) use security::Security;

use crate::config::Config;
use crate::transport::inquiry::{InquiryError, Introduced};

/// TLS 1.2 or 1.3 between peers, for accepted and for dialed connections alike.
///
/// All members of a cluster must have the same kind of setting: a node with TLS and one without refuse each other.
/// The files are read again when they change, and new connections use the new contents.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PeerTls {
    /// Both peers show a certificate to each other.
    Mutual {
        /// This node's certificate and key. The certificate must be valid for both ends of a connection, and
        /// should name the host at which peers reach the node.
        pair: KeyPairFiles,
        /// The authorities that issue the certificates of peers, in PEM form. They should not be those of clients.
        trusted_ca_file: PathBuf,
        /// The certificates that belong to peers, among all that these authorities issued.
        allowed: AllowedPeers,
        /// Further demands on both ends. [`TlsPolicy::allowed`] is ignored: `allowed` takes its place.
        terms: TlsPolicy,
    },
    /// Connections are encrypted, but nobody proves who they are: anyone can pretend to be a peer. The certificate
    /// may be self-signed.
    EncryptedOnly {
        /// This node's certificate and its key.
        pair: KeyPairFiles,
        /// The versions and cipher suites that may be used.
        protocol: TlsProtocol,
    },
}

/// The certificates that belong to peers, among all that the peers' authorities issued.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum AllowedPeers {
    /// A certificate belongs to the member whose host it names.
    #[default]
    MemberHost,
    /// A certificate with one of these common names belongs to any member.
    CommonNames(BTreeSet<String>),
    /// A certificate for one of these hosts belongs to any member.
    Hosts(BTreeSet<String>),
}

impl PeerTls {
    /// Certificates on both sides, each for the host at which its member is reached.
    #[must_use]
    pub fn mutual(pair: KeyPairFiles, trusted_ca_file: impl Into<PathBuf>) -> PeerTls {
        PeerTls::Mutual {
            pair,
            trusted_ca_file: trusted_ca_file.into(),
            allowed: AllowedPeers::MemberHost,
            terms: TlsPolicy::default(),
        }
    }
}

impl Config {
    /// Sets TLS between peers.
    #[must_use]
    pub fn tls(mut self, tls: PeerTls) -> Self {
        self.tls = Some(tls);
        self
    }
}

/// As [`crate::inquire`], with TLS.
///
/// # Errors
/// If none of them knows it, or the certificates cannot be used.
pub fn inquire_securely(
    members: &[String],
    address: &str,
    tls: &PeerTls,
) -> Result<Introduced, InquiryError> {
    crate::PeerCredentials::from(Some(tls.clone())).inquire(members, address)
}

/// The socket of a stream.
pub(crate) fn socket_of(stream: &Stream) -> &tokio::net::TcpStream {
    match stream {
        Stream::Plain(socket) => socket,
        Stream::Tls(stream) => stream.get_ref().0,
    }
}
