//! Decides which client certificates are still in use, about to expire, or locked out. Performs no I/O.
//!
//! Times are in seconds since the Unix epoch.

use std::net::IpAddr;

use base64::prelude::{BASE64_STANDARD, Engine as _};
use quorate_tls::{CertificateRecord, SecretStage, ShownChain};
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use crate::view;

/// The identity and validity period of a client certificate.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Deserialize, Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Certificate {
    /// The common name, or empty if there is none.
    pub(super) user: String,
    pub(super) serial: String,
    not_before: i64,
    pub(super) expires: i64,
    /// The generation of the cluster secret that issued it. `None` for other CAs.
    pub(super) generation: Option<u32>,
    /// The SHA-256 hash of the certificate in base64. A forgery can have all other fields of a known certificate.
    fingerprint: String,
}

/// A certificate that a client has presented to this member.
#[derive(Clone, Debug)]
pub(super) struct UsedCertificate {
    pub(super) certificate: Certificate,
    /// The source of the latest connection.
    pub(super) address: IpAddr,
    pub(super) connections: usize,
    pub(super) last_seen: i64,
    /// The seconds since the latest connection was opened.
    pub(super) handshake_age: f64,
    /// True if a newer certificate of the user was already registered at that time.
    pub(super) had_replacement: bool,
    /// True if the latest connection was refused in the TLS handshake.
    pub(super) was_refused: bool,
}

/// What the member's current trust settings and registered certificates say about a certificate.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Standing {
    /// True if its issuer or name is no longer accepted.
    pub(super) is_untrusted: bool,
    /// True if its user has another registered certificate that would be accepted.
    pub(super) is_renewed: bool,
}

impl Certificate {
    /// Returns `None` for an operator certificate, because each command issues its own.
    pub(super) fn of(chain: &ShownChain) -> Option<Certificate> {
        let presented = chain.certificate();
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
            fingerprint: BASE64_STANDARD.encode(Sha256::digest(chain.certificate_der())),
        })
    }

    /// True if the certificate expires soon or has expired.
    pub(super) fn is_expiring(&self, now: i64) -> bool {
        let notice = match self.generation {
            Some(_) => NOTICE,
            // Tools such as cert-manager renew when a third of the lifetime remains, which needs no warning.
            None => NOTICE.min(self.expires.saturating_sub(self.not_before) / 4),
        };
        self.expires.saturating_sub(now) < notice
    }

    /// True if members at this stage no longer trust the secret that issued the certificate.
    pub(super) fn is_retired_at(&self, stage: SecretStage) -> bool {
        self.generation
            .is_some_and(|generation| is_retired(generation, stage))
    }

    /// How long the certificate counts as in use after its last connection.
    pub(super) fn retention_seconds(&self) -> i64 {
        match self.generation {
            Some(_) => RETENTION_SECONDS,
            // Short, because this member cannot see that the client has taken a replacement to another member.
            None => 600,
        }
    }
}

impl UsedCertificate {
    /// Returns the reason why the client of a certificate in use cannot connect, or `None` if it can or might.
    pub(super) fn lockout(&self, standing: Standing, now: i64) -> Option<&'static str> {
        let own = &self.certificate;
        // Without a refusal, the client may have a renewed certificate ready for its next connection. Only the issuer
        // can rule that out.
        let has_no_renewal = own.generation.is_some() && !standing.is_renewed;
        if !self.was_just_refused() && !has_no_renewal {
            None
        } else if now > own.expires {
            Some("has expired")
        } else if now < own.not_before {
            Some("is not valid yet")
        } else {
            standing.is_untrusted.then_some("is no longer trusted")
        }
    }

    pub(super) fn was_just_refused(&self) -> bool {
        self.was_refused && self.handshake_age < REFUSAL_SECONDS
    }

    /// Names the certificate and its client in a sentence with this predicate.
    pub(super) fn describe(&self, predicate: &str) -> String {
        let Certificate { user, serial, .. } = &self.certificate;
        format!(
            "the certificate of {user:?} {predicate} (serial {serial}, used from {})",
            self.address
        )
    }

    pub(super) fn to_view(&self) -> view::Client {
        view::Client {
            user: self.certificate.user.clone(),
            serial: self.certificate.serial.clone(),
            expires: self.certificate.expires,
            generation: self.certificate.generation,
            address: self.address.to_string(),
            connections: self.connections,
            last_seen: self.last_seen,
            handshake_age: self.handshake_age,
        }
    }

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

/// True if members at this stage no longer trust the secret of this generation.
pub(super) fn is_retired(generation: u32, stage: SecretStage) -> bool {
    generation < stage.generation.saturating_sub(u32::from(stage.rotating))
}

/// Long enough to cover a daily job.
pub(super) const RETENTION_SECONDS: i64 = 25 * 3600;
/// Longer than the two minutes that gRPC clients wait at most before they reconnect.
const REFUSAL_SECONDS: f64 = 180.0;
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
                fingerprint: String::new(),
            },
            address: [10, 0, 0, 7].into(),
            connections: 0,
            last_seen: 0,
            handshake_age: 5.0,
            had_replacement: false,
            was_refused: false,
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
    fn lockout_needs_a_refusal_unless_no_renewal_can_exist() {
        for (generation, is_renewed, refusal_age, is_locked_out) in [
            (Some(1), false, None, true),
            (Some(1), true, None, false),
            (Some(1), true, Some(5.0), true),
            (Some(1), true, Some(REFUSAL_SECONDS), false),
            (None, false, None, false),
            (None, false, Some(5.0), true),
        ] {
            let mut client = used(10, generation);
            client.was_refused = refusal_age.is_some();
            client.handshake_age = refusal_age.unwrap_or(0.0);
            let mut standing = Standing {
                is_renewed,
                is_untrusted: false,
            };
            assert_eq!(client.lockout(standing, 10 * DAY), None);
            assert_eq!(client.lockout(standing, 10 * DAY + 1).is_some(), is_locked_out);
            standing.is_untrusted = true;
            assert_eq!(client.lockout(standing, DAY).is_some(), is_locked_out);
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
