//! Explains why a certificate from one cluster secret is not trusted by another.
//!
//! The explanation relies on the subject of an unverified certificate. It only rewords a rejection.

use std::cmp::Ordering;
use std::sync::Arc;

use rustls::pki_types::CertificateDer;
use rustls::{CertificateError, Error, OtherError};

use crate::certificate::PeerCertificate;
use crate::secret::{SecretId, SecretStage};

#[derive(Debug, thiserror::Error)]
enum Mismatch {
    #[error(
        "the certificate belongs to another cluster (its cluster secret has ID {remote}, expected {local}): \
         check the address, and use the same cluster's files on both hosts"
    )]
    Foreign { remote: SecretId, local: SecretId },
    #[error(
        "the certificate was issued from a retired or outdated cluster secret (generation {remote}, expected \
         {local}): the remote host needs the latest cluster secret or new credentials"
    )]
    Older { remote: u32, local: u32 },
    #[error(
        "the local certificate is from a retired or outdated cluster secret (generation {local}, but the \
         remote host has {remote}): this host needs the latest cluster secret or new credentials"
    )]
    Newer { remote: u32, local: u32 },
    #[error(
        "the certificate was issued from a copy of the cluster secret that was rotated separately: use the \
         same copy on both hosts"
    )]
    Diverged,
    #[error(
        "the certificate is not valid on this port: clients must connect to the client port, and members to \
         the peer port"
    )]
    WrongPort,
}

/// Replaces an unknown issuer error with its cause, if both the certificate and the CAs come from cluster secrets.
pub(crate) fn explain(
    certificate: &CertificateDer<'_>,
    authorities: &[CertificateDer<'_>],
    error: Error,
) -> Error {
    if error != Error::InvalidCertificate(CertificateError::UnknownIssuer) {
        return error;
    }
    let mismatch = stage_of(certificate).and_then(|remote| {
        let trusted = authorities.iter().filter_map(stage_of);
        let closest = trusted.min_by_key(|local| local.generation.abs_diff(remote.generation))?;
        Some(compare(remote, closest))
    });
    mismatch.map_or(error, |it| {
        CertificateError::Other(OtherError(Arc::new(it))).into()
    })
}

fn stage_of(certificate: &CertificateDer<'_>) -> Option<SecretStage> {
    PeerCertificate::of(certificate).secret_stage()
}

fn compare(remote: SecretStage, local: SecretStage) -> Mismatch {
    if remote.id != local.id {
        return Mismatch::Foreign {
            remote: remote.id,
            local: local.id,
        };
    }
    match remote.generation.cmp(&local.generation) {
        Ordering::Less => Mismatch::Older {
            remote: remote.generation,
            local: local.generation,
        },
        Ordering::Greater => Mismatch::Newer {
            remote: remote.generation,
            local: local.generation,
        },
        Ordering::Equal if remote.fingerprint == local.fingerprint => Mismatch::WrongPort,
        Ordering::Equal => Mismatch::Diverged,
    }
}
