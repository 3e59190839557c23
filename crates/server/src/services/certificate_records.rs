//! Keeps the records of client certificates out of ordinary user and role administration.
//!
//! The records are stored as roles. A tool that removes unknown roles, or recreates a user, would therefore revoke
//! certificates without saying so. This module prevents such accidents. It is not access control: root can always
//! revoke a certificate, and a client chooses its own user agent.

use quorate_kv::{AuthCommand, AuthSwitch, Caller, RoleName, UserName};
use quorate_tls::CertificateRecord;
use tonic::{Request, Status};

use crate::auth::{bootstrap, own_time};
use crate::connection::security::ClientName;
use crate::keyspace::machine::Query;
use crate::node::{Node, answer};

/// How the Auth API presents the records to one client.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Records {
    /// They are neither listed nor changed.
    Hidden,
    /// They are listed but not changed. Release 0.2.2 cannot be told from other clients of its gRPC library. If it saw
    /// no records, its `revoke` would report success and leave the certificates valid.
    ReadOnly,
    /// They are ordinary roles, because the client manages certificates or the member has no cluster secret.
    Exposed,
}

impl Records {
    pub(super) fn for_request<T>(node: &Node, request: &Request<T>) -> Self {
        let agent = request.metadata().get("user-agent");
        let agent = agent.and_then(|value| value.to_str().ok()).unwrap_or_default();
        if agent.starts_with(ADMIN_AGENT) || node.shared().authentication.is_none() {
            return Self::Exposed;
        }
        if !agent.starts_with(AGENT_OF_0_2_2) {
            return Self::Hidden;
        }
        if request.extensions().get().is_some_and(ClientName::is_operator) {
            Self::Exposed
        } else {
            Self::ReadOnly
        }
    }

    /// Returns the names of the roles that the client sees.
    pub(super) fn visible(self, roles: &[RoleName]) -> Vec<String> {
        let visible = roles
            .iter()
            .filter(|role| self != Self::Hidden || !is_record(role));
        visible.map(ToString::to_string).collect()
    }

    /// Refuses a command that would change which certificates are valid.
    ///
    /// The command must be proposed as the same `caller`. Its auth revision makes the proposal fail if a certificate
    /// is issued after this check.
    pub(super) async fn protect(
        self,
        node: &Node,
        caller: &Caller,
        command: &AuthCommand,
    ) -> Result<(), Status> {
        if self == Self::Exposed {
            return Ok(());
        }
        match command {
            AuthCommand::RoleAdd { role }
            | AuthCommand::RoleDelete { role }
            | AuthCommand::RoleGrantPermission { role, .. }
            | AuthCommand::UserGrantRole { role, .. }
            | AuthCommand::UserRevokeRole { role, .. } => protect_role(role),
            AuthCommand::UserDelete { user } => protect_user(node, caller, user).await,
            AuthCommand::Enable
            | AuthCommand::Disable
            | AuthCommand::Login(_)
            | AuthCommand::UserAdd { .. }
            | AuthCommand::UserChangePassword { .. }
            | AuthCommand::RoleRevokePermission { .. } => Ok(()),
        }
    }
}

fn protect_role(role: &RoleName) -> Result<(), Status> {
    if !is_record(role) {
        return Ok(());
    }
    Err(Status::failed_precondition(format!(
        "quorate: the role name {:?} is reserved for the record of a client certificate; use `quorate \
         credentials issue` or `quorate credentials revoke` instead (release 0.2.2 also needs --cluster-file)",
        role.as_str()
    )))
}

async fn protect_user(node: &Node, caller: &Caller, user: &UserName) -> Result<(), Status> {
    // The keyspace refuses this anyway, so the advice to revoke root's certificates would only do harm.
    if *user == UserName::root() && node.shared().auth_status().switch == AuthSwitch::On {
        return Ok(());
    }
    let roles = answer!(node.read(Query::User(caller.clone(), user.clone())).await?, User);
    let roles = roles.map_err(crate::translate::refused)?;
    let now = own_time().0.cast_signed();
    if roles
        .iter()
        .filter_map(certificate)
        .all(|record| record.expires < now)
    {
        return Ok(());
    }
    Err(Status::failed_precondition(format!(
        "quorate: cannot delete user {:?}, because that would permanently revoke its client certificates; \
         revoke them first with `quorate credentials revoke`",
        user.as_str()
    )))
}

fn is_record(role: &RoleName) -> bool {
    certificate(role).is_some() || bootstrap::is_marker(role)
}

fn certificate(role: &RoleName) -> Option<CertificateRecord> {
    role.as_str().parse().ok()
}

/// The user agent of `quorate credentials`, `quorate secret` and the replicator.
const ADMIN_AGENT: &str = "quorate-admin ";
const AGENT_OF_0_2_2: &str = "tonic/0.14.";
