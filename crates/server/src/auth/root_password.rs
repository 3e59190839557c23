//! Resets a lost root password.
//!
//! - The request needs write access to a member's data directory, which already gives access to all keys. It cannot be
//!   made through the client port.
//! - The sender hashes the password, because the request passes through a file in that directory.
//! - The result is an ordinary password change in the Raft log. It needs a quorum, and invalidates root's tokens.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::Extensions;
use quorate::recovery::{LocalMember, RecoveryError};
use quorate_auth::{AuthConfig, Passwords};
use quorate_etcd_api::EtcdError;
use quorate_kv::{AuthCommand, Caller, Command, PasswordHash, UserName};
use tonic::{Code, Status};

use super::{Ended, Record, Who};
use crate::node::Node;
use crate::routing::rpc::RequiredRight;
use crate::translate::is_etcd_error;

/// The reason why [`reset_root_password`] has failed.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum PasswordResetError {
    /// The new password is empty, too short or too long.
    #[error("{0}")]
    InvalidPassword(String),
    /// The member has received the request, and reports this problem.
    #[error("{0}")]
    Failed(String),
    /// The request could not be delivered, or was not answered.
    #[error("{0}; a reset needs a running member and write access to its data directory")]
    Request(RecoveryError),
}

/// Sets the password of the user `root` through the running member on this machine, whose settings are `config`.
///
/// # Errors
/// See [`PasswordResetError`].
pub async fn reset_root_password(
    member: &LocalMember,
    config: &AuthConfig,
    password: String,
) -> Result<(), PasswordResetError> {
    let invalid = |problem: &str| {
        PasswordResetError::InvalidPassword(problem.trim_start_matches("quorate: ").to_owned())
    };
    let hash = Passwords::new(config.bcrypt_cost, config.min_password_bytes)
        .hash(password)
        .await
        .map_err(|status| invalid(status.message()))?
        .ok_or_else(|| invalid("password must not be empty"))?;

    let problem = member
        .command(TOPIC, hash.expose().to_owned().into())
        .await
        .map_err(PasswordResetError::Request)?;
    if problem.is_empty() {
        return Ok(());
    }
    Err(PasswordResetError::Failed(
        String::from_utf8_lossy(&problem).into_owned(),
    ))
}

/// Handles the requests of [`reset_root_password`]. The response is empty, or describes why the change has failed.
pub(crate) fn serve_password_resets(node: &Arc<Node>) {
    // The node owns the handler, which therefore must not own the node.
    let weak = Arc::downgrade(node);
    node.replica().on_command(TOPIC, move |hash| {
        let node = weak.upgrade();
        async move {
            let node = node.ok_or_else(|| "the member is stopping".to_owned())?;
            let who = Who::of(Some(&Caller::Member), &Extensions::new());
            let record = Record::new(TOPIC.to_owned(), who, RequiredRight::Root);
            let failure = change_password(&node, &hash, &record).await.err();
            record.end(Ended::Served(failure.as_ref().map_or(Code::Ok, Status::code)));
            Ok(failure.map_or_else(Bytes::new, |status| status.message().to_owned().into()))
        }
    });
}

async fn change_password(node: &Node, hash: &[u8], record: &Record) -> Result<(), Status> {
    let hash = str::from_utf8(hash)
        .ok()
        .filter(|hash| hash.starts_with(BCRYPT_PREFIX));
    let hash = hash.ok_or_else(|| Status::invalid_argument("the request contains no bcrypt hash"))?;
    let command = AuthCommand::UserChangePassword {
        user: UserName::root(),
        password: PasswordHash::new(hash),
    };
    record.note(&command);

    if node.is_witness() {
        return Err(Status::failed_precondition(WITNESS));
    }
    // A change that is proposed without a quorum could still take effect when the quorum returns.
    if !matches!(
        tokio::time::timeout(STEP_TIMEOUT, node.confirm_current()).await,
        Ok(Ok(()))
    ) {
        return Err(Status::unavailable(NO_QUORUM));
    }
    let change = async {
        node.protect_migration_login(&Caller::Member, &command).await?;
        node.propose(Caller::Member, Command::Auth(command)).await
    };
    match tokio::time::timeout(STEP_TIMEOUT, change).await {
        Ok(Ok(_)) => Ok(()),
        Ok(Err(status)) if is_etcd_error(&status, EtcdError::UserNotFound) => {
            Err(Status::failed_precondition(NO_ROOT))
        }
        Ok(Err(status)) => Err(status),
        Err(_elapsed) => Err(Status::deadline_exceeded(OUTCOME_UNKNOWN)),
    }
}

const TOPIC: &str = "reset-root-password";
const BCRYPT_PREFIX: &str = "$2";
/// Two steps must end before the sender stops waiting, so that it receives the reason.
const STEP_TIMEOUT: Duration = Duration::from_secs(3);

const WITNESS: &str = "this member is a witness and stores no users; run the command on another member";
const NO_QUORUM: &str = "this member cannot reach a quorum, so the password is unchanged; run `quorate status` \
    for the next step";
const NO_ROOT: &str = "the cluster has no user \"root\", so authentication is disabled; create the user with \
    `quorate ctl user add root`";
const OUTCOME_UNKNOWN: &str = "the change timed out and may still take effect; run the command again";
