//! Keeps the credentials of the replicator and the proxies valid while this cluster is the source.
//!
//! Changes to users are replicated to etcd, where they could lock those processes out and prevent a rollback. Each
//! process may log in as any user with the root role, so all such users are protected.

use quorate_kv::{AuthCommand, AuthSwitch, Caller, RoleName, UserName};
use tonic::Status;

use crate::keyspace::machine::Query;
use crate::node::{Node, answer};

impl Node {
    /// Refuses a command that could lock the migration out.
    pub(crate) async fn protect_migration_login(
        &self,
        caller: &Caller,
        command: &AuthCommand,
    ) -> Result<(), Status> {
        let migration = &self.shared().migration;
        if !migration.state().needs_host() {
            return Ok(());
        }
        // This member may not have applied the cutover yet.
        self.confirm_current().await?;
        if migration.state().as_source().is_none() || !self.affects_root_logins(command).await? {
            return Ok(());
        }
        // Other callers must not learn which users have the root role.
        self.check_root(caller).await?;
        Err(Status::failed_precondition(REFUSAL))
    }

    async fn affects_root_logins(&self, command: &AuthCommand) -> Result<bool, Status> {
        if self.shared().auth_status().switch == AuthSwitch::Off {
            return Ok(*command == AuthCommand::Enable);
        }
        Ok(match command {
            // Authentication could not be enabled again.
            AuthCommand::Disable => true,
            AuthCommand::UserChangePassword { user, .. } | AuthCommand::UserDelete { user } => {
                self.has_root_role(user).await?
            }
            AuthCommand::UserRevokeRole { role, .. } | AuthCommand::RoleDelete { role } => {
                *role == RoleName::root()
            }
            AuthCommand::Enable
            | AuthCommand::Login(_)
            | AuthCommand::UserAdd { .. }
            | AuthCommand::UserGrantRole { .. }
            | AuthCommand::RoleAdd { .. }
            | AuthCommand::RoleGrantPermission { .. }
            | AuthCommand::RoleRevokePermission { .. } => false,
        })
    }

    async fn has_root_role(&self, user: &UserName) -> Result<bool, Status> {
        let roles = answer!(self.read(Query::User(Caller::Member, user.clone())).await?, User);
        Ok(roles.is_ok_and(|roles| roles.contains(&RoleName::root())))
    }
}

const REFUSAL: &str = "quorate: cannot enable or disable authentication, or change a user with the root role, \
    during a live migration, because that could prevent a rollback; run `quorate migrate finish` or \
    `quorate migrate rollback` first";
