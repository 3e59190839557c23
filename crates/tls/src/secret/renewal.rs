//! Renews a member's certificate whenever the UTC date or the secret's file changes.
//!
//! Renewal uses the secret in memory, so it continues while the file is missing or invalid. It also follows a clock
//! that is set back.

use std::path::Path;
use std::sync::Arc;
use std::time::SystemTime;

use parking_lot::Mutex;

use super::issue::{days, since_epoch};
use super::{ClusterSecret, MemberRole, PemCredentials, SecretFile};
use crate::files::TlsError;

/// The source of one of a member's certificates.
#[derive(Debug)]
pub(crate) struct Renewal {
    pub(crate) file: SecretFile,
    role: MemberRole,
    latest: Mutex<Option<Issued>>,
}

#[derive(Debug)]
struct Issued {
    secret: Arc<ClusterSecret>,
    day: u64,
    credentials: PemCredentials,
}

impl Renewal {
    pub(crate) fn open(file: &Path, role: MemberRole) -> Result<Self, TlsError> {
        Ok(Self {
            file: SecretFile::open(file)?,
            role,
            latest: Mutex::new(None),
        })
    }

    /// Reads the file again, and returns the credentials to use at `now`.
    pub(crate) fn credentials(&self, now: SystemTime) -> Result<PemCredentials, TlsError> {
        self.file.refresh();
        let secret = self.file.current();
        let day = since_epoch(now).as_secs() / days(1).as_secs();
        let mut latest = self.latest.lock();
        if let Some(issued) = &*latest
            && issued.day == day
            && Arc::ptr_eq(&issued.secret, &secret)
        {
            return Ok(issued.credentials.clone());
        }
        let credentials = secret
            .issue_member(&self.role, now)
            .map_err(|problem| problem.in_file(self.file.path()))?;
        *latest = Some(Issued {
            secret,
            day,
            credentials: credentials.clone(),
        });
        Ok(credentials)
    }
}

#[cfg(test)]
mod tests;
