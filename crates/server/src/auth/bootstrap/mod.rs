//! Sets up authentication for a cluster with a secret: the user `root`, its first certificate, and `auth enable`.
//!
//! - Every member that stores data runs the bootstrap. During the move from plaintext, the leader may not require
//!   authentication yet, so a member that left this to the leader would never become ready.
//! - Each step is planned from a linearizable read, so the bootstrap can be interrupted and can run concurrently.
//! - The administrator certificate is registered only once. A marker role records that, is written before any
//!   revocation, and cannot be deleted.
//! - Safety does not depend on progress here: the allowlist is empty until authentication is enabled.

mod plan;

use std::sync::Arc;
use std::time::{Duration, Instant};

use quorate::timeouts::LOG_PERIOD;
use quorate_kv::{AuthCommand, Caller, Command, Credentials, RoleName, UserName};
use quorate_tls::CertificateRecord;
use tonic::Status;

use crate::keyspace::allowlist::Authentication;
use crate::keyspace::machine::Query;
use crate::node::{Node, answer};
use plan::{Goal, Observed};

/// Runs the bootstrap before the member becomes ready.
///
/// The wait is bounded. If an alarm blocks the bootstrap, the operator needs a ready member to clear the alarm.
pub(crate) async fn before_ready(node: &Node) {
    let _ = tokio::time::timeout(READY_TIMEOUT, complete_with_retries(node)).await;
}

/// Finishes a blocked bootstrap, and repeats it if a member without the secret disables authentication.
pub(crate) async fn maintain(node: Arc<Node>) {
    let Some(authentication) = node.shared().authentication else {
        return;
    };
    let mut auth = node.shared().watch_auth();
    while node.until_ready().await.is_ok() && !node.is_witness() {
        complete_with_retries(&node).await;
        // This cannot fail, because the node owns the sender.
        let _ = auth
            .wait_for(|status| authentication.is_missing(status.switch))
            .await;
    }
}

/// Fails if this member requires authentication and it is still off in the local state.
pub(crate) fn check_enabled(node: &Node) -> Result<(), Status> {
    let shared = node.shared();
    let switch = shared.auth_status().switch;
    if shared
        .authentication
        .is_some_and(|authentication| authentication.is_missing(switch))
    {
        return Err(Status::unavailable(NOT_ENABLED));
    }
    Ok(())
}

/// Refuses a client's command that would undo the bootstrap, and orders revocations after it.
pub(crate) async fn protect(node: &Node, command: &AuthCommand) -> Result<(), Status> {
    let Some(authentication) = node.shared().authentication else {
        return Ok(());
    };
    // A member that allows plaintext lets root undo a premature end of the move to TLS. Any member that requires
    // authentication enables it again, and serves no client until then.
    if *command == AuthCommand::Disable && authentication == Authentication::Required {
        return Err(Status::failed_precondition(CANNOT_DISABLE));
    }
    if matches!(command, AuthCommand::RoleDelete { role } if is_marker(role)) {
        return Err(Status::failed_precondition(CANNOT_DELETE_MARKER));
    }
    let may_revoke = matches!(
        command,
        AuthCommand::RoleDelete { .. } | AuthCommand::UserRevokeRole { .. } | AuthCommand::UserDelete { .. }
    );
    if may_revoke {
        complete(node).await?;
    }
    Ok(())
}

/// True for the role that records that an initial administrator certificate was registered.
pub(crate) fn is_marker(role: &RoleName) -> bool {
    role.as_str().starts_with(CertificateRecord::MARKER_PREFIX)
}

async fn complete_with_retries(node: &Node) {
    let mut next_warning = Instant::now() + FIRST_WARNING;
    while let Err(status) = complete(node).await {
        // A missing leader is reported elsewhere.
        if node.has_leader() && Instant::now() >= next_warning {
            tracing::warn!(
                error = status.message(),
                "failed to set up authentication; retrying"
            );
            next_warning = Instant::now() + LOG_PERIOD;
        }
        tokio::time::sleep(RETRY_INTERVAL).await;
    }
}

async fn complete(node: &Node) -> Result<(), Status> {
    let Some(authentication) = node.shared().authentication else {
        return Ok(());
    };
    let goal = Goal {
        authentication,
        admin: node.admin_certificate.as_ref(),
    };
    loop {
        let observed = observe(node).await?;
        let Some(command) = goal.next_step(&observed) else {
            return Ok(());
        };
        // While authentication is on, these credentials make the step conditional: the keyspace refuses them at any
        // other auth revision. So a delayed step cannot undo a revocation.
        let caller = Caller::User(Credentials {
            user: UserName::root(),
            revision: observed.status.revision,
        });
        let is_enabling = command == AuthCommand::Enable;
        match node.propose(caller, Command::Auth(command)).await {
            Ok(_) if is_enabling => tracing::info!("enabled authentication"),
            Err(status) if node.shared().auth_status() == observed.status => return Err(status),
            // After a failure, the changed status shows that another member was faster.
            Ok(_) | Err(_) => {}
        }
    }
}

/// Reads the roles last. If they lack the marker, no revocation can have preceded the other two reads.
async fn observe(node: &Node) -> Result<Observed, Status> {
    node.confirm_current().await?;
    let status = node.shared().auth_status();
    let root = node
        .read_local(Query::User(Caller::Member, UserName::root()))
        .await?;
    let root_roles = answer!(root, User).ok();
    let roles = node.read_local(Query::Roles(Caller::Member)).await?;
    Ok(Observed {
        status,
        root_roles,
        roles: answer!(roles, Roles).map_err(crate::translate::refused)?,
    })
}

const READY_TIMEOUT: Duration = Duration::from_secs(20);
const FIRST_WARNING: Duration = Duration::from_secs(5);
const RETRY_INTERVAL: Duration = Duration::from_millis(200);

const NOT_ENABLED: &str =
    "quorate: this member is still setting up authentication; try again, or check the member's log";
const CANNOT_DISABLE: &str = "quorate: cannot disable authentication in a cluster that uses a cluster file; to give \
    a client access, run `quorate credentials issue`";
const CANNOT_DELETE_MARKER: &str = "quorate: cannot delete this role, which prevents the initial administrator \
    certificate from being registered again; to revoke that certificate, run `quorate credentials revoke`";
