//! Decides which client certificates are still in use, and which are about to expire. Performs no I/O.
//!
//! Times are in seconds since the Unix epoch.

use std::net::IpAddr;

use quorate_tls::{CertificateRecord, PeerCertificate, SecretStage};
use serde::Serialize;

/// The identity and validity period of a client certificate.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
pub(super) struct Certificate {
    /// The common name, or empty if there is none.
    pub(super) user: String,
    pub(super) serial: String,
    #[serde(skip)]
    not_before: i64,
    pub(super) expires: i64,
    /// The generation of the cluster secret that issued it. `None` for other CAs.
    pub(super) generation: Option<u32>,
}

/// A certificate that a client has presented to this member.
#[derive(Clone, Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct UsedCertificate {
    #[serde(flatten)]
    pub(super) certificate: Certificate,
    /// The source of the latest connection.
    pub(super) address: IpAddr,
    pub(super) connections: usize,
    pub(super) last_seen: i64,
    /// The seconds since the latest connection was opened.
    pub(super) handshake_age: f64,
    /// True if a newer certificate of the user was already registered at that time.
    #[serde(skip)]
    pub(super) had_replacement: bool,
}

impl Certificate {
    /// Returns `None` for an operator certificate, because each command issues its own.
    pub(super) fn of(presented: &PeerCertificate) -> Option<Certificate> {
        if presented.is_operator() {
            return None;
        }
        let validity = presented.validity()?;
        Some(Certificate {
            user: presented.common_name().unwrap_or_default(),
            serial: presented.serial()?,
            not_before: *validity.start(),
            expires: *validity.end(),
            generation: presented.record().map(|record| record.generation),
        })
    }

    /// True if the certificate expires soon or has expired.
    pub(super) fn is_expiring(&self, now: i64) -> bool {
        let notice = match self.generation {
            Some(_) => NOTICE,
            // Tools such as cert-manager renew when a third of the lifetime remains, which needs no warning.
            None => NOTICE.min((self.expires - self.not_before) / 4),
        };
        self.expires - now < notice
    }

    /// True if members at this stage no longer trust the secret that issued the certificate.
    pub(super) fn is_retired_at(&self, stage: SecretStage) -> bool {
        let oldest_trusted = stage.generation.saturating_sub(u32::from(stage.rotating));
        self.generation
            .is_some_and(|generation| generation < oldest_trusted)
    }

    /// How long the certificate counts as in use after its last connection.
    pub(super) fn retention_seconds(&self) -> i64 {
        match self.generation {
            // Long enough to cover a daily job.
            Some(_) => 25 * 3600,
            // Short, because this member cannot see that the client has taken a replacement to another member.
            None => 600,
        }
    }
}

impl UsedCertificate {
    /// True if an issued certificate was revoked or replaced, given the user's `registered` certificates.
    ///
    /// An open connection proves that a client still depends on the certificate, even if a newer one exists.
    /// So does a connection that was opened after the reissue, until a replacement is `seen` later than it.
    pub(super) fn is_revoked_or_reissued<'a>(
        &self,
        registered: &[CertificateRecord],
        seen: impl IntoIterator<Item = &'a UsedCertificate>,
    ) -> bool {
        let own = &self.certificate;
        let is_registered = registered.iter().any(|record| record.serial == own.serial);
        let replacements: Vec<&String> = registered
            .iter()
            .filter(|record| (Some(record.generation), record.expires) > (own.generation, own.expires))
            .map(|record| &record.serial)
            .collect();
        let is_replaced = if self.had_replacement {
            seen.into_iter().any(|other| {
                other.handshake_age < self.handshake_age && replacements.contains(&&other.certificate.serial)
            })
        } else {
            !replacements.is_empty()
        };
        !is_registered || (is_replaced && self.connections == 0)
    }

    /// True if this certificate has no connection, and `other` is a newer one with the same name.
    pub(super) fn is_replaced_by(&self, other: &Certificate) -> bool {
        let own = &self.certificate;
        self.connections == 0 && other.user == own.user && other.expires > own.expires
    }
}

const DAY: i64 = 86_400;
const NOTICE: i64 = 30 * DAY;

#[cfg(test)]
pub(super) mod tests {
    use super::*;

    pub(in crate::security_report) fn used(days: i64, generation: Option<u32>) -> UsedCertificate {
        UsedCertificate {
            certificate: Certificate {
                user: "alice".to_owned(),
                serial: days.to_string(),
                not_before: 0,
                expires: days * DAY,
                generation,
            },
            address: [10, 0, 0, 7].into(),
            connections: 0,
            last_seen: 0,
            handshake_age: 5.0,
            had_replacement: false,
        }
    }

    fn record(days: i64, generation: u32) -> CertificateRecord {
        CertificateRecord {
            serial: days.to_string(),
            expires: days * DAY,
            generation,
        }
    }

    #[test]
    fn notice_period_depends_on_the_issuer_and_lifetime() {
        for (days, generation, last_quiet_day) in [(365, None, 335), (40, None, 30), (40, Some(1), 10)] {
            let certificate = used(days, generation).certificate;
            assert!(!certificate.is_expiring(last_quiet_day * DAY));
            assert!(certificate.is_expiring(last_quiet_day * DAY + 1));
            assert!(certificate.is_expiring(days * DAY + 1));
        }
    }

    #[test]
    fn certificate_is_retired_when_the_rotation_ends() {
        let rotating = quorate_tls::ClusterSecret::generate().unwrap().rotate().unwrap();
        let [old, new] = [1, 2].map(|generation| used(10, Some(generation)).certificate);
        assert!(!old.is_retired_at(rotating.stage()));
        assert!(old.is_retired_at(rotating.retire().stage()));
        assert!(!new.is_retired_at(rotating.retire().stage()));
    }

    #[test]
    fn certificate_presented_before_the_reissue_is_in_use_only_while_connected() {
        let mut old = used(10, Some(1));
        assert!(!old.is_revoked_or_reissued(&[record(10, 1), record(5, 1)], []));
        assert!(old.is_revoked_or_reissued(&[record(10, 1), record(365, 1)], []));
        assert!(old.is_revoked_or_reissued(&[record(10, 1), record(5, 2)], []));

        old.connections = 1;
        assert!(!old.is_revoked_or_reissued(&[record(10, 1), record(365, 1)], []));
        assert!(old.is_revoked_or_reissued(&[record(365, 1)], []));
    }

    #[test]
    fn certificate_presented_after_the_reissue_is_in_use_until_the_replacement_is_seen() {
        let registered = [record(10, 1), record(365, 1)];
        let mut old = used(10, Some(1));
        old.had_replacement = true;
        assert!(!old.is_revoked_or_reissued(&registered, [&old]));
        assert!(old.is_revoked_or_reissued(&registered[1..], [&old]));

        for (days, age, is_replaced) in [(365, 1.0, true), (365, 9.0, false), (400, 1.0, false)] {
            let mut other = used(days, Some(1));
            other.handshake_age = age;
            assert_eq!(old.is_revoked_or_reissued(&registered, [&other]), is_replaced);
        }
    }

    #[test]
    fn only_a_newer_certificate_of_the_same_user_is_a_replacement() {
        let mut old = used(10, None);
        let new = used(365, None).certificate;
        let foreign = Certificate {
            user: "bob".to_owned(),
            ..new.clone()
        };
        assert!(old.is_replaced_by(&new));
        assert!(!old.is_replaced_by(&old.certificate));
        assert!(!old.is_replaced_by(&foreign));
        old.connections = 1;
        assert!(!old.is_replaced_by(&new));
    }
}
