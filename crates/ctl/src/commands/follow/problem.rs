//! The errors of following, and its log.

use crate::failure::{Failure, is_of_connection};
use chrono::DateTime;
use quorate_etcd_api::EtcdError;
use std::time::UNIX_EPOCH;
use tonic::{Code, Status};

pub(super) type Result<T, E = Problem> = std::result::Result<T, E>;

/// An error, as one sentence.
#[derive(Debug, derive_more::Display)]
#[display("{text}")]
pub(super) struct Problem {
    pub(super) text: String,
    /// True if trying again cannot help, so the follower ends.
    pub(super) is_fatal: bool,
    /// The gRPC status that caused the problem, if any. Decisions use this, never `text`.
    pub(super) status: Option<Status>,
}

impl Problem {
    /// Attaches the gRPC status that caused the problem.
    pub(super) fn caused_by(mut self, status: impl Into<Option<Status>>) -> Self {
        self.status = status.into();
        self
    }

    /// The message of the status, or an empty string if there is no status.
    pub(super) fn server_message(&self) -> &str {
        self.status.as_ref().map_or("", Status::message)
    }

    /// True if the server does not have the gRPC service. Only etcd responds with this text from grpc-go.
    pub(super) fn is_unknown_service(&self) -> bool {
        self.server_message().contains("unknown service")
    }

    /// True if a server has answered with this error.
    pub(super) fn is(&self, error: EtcdError) -> bool {
        self.server_message().contains(error.message())
    }

    /// True if the server does not have the method.
    pub(super) fn is_unimplemented(&self) -> bool {
        self.status
            .as_ref()
            .is_some_and(|status| status.code() == Code::Unimplemented && !is_of_connection(status))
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
        let message = self.server_message();
        let has_auth_prefix = message.starts_with("auth: ") || message.contains("desc = auth: ");
        has_auth_prefix || errors.into_iter().any(|error| self.is(error))
    }
}

impl From<Problem> for Failure {
    fn from(problem: Problem) -> Failure {
        Failure::error(problem.text)
    }
}

/// A problem after which the follower tries again.
macro_rules! transient {
    ($($text:tt)*) => { super::problem::Problem { text: format!($($text)*), is_fatal: false, status: None } };
}

/// A problem that ends the follower.
macro_rules! fatal {
    ($($text:tt)*) => { super::problem::Problem { text: format!($($text)*), is_fatal: true, status: None } };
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
pub(super) const RESTORE: &str = "recreate the replica cluster from a new snapshot of the cluster that \
     serves client writes (see `quorate docs migration troubleshooting-a-live-migration`)";

#[cfg(test)]
mod tests {
    use super::*;

    fn problem(text: &str) -> Problem {
        Problem {
            text: text.to_owned(),
            is_fatal: false,
            status: None,
        }
    }

    #[test]
    fn problems_are_classified_by_their_status() {
        let denied = EtcdError::PermissionDenied.message();
        let of = |status: Status| problem("").caused_by(status);
        assert!(!problem(denied).is_of_login());
        assert!(of(Status::permission_denied(denied)).is_of_login());
        assert!(of(Status::unknown("auth: invalid auth token")).is_of_login());
        assert!(of(Status::unimplemented("unknown service x")).is_unknown_service());
        assert!(of(Status::unimplemented("")).is_unimplemented());
        assert!(!of(Status::unavailable("")).is_unimplemented());
    }

    #[test]
    fn the_stale_error_of_released_servers_is_recognized() {
        let status = Status::failed_precondition("quorate: the follower's request is out of date");
        assert!(super::super::follower::is_stale(&problem("").caused_by(status)));
    }
}
