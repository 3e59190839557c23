//! The reasons why a TLS connection was not established, in words for a log.

#![allow(
    clippy::wildcard_enum_match_arm,
    reason = "most of the errors of the libraries below are passed on in their own words"
)]

use std::io;

use rustls::{CertificateError, InvalidMessage};

/// The reason why a handshake failed.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum HandshakeError {
    /// The other end sent something that is not TLS.
    #[error("expected a TLS handshake, but the remote host sent non-TLS data")]
    NotTls,
    /// The other end closed the connection.
    #[error(
        "the remote host closed the connection during the TLS handshake; check that it is configured to \
         use TLS"
    )]
    Closed,
    /// The deadline passed.
    #[error("the TLS handshake timed out")]
    TimedOut,
    /// The other end showed no certificate, although one is required.
    #[error("the remote host did not present a TLS certificate")]
    NoCertificate,
    /// The other end's certificate is invalid or not trusted.
    #[error("cannot verify the remote host's TLS certificate: {}", describe(.0))]
    Certificate(CertificateError),
    /// The other end refused this end's certificate, or requires one.
    #[error("the remote host rejected the TLS handshake: {0}")]
    Refused(String),
    /// Another error of the TLS library.
    #[error("TLS error: {0}")]
    Failed(rustls::Error),
    /// The host to be reached is neither a name nor an address.
    #[error("{0:?} is not a valid host name or IP address")]
    Host(String),
    /// The connection failed.
    #[error(transparent)]
    Io(io::Error),
}

impl From<io::Error> for HandshakeError {
    fn from(error: io::Error) -> HandshakeError {
        if error.kind() == io::ErrorKind::UnexpectedEof {
            return HandshakeError::Closed;
        }
        let inner = error
            .get_ref()
            .and_then(|inner| inner.downcast_ref::<rustls::Error>());
        match inner {
            Some(inner) => inner.clone().into(),
            None => HandshakeError::Io(error),
        }
    }
}

impl From<rustls::Error> for HandshakeError {
    fn from(error: rustls::Error) -> HandshakeError {
        match error {
            rustls::Error::InvalidMessage(InvalidMessage::InvalidContentType) => HandshakeError::NotTls,
            rustls::Error::NoCertificatesPresented => HandshakeError::NoCertificate,
            rustls::Error::InvalidCertificate(why) => HandshakeError::Certificate(why),
            rustls::Error::AlertReceived(alert) => HandshakeError::Refused(format!("{alert:?}")),
            other => HandshakeError::Failed(other),
        }
    }
}

impl HandshakeError {
    /// Finds the TLS error in an error on an established connection. In TLS 1.3 a dialer learns only after the
    /// handshake that its certificate was refused.
    #[must_use]
    pub fn found_in(error: &io::Error) -> Option<HandshakeError> {
        let inner = error.get_ref()?.downcast_ref::<rustls::Error>()?;
        Some(inner.clone().into())
    }

    /// True if the other end has closed the connection.
    #[must_use]
    pub fn is_closed(&self) -> bool {
        matches!(self, HandshakeError::Closed)
    }

    /// True if the other end reacted like a plaintext listener: it sent other data, or hung up without a TLS alert.
    /// A TLS listener that is overloaded or shutting down also hangs up, so this is not proof.
    #[must_use]
    pub fn suggests_plaintext(&self) -> bool {
        match self {
            HandshakeError::NotTls | HandshakeError::Closed => true,
            HandshakeError::Io(error) => error.kind() == io::ErrorKind::ConnectionReset,
            _ => false,
        }
    }

    /// True if the other end's certificate is not by an authority that is trusted here.
    #[must_use]
    pub fn is_of_unknown_authority(&self) -> bool {
        matches!(self, HandshakeError::Certificate(CertificateError::UnknownIssuer))
    }
}

fn describe(error: &CertificateError) -> String {
    match error {
        CertificateError::UnknownIssuer => "the certificate is not signed by a trusted CA".to_owned(),
        CertificateError::Expired | CertificateError::ExpiredContext { .. } => {
            "the certificate has expired".to_owned()
        }
        CertificateError::NotValidYet | CertificateError::NotValidYetContext { .. } => {
            "the certificate is not yet valid".to_owned()
        }
        CertificateError::Revoked => "the certificate has been revoked".to_owned(),
        CertificateError::Other(why) => why.0.to_string(),
        CertificateError::ApplicationVerificationFailure => {
            "the certificate's common name or host name is not in the allowed list".to_owned()
        }
        other => other.to_string(),
    }
}
