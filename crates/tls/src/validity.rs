//! The times between which the certificates of one end are valid.

use std::ops::RangeInclusive;

use rustls::pki_types::CertificateDer;
use x509_parser::certificate::X509Certificate;
use x509_parser::prelude::FromDer as _;

use crate::files::{Contents, Files};

/// The times between which the certificates of one end are valid, in seconds since 1970.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Validity {
    /// The certificate that this end shows.
    pub certificate: RangeInclusive<i64>,
    /// The authority that ends first, if there is one: of those in the shown chain, and of the trusted one that ends
    /// last. A file of trusted ones keeps the old authority for a while after a change.
    pub authority: Option<RangeInclusive<i64>>,
}

impl Validity {
    /// `None` if this end shows no certificate.
    pub(crate) fn of(files: &Files, contents: &Contents) -> Option<Validity> {
        let chain = files.shown(contents).ok()??.chain;
        let (own, issuers) = chain.split_first()?;
        let trusted = files.listed_authorities(contents).unwrap_or_default();
        let trusted = trusted.iter().filter_map(dates).max_by_key(|dates| *dates.end());
        let authorities = issuers.iter().filter_map(dates).chain(trusted);
        Some(Validity {
            certificate: dates(own)?,
            authority: authorities.min_by_key(|dates| *dates.end()),
        })
    }
}

pub(crate) fn dates(certificate: &CertificateDer<'_>) -> Option<RangeInclusive<i64>> {
    let (_, parsed) = X509Certificate::from_der(certificate).ok()?;
    let validity = parsed.validity();
    Some(validity.not_before.timestamp()..=validity.not_after.timestamp())
}
