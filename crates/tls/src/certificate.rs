//! The contents of certificates: their owner, and the time for which they are valid.

use std::ops::RangeInclusive;
use std::path::Path;

use rustls::client::verify_server_name;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use x509_parser::certificate::X509Certificate;
use x509_parser::prelude::FromDer as _;
use x509_parser::revocation_list::CertificateRevocationList;
use x509_parser::time::ASN1Time;

use crate::connect::BlockingStream;
use crate::files::{TlsError, malformed};
use crate::secret::{CertificateRecord, OPERATOR_ORGANIZATION, SecretStage};
use crate::validity::dates;

/// The valid certificate of the other end of a connection, which has proved that it has the key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PeerCertificate(CertificateDer<'static>);

impl PeerCertificate {
    pub(crate) fn first_of(chain: Option<&[CertificateDer<'static>]>) -> Option<PeerCertificate> {
        let first = chain?.first()?;
        Some(PeerCertificate(first.clone()))
    }

    pub(crate) fn of(certificate: &CertificateDer<'_>) -> PeerCertificate {
        PeerCertificate(certificate.clone().into_owned())
    }

    /// A certificate that nothing has checked. Takes any bytes.
    #[cfg(feature = "testing")]
    #[must_use]
    pub fn unchecked(der: Vec<u8>) -> PeerCertificate {
        PeerCertificate(der.into())
    }

    /// The certificate that was shown on a connection, if there was one.
    #[must_use]
    pub fn shown_on(stream: &BlockingStream) -> Option<PeerCertificate> {
        PeerCertificate::first_of(stream.conn.peer_certificates())
    }

    /// The common name of the subject. `None` if there is none or more than one, since nothing says which of them
    /// counts.
    #[must_use]
    pub fn common_name(&self) -> Option<String> {
        let (_, parsed) = X509Certificate::from_der(&self.0).ok()?;
        let mut names = parsed.subject().iter_common_name();
        match (names.next(), names.next()) {
            (Some(name), None) => name
                .as_str()
                .ok()
                .map(str::to_owned)
                .filter(|name| !name.is_empty()),
            _ => None,
        }
    }

    /// Parses the first certificate in a PEM text for inspection, without verifying it.
    #[must_use]
    pub fn from_pem(text: &str) -> Option<PeerCertificate> {
        let certificate = CertificateDer::from_pem_slice(text.as_bytes()).ok()?;
        X509Certificate::from_der(&certificate).ok()?;
        Some(PeerCertificate(certificate))
    }

    /// The serial number, in lowercase hexadecimal.
    #[must_use]
    pub fn serial(&self) -> Option<String> {
        let (_, parsed) = X509Certificate::from_der(&self.0).ok()?;
        Some(format!("{:x}", parsed.serial))
    }

    /// The Unix times between which the certificate is valid, in seconds.
    #[must_use]
    pub fn validity(&self) -> Option<RangeInclusive<i64>> {
        dates(&self.0)
    }

    /// The stage of the cluster secret that issued the certificate, according to its subject.
    #[must_use]
    pub fn secret_stage(&self) -> Option<SecretStage> {
        let (_, parsed) = X509Certificate::from_der(&self.0).ok()?;
        let unit = parsed.subject().iter_organizational_unit().next()?;
        unit.as_str().ok()?.parse().ok()
    }

    /// True if the subject has the marker of [`crate::ClusterSecret::issue_operator`]. The marker proves something
    /// only if the certificate was verified against a cluster secret.
    #[must_use]
    pub fn is_operator(&self) -> bool {
        X509Certificate::from_der(&self.0).is_ok_and(|(_, parsed)| {
            let mut organizations = parsed.subject().iter_organization();
            organizations.any(|name| name.as_str().ok() == Some(OPERATOR_ORGANIZATION))
        })
    }

    /// The record that identifies the certificate, or `None` if it was not issued from a cluster secret.
    #[must_use]
    pub fn record(&self) -> Option<CertificateRecord> {
        Some(CertificateRecord {
            generation: self.secret_stage()?.generation,
            serial: self.serial()?,
            expires: *self.validity()?.end(),
        })
    }

    /// True if the certificate is for `host`, a name or an address, by one of its subject alternative names.
    #[must_use]
    pub fn is_for(&self, host: &str) -> bool {
        is_for(&self.0, host)
    }
}

/// The certificates that the other end showed, and the time. With them they can be checked again later.
#[derive(Clone, Debug)]
pub struct ShownChain {
    pub(crate) leaf: CertificateDer<'static>,
    pub(crate) others: Vec<CertificateDer<'static>>,
    pub(crate) at: UnixTime,
}

impl ShownChain {
    pub(crate) fn of(chain: Option<&[CertificateDer<'static>]>) -> Option<ShownChain> {
        let (leaf, others) = chain?.split_first()?;
        Some(ShownChain {
            leaf: leaf.clone(),
            others: others.to_vec(),
            at: UnixTime::now(),
        })
    }
}

pub(crate) fn is_for(certificate: &CertificateDer<'_>, host: &str) -> bool {
    let (Ok(name), Ok(parsed)) = (
        ServerName::try_from(host),
        ParsedCertificate::try_from(certificate),
    ) else {
        return false;
    };
    verify_server_name(&parsed, &name).is_ok()
}

/// False if the certificate lists its purposes, and client authentication is not among them.
pub(crate) fn is_for_clients(certificate: &CertificateDer<'_>) -> bool {
    let Ok((_, parsed)) = X509Certificate::from_der(certificate) else {
        return true;
    };
    !matches!(parsed.extended_key_usage(), Ok(Some(purposes)) if !purposes.value.client_auth)
}

/// False if the certificate lists its purposes, and they exclude server authentication.
pub(crate) fn is_for_servers(certificate: &CertificateDer<'_>) -> bool {
    let Ok((_, parsed)) = X509Certificate::from_der(certificate) else {
        return true;
    };
    let purposes = parsed.extended_key_usage().ok().flatten();
    purposes.is_none_or(|purposes| purposes.value.server_auth || purposes.value.any)
}

/// Fails if the bytes are not a certificate.
pub(crate) fn check_readable(file: &Path, certificate: &CertificateDer<'_>) -> Result<(), TlsError> {
    match X509Certificate::from_der(certificate) {
        Ok(_) => Ok(()),
        Err(_) => Err(malformed(file, "the file contains a malformed certificate")),
    }
}

/// Warns the operator if a list of revoked certificates is past the date of its next update.
pub(crate) fn warn_of_old_list(file: &Path, list: &[u8]) {
    let Ok((_, parsed)) = CertificateRevocationList::from_der(list) else {
        return;
    };
    let Some(next_update) = parsed.next_update() else {
        return;
    };
    if next_update < ASN1Time::now() {
        let file = file.display();
        tracing::warn!(
            %file,
            %next_update,
            "certificate revocation list (CRL) is past its next update time; continuing to use it"
        );
    }
}

/// Warns the operator if this node's certificate is not valid now, or expires soon.
pub(crate) fn warn_of_expiry(file: &Path, certificate: &CertificateDer<'_>) {
    let Ok((_, parsed)) = X509Certificate::from_der(certificate) else {
        return;
    };
    let validity = parsed.validity();
    let (file, not_before, not_after) = (file.display(), validity.not_before, validity.not_after);
    let life = not_after.timestamp() - not_before.timestamp();
    match validity.time_to_expiration() {
        Some(left) if left.whole_days() < SOON_DAYS && left.whole_seconds() < life / 10 => {
            tracing::warn!(%file, %not_after, "local TLS certificate expires soon");
        }
        Some(_) => {}
        None => {
            tracing::warn!(
                %file,
                %not_before,
                %not_after,
                "local TLS certificate has expired or is not yet valid; peers and clients will reject it"
            );
        }
    }
}

const SOON_DAYS: i64 = 14;
