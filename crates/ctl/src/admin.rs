//! The client of `quorate credentials` and `quorate secret`. The items of this module may change in any release.
//!
//! It uses only client ports. Each change succeeds if it has already been made, so it is safe to retry at another
//! endpoint. All methods fail if the request is refused, or if no endpoint responds in time.

use crate::connection::{Client, Idempotency, Service, auth};
use crate::credentials::{Credentials, Source};
use crate::diagnosis::{self, Answer};
use crate::failure::{DEADLINE, Failure};
use crate::{ClusterFlags, args};
use anyhow::{anyhow, bail};
use quorate_etcd_api::authpb::{Permission, UserAddOptions, permission};
use quorate_etcd_api::{EtcdError, etcdserverpb as pb};
use std::path::Path;
use std::time::Duration;
use tonic::{Response, Status};

/// A client that administers users and roles.
pub struct Admin {
    client: Client,
    flags: ClusterFlags,
}

impl Admin {
    /// Creates a client with credentials from the file `origin`. It connects when it is first used.
    pub fn new(origin: &Path, credentials: Credentials) -> anyhow::Result<Self> {
        let flags = ClusterFlags::with_credentials(Source::loaded(origin, credentials));
        let client = Client::with_certificate(flags.endpoints(), flags.tls.settings()?).map_err(explain)?;
        Ok(Self { client, flags })
    }

    /// Fetches the members' views. A cluster that is down has none, but one that rejects this client is an error.
    pub async fn views(&self) -> anyhow::Result<Vec<Answer>> {
        let answers = diagnosis::ask(&self.flags, VIEW_TIMEOUT).await?;
        if answers.iter().all(|answer| answer.views.is_empty())
            && let Some(reason) = self.client.explanation().await
        {
            bail!(reason);
        }
        Ok(answers)
    }

    /// Lists all users.
    pub async fn users(&self) -> anyhow::Result<Vec<String>> {
        let list = async |service| auth(service).user_list(pb::AuthUserListRequest {}).await;
        Ok(self.ask(list).await?.users)
    }

    /// Lists all roles.
    pub async fn roles(&self) -> anyhow::Result<Vec<String>> {
        let list = async |service| auth(service).role_list(pb::AuthRoleListRequest {}).await;
        Ok(self.ask(list).await?.roles)
    }

    /// Lists the roles of a user, or returns `None` if the user does not exist.
    pub async fn roles_of(&self, user: &str) -> anyhow::Result<Option<Vec<String>>> {
        let request = pb::AuthUserGetRequest {
            name: user.to_owned(),
        };
        let get = async |service| auth(service).user_get(request.clone()).await;
        let found = self.ask_ignoring(EtcdError::UserNotFound, get).await?;
        Ok(found.map(|user| user.roles))
    }

    /// Returns the permissions of a role. A role that does not exist has none.
    pub async fn permissions_of(&self, role: &str) -> anyhow::Result<Vec<Permission>> {
        let request = pb::AuthRoleGetRequest {
            role: role.to_owned(),
        };
        let get = async |service| auth(service).role_get(request.clone()).await;
        let found = self.ask_ignoring(EtcdError::RoleNotFound, get).await?;
        Ok(found.map(|role| role.perm).unwrap_or_default())
    }

    /// Creates a user without a password. An existing user is left unchanged.
    pub async fn add_user(&self, user: &str) -> anyhow::Result<()> {
        let request = pb::AuthUserAddRequest {
            name: user.to_owned(),
            options: Some(UserAddOptions { no_password: true }),
            ..Default::default()
        };
        let add = async |service| auth(service).user_add(request.clone()).await;
        self.ask_ignoring(EtcdError::UserAlreadyExist, add)
            .await
            .map(drop)
    }

    /// Creates a role. An existing role is left unchanged.
    pub async fn add_role(&self, role: &str) -> anyhow::Result<()> {
        let request = pb::AuthRoleAddRequest {
            name: role.to_owned(),
        };
        let add = async |service| auth(service).role_add(request.clone()).await;
        self.ask_ignoring(EtcdError::RoleAlreadyExist, add)
            .await
            .map(drop)
    }

    /// Deletes a role, which also removes it from all users.
    pub async fn delete_role(&self, role: &str) -> anyhow::Result<()> {
        let request = pb::AuthRoleDeleteRequest {
            role: role.to_owned(),
        };
        let delete = async |service| auth(service).role_delete(request.clone()).await;
        self.ask_ignoring(EtcdError::RoleNotFound, delete).await.map(drop)
    }

    /// Grants a role to a user.
    pub async fn grant_role(&self, user: &str, role: &str) -> anyhow::Result<()> {
        let request = pb::AuthUserGrantRoleRequest {
            user: user.to_owned(),
            role: role.to_owned(),
        };
        let grant = async |service| auth(service).user_grant_role(request.clone()).await;
        self.ask(grant).await.map(drop)
    }

    /// Takes a role from a user. The role itself is kept.
    pub async fn revoke_role(&self, user: &str, role: &str) -> anyhow::Result<()> {
        let request = pb::AuthUserRevokeRoleRequest {
            name: user.to_owned(),
            role: role.to_owned(),
        };
        let revoke = async |service| auth(service).user_revoke_role(request.clone()).await;
        self.ask_ignoring(EtcdError::RoleNotGranted, revoke)
            .await
            .map(drop)
    }

    /// Grants a role access to the keys that start with `prefix`.
    pub async fn grant_prefix(
        &self,
        role: &str,
        access: permission::Type,
        prefix: &str,
    ) -> anyhow::Result<()> {
        let request = pb::AuthRoleGrantPermissionRequest {
            name: role.to_owned(),
            perm: Some(Permission {
                perm_type: access.into(),
                key: prefix.to_owned().into(),
                range_end: args::prefix_end(prefix.as_bytes()),
            }),
        };
        let grant = async |service| auth(service).role_grant_permission(request.clone()).await;
        self.ask(grant).await.map(drop)
    }

    async fn ask<T>(
        &self,
        request: impl AsyncFn(Service) -> Result<Response<T>, Status>,
    ) -> anyhow::Result<T> {
        self.client
            .ask(Idempotency::Idempotent, request)
            .await
            .map_err(explain)
    }

    async fn ask_ignoring<T>(
        &self,
        ignored: EtcdError,
        request: impl AsyncFn(Service) -> Result<Response<T>, Status>,
    ) -> anyhow::Result<Option<T>> {
        match self.client.ask(Idempotency::Idempotent, request).await {
            Ok(response) => Ok(Some(response)),
            Err(failure) if failure.message() == ignored.message() => Ok(None),
            Err(failure) => Err(explain(failure)),
        }
    }
}

fn explain(failure: Failure) -> anyhow::Error {
    if failure.message() == DEADLINE {
        anyhow!("the request timed out; check the cluster with `quorate status`, and run this command again")
    } else if failure.message() == EtcdError::PermissionDenied.message() {
        anyhow!("{failure}; use the administrator's credentials or --cluster-file")
    } else {
        anyhow!("{failure}")
    }
}

const VIEW_TIMEOUT: Duration = Duration::from_secs(5);
