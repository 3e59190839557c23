//! Certificates that are trusted themselves, such as the self-signed ones of `openssl req -x509`.
//!
//! - A certificate that is itself in the file of trusted ones is accepted whoever issued it, even if it says that
//!   it is an authority's. Go does the same, and therefore etcd.
//! - All other checks still apply: its dates, purpose and host, the lists of revoked certificates, and the proof
//!   that the other end has its key.

use std::sync::Arc;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{WebPkiServerVerifier, verify_server_name};
use rustls::crypto::WebPkiSupportedAlgorithms;
use rustls::pki_types::{CertificateDer, CertificateRevocationListDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::{CertificateError, DigitallySignedStruct, Error, SignatureScheme};
use x509_parser::certificate::X509Certificate;
use x509_parser::prelude::FromDer as _;
use x509_parser::revocation_list::CertificateRevocationList;

use crate::{mismatch, usable};

/// The certificates in a file of trusted ones, and the lists of revoked ones.
#[derive(Debug)]
pub(crate) struct Trusted {
    pub(crate) certificates: Vec<CertificateDer<'static>>,
    pub(crate) revoked: Vec<CertificateRevocationListDer<'static>>,
    /// The supported signature algorithms.
    pub(crate) known: WebPkiSupportedAlgorithms,
}

/// The end of a connection that shows a certificate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum End {
    Client,
    Server,
}

impl Trusted {
    /// Fails if this end cannot use such a certificate, whoever issued it.
    pub(crate) fn check_usable(&self, certificate: &CertificateDer<'_>) -> Result<(), Error> {
        Ok(usable::check_leaf(certificate, &self.known)?)
    }

    /// Judges a certificate that another verifier refused. Accepts it if it is trusted itself.
    ///
    /// # Errors
    /// The `refusal` of the other verifier, or another problem with the certificate.
    pub(crate) fn reconsider(
        &self,
        certificate: &CertificateDer<'_>,
        end: End,
        now: UnixTime,
        refusal: Error,
    ) -> Result<(), Error> {
        let is_final = matches!(refusal, Error::InvalidCertificate(CertificateError::Revoked));
        if is_final || !self.certificates.contains(certificate) {
            let refusal = usable::explain(certificate, refusal);
            return Err(mismatch::explain(certificate, &self.certificates, refusal));
        }
        let Ok((_, parsed)) = X509Certificate::from_der(certificate) else {
            return Err(CertificateError::BadEncoding.into());
        };
        let at = i64::try_from(now.as_secs()).unwrap_or(i64::MAX);
        let validity = parsed.validity();
        if at < validity.not_before.timestamp() {
            return Err(CertificateError::NotValidYet.into());
        }
        if at > validity.not_after.timestamp() {
            return Err(CertificateError::Expired.into());
        }
        if !may_be_used_by(&parsed, end) {
            return Err(CertificateError::InvalidPurpose.into());
        }
        match self.revoked.iter().any(|list| lists(list, &parsed)) {
            true => Err(CertificateError::Revoked.into()),
            false => Ok(()),
        }
    }
}

/// True if the certificate may be used by this end, or is not limited to one.
fn may_be_used_by(certificate: &X509Certificate<'_>, end: End) -> bool {
    match certificate.extended_key_usage() {
        Ok(None) => true,
        Ok(Some(usage)) => {
            let usage = usage.value;
            usage.any
                || match end {
                    End::Client => usage.client_auth,
                    End::Server => usage.server_auth,
                }
        }
        Err(_) => false,
    }
}

/// True if this certificate is in a list of revoked ones from the same issuer.
fn lists(list: &CertificateRevocationListDer<'_>, certificate: &X509Certificate<'_>) -> bool {
    CertificateRevocationList::from_der(list).is_ok_and(|(_, list)| {
        let mut serials = list
            .iter_revoked_certificates()
            .map(|revoked| revoked.raw_serial());
        list.issuer().as_raw() == certificate.issuer().as_raw()
            && serials.any(|serial| serial == certificate.raw_serial())
    })
}

/// Accepts servers whose certificate an authority issued, or is trusted itself.
#[derive(Debug)]
pub(crate) struct ServerVerifier {
    pub(crate) by_authority: Arc<WebPkiServerVerifier>,
    pub(crate) trusted: Trusted,
}

impl ServerCertVerifier for ServerVerifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        server_name: &ServerName<'_>,
        ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        self.trusted.check_usable(end_entity)?;
        let verified =
            self.by_authority
                .verify_server_cert(end_entity, intermediates, server_name, ocsp_response, now);
        let Err(refusal) = verified else {
            return verified;
        };
        self.trusted.reconsider(end_entity, End::Server, now, refusal)?;
        verify_server_name(&ParsedCertificate::try_from(end_entity)?, server_name)?;
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.by_authority
            .verify_tls12_signature(message, certificate, signed)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.by_authority
            .verify_tls13_signature(message, certificate, signed)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.by_authority.supported_verify_schemes()
    }
}
