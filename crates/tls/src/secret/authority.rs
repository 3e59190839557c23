//! The certificate authorities (CAs) in a cluster secret.

use base64::prelude::{BASE64_STANDARD, Engine as _};
use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, IsCa, Issuer, KeyIdMethod, KeyPair,
    KeyUsagePurpose, PKCS_ECDSA_P256_SHA256, date_time_ymd,
};

use super::{SecretError, SecretStage};

/// The port on which a CA is trusted.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Port {
    Peer,
    Client,
}

/// A CA and its private key.
#[derive(Clone, PartialEq, Eq)]
pub(super) struct Authority {
    /// The generation to which the CA belongs.
    pub(super) stage: SecretStage,
    pub(super) port: Port,
    /// The private key, in PKCS#8 DER.
    pub(super) key: Vec<u8>,
    /// The self-signed certificate, in DER. It is stored so that all clients receive identical CA files.
    pub(super) certificate: Vec<u8>,
}

impl Authority {
    pub(super) fn generate(stage: SecretStage, port: Port) -> Result<Self, SecretError> {
        let key = generate_key()?;
        let certificate = parameters(stage, port).self_signed(&key);
        Ok(Self {
            stage,
            port,
            key: key.serialize_der(),
            certificate: certificate.map_err(SecretError::generate)?.der().to_vec(),
        })
    }

    /// The CA's own certificate, in PEM.
    pub(super) fn pem(&self) -> String {
        let lines = self.certificate.chunks(PEM_LINE_BYTES);
        let body: String = lines.map(|line| BASE64_STANDARD.encode(line) + "\n").collect();
        format!("-----BEGIN CERTIFICATE-----\n{body}-----END CERTIFICATE-----\n")
    }

    /// Issues a certificate for `key`, in PEM.
    pub(super) fn sign(&self, subject: &CertificateParams, key: &KeyPair) -> Result<String, SecretError> {
        let issuer = Issuer::new(parameters(self.stage, self.port), self.key_pair()?);
        let certificate = subject.signed_by(key, &issuer).map_err(SecretError::generate)?;
        Ok(certificate.pem())
    }

    /// Issues an intermediate certificate, through which those who trust only this CA also trust `successor`.
    pub(super) fn cross_sign(&self, successor: &Authority) -> Result<String, SecretError> {
        self.sign(
            &parameters(successor.stage, successor.port),
            &successor.key_pair()?,
        )
    }

    pub(super) fn key_pair(&self) -> Result<KeyPair, SecretError> {
        KeyPair::try_from(self.key.as_slice()).map_err(|_| SecretError::Corrupt)
    }
}

pub(super) fn generate_key() -> Result<KeyPair, SecretError> {
    KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256).map_err(SecretError::generate)
}

/// The parameters that all certificates of a secret share.
pub(super) fn common_parameters(stage: SecretStage, common_name: &str) -> CertificateParams {
    let mut subject = DistinguishedName::new();
    subject.push(DnType::OrganizationalUnitName, stage.to_string());
    subject.push(DnType::CommonName, common_name);

    let mut parameters = CertificateParams::default();
    parameters.distinguished_name = subject;
    parameters.key_identifier_method = KeyIdMethod::Sha256;
    parameters.use_authority_key_identifier_extension = true;
    parameters
}

/// Describes a CA. The subject and key identifier are part of the format: they must match the stored certificate.
fn parameters(stage: SecretStage, port: Port) -> CertificateParams {
    let name = match port {
        Port::Peer => "Quorate peer CA",
        Port::Client => "Quorate client CA",
    };
    let mut parameters = common_parameters(stage, name);
    parameters.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    parameters.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    // Fixed dates keep a wrong clock from producing a secret that is unusable later.
    parameters.not_before = date_time_ymd(1970, 1, 1);
    parameters.not_after = date_time_ymd(9999, 1, 1);
    parameters
}

const PEM_LINE_BYTES: usize = 48;
