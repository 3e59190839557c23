//! The certificates whose use a member cannot rule out, because they predate its record of clients.
//!
//! A member has no record after it was replaced, or upgraded from a release that kept none.

use std::collections::BTreeSet;

use quorate_tls::CertificateRecord;
use serde::{Deserialize, Serialize};

use super::certificates::RETENTION_SECONDS;
use super::in_use::Registered;

/// The certificates that were already registered when the record began.
#[derive(Clone, Deserialize, Serialize)]
pub(super) struct Unobserved {
    /// The start of the record, in seconds since the Unix epoch.
    since: i64,
    serials: BTreeSet<String>,
}

impl Unobserved {
    /// `initial` is the administrator's certificate. It is left out because it predates even a new cluster.
    pub(super) fn new(registered: &Registered, initial: Option<&CertificateRecord>, now: i64) -> Self {
        let earlier = registered
            .values()
            .flatten()
            .filter(|record| Some(*record) != initial);
        Self {
            since: now,
            serials: earlier.map(|record| record.serial.clone()).collect(),
        }
    }

    /// Returns the users who may depend on such a certificate from the secret before `generation`.
    pub(super) fn users(&self, registered: &Registered, generation: u32, now: i64) -> Vec<String> {
        // By now, every active client has connected again.
        if now.saturating_sub(self.since) > RETENTION_SECONDS {
            return Vec::new();
        }
        let may_be_used = |record: &CertificateRecord| {
            record.generation == generation.saturating_sub(1) && self.serials.contains(&record.serial)
        };
        let dependent = registered.iter().filter(|(_, records)| {
            let unexpired = || records.iter().filter(|record| record.expires >= now);
            unexpired().any(may_be_used) && unexpired().all(|record| record.generation < generation)
        });
        dependent.map(|(user, _)| user.clone()).collect()
    }
}
