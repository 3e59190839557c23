//! Checks whether the cryptography library can use a certificate or a key. Errors name the supported kinds.

use std::sync::Arc;

use rustls::crypto::WebPkiSupportedAlgorithms;
use rustls::pki_types::CertificateDer;
use rustls::{CertificateError, Error, OtherError};
use x509_parser::certificate::X509Certificate;
use x509_parser::prelude::FromDer as _;
use x509_parser::public_key::PublicKey;
use x509_parser::x509::{SubjectPublicKeyInfo, X509Version};

/// The reason why a certificate cannot be used here, although other programs may accept it.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Unusable {
    /// The format is too old.
    #[error(
        "the certificate uses X.509 version 1, but only version 3 is supported: reissue it with extensions \
         (`openssl x509 -req -extfile FILE`)"
    )]
    Version,
    /// The kind of key is not supported.
    #[error(
        "the certificate has an unsupported key type ({0}); reissue it with one of the supported key \
         types: {KEYS}"
    )]
    Key(String),
    /// The certificate is marked as an authority's, but is shown by a client or a server.
    #[error(
        "a CA certificate (CA:TRUE) was presented as a client or server certificate: reissue it with \
         CA:FALSE, or add it to the trusted CA bundle"
    )]
    Authority,
}

impl From<Unusable> for Error {
    fn from(unusable: Unusable) -> Error {
        CertificateError::Other(OtherError(Arc::new(unusable))).into()
    }
}

/// Fails if no client or server could use this certificate to prove who it is.
pub(crate) fn check_leaf(
    certificate: &CertificateDer<'_>,
    known: &WebPkiSupportedAlgorithms,
) -> Result<(), Unusable> {
    let Ok((_, parsed)) = X509Certificate::from_der(certificate) else {
        return Ok(()); // What is no certificate is refused as such.
    };
    match parsed.version() {
        X509Version::V3 => check_key(parsed.public_key(), known),
        _ => Err(Unusable::Version),
    }
}

/// Fails if no signature of this authority could be checked. Its own certificate may be of any version.
pub(crate) fn check_authority(
    certificate: &CertificateDer<'_>,
    known: &WebPkiSupportedAlgorithms,
) -> Result<(), Unusable> {
    match X509Certificate::from_der(certificate) {
        Ok((_, parsed)) => check_key(parsed.public_key(), known),
        Err(_) => Ok(()),
    }
}

/// Replaces a general error about a certificate by a more precise one, if the certificate shows the cause.
pub(crate) fn explain(certificate: &CertificateDer<'_>, error: Error) -> Error {
    let is_authority = X509Certificate::from_der(certificate).is_ok_and(|(_, parsed)| parsed.is_ca());
    let is_unnamed = matches!(error, Error::InvalidCertificate(CertificateError::Other(_)));
    match is_authority && is_unnamed {
        true => Unusable::Authority.into(),
        false => error,
    }
}

fn check_key(key: &SubjectPublicKeyInfo<'_>, known: &WebPkiSupportedAlgorithms) -> Result<(), Unusable> {
    // The key begins with the identifier of its algorithm, and the curve if there is one, below two sequences.
    let is_known = known.all.iter().any(|algorithm| {
        let id = algorithm.public_key_alg_id();
        let sequences = |length: usize| key.raw.get(length..length + id.as_ref().len());
        (4..=MAX_SEQUENCES).any(|length| sequences(length) == Some(id.as_ref()))
    });
    let curve = key.algorithm.parameters.as_ref();
    let curve = curve.and_then(|parameters| parameters.as_oid().ok());
    let curve = curve.map_or_else(String::new, |curve| curve.to_id_string());
    match key.parsed() {
        Ok(PublicKey::RSA(rsa)) if !RSA_BITS.contains(&rsa.key_size()) => {
            Err(Unusable::Key(format!("{}-bit RSA", rsa.key_size())))
        }
        _ if is_known => Ok(()),
        Ok(PublicKey::EC(_)) => Err(Unusable::Key(match curve.as_str() {
            "1.3.132.0.35" => "ECDSA P-521".to_owned(),
            "1.3.132.0.33" => "ECDSA P-224".to_owned(),
            "1.3.132.0.10" => "ECDSA secp256k1".to_owned(),
            other => format!("elliptic curve {other}"),
        })),
        _ => Err(Unusable::Key(format!("algorithm {}", key.algorithm.algorithm))),
    }
}

/// The longest header of two nested sequences, one of which is shorter than 128 bytes.
const MAX_SEQUENCES: usize = 8;
/// The sizes of the keys of other ends and authorities. Our own keys may have half as many bits at most.
const RSA_BITS: std::ops::RangeInclusive<usize> = 2048..=8192;
/// The keys that both ends can use.
pub(crate) const KEYS: &str = "RSA (2048 to 4096 bits), ECDSA (P-256 or P-384) and Ed25519";
