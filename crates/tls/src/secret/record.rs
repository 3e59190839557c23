//! The record that a cluster keeps of an issued client certificate.

use std::str::FromStr;

use super::SecretError;

/// Identifies an issued client certificate. Its text form is `certificate:SERIAL:EXPIRY:GENERATION`.
#[derive(Clone, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, derive_more::Display)]
#[display("{}{serial}:{expires}:{generation}", Self::PREFIX)]
pub struct CertificateRecord {
    /// The serial number, in lowercase hexadecimal.
    pub serial: String,
    /// The Unix time at which the certificate expires, in seconds.
    pub expires: i64,
    /// The generation of the secret that issued the certificate.
    pub generation: u32,
}

impl CertificateRecord {
    /// The start of every record's text form.
    pub const PREFIX: &str = "certificate:";
    /// The prefix of the role that records the registration of the certificate from `quorate init`. The serial number
    /// follows it.
    #[doc(hidden)]
    pub const MARKER_PREFIX: &str = "initial-admin:";

    fn parse(text: &str) -> Option<Self> {
        let mut parts = text.strip_prefix(Self::PREFIX)?.split(':');
        let record = Self {
            serial: parts.next().filter(|serial| is_hexadecimal(serial))?.to_owned(),
            expires: parts.next()?.parse().ok()?,
            generation: parts.next()?.parse().ok()?,
        };
        // A record has only one spelling, so deleting that text always revokes the certificate.
        (record.to_string() == text).then_some(record)
    }
}

impl FromStr for CertificateRecord {
    type Err = SecretError;

    fn from_str(text: &str) -> Result<Self, SecretError> {
        Self::parse(text).ok_or(SecretError::Syntax("certificate:SERIAL:EXPIRY:GENERATION"))
    }
}

fn is_hexadecimal(text: &str) -> bool {
    !text.is_empty() && text.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'))
}
