//! `etcdserverpb.Auth`: users, roles, permissions and logins.
//!
//! - Reads are linearizable, so a change is visible on every member as soon as it has been acknowledged.
//! - Passwords are hashed here. Only their hashes reach the log.

use std::sync::Arc;

use http::Extensions;
use quorate_etcd_api::EtcdError;
use quorate_etcd_api::etcdserverpb::auth_server::Auth as AuthRpc;
use quorate_etcd_api::etcdserverpb::*;
use quorate_kv::{
    AuthCommand, AuthRevision, AuthSwitch, Caller, Command, Credentials, KeyRange, Login, PasswordHash,
    RoleName, UserName,
};
use tonic::{Request, Response, Status};

use crate::auth::{ProvenPasswords, Token, Tokens, audit_login, bootstrap, own_time, session};
use crate::budget::account;
use crate::keyspace::machine::Query;
use crate::node::{Node, answer};
use crate::pages::verdict::{EXPLAIN_OUTAGE, unless_login_outage};
use crate::services::RpcResult;
use crate::services::certificate_records::Records;
use crate::translate;

/// The gRPC service.
pub(crate) struct Auth {
    pub(super) node: Arc<Node>,
}

impl Auth {
    async fn change<T>(&self, request: &Request<T>, command: AuthCommand) -> Result<ResponseHeader, Status> {
        let session = session(request);
        session.note(&command);
        bootstrap::protect(&self.node, &command).await?;
        let records = Records::for_request(&self.node, request);
        let propose = |caller| async {
            self.node.protect_migration_login(&caller, &command).await?;
            records.protect(&self.node, &caller, &command).await?;
            self.node.propose(caller, Command::Auth(command.clone())).await
        };
        let (header, _) = session.act(&self.node, propose).await?;
        Ok(header)
    }

    async fn users<T>(&self, request: &Request<T>) -> Result<Vec<UserName>, Status> {
        let read = |caller| async {
            let answer = self.node.read(Query::Users(caller)).await?;
            answer!(answer, Users).map_err(translate::refused)
        };
        session(request).act(&self.node, read).await
    }

    async fn roles_of<T>(&self, request: &Request<T>, user: UserName) -> Result<Vec<RoleName>, Status> {
        let read = |caller| async {
            let answer = self.node.read(Query::User(caller, user.clone())).await?;
            answer!(answer, User).map_err(translate::refused)
        };
        session(request).act(&self.node, read).await
    }

    /// Refuses callers without the role root, so that this error precedes that of an invalid name.
    async fn must_be_root<T>(&self, request: &Request<T>) -> Result<(), Status> {
        self.users(request).await.map(drop)
    }

    /// Refuses the request if the user does not exist, so that this error precedes that of an invalid role.
    async fn must_be_there<T>(&self, request: &Request<T>, user: UserName) -> Result<(), Status> {
        self.roles_of(request, user).await.map(drop)
    }

    /// Checks a password and issues a token. After many failed attempts the caller has to wait first.
    async fn authenticate_from(
        &self,
        extensions: &Extensions,
        request: AuthenticateRequest,
    ) -> Result<(ResponseHeader, Token), Status> {
        let attempts = &self.node.attempts;
        let proxies = &self.node.shared().migration.proxy_addresses;
        let client = proxies.client_of(account(extensions).address());
        let turn = attempts.turn(client, &request.name, &request.password).await?;
        let outcome = self.log_in(request, turn.proven()).await;
        match &outcome {
            Ok(_) => turn.succeeded(),
            Err(status) if translate::is_etcd_error(status, EtcdError::AuthFailed) => turn.failed().await,
            // Other errors say nothing about the password.
            Err(_) => {}
        }
        outcome
    }

    /// Checks a password and issues a token.
    async fn log_in(
        &self,
        request: AuthenticateRequest,
        proven: &ProvenPasswords,
    ) -> Result<(ResponseHeader, Token), Status> {
        let user = match UserName::parse(request.name) {
            Ok(user) => user,
            // No user can have an invalid name. But if authentication is off, that error takes precedence.
            Err(_) => return Err(self.refusal_of_nobody().await?.into()),
        };
        for _ in 0..MAX_ATTEMPTS {
            let (status, hash) = answer!(self.node.read(Query::Password(user.clone())).await?, Password);
            if status.switch == AuthSwitch::Off {
                return Err(EtcdError::AuthNotEnabled.into());
            }
            let passwords = &self.node.passwords;
            if !passwords.check_once(&request.password, hash, proven).await? {
                return Err(EtcdError::AuthFailed.into());
            }
            match self.issue(&user, status.revision).await {
                // Users were changed while the password was checked, perhaps this one: check it again.
                Err(status) if translate::is_etcd_error(&status, EtcdError::AuthOldRevision) => {}
                issued => return issued,
            }
        }
        Err(EtcdError::AuthOldRevision.into())
    }

    async fn refusal_of_nobody(&self) -> Result<EtcdError, Status> {
        self.node.confirm_current().await?;
        Ok(match self.node.shared().auth_status().switch {
            AuthSwitch::Off => EtcdError::AuthNotEnabled,
            AuthSwitch::On => EtcdError::AuthFailed,
        })
    }

    async fn issue(
        &self,
        user: &UserName,
        revision: AuthRevision,
    ) -> Result<(ResponseHeader, Token), Status> {
        let (user, issuer) = (user.clone(), quorate_kv::MemberId(self.node.identity().member_id));
        match &self.node.tokens {
            Tokens::Simple => {
                let token = Token::random(issuer)?;
                let login = Login {
                    user,
                    revision,
                    // Only the digest is replicated, so that the log does not reveal the token.
                    digest: token.digest(),
                    issued: own_time(),
                };
                let command = Command::Auth(AuthCommand::Login(login));
                let (header, _) = self.node.propose(Caller::Anonymous, command).await?;
                Ok((header, token))
            }
            Tokens::Jwt(jwt) => {
                let token = jwt.sign(&Credentials { user, revision }, issuer)?;
                Ok((self.node.header_now(), token))
            }
        }
    }
}

#[tonic::async_trait]
impl AuthRpc for Auth {
    async fn auth_enable(&self, request: Request<AuthEnableRequest>) -> RpcResult<AuthEnableResponse> {
        let header = Some(self.change(&request, AuthCommand::Enable).await?);
        Ok(Response::new(AuthEnableResponse { header }))
    }

    async fn auth_disable(&self, request: Request<AuthDisableRequest>) -> RpcResult<AuthDisableResponse> {
        let header = Some(self.change(&request, AuthCommand::Disable).await?);
        Ok(Response::new(AuthDisableResponse { header }))
    }

    async fn auth_status(&self, _: Request<AuthStatusRequest>) -> RpcResult<AuthStatusResponse> {
        self.node.confirm_current().await?;
        let status = self.node.shared().auth_status();
        Ok(Response::new(AuthStatusResponse {
            header: Some(self.node.header_now()),
            enabled: status.switch == AuthSwitch::On,
            auth_revision: status.revision.0,
        }))
    }

    async fn authenticate(&self, request: Request<AuthenticateRequest>) -> RpcResult<AuthenticateResponse> {
        let (metadata, extensions, request) = request.into_parts();
        let name = request.name.clone();
        let login = self.authenticate_from(&extensions, request);
        // etcd's clients recognize errors by their text, so they keep getting etcd's.
        let outcome = if metadata.contains_key(EXPLAIN_OUTAGE) {
            unless_login_outage(&self.node, login).await.flatten()
        } else {
            login.await
        };
        audit_login(&name, &extensions, outcome.as_ref().map(drop));
        let (header, token) = outcome?;
        Ok(Response::new(AuthenticateResponse {
            header: Some(header),
            token: token.expose(),
        }))
    }

    async fn user_add(&self, mut request: Request<AuthUserAddRequest>) -> RpcResult<AuthUserAddResponse> {
        // The message is taken out, because the rest of the request still identifies the caller below.
        let message = std::mem::take(request.get_mut());
        let user = UserName::parse(message.name).map_err(translate::refused)?;
        let password = match message.options {
            Some(options) if options.no_password => None,
            Some(_) | None => self.node.passwords.hash(message.password).await?,
        };
        let command = AuthCommand::UserAdd { user, password };
        let header = Some(self.change(&request, command).await?);
        Ok(Response::new(AuthUserAddResponse { header }))
    }

    async fn user_get(&self, request: Request<AuthUserGetRequest>) -> RpcResult<AuthUserGetResponse> {
        let Ok(user) = UserName::parse(request.get_ref().name.clone()) else {
            self.must_be_root(&request).await?;
            return Err(EtcdError::UserNotFound.into());
        };
        let roles = self.roles_of(&request, user).await?;
        Ok(Response::new(AuthUserGetResponse {
            header: Some(self.node.header_now()),
            roles: Records::for_request(&self.node, &request).visible(&roles),
        }))
    }

    async fn user_list(&self, request: Request<AuthUserListRequest>) -> RpcResult<AuthUserListResponse> {
        let users = self.users(&request).await?;
        Ok(Response::new(AuthUserListResponse {
            header: Some(self.node.header_now()),
            users: users.iter().map(ToString::to_string).collect(),
        }))
    }

    async fn user_delete(
        &self,
        request: Request<AuthUserDeleteRequest>,
    ) -> RpcResult<AuthUserDeleteResponse> {
        let user = existing_user(request.get_ref().name.clone())?;
        let header = Some(self.change(&request, AuthCommand::UserDelete { user }).await?);
        Ok(Response::new(AuthUserDeleteResponse { header }))
    }

    async fn user_change_password(
        &self,
        mut request: Request<AuthUserChangePasswordRequest>,
    ) -> RpcResult<AuthUserChangePasswordResponse> {
        let AuthUserChangePasswordRequest { name, password, .. } = std::mem::take(request.get_mut());
        let user = existing_user(name)?;
        // An empty password removes the password of the user: no password matches an empty hash.
        let password = self.node.passwords.hash(password).await?;
        let password = password.unwrap_or_else(|| PasswordHash::new(""));
        let command = AuthCommand::UserChangePassword { user, password };
        let header = Some(self.change(&request, command).await?);
        Ok(Response::new(AuthUserChangePasswordResponse { header }))
    }

    async fn user_grant_role(
        &self,
        request: Request<AuthUserGrantRoleRequest>,
    ) -> RpcResult<AuthUserGrantRoleResponse> {
        let AuthUserGrantRoleRequest { user, role } = request.get_ref().clone();
        let user = existing_user(user)?;
        let Ok(role) = RoleName::parse(role) else {
            self.must_be_there(&request, user).await?;
            return Err(EtcdError::RoleNotFound.into());
        };
        let command = AuthCommand::UserGrantRole { user, role };
        let header = Some(self.change(&request, command).await?);
        Ok(Response::new(AuthUserGrantRoleResponse { header }))
    }

    async fn user_revoke_role(
        &self,
        request: Request<AuthUserRevokeRoleRequest>,
    ) -> RpcResult<AuthUserRevokeRoleResponse> {
        let AuthUserRevokeRoleRequest { name, role } = request.get_ref().clone();
        let user = existing_user(name)?;
        let Ok(role) = RoleName::parse(role) else {
            self.must_be_there(&request, user).await?;
            return Err(EtcdError::RoleNotGranted.into());
        };
        let command = AuthCommand::UserRevokeRole { user, role };
        let header = Some(self.change(&request, command).await?);
        Ok(Response::new(AuthUserRevokeRoleResponse { header }))
    }

    async fn role_add(&self, request: Request<AuthRoleAddRequest>) -> RpcResult<AuthRoleAddResponse> {
        let role = RoleName::parse(request.get_ref().name.clone()).map_err(translate::refused)?;
        let header = Some(self.change(&request, AuthCommand::RoleAdd { role }).await?);
        Ok(Response::new(AuthRoleAddResponse { header }))
    }

    async fn role_get(&self, request: Request<AuthRoleGetRequest>) -> RpcResult<AuthRoleGetResponse> {
        let Ok(role) = RoleName::parse(request.get_ref().role.clone()) else {
            self.must_be_root(&request).await?;
            return Err(EtcdError::RoleNotFound.into());
        };
        let read = |caller| async {
            let answer = self.node.read(Query::Role(caller, role.clone())).await?;
            answer!(answer, Role).map_err(translate::refused)
        };
        let permissions = session(&request).act(&self.node, read).await?;
        Ok(Response::new(AuthRoleGetResponse {
            header: Some(self.node.header_now()),
            perm: permissions.iter().map(translate::permission_response).collect(),
        }))
    }

    async fn role_list(&self, request: Request<AuthRoleListRequest>) -> RpcResult<AuthRoleListResponse> {
        let read = |caller| async {
            let answer = self.node.read(Query::Roles(caller)).await?;
            answer!(answer, Roles).map_err(translate::refused)
        };
        let roles = session(&request).act(&self.node, read).await?;
        Ok(Response::new(AuthRoleListResponse {
            header: Some(self.node.header_now()),
            roles: Records::for_request(&self.node, &request).visible(&roles),
        }))
    }

    async fn role_delete(
        &self,
        request: Request<AuthRoleDeleteRequest>,
    ) -> RpcResult<AuthRoleDeleteResponse> {
        let role = existing_role(request.get_ref().role.clone())?;
        let header = Some(self.change(&request, AuthCommand::RoleDelete { role }).await?);
        Ok(Response::new(AuthRoleDeleteResponse { header }))
    }

    async fn role_grant_permission(
        &self,
        request: Request<AuthRoleGrantPermissionRequest>,
    ) -> RpcResult<AuthRoleGrantPermissionResponse> {
        let AuthRoleGrantPermissionRequest { name, perm } = request.get_ref().clone();
        let permission = translate::permission(perm.ok_or(EtcdError::PermissionNotGiven)?)?;
        let role = existing_role(name)?;
        let command = AuthCommand::RoleGrantPermission { role, permission };
        let header = Some(self.change(&request, command).await?);
        Ok(Response::new(AuthRoleGrantPermissionResponse { header }))
    }

    async fn role_revoke_permission(
        &self,
        request: Request<AuthRoleRevokePermissionRequest>,
    ) -> RpcResult<AuthRoleRevokePermissionResponse> {
        let AuthRoleRevokePermissionRequest { role, key, range_end } = request.get_ref().clone();
        let role = existing_role(role)?;
        // No right to invalid keys can ever have been granted.
        let keys = KeyRange::parse(key, range_end).map_err(|_| EtcdError::PermissionNotGranted)?;
        let command = AuthCommand::RoleRevokePermission { role, keys };
        let header = Some(self.change(&request, command).await?);
        Ok(Response::new(AuthRoleRevokePermissionResponse { header }))
    }
}

/// Parses the name of an existing user. An invalid name cannot exist.
fn existing_user(name: String) -> Result<UserName, Status> {
    UserName::parse(name).map_err(|_| EtcdError::UserNotFound.into())
}

/// Parses the name of an existing role. An invalid name cannot exist.
fn existing_role(name: String) -> Result<RoleName, Status> {
    RoleName::parse(name).map_err(|_| EtcdError::RoleNotFound.into())
}

/// The number of attempts to log in while users are being changed.
const MAX_ATTEMPTS: usize = 8;
