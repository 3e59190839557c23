//! The records of issued certificates. Each is an empty role, and its certificate is valid while its user holds it.

use super::access::Session;
use super::survey::Survey;
use quorate_ctl::credentials::unix_now;
use quorate_operations::terminal::output;
use quorate_tls::CertificateRecord;

/// The state of a certificate that has not been revoked.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum State {
    Valid,
    /// It was issued from the previous secret, which some member still accepts.
    Retiring,
    Retired,
    Expired,
}

impl State {
    pub(super) fn of(record: &CertificateRecord, survey: &Survey, now: i64) -> Self {
        let stages = || survey.reports().filter_map(|(_, report)| report.stage);
        let oldest_accepted = stages()
            .map(|stage| stage.generation.saturating_sub(stage.rotating.into()))
            .min();
        if oldest_accepted.is_some_and(|oldest| record.generation < oldest) {
            Self::Retired
        } else if record.expires < now {
            Self::Expired
        } else if stages().any(|stage| record.generation < stage.generation) {
            Self::Retiring
        } else {
            Self::Valid
        }
    }

    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Valid => "valid",
            Self::Retiring => "retiring",
            Self::Retired => "retired",
            Self::Expired => "expired",
        }
    }
}

/// Returns the records among `roles`.
pub(super) fn among(roles: &[String]) -> Vec<CertificateRecord> {
    roles.iter().filter_map(|role| role.parse().ok()).collect()
}

/// Fetches all records with their users, ordered by user and expiry.
pub(crate) async fn fetch(session: &Session) -> anyhow::Result<Vec<(String, CertificateRecord)>> {
    let mut all = Vec::new();
    for user in session.admin.users().await? {
        let mut records = among(&session.admin.roles_of(&user).await?.unwrap_or_default());
        records.sort_by_key(|record| record.expires);
        all.extend(records.into_iter().map(|record| (user.clone(), record)));
    }
    Ok(all)
}

/// Deletes obsolete records, including those of revoked certificates. The session must come from a cluster file (see
/// [`EXPIRY_MARGIN_SECONDS`]). A failure is only a warning, because these records grant nothing.
pub(crate) async fn clean_up(session: &Session, survey: &Survey) {
    let cleanup = async {
        for record in among(&session.admin.roles().await?) {
            if is_obsolete(&record, survey, unix_now()) {
                session.admin.delete_role(&record.to_string()).await?;
            }
        }
        anyhow::Ok(())
    };
    if let Err(error) = cleanup.await {
        output::print_to_stderr(&format!(
            "Warning: cannot delete the records of expired and retired certificates: {error:#}"
        ));
    }
}

/// Deleting a record revokes its certificate, so it must be certain that the certificate is already unusable.
fn is_obsolete(record: &CertificateRecord, survey: &Survey, now: i64) -> bool {
    match State::of(record, survey, now - EXPIRY_MARGIN_SECONDS) {
        State::Retired | State::Expired => true,
        State::Valid | State::Retiring => false,
    }
}

/// Operator certificates are backdated by 7 days. If this machine's clock is further ahead than that, it cannot connect.
/// With a longer margin, a wrong clock therefore never deletes the record of a valid certificate.
const EXPIRY_MARGIN_SECONDS: i64 = 8 * 24 * 3600;

#[cfg(test)]
mod tests {
    use super::super::survey::tests::{rotating, stable, survey};
    use super::*;

    fn record() -> CertificateRecord {
        CertificateRecord {
            serial: "1f".to_owned(),
            expires: 100,
            generation: 1,
        }
    }

    #[test]
    fn record_is_kept_while_a_member_accepts_its_generation() {
        for (stages, state) in [
            ([None, None], State::Valid),
            ([Some(stable(1)), Some(stable(1))], State::Valid),
            ([Some(stable(2)), Some(rotating(2))], State::Retiring),
            ([Some(stable(2)), Some(rotating(3))], State::Retired),
        ] {
            assert_eq!(State::of(&record(), &survey(&stages), 0), state);
            assert_eq!(
                is_obsolete(&record(), &survey(&stages), 0),
                state == State::Retired
            );
        }
    }

    #[test]
    fn expired_record_is_deleted_only_beyond_the_possible_clock_error() {
        let survey = survey(&[Some(stable(1))]);
        assert_eq!(State::of(&record(), &survey, 101), State::Expired);
        assert!(!is_obsolete(&record(), &survey, 101 + 7 * 24 * 3600));
        assert!(is_obsolete(&record(), &survey, 101 + EXPIRY_MARGIN_SECONDS));
    }
}
