//! Translation of errors into etcd's status codes and texts.

use quorate::error::TransferError;
use quorate::raft::Rejection;
use quorate::{ProposeError, ReadError, ReconfigureError};
use quorate_etcd_api::EtcdError;
use quorate_kv::Error;
use tonic::Status;

use crate::routing::rpc::code_label;

/// True if `status` represents `error`. Many of etcd's errors share a gRPC code, so its protocol identifies each one
/// by its exact message.
pub(crate) fn is_etcd_error(status: &Status, error: EtcdError) -> bool {
    status.message() == error.message()
}

/// The status for a request that the keyspace refused.
pub(crate) fn refused(error: Error) -> Status {
    match error {
        Error::EmptyKey => EtcdError::EmptyKey.into(),
        Error::KeyNotFound => EtcdError::KeyNotFound.into(),
        Error::ValueProvided => EtcdError::ValueProvided.into(),
        Error::LeaseProvided => EtcdError::LeaseProvided.into(),
        Error::TooManyOps => EtcdError::TooManyOps.into(),
        Error::DuplicateKey => EtcdError::DuplicateKey.into(),
        Error::InvalidSortOption => EtcdError::InvalidSortOption.into(),
        Error::Compacted { .. } => EtcdError::Compacted.into(),
        Error::FutureRevision { .. } => EtcdError::FutureRev.into(),
        Error::NoSpace => EtcdError::NoSpace.into(),
        Error::Corrupt => EtcdError::Corrupt.into(),
        // `LeaseRenewed` only reaches the task that revokes expired leases, which does not distinguish
        // errors.
        Error::LeaseNotFound(_) | Error::LeaseRenewed(_) => EtcdError::LeaseNotFound.into(),
        Error::LeaseExists(_) => EtcdError::LeaseExist.into(),
        Error::LeaseTtlTooLarge => EtcdError::LeaseTtlTooLarge.into(),
        Error::RootUserNotExist => EtcdError::RootUserNotExist.into(),
        Error::RootRoleNotExist => EtcdError::RootRoleNotExist.into(),
        Error::UserAlreadyExist => EtcdError::UserAlreadyExist.into(),
        Error::UserEmpty => EtcdError::UserEmpty.into(),
        Error::UserNotFound => EtcdError::UserNotFound.into(),
        Error::RoleAlreadyExist => EtcdError::RoleAlreadyExist.into(),
        Error::RoleNotFound => EtcdError::RoleNotFound.into(),
        Error::RoleEmpty => EtcdError::RoleEmpty.into(),
        Error::AuthFailed => EtcdError::AuthFailed.into(),
        Error::PermissionDenied => EtcdError::PermissionDenied.into(),
        Error::RoleNotGranted => EtcdError::RoleNotGranted.into(),
        Error::PermissionNotGranted => EtcdError::PermissionNotGranted.into(),
        Error::AuthNotEnabled => EtcdError::AuthNotEnabled.into(),
        Error::InvalidAuthMgmt => EtcdError::InvalidAuthMgmt.into(),
        Error::AuthOldRevision => EtcdError::AuthOldRevision.into(),
        // Clients repeat a read with this code, and at another member if they know one.
        Error::Unreadable(_) => Status::unavailable(format!(
            "quorate: {error}; retry on another member, or check this member's log for the affected key \
             and repair instructions"
        )),
        Error::Incomplete => Status::unavailable(format!("quorate: {error}")),
        Error::Closed | Error::StaleFollower | Error::InvalidLoad(_) | Error::InvalidPairing(_) => {
            Status::failed_precondition(format!("quorate: {error}"))
        }
        // Not a code on which clients repeat a write.
        Error::ResponseLost(_) => Status::data_loss(format!("quorate: {error}")),
        other @ (Error::StorageFailed(_) | _) => Status::unknown(format!("etcdserver: {other}")),
    }
}

/// A status in the format of Go's gRPC clients. etcd uses it as the reason why a watcher was refused.
pub(crate) fn go_error(status: &Status) -> String {
    format!(
        "rpc error: code = {} desc = {}",
        code_label(status.code()),
        status.message()
    )
}

/// The status for a proposal that failed.
pub(crate) fn propose_failed(error: &ProposeError) -> Status {
    match error {
        ProposeError::Rejected(rejection) => rejected(*rejection),
        ProposeError::Unknown => EtcdError::TimeoutDueToLeaderFail.into(),
        ProposeError::Stopped(_) => EtcdError::Stopped.into(),
        other @ (ProposeError::Encode(_) | _) => Status::unknown(format!("etcdserver: {other}")),
    }
}

/// The status for a linearizable read that failed.
pub(crate) fn read_failed(error: &ReadError) -> Status {
    match error {
        ReadError::Rejected(rejection) => rejected(*rejection),
        ReadError::Stopped(_) => EtcdError::Stopped.into(),
        ReadError::TimedOut => EtcdError::Timeout.into(),
        other @ (ReadError::Panicked | ReadError::Interrupted | _) => {
            Status::unknown(format!("etcdserver: {other}"))
        }
    }
}

/// The status for a transfer of leadership that failed.
pub(crate) fn transfer_failed(error: &TransferError) -> Status {
    match error {
        TransferError::Rejected(Rejection::BadTransferee) => EtcdError::BadLeaderTransferee.into(),
        TransferError::Rejected(_) => EtcdError::NotLeader.into(),
        TransferError::Stopped(_) => EtcdError::Stopped.into(),
        // etcd's table of errors has no entry for this case, only the text.
        TransferError::Unknown | _ => {
            Status::unknown("etcdserver: request timed out, leader transfer took too long")
        }
    }
}

/// The status for a membership change that failed.
pub(crate) fn reconfigure_failed(error: &ReconfigureError) -> Status {
    match error {
        ReconfigureError::NotAMember(_) => EtcdError::MemberNotFound.into(),
        // The change would leave no member that can vote.
        ReconfigureError::Impossible(_) => EtcdError::MemberNotEnoughStarted.into(),
        ReconfigureError::Rejected(
            rejection @ (Rejection::ChangeInProgress
            | Rejection::PreconditionFailed
            | Rejection::Superseded
            | Rejection::KindChange(_)
            | Rejection::Witness),
        ) => Status::failed_precondition(format!("quorate: {rejection}")),
        ReconfigureError::Managed(conflict) => Status::failed_precondition(format!("quorate: {conflict}")),
        ReconfigureError::Rejected(rejection) => rejected(*rejection),
        ReconfigureError::Stopped(_) => EtcdError::Stopped.into(),
        ReconfigureError::Unknown | _ => EtcdError::Timeout.into(),
    }
}

/// The status for a request that was retried until its deadline. `rejection` is the reason for its last
/// failure.
fn rejected(rejection: Rejection) -> Status {
    match rejection {
        Rejection::Overloaded => EtcdError::RequestTooManyRequests.into(),
        Rejection::TooLarge => EtcdError::RequestTooLarge.into(),
        Rejection::NoLeader
        | Rejection::NotLeader { .. }
        | Rejection::Transferring
        | Rejection::BadTransferee
        | Rejection::ChangeInProgress
        | Rejection::PreconditionFailed
        | Rejection::Superseded
        | Rejection::KindChange(_)
        | Rejection::Witness
        | Rejection::Removed => EtcdError::Timeout.into(),
    }
}
