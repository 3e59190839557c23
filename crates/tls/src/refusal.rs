//! Identifies a client whose certificate is refused, so that a server can tell a lockout from an unknown client.
//!
//! A certificate is public, so presenting one proves nothing. The refusal is therefore postponed by one handshake
//! message, to the signature that proves possession of the private key. TLS requires that message after every client
//! certificate, and the handshake fails there with the same error and alert.

use std::cell::RefCell;
use std::time::Duration;

use rustls::client::danger::HandshakeSignatureValid;
use rustls::pki_types::UnixTime;
use rustls::{CertificateError, Error};
use tokio::net::TcpStream;

use crate::{Acceptor, CertificateWatch, HandshakeError, PeerCertificate, ShownChain, Stream};

/// A failed handshake with a client.
#[derive(Debug)]
#[non_exhaustive]
pub struct Refusal {
    /// The reason.
    pub error: HandshakeError,
    /// The refused certificates, if the client has proved that it has the private key. Anyone may have issued them.
    pub chain: Option<ShownChain>,
}

struct Postponed {
    error: Error,
    chain: ShownChain,
    has_key: bool,
}

tokio::task_local! {
    /// The state of one handshake. rustls shares a verifier between connections, and passes it no context.
    static POSTPONED: RefCell<Option<Postponed>>;
}

impl Acceptor {
    /// As [`Self::accept_watched`], but identifies a client whose certificate is refused.
    ///
    /// # Errors
    /// As [`Self::accept`].
    pub async fn accept_or_identify(
        &self,
        stream: TcpStream,
        timeout: Duration,
    ) -> Result<(Stream, Option<CertificateWatch>), Box<Refusal>> {
        let handshake = async {
            let accepted = self.accept_watched(stream, timeout).await;
            // A postponed refusal decides the result, however the handshake has ended.
            match POSTPONED.with(RefCell::take) {
                Some(postponed) => Err(Box::new(Refusal {
                    error: postponed.error.into(),
                    chain: postponed.has_key.then_some(postponed.chain),
                })),
                None => accepted.map_err(|error| Box::new(Refusal { error, chain: None })),
            }
        };
        POSTPONED.scope(RefCell::new(None), handshake).await
    }

    /// As [`Self::recheck`], but ignores the dates of the client's own certificate. If that has expired or is not valid
    /// yet, the chain is checked at the end or else the start of its validity period.
    ///
    /// # Errors
    /// If the certificates are refused for another reason, such as an expired intermediate CA.
    pub fn recheck_apart_from_dates(&self, shown: &ShownChain) -> Result<(), HandshakeError> {
        let shown_at = shown.at.as_secs().cast_signed();
        let validity = shown.certificate().validity();
        let Some(validity) = validity.filter(|validity| !validity.contains(&shown_at)) else {
            return self.recheck(shown);
        };
        let check_at = |time: i64| {
            let at = UnixTime::since_unix_epoch(Duration::from_secs(u64::try_from(time).unwrap_or(0)));
            self.recheck(&ShownChain { at, ..shown.clone() })
        };
        check_at(*validity.end()).or_else(|_| check_at(*validity.start()))
    }
}

impl HandshakeError {
    /// True if the other end's certificate is in a certificate revocation list.
    #[must_use]
    pub fn is_revoked(&self) -> bool {
        matches!(self, HandshakeError::Certificate(CertificateError::Revoked))
    }
}

impl Refusal {
    /// One of a few fixed names for the reason. Unlike the error's text, it contains nothing that the client has sent.
    #[must_use]
    pub fn kind(&self) -> &'static str {
        match &self.error {
            HandshakeError::NotTls => "not TLS",
            HandshakeError::TimedOut => "timeout",
            HandshakeError::NoCertificate => "no certificate",
            HandshakeError::Certificate(CertificateError::Revoked) => "revoked certificate",
            HandshakeError::Certificate(_) => "invalid certificate",
            HandshakeError::Refused(_) | HandshakeError::Failed(_) => "protocol",
            HandshakeError::Closed | HandshakeError::Host(_) | HandshakeError::Io(_) => "connection",
        }
    }
}

impl ShownChain {
    /// The other end's own certificate. It has not been verified if this chain is part of a [`Refusal`].
    #[must_use]
    pub fn certificate(&self) -> PeerCertificate {
        PeerCertificate::of(&self.leaf)
    }

    /// The DER encoding of [`Self::certificate`].
    #[must_use]
    pub fn certificate_der(&self) -> &[u8] {
        &self.leaf
    }
}

/// Postpones `error` until [`conclude`]. Outside of [`Acceptor::accept_or_identify`], returns it immediately.
pub(crate) fn postpone(error: Error, chain: ShownChain) -> Result<(), Error> {
    let postponed = Postponed {
        error: error.clone(),
        chain,
        has_key: false,
    };
    POSTPONED
        .try_with(|slot| *slot.borrow_mut() = Some(postponed))
        .map_err(|_| error)
}

/// Returns the postponed error if there is one, and otherwise the result of the signature check.
pub(crate) fn conclude(
    signature: Result<HandshakeSignatureValid, Error>,
) -> Result<HandshakeSignatureValid, Error> {
    let error = POSTPONED.try_with(|slot| {
        let mut slot = slot.borrow_mut();
        let postponed = slot.as_mut()?;
        postponed.has_key = signature.is_ok();
        Some(postponed.error.clone())
    });
    error.ok().flatten().map_or(signature, Err)
}
