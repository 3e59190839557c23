//! TLS between clients and members.

use std::path::PathBuf;
use std::time::Duration;

use quorate_tls::{
    Acceptor, CertificateWatch, Clients, Connector, HandshakeError, KeyPairFiles, Stream, TlsError, Trust,
};
use tokio::net::TcpStream;

use crate::client::{ClientConfig, ClientPort};

/// The TLS configuration of a member's client port. The certificate files are reloaded when they change.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct PortTls {
    /// The member's server certificate and private key. The certificate must be valid for the host that
    /// clients connect to.
    pub pair: KeyPairFiles,
    /// The PEM-encoded CA bundle for verifying client certificates. If `None`, clients are not authenticated.
    pub trusted_ca_file: Option<PathBuf>,
}

impl PortTls {
    /// Creates a mutual TLS configuration that requires a client certificate signed by a CA in
    /// `trusted_ca_file`.
    #[must_use]
    pub fn mutual(pair: KeyPairFiles, trusted_ca_file: impl Into<PathBuf>) -> Self {
        let trusted_ca_file = Some(trusted_ca_file.into());
        Self {
            pair,
            trusted_ca_file,
        }
    }

    /// Creates a TLS configuration that does not require client certificates, so any client can connect.
    #[must_use]
    pub fn for_anyone(pair: KeyPairFiles) -> Self {
        let trusted_ca_file = None;
        Self {
            pair,
            trusted_ca_file,
        }
    }
}

/// The TLS configuration of a [`Client`](crate::Client). The certificate files are reloaded for each new
/// connection.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct ClientTls {
    /// The PEM-encoded CA bundle for verifying the members' server certificates.
    pub trusted_ca_file: PathBuf,
    /// The client certificate and private key for mutual TLS, if any.
    pub pair: Option<KeyPairFiles>,
}

impl ClientTls {
    /// Creates a mutual TLS configuration that presents the client certificate in `pair` and verifies members
    /// against the CA bundle in `trusted_ca_file`.
    #[must_use]
    pub fn mutual(pair: KeyPairFiles, trusted_ca_file: impl Into<PathBuf>) -> Self {
        Self {
            pair: Some(pair),
            ..Self::trusting(trusted_ca_file)
        }
    }

    /// Creates a TLS configuration that verifies members against the CA bundle in `trusted_ca_file` and does
    /// not present a client certificate.
    #[must_use]
    pub fn trusting(trusted_ca_file: impl Into<PathBuf>) -> Self {
        Self {
            trusted_ca_file: trusted_ca_file.into(),
            pair: None,
        }
    }
}

impl ClientPort {
    /// Enables TLS on the client port.
    #[must_use]
    pub fn tls(mut self, tls: PortTls) -> Self {
        self.tls = Some(tls);
        self
    }
}

impl ClientConfig {
    /// Enables TLS for connections to the members.
    #[must_use]
    pub fn tls(mut self, tls: ClientTls) -> Self {
        self.tls = Some(tls);
        self
    }
}

/// The certificates of a port for clients.
pub(crate) struct PortSecurity(Acceptor);

impl PortSecurity {
    pub(crate) fn of_port(tls: &PortTls) -> Result<Self, TlsError> {
        let clients = tls
            .trusted_ca_file
            .clone()
            .map_or(Clients::Anyone, Clients::CertifiedBy);
        Acceptor::open(tls.pair.clone(), &clients, &[]).map(Self)
    }

    pub(crate) async fn accept(
        &self,
        socket: TcpStream,
        timeout: Duration,
    ) -> Result<(Stream, Option<CertificateWatch>), HandshakeError> {
        self.0.accept_watched(socket, timeout).await
    }

    /// The reason why the TLS files could not be loaded again.
    pub(crate) fn file_problem(&self) -> Option<String> {
        self.0.file_problem()
    }

    /// Reads changed certificates again. Never returns.
    pub(crate) async fn keep_fresh(&self) {
        self.0.keep_fresh().await;
    }
}

/// The certificates of a client.
pub(crate) struct ClientSecurity(Connector);

impl ClientSecurity {
    pub(crate) fn of_client(tls: &ClientTls) -> Result<Self, TlsError> {
        let trust = Trust::CertifiedBy(tls.trusted_ca_file.clone());
        Connector::open(tls.pair.clone(), &trust, &[]).map(Self)
    }

    pub(crate) async fn connect(
        &self,
        host: &str,
        socket: TcpStream,
        timeout: Duration,
    ) -> Result<(Stream, Option<CertificateWatch>), HandshakeError> {
        self.0.connect_watched(host, socket, timeout).await
    }
}
