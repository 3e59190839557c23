//! The errors of the replicator.

use quorate_etcd_api::EtcdError;
use quorate_migration::Side;
use quorate_migration::requests::Refusal;
use std::error::Error as _;
use tonic::{Code, Status};

/// The result of an operation on one or both clusters.
pub type Result<T, E = Error> = std::result::Result<T, E>;

/// The reason why an operation failed. Messages can name keys and users, but never contain values or passwords.
#[derive(Clone, Debug, thiserror::Error)]
pub enum Error {
    /// No member served the request. If it was a write, it may still be applied.
    #[error("cannot connect to the {side} cluster: {reason}")]
    Unreachable {
        /// The cluster.
        side: Side,
        /// The last failure.
        reason: String,
    },
    /// The credentials are wrong, have expired, or lack the root role. The request had no effect.
    #[error("request to the {side} cluster failed: {reason}")]
    Login {
        /// The cluster.
        side: Side,
        /// The server's message.
        reason: String,
    },
    /// A member rejected the request for another reason.
    #[error("request to the {side} cluster failed: {}", status.message())]
    Request {
        /// The cluster.
        side: Side,
        /// The server's response.
        status: Status,
    },
    /// The request was made for an earlier epoch or revision, and had no effect.
    #[error("the migration state was changed concurrently; run this command again")]
    Stale,
    /// The clusters have different data.
    #[error("{0}")]
    Diverged(String),
    /// The source no longer has revisions that the replica needs.
    #[error("{0}")]
    HistoryCompacted(String),
    /// The settings or the state of the clusters rule out the operation until an operator changes them.
    #[error("{0}")]
    Configuration(String),
    /// The protocol does not allow the request in the current state.
    #[error(transparent)]
    Refused(#[from] Refusal),
    /// A check failed or timed out. A retry may succeed.
    #[error("{0}")]
    Failed(String),
}

/// A server's limit on requests.
pub(crate) enum Limit {
    RequestBytes,
    TxnOps,
}

impl Error {
    /// Returns a failure that persists until an operator removes its cause, and that rules out a cutover or rollback.
    /// The replicator keeps retrying, and the preflight check recognizes the message among the published problems.
    pub(crate) fn blocked(problem_and_fix: &str) -> Error {
        Error::Failed(format!("{BLOCKED}: {problem_and_fix}"))
    }

    /// Returns true for the errors of [`Self::blocked`].
    pub(crate) fn is_blocked(&self) -> bool {
        matches!(self, Error::Failed(message) if message.starts_with(BLOCKED))
    }

    /// Returns the limit because of which a server has rejected the request. The request then had no effect.
    pub(crate) fn exceeded_limit(&self) -> Option<Limit> {
        let Error::Request { status, .. } = self else {
            return None;
        };
        // These texts come from the gRPC libraries of etcd and Quorate.
        let is_message_too_large = ["message larger than max", "message length too large"]
            .iter()
            .any(|text| status.message().contains(text));
        if is_message_too_large || self.is(EtcdError::RequestTooLarge) {
            return Some(Limit::RequestBytes);
        }
        self.is(EtcdError::TooManyOps).then_some(Limit::TxnOps)
    }

    /// Classifies the status of a failed request.
    #[must_use]
    pub fn of_status(side: Side, status: &Status) -> Error {
        if let Some(cause) = std::iter::successors(status.source(), |&error| error.source()).last() {
            let reason = cause.to_string();
            return Error::Unreachable { side, reason };
        }
        let reason = status.message().to_owned();
        // A learner responds with Unavailable or FailedPrecondition, depending on the version of etcd.
        let is_learner = reason == EtcdError::NotSupportedForLearner.message();
        if is_learner || matches!(status.code(), Code::Unavailable | Code::DeadlineExceeded) {
            Error::Unreachable { side, reason }
        } else if is_login_failure(&reason) {
            Error::Login { side, reason }
        } else if reason.ends_with(&quorate_kv::Error::StaleFollower.to_string()) {
            Error::Stale
        } else {
            let status = status.clone();
            Error::Request { side, status }
        }
    }

    /// Returns true if a server responded with this error.
    #[must_use]
    pub fn is(&self, error: EtcdError) -> bool {
        let expected = error.message();
        matches!(self, Error::Request { status, .. } if status.message().contains(expected))
            || matches!(self, Error::Login { reason, .. } if reason.contains(expected))
    }

    /// Returns true if the server does not have the method.
    #[must_use]
    pub fn is_unimplemented(&self) -> bool {
        matches!(self, Error::Request { status, .. } if status.code() == Code::Unimplemented)
    }

    /// Returns true if the server does not have the gRPC service. Only etcd responds with this text from grpc-go.
    pub(crate) fn is_unknown_service(&self) -> bool {
        matches!(self, Error::Request { status, .. } if status.message().contains("unknown service"))
    }

    /// Returns true if retrying cannot help until an operator intervenes.
    pub(crate) fn needs_operator(&self) -> bool {
        matches!(
            self,
            Error::Diverged(_) | Error::HistoryCompacted(_) | Error::Configuration(_)
        )
    }
}

fn is_login_failure(message: &str) -> bool {
    let errors = [
        EtcdError::AuthFailed,
        EtcdError::AuthOldRevision,
        EtcdError::InvalidAuthToken,
        EtcdError::PermissionDenied,
        EtcdError::UserEmpty,
        EtcdError::UserNotFound,
    ];
    // For an alarm request, etcd 3.4 begins these errors with `auth:` instead of `etcdserver:`.
    let has_auth_prefix = message.starts_with("auth: ") || message.contains("desc = auth: ");
    has_auth_prefix || errors.iter().any(|error| message.contains(error.message()))
}

/// The beginning of the message of [`Error::blocked`]. Different releases exchange it, so it must not change.
pub(crate) const BLOCKED: &str = "the migration is blocked";

/// The remedy for a replica that replication cannot repair.
pub(crate) const RESTORE: &str = "recreate the replica cluster from a new snapshot of the cluster that \
     serves client writes (see `quorate docs migration troubleshooting-a-live-migration`)";

#[cfg(test)]
mod tests {
    use super::*;

    fn of(status: Status) -> Error {
        Error::of_status(Side::Old, &status)
    }

    #[test]
    fn errors_are_classified_by_their_status() {
        let denied = EtcdError::PermissionDenied.message();
        assert!(!Error::Failed(denied.to_owned()).is(EtcdError::PermissionDenied));
        assert!(matches!(
            of(Status::permission_denied(denied)),
            Error::Login { .. }
        ));
        assert!(matches!(
            of(Status::unknown("auth: invalid auth token")),
            Error::Login { .. }
        ));
        assert!(of(Status::unimplemented("unknown service x")).is_unknown_service());
        assert!(of(Status::unimplemented("")).is_unimplemented());
        assert!(!of(Status::unavailable("")).is_unimplemented());
    }

    #[test]
    fn a_learner_counts_as_unreachable() {
        for code in [Code::Unavailable, Code::FailedPrecondition] {
            let status = Status::new(code, EtcdError::NotSupportedForLearner.message());
            assert!(matches!(of(status), Error::Unreachable { .. }));
        }
    }

    #[test]
    fn the_stale_error_of_released_servers_is_recognized() {
        let status = Status::failed_precondition("quorate: the follower's request is out of date");
        assert!(matches!(of(status), Error::Stale));
    }
}
