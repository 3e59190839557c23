//! The dialing end of TLS connections.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{ResolvesClientCert, Resumption, WebPkiServerVerifier};
use rustls::crypto::{CryptoProvider, verify_tls12_signature, verify_tls13_signature};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::{ClientConfig, ClientConnection, DigitallySignedStruct, SignatureScheme, StreamOwned};
use tokio::net::TcpStream;
use tokio::time;
use tokio_rustls::TlsConnector;

use crate::Stream;
use crate::certificate::ShownChain;
use crate::files::{Contents, Files, KeyPairFiles, Source, TlsError};
use crate::handshake::HandshakeError;
use crate::reloaded::Reloaded;
use crate::secret::{MemberRole, PEER_NAME, PemCredentials};
use crate::terms::Policy;
use crate::trusted::ServerVerifier;
use crate::watch::CertificateWatch;

/// The servers that are trusted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Trust {
    /// Servers with a certificate for the dialed host, issued by an authority in this file, in PEM form.
    CertifiedBy(PathBuf),
    /// Any server. Data is encrypted on the way, but may go to anybody.
    Anyone,
}

/// Makes TLS connections. Each handshake uses the certificate, key and CA bundle that the files contain at that time.
pub struct Connector(Arc<Reloaded<Connecting>>);

/// The settings for new connections, made from the files.
struct Connecting {
    config: Arc<ClientConfig>,
    /// Checks the certificates of servers.
    verifier: Arc<dyn ServerCertVerifier>,
}

/// A TLS connection for threads that may block: `Read` and `Write`.
pub type BlockingStream = StreamOwned<ClientConnection, std::net::TcpStream>;

impl Connecting {
    fn recheck(&self, host: &ServerName<'_>, shown: &ShownChain) -> Result<(), HandshakeError> {
        let (leaf, others) = (&shown.leaf, &shown.others);
        self.verifier
            .verify_server_cert(leaf, others, host, &[], shown.at)?;
        Ok(())
    }
}

impl Connector {
    /// Creates a connector that offers `protocols` (ALPN), and shows the certificate in `pair` if there is one.
    ///
    /// # Errors
    /// If a file cannot be read, or does not contain what it should.
    pub fn open(
        pair: Option<KeyPairFiles>,
        trust: &Trust,
        protocols: &[&[u8]],
    ) -> Result<Connector, TlsError> {
        Connector::open_with(pair, trust, Policy::default(), protocols)
    }

    /// As [`Self::open`], with further demands on connections. [`Policy::allowed`] is ignored: the dialed host
    /// decides which certificate is valid.
    ///
    /// # Errors
    /// As [`Self::open`].
    pub fn open_with(
        pair: Option<KeyPairFiles>,
        trust: &Trust,
        terms: Policy,
        protocols: &[&[u8]],
    ) -> Result<Connector, TlsError> {
        let authorities = match trust {
            Trust::Anyone => None,
            Trust::CertifiedBy(file) => Some(file.clone()),
        };
        let files = Files {
            source: Source::Disk,
            pair,
            authorities,
            terms,
        };
        Connector::from_files(files, protocols)
    }

    /// Creates a connector to the members that share the cluster secret in `secret_file`, whatever their addresses.
    /// It issues its own certificate, and renews it.
    ///
    /// # Errors
    /// If the file cannot be read, or contains no intact secret.
    pub fn for_peers(secret_file: &Path, policy: Policy, protocols: &[&[u8]]) -> Result<Connector, TlsError> {
        let files = Files::from_secret(secret_file, MemberRole::Peer, policy)?;
        Connector::from_files(files, protocols)
    }

    /// Creates a connector from credentials in memory. `origin` names them in messages, and is not read.
    ///
    /// # Errors
    /// If the credentials are malformed, or the key does not match the certificate.
    pub fn from_pem(
        origin: &Path,
        credentials: &PemCredentials,
        protocols: &[&[u8]],
    ) -> Result<Connector, TlsError> {
        let credentials = credentials.clone();
        Connector::from_supplier(origin, move || Ok(credentials.clone()), protocols)
    }

    /// As [`Self::from_pem`], for credentials that can change. `supply` is called before each handshake, and may block.
    ///
    /// # Errors
    /// If the first call of `supply` fails, or as [`Self::from_pem`].
    pub fn from_supplier(
        origin: &Path,
        supply: impl Fn() -> Result<PemCredentials, TlsError> + Send + Sync + 'static,
        protocols: &[&[u8]],
    ) -> Result<Connector, TlsError> {
        let files = Files::derived_from(origin, Source::Supplied(Box::new(supply)), Policy::default());
        Connector::from_files(files, protocols)
    }

    fn from_files(files: Files, protocols: &[&[u8]]) -> Result<Connector, TlsError> {
        Reloaded::open(files, protocols, make).map(|settings| Connector(Arc::new(settings)))
    }

    /// The dates of the certificates in use. `None` if this end shows none.
    #[must_use]
    pub fn validity(&self) -> Option<crate::Validity> {
        self.0.validity()
    }

    /// The reason why the files could not be loaded at the last refresh, if the previous contents are still in use.
    #[must_use]
    pub fn file_problem(&self) -> Option<String> {
        self.0.problem()
    }

    /// Reads the files again, and blocks as long as that takes. Returns true if new contents are in use.
    ///
    /// An invalid file is logged and changes nothing.
    pub fn refresh(&self) -> bool {
        self.0.refresh()
    }

    /// As [`Self::refresh`], every second and without blocking. Never returns.
    ///
    /// New connections do not need this. It lets a [`CertificateWatch`] and [`Self::validity`] follow the files while
    /// no connection is made.
    pub async fn keep_fresh(&self) {
        Arc::clone(&self.0).keep_fresh().await;
    }

    /// Checks again the certificates that were valid when `host` showed them. Ignores that one may have expired
    /// since.
    ///
    /// # Errors
    /// If they would be refused now: one was revoked, or its authority is no longer trusted.
    pub fn recheck(&self, host: &str, shown: &ShownChain) -> Result<(), HandshakeError> {
        self.0.current().recheck(&self.expected_name(host)?, shown)
    }

    /// Makes the handshake on a connection to `host`, within `timeout`. `host` is a name, or an address without
    /// brackets.
    ///
    /// # Errors
    /// If the handshake fails, or the other end is not trusted to be `host`.
    pub async fn connect(
        &self,
        host: &str,
        stream: TcpStream,
        timeout: Duration,
    ) -> Result<Stream, HandshakeError> {
        let connector = TlsConnector::from(Arc::clone(&self.0.fresh().await.config));
        let handshake = time::timeout(timeout, connector.connect(self.expected_name(host)?, stream)).await;
        let stream = handshake.map_err(|_elapsed| HandshakeError::TimedOut)??;
        Ok(Stream::Tls(Box::new(stream.into())))
    }

    /// As [`Self::connect`], with a watch over the certificates that the other end has shown.
    ///
    /// # Errors
    /// As [`Self::connect`].
    pub async fn connect_watched(
        &self,
        host: &str,
        stream: TcpStream,
        timeout: Duration,
    ) -> Result<(Stream, Option<CertificateWatch>), HandshakeError> {
        let (settings, changes) = (Arc::clone(&self.0), self.0.changes());
        let stream = self.connect(host, stream, timeout).await?;
        let host = self.expected_name(host)?;
        let recheck = move |shown: &ShownChain| settings.current().recheck(&host, shown);
        let watch = stream.shown_chain();
        let watch = watch.map(|shown| CertificateWatch::new(shown, changes, recheck));
        Ok((stream, watch))
    }

    /// As [`Self::connect`], for a thread that may block. The timeouts of `stream` limit each step.
    ///
    /// # Errors
    /// As [`Self::connect`].
    pub fn connect_blocking(
        &self,
        host: &str,
        mut stream: std::net::TcpStream,
    ) -> Result<BlockingStream, HandshakeError> {
        self.0.refresh_unless_polled();
        let connection =
            ClientConnection::new(Arc::clone(&self.0.current().config), self.expected_name(host)?);
        let mut connection = connection.map_err(HandshakeError::Failed)?;
        while connection.is_handshaking() {
            connection.complete_io(&mut stream)?;
        }
        Ok(StreamOwned::new(connection, stream))
    }

    /// The name for which the certificate of `host` must be valid.
    fn expected_name(&self, host: &str) -> Result<ServerName<'static>, HandshakeError> {
        match self.0.secret() {
            Some(_) => server_name(PEER_NAME),
            None => server_name(host),
        }
    }

    pub(crate) fn client_certificate(&self) -> Arc<dyn ResolvesClientCert> {
        self.0.refresh_unless_polled();
        Arc::clone(&self.0.current().config.client_auth_cert_resolver)
    }
}

pub(crate) fn server_name(host: &str) -> Result<ServerName<'static>, HandshakeError> {
    let name = ServerName::try_from(host.to_owned());
    name.map_err(|_invalid| HandshakeError::Host(host.to_owned()))
}

fn make(files: &Files, contents: &Contents, protocols: &[Vec<u8>]) -> Result<Connecting, TlsError> {
    let protocol = &files.terms.protocol;
    let provider = protocol.provider();
    let builder = ClientConfig::builder_with_provider(Arc::clone(&provider))
        .with_protocol_versions(&protocol.versions())
        .map_err(|error| files.explain(contents, &error))?;
    let verifier: Arc<dyn ServerCertVerifier> = match (files.authorities(contents)?, &files.authorities) {
        (Some((authorities, trusted)), Some(file)) => {
            let verifier = WebPkiServerVerifier::builder_with_provider(Arc::new(authorities), provider)
                .with_crls(files.revoked(contents)?)
                .allow_unknown_revocation_status();
            let by_authority = verifier.build().map_err(|error| files.distrusted(file, &error))?;
            Arc::new(ServerVerifier {
                by_authority,
                trusted,
            })
        }
        _ => Arc::new(AcceptAnyServer(provider)),
    };
    let builder = builder
        .dangerous()
        .with_custom_certificate_verifier(Arc::clone(&verifier));
    let mut config = match files.shown(contents)? {
        None => builder.with_no_client_auth(),
        Some(shown) => {
            let made = builder.with_client_auth_cert(shown.chain, shown.key);
            made.map_err(|error| files.explain(contents, &error))?
        }
    };
    config.alpn_protocols = protocols.to_vec();
    config.resumption = Resumption::disabled();
    let config = Arc::new(config);
    Ok(Connecting { config, verifier })
}

/// Accepts any certificate, if the other end has its key.
#[derive(Debug)]
pub(crate) struct AcceptAnyServer(pub(crate) Arc<CryptoProvider>);

impl ServerCertVerifier for AcceptAnyServer {
    fn verify_server_cert(
        &self,
        _end_entity: &CertificateDer<'_>,
        _intermediates: &[CertificateDer<'_>],
        _server_name: &ServerName<'_>,
        _ocsp_response: &[u8],
        _now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        verify_tls12_signature(
            message,
            certificate,
            signed,
            &self.0.signature_verification_algorithms,
        )
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        verify_tls13_signature(
            message,
            certificate,
            signed,
            &self.0.signature_verification_algorithms,
        )
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.0.signature_verification_algorithms.supported_schemes()
    }
}
