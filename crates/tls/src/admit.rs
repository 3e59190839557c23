//! Decides which clients with a valid certificate are accepted.

use std::sync::Arc;

use rustls::client::danger::HandshakeSignatureValid;
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{CertificateError, DigitallySignedStruct, DistinguishedName, Error, SignatureScheme};

use crate::certificate::{PeerCertificate, ShownChain};
use crate::refusal::{conclude, postpone};
use crate::terms::Allowed;
use crate::trusted::{End, Trusted};

/// Accepts certificates that an authority issued or that are trusted themselves, if they are among those allowed.
#[derive(Debug)]
pub(crate) struct Admission {
    /// Checks whether an authority issued the certificate.
    pub(crate) verifier: Arc<dyn ClientCertVerifier>,
    pub(crate) trusted: Trusted,
    pub(crate) allowed: Allowed,
}

impl Admission {
    fn check(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<(), Error> {
        if let Err(refusal) = self.verifier.verify_client_cert(end_entity, intermediates, now) {
            self.trusted.reconsider(end_entity, End::Client, now, refusal)?;
        }
        if !self.allowed.allows(&PeerCertificate::of(end_entity)) {
            return Err(CertificateError::ApplicationVerificationFailure.into());
        }
        Ok(())
    }
}

impl ClientCertVerifier for Admission {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        self.verifier.root_hint_subjects()
    }

    fn verify_client_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        self.trusted.check_usable(end_entity)?;
        if let Err(error) = self.check(end_entity, intermediates, now) {
            let chain = ShownChain {
                leaf: end_entity.clone().into_owned(),
                others: intermediates.iter().map(|it| it.clone().into_owned()).collect(),
                at: now,
            };
            postpone(error, chain)?;
        }
        Ok(ClientCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        conclude(self.verifier.verify_tls12_signature(message, certificate, signed))
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        conclude(self.verifier.verify_tls13_signature(message, certificate, signed))
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.verifier.supported_verify_schemes()
    }
}
