//! The errors of following, and its log.

use crate::failure::Failure;
use chrono::DateTime;
use quorate_etcd_api::EtcdError;
use std::time::UNIX_EPOCH;

pub(super) type Result<T, E = Problem> = std::result::Result<T, E>;

/// An error, as one sentence.
#[derive(Debug, derive_more::Display)]
#[display("{text}")]
pub(super) struct Problem {
    pub(super) text: String,
    /// True if trying again cannot help, so the follower ends.
    pub(super) is_fatal: bool,
}

impl Problem {
    /// True if a server has answered with this error.
    pub(super) fn is(&self, error: EtcdError) -> bool {
        self.text.contains(error.message())
    }

    /// True if the server does not have the method.
    pub(super) fn is_unimplemented(&self) -> bool {
        self.text.contains("code = Unimplemented")
    }

    /// True if the login is wrong, has expired, or lacks the role root.
    pub(super) fn is_of_login(&self) -> bool {
        use EtcdError::*;
        let errors = [
            AuthFailed,
            AuthOldRevision,
            InvalidAuthToken,
            PermissionDenied,
            UserEmpty,
            UserNotFound,
        ];
        // In a call for alarms, etcd 3.4 begins these errors with `auth:` instead of `etcdserver:`.
        errors.into_iter().any(|error| self.is(error)) || self.text.contains("desc = auth: ")
    }
}

impl From<Problem> for Failure {
    fn from(problem: Problem) -> Failure {
        Failure::error(problem.text)
    }
}

/// A problem after which the follower tries again.
macro_rules! transient {
    ($($text:tt)*) => { super::problem::Problem { text: format!($($text)*), is_fatal: false } };
}

/// A problem that ends the follower.
macro_rules! fatal {
    ($($text:tt)*) => { super::problem::Problem { text: format!($($text)*), is_fatal: true } };
}

pub(super) use {fatal, transient};

/// Writes a line with the time to standard error.
pub(super) fn log(text: &str) {
    crate::output::print_to_stderr(&format!("{} {text}", date(unix_time())));
}

pub(super) fn unix_time() -> i64 {
    UNIX_EPOCH.elapsed().unwrap_or_default().as_secs().cast_signed()
}

pub(super) fn date(unix_time: i64) -> String {
    format!("{:?}", DateTime::from_timestamp(unix_time, 0).unwrap_or_default())
}

/// The advice for a copy that cannot go on.
pub(super) const RESTORE: &str =
    "restore the copy from a new backup (docs/3-run/migration.md#troubleshooting-a-live-migration)";
