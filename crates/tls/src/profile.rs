//! What a server reveals about its TLS configuration during a handshake.
//!
//! Nothing in a profile is verified. It serves to compare two servers, and never to decide whether to trust one.

use std::net::IpAddr;
use std::ops::RangeInclusive;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use rustls::client::ResolvesClientCert;
use rustls::pki_types::CertificateDer;
use rustls::sign::CertifiedKey;
use rustls::{CertificateError, ClientConfig, ClientConnection, SignatureScheme};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;
use x509_parser::prelude::{FromDer as _, GeneralName, X509Certificate, X509Name};

use crate::connect::{AcceptAnyServer, server_name};
use crate::{Connector, HandshakeError, Protocol};

/// A server's certificate, and the client certificates that it asks for. This type may change in any release.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ServerProfile {
    /// The DNS names, in lowercase, and the IP addresses for which the certificate is valid.
    pub names: Vec<String>,
    /// The distinguished name of the certificate's issuer.
    pub issuer: String,
    /// The Unix times between which the certificate is valid.
    pub validity: RangeInclusive<i64>,
    /// The distinguished names of the CAs that it accepts, or `None` if it does not ask for a client certificate.
    pub client_authorities: Option<Vec<String>>,
}

impl ServerProfile {
    /// Makes a handshake with `host`, and sends no data. The caller must set a deadline.
    ///
    /// The certificate of `client` only keeps the server from logging a failed handshake. The profile is the same if
    /// that certificate is missing or rejected.
    ///
    /// # Errors
    /// If the handshake fails before the server has presented its certificate, or that is malformed.
    pub async fn read(
        host: &str,
        mut stream: TcpStream,
        client: Option<&Connector>,
    ) -> Result<ServerProfile, HandshakeError> {
        let provider = Protocol::default().provider();
        let request = Arc::new(CertificateRequest {
            authorities: OnceLock::new(),
            client: client.map(Connector::client_certificate),
        });
        let config = ClientConfig::builder_with_provider(Arc::clone(&provider))
            .with_safe_default_protocol_versions()?
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(AcceptAnyServer(provider)))
            .with_client_cert_resolver(request.clone());
        let mut connection = ClientConnection::new(Arc::new(config), server_name(host)?)?;

        // In both TLS 1.2 and 1.3, rustls handles a certificate request before it exposes the server's certificate.
        loop {
            if let Some([certificate, ..]) = connection.peer_certificates() {
                let profile = ServerProfile::parse(certificate, request.authorities.get().cloned());
                let _ = timeout(CLOSE_TIMEOUT, close(&mut connection, &mut stream)).await;
                return profile;
            }
            advance(&mut connection, &mut stream).await?;
        }
    }

    fn parse(
        certificate: &CertificateDer<'_>,
        client_authorities: Option<Vec<String>>,
    ) -> Result<ServerProfile, HandshakeError> {
        let malformed = || HandshakeError::Certificate(CertificateError::BadEncoding);
        let (_, parsed) = X509Certificate::from_der(certificate).map_err(|_| malformed())?;
        let extension = parsed.subject_alternative_name().map_err(|_| malformed())?;
        let names = extension.iter().flat_map(|it| &it.value.general_names);
        let validity = parsed.validity();
        Ok(ServerProfile {
            names: names.filter_map(host_of).collect(),
            issuer: parsed.issuer().to_string(),
            validity: validity.not_before.timestamp()..=validity.not_after.timestamp(),
            client_authorities,
        })
    }
}

/// Completes the handshake, and closes the connection cleanly.
async fn close(connection: &mut ClientConnection, stream: &mut TcpStream) -> Result<(), HandshakeError> {
    while connection.is_handshaking() {
        advance(connection, stream).await?;
    }
    connection.send_close_notify();
    flush(connection, stream).await?;
    stream.shutdown().await?;
    // Closing a socket that has unread session tickets would reset the connection.
    tokio::io::copy(stream, &mut tokio::io::sink()).await?;
    Ok(())
}

async fn flush(connection: &mut ClientConnection, stream: &mut TcpStream) -> Result<(), HandshakeError> {
    let mut outgoing = Vec::new();
    while connection.wants_write() {
        connection.write_tls(&mut outgoing)?;
    }
    Ok(stream.write_all(&outgoing).await?)
}

/// Sends the pending handshake messages, and processes the next bytes from the server.
async fn advance(connection: &mut ClientConnection, stream: &mut TcpStream) -> Result<(), HandshakeError> {
    flush(connection, stream).await?;

    let mut incoming = Vec::with_capacity(4096);
    stream.read_buf(&mut incoming).await?;
    let mut unread = incoming.as_slice();
    loop {
        if connection.read_tls(&mut unread)? == 0 {
            return Err(HandshakeError::Closed);
        }
        connection.process_new_packets()?;
        if unread.is_empty() {
            return Ok(());
        }
    }
}

fn host_of(name: &GeneralName<'_>) -> Option<String> {
    if let GeneralName::DNSName(name) = name {
        return Some(name.to_ascii_lowercase());
    }
    let GeneralName::IPAddress(bytes) = name else {
        return None;
    };
    let v4 = <[u8; 4]>::try_from(*bytes).map(IpAddr::from);
    let v6 = <[u8; 16]>::try_from(*bytes).map(IpAddr::from);
    v4.or(v6).ok().map(|address| address.to_string())
}

/// Records the server's request for a client certificate, and passes it on to `client`.
#[derive(Debug)]
struct CertificateRequest {
    authorities: OnceLock<Vec<String>>,
    client: Option<Arc<dyn ResolvesClientCert>>,
}

impl ResolvesClientCert for CertificateRequest {
    fn resolve(&self, authorities: &[&[u8]], schemes: &[SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        let names = authorities
            .iter()
            .filter_map(|name| X509Name::from_der(name).ok());
        self.authorities
            .get_or_init(|| names.map(|(_, name)| name.to_string()).collect());
        self.client.as_ref()?.resolve(authorities, schemes)
    }

    fn has_certs(&self) -> bool {
        self.client.as_ref().is_some_and(|it| it.has_certs())
    }
}

const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);
