//! The listening end of TLS connections.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use rustls::server::danger::ClientCertVerifier;
use rustls::server::{NoServerSessionStorage, WebPkiClientVerifier};
use rustls::{CertificateError, ContentType, ServerConfig};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::time;
use tokio_rustls::TlsAcceptor;

use crate::Stream;
use crate::admit::Admission;
use crate::certificate::{PeerCertificate, ShownChain};
use crate::files::{Contents, Files, KeyPairFiles, Source, TlsError};
use crate::handshake::HandshakeError;
use crate::reloaded::Reloaded;
use crate::secret::{MemberRole, SecretStage};
use crate::terms::Policy;
use crate::validity::Validity;
use crate::watch::CertificateWatch;

/// The clients whose connections are accepted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Clients {
    /// All clients. None is asked for a certificate.
    Anyone,
    /// Clients that show a certificate issued by an authority in this file, in PEM form.
    CertifiedBy(PathBuf),
}

/// Accepts TLS connections.
pub struct Acceptor(Arc<Reloaded<Accepting>>);

/// The settings for accepted connections, made from the files.
struct Accepting {
    config: Arc<ServerConfig>,
    /// Checks the certificates of clients. `None` if they are not asked for any.
    verifier: Option<Arc<dyn ClientCertVerifier>>,
    /// The stage of the cluster secret from which these settings were made.
    stage: Option<SecretStage>,
}

impl Accepting {
    fn recheck(&self, shown: &ShownChain) -> Result<(), HandshakeError> {
        if let Some(verifier) = &self.verifier {
            verifier.verify_client_cert(&shown.leaf, &shown.others, shown.at)?;
        }
        Ok(())
    }
}

impl Acceptor {
    /// Creates an acceptor that shows the certificate in `pair` and offers `protocols` (ALPN), best first.
    ///
    /// # Errors
    /// If a file cannot be read, or does not contain what it should.
    pub fn open(pair: KeyPairFiles, clients: &Clients, protocols: &[&[u8]]) -> Result<Acceptor, TlsError> {
        Acceptor::open_with(pair, clients, Policy::default(), protocols)
    }

    /// As [`Self::open`], with further demands on connections.
    ///
    /// # Errors
    /// As [`Self::open`].
    pub fn open_with(
        pair: KeyPairFiles,
        clients: &Clients,
        terms: Policy,
        protocols: &[&[u8]],
    ) -> Result<Acceptor, TlsError> {
        let authorities = match clients {
            Clients::Anyone => None,
            Clients::CertifiedBy(file) => Some(file.clone()),
        };
        let files = Files {
            source: Source::Disk,
            pair: Some(pair),
            authorities,
            terms,
        };
        Acceptor::from_files(files, protocols)
    }

    /// Creates an acceptor for the members that share the cluster secret in `secret_file`. It issues its own
    /// certificate, which [`Self::keep_fresh`] renews.
    ///
    /// # Errors
    /// If the file cannot be read, or contains no intact secret.
    pub fn for_peers(secret_file: &Path, policy: Policy, protocols: &[&[u8]]) -> Result<Acceptor, TlsError> {
        let files = Files::from_secret(secret_file, MemberRole::Peer, policy)?;
        Acceptor::from_files(files, protocols)
    }

    /// As [`Self::for_peers`], for clients with credentials issued from the secret. The acceptor's certificate is
    /// valid for `hosts` and for loopback.
    ///
    /// # Errors
    /// As [`Self::for_peers`], or if a host name is not ASCII.
    pub fn for_clients(
        secret_file: &Path,
        hosts: &[String],
        policy: Policy,
        protocols: &[&[u8]],
    ) -> Result<Acceptor, TlsError> {
        let files = Files::from_secret(secret_file, MemberRole::Server(hosts.to_vec()), policy)?;
        Acceptor::from_files(files, protocols)
    }

    fn from_files(files: Files, protocols: &[&[u8]]) -> Result<Acceptor, TlsError> {
        Reloaded::open(files, protocols, make).map(|settings| Acceptor(Arc::new(settings)))
    }

    /// The stage of the cluster secret that new handshakes use, or `None` without a secret.
    #[must_use]
    pub fn secret_stage(&self) -> Option<SecretStage> {
        self.0.current().stage
    }

    /// The reason why the cluster secret's file is being ignored, if it is.
    #[must_use]
    pub fn secret_problem(&self) -> Option<String> {
        self.0.secret()?.problem()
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
    pub async fn keep_fresh(&self) {
        Arc::clone(&self.0).keep_fresh().await;
    }

    /// The dates of the certificates that are in use. Reads no file.
    #[must_use]
    pub fn validity(&self) -> Option<Validity> {
        self.0.validity()
    }

    /// True if a certificate that was valid when it was shown has been revoked since, by the present list.
    #[must_use]
    pub fn has_revoked(&self, shown: &ShownChain) -> bool {
        matches!(
            self.recheck(shown),
            Err(HandshakeError::Certificate(CertificateError::Revoked))
        )
    }

    /// Checks again the certificates that were valid when they were shown. Ignores that one may have expired
    /// since.
    ///
    /// # Errors
    /// If they would be refused now: one was revoked, or its authority is no longer trusted.
    pub fn recheck(&self, shown: &ShownChain) -> Result<(), HandshakeError> {
        self.0.current().recheck(shown)
    }

    /// As [`Self::accept`], with a watch over the certificates that the other end has shown. `None` if it has shown
    /// none.
    ///
    /// # Errors
    /// As [`Self::accept`].
    pub async fn accept_watched(
        &self,
        stream: TcpStream,
        timeout: Duration,
    ) -> Result<(Stream, Option<CertificateWatch>), HandshakeError> {
        let (settings, changes) = (Arc::clone(&self.0), self.0.changes());
        let stream = self.accept(stream, timeout).await?;
        let recheck = move |shown: &ShownChain| settings.current().recheck(shown);
        let watch = stream.shown_chain();
        let watch = watch.map(|shown| CertificateWatch::new(shown, changes, recheck));
        Ok((stream, watch))
    }

    /// Makes the handshake on an accepted connection, within `timeout`.
    ///
    /// # Errors
    /// If the handshake fails. The other end was told the reason, and the connection is closed.
    pub async fn accept(&self, stream: TcpStream, timeout: Duration) -> Result<Stream, HandshakeError> {
        let acceptor = TlsAcceptor::from(Arc::clone(&self.0.current().config));
        let handshake = time::timeout(timeout, acceptor.accept(stream).into_fallible()).await;
        match handshake.map_err(|_elapsed| HandshakeError::TimedOut)? {
            Ok(stream) => Ok(Stream::Tls(Box::new(stream.into()))),
            Err((error, stream)) => {
                part(stream).await;
                Err(error.into())
            }
        }
    }
}

/// Waits for the first byte of an accepted connection, and returns `true` if it starts a TLS handshake. The byte
/// remains unread.
///
/// # Errors
/// If the connection closes or fails, or nothing arrives within `timeout`.
pub async fn starts_with_tls(stream: &TcpStream, timeout: Duration) -> Result<bool, HandshakeError> {
    let mut first = [0];
    let peeked = time::timeout(timeout, stream.peek(&mut first)).await;
    let length = peeked.map_err(|_elapsed| HandshakeError::TimedOut)??;
    if length == 0 {
        return Err(HandshakeError::Closed);
    }
    Ok(ContentType::from(first[0]) == ContentType::Handshake)
}

/// Waits for the other end to read the alert. Closing with unread bytes would reset the connection and lose the
/// alert.
async fn part(mut stream: TcpStream) {
    let parting = async {
        stream.shutdown().await?;
        let mut rest = stream.take(UNREAD_BYTES);
        tokio::io::copy(&mut rest, &mut tokio::io::sink()).await
    };
    // The connection has ended, whether or not the alert was read.
    let _ = time::timeout(PARTING, parting).await;
}

fn make(files: &Files, contents: &Contents, protocols: &[Vec<u8>]) -> Result<Accepting, TlsError> {
    let terms = &files.terms;
    let provider = terms.protocol.provider();
    let builder = ServerConfig::builder_with_provider(Arc::clone(&provider))
        .with_protocol_versions(&terms.protocol.versions())
        .map_err(|error| files.explain(contents, &error))?;
    let verifier = match (files.authorities(contents)?, &files.authorities) {
        (Some((authorities, trusted)), Some(file)) => {
            let verifier = WebPkiClientVerifier::builder_with_provider(Arc::new(authorities), provider)
                .with_crls(files.revoked(contents)?)
                .allow_unknown_revocation_status();
            let verifier = verifier.build().map_err(|error| files.distrusted(file, &error))?;
            let allowed = terms.allowed.clone();
            let admission: Arc<dyn ClientCertVerifier> = Arc::new(Admission {
                verifier,
                trusted,
                allowed,
            });
            Some(admission)
        }
        _ => None,
    };
    let builder = match &verifier {
        Some(verifier) => builder.with_client_cert_verifier(Arc::clone(verifier)),
        None => builder.with_no_client_auth(),
    };
    let shown = files.shown(contents)?;
    let shown = shown.ok_or_else(|| TlsError::Generate("no certificate file is configured".to_owned()))?;
    let stage = files
        .secret()
        .and_then(|_| PeerCertificate::of(&shown.chain[0]).secret_stage());
    let made = builder.with_single_cert(shown.chain, shown.key);
    let mut config = made.map_err(|error| files.explain(contents, &error))?;
    config.alpn_protocols = protocols.to_vec();
    config.session_storage = Arc::new(NoServerSessionStorage {});
    config.send_tls13_tickets = 0;
    let config = Arc::new(config);
    Ok(Accepting {
        config,
        verifier,
        stage,
    })
}

const PARTING: Duration = Duration::from_secs(1);
const UNREAD_BYTES: u64 = 64 << 10;
