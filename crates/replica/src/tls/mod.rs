//! TLS between peers, and for clients. In builds without the feature `tls`, `no_tls` replaces this module.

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

/// The TLS configuration for incoming and outgoing peer connections. TLS 1.2 and 1.3 are supported.
///
/// All members must use the same TLS mode. A node with TLS enabled cannot communicate with a node that uses
/// plain TCP. The certificate files are reloaded when they change, and new connections use the updated
/// certificates.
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
}

impl Config {
    /// Enables TLS for peer connections.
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
