//! TLS between clients and members.

use std::path::PathBuf;
use std::time::Duration;

use quorate_tls::{
    Acceptor, CertificateWatch, Clients, Connector, HandshakeError, KeyPairFiles, Stream, TlsError, Trust,
};
use tokio::net::TcpStream;

use crate::client::{ClientConfig, ClientPort};

/// TLS on a member's port for clients. The files are read again when they change.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct PortTls {
    /// The member's certificate and key. The certificate must name the host at which clients reach the member.
    pub pair: KeyPairFiles,
    /// The authorities that issue the certificates of clients, in PEM form. Unless set, any client may connect.
    pub trusted_ca_file: Option<PathBuf>,
}

impl PortTls {
    /// Serves only clients that show a certificate of an authority in `trusted_ca_file`.
    #[must_use]
    pub fn mutual(pair: KeyPairFiles, trusted_ca_file: impl Into<PathBuf>) -> Self {
        let trusted_ca_file = Some(trusted_ca_file.into());
        Self {
            pair,
            trusted_ca_file,
        }
    }

    /// Serves any client. Only the member shows a certificate.
    #[must_use]
    pub fn for_anyone(pair: KeyPairFiles) -> Self {
        let trusted_ca_file = None;
        Self {
            pair,
            trusted_ca_file,
        }
    }
}

/// TLS for the connections of a [`Client`](crate::Client). The files are read again for each new connection.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct ClientTls {
    /// The authorities that issue the certificates of members, in PEM form.
    pub trusted_ca_file: PathBuf,
    /// The client's certificate and key, if it shows one.
    pub pair: Option<KeyPairFiles>,
}

impl ClientTls {
    /// Shows the certificate in `pair`, and trusts members with a certificate of an authority in `trusted_ca_file`.
    #[must_use]
    pub fn mutual(pair: KeyPairFiles, trusted_ca_file: impl Into<PathBuf>) -> Self {
        Self {
            pair: Some(pair),
            ..Self::trusting(trusted_ca_file)
        }
    }

    /// Shows no certificate, and trusts members with a certificate of an authority in `trusted_ca_file`.
    #[must_use]
    pub fn trusting(trusted_ca_file: impl Into<PathBuf>) -> Self {
        Self {
            trusted_ca_file: trusted_ca_file.into(),
            pair: None,
        }
    }
}

impl ClientPort {
    /// Sets TLS for the port.
    #[must_use]
    pub fn tls(mut self, tls: PortTls) -> Self {
        self.tls = Some(tls);
        self
    }
}

impl ClientConfig {
    /// Sets TLS for the connections.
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
        // A client has no task that follows the files, and they are small.
        self.0.refresh();
        self.0.connect_watched(host, socket, timeout).await
    }
}
