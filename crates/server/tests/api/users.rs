//! Clients that log in as users, and clusters that require authentication.

use quorate_etcd_api::EtcdError;
use quorate_etcd_api::authpb::{Permission, permission::Type};
use quorate_etcd_api::etcdserverpb::auth_client::AuthClient;
use quorate_etcd_api::etcdserverpb::*;
use quorate_server::{AuthConfig, BcryptCost, ServerConfig};
use tonic::Status;

use crate::harness::{Client, Cluster, check_error, put, range};

/// Settings under which passwords are hashed quickly.
pub(crate) fn cheap(config: &mut ServerConfig) {
    config.auth.bcrypt_cost = BcryptCost::new(4).unwrap();
}

pub(crate) async fn cluster(size: usize) -> Cluster {
    Cluster::start_with(size, cheap).await
}

/// Starts a cluster that requires authentication, as after [`guard`], and returns it with a client of root.
pub(crate) async fn guarded_cluster(size: usize) -> (Cluster, Client) {
    guarded_cluster_with(size, |_| {}).await
}

/// Like [`guarded_cluster`], with other settings for tokens.
pub(crate) async fn guarded_cluster_with(size: usize, change: impl Fn(&mut AuthConfig)) -> (Cluster, Client) {
    let cluster = Cluster::start_with(size, |config| {
        cheap(config);
        change(&mut config.auth);
    })
    .await;
    let root = guard(&cluster).await;
    (cluster, root)
}

#[track_caller]
pub(crate) fn check_denied<T>(result: Result<T, Status>) {
    check_error(result, EtcdError::PermissionDenied);
}

impl Cluster {
    /// A client of one member that has logged in as this user.
    pub(crate) async fn user(&self, member: usize, name: &str) -> Client {
        let mut client = self.client(member);
        client.log_in(name, &password(name)).await.unwrap();
        client
    }
}

impl Client {
    pub(crate) async fn log_in(&mut self, name: &str, password: &str) -> Result<(), Status> {
        let (name, password) = (name.to_owned(), password.to_owned());
        let request = AuthenticateRequest { name, password };
        let response = AuthClient::new(self.channel.clone())
            .authenticate(request)
            .await?;
        *self = self.showing(Some(&response.into_inner().token));
        Ok(())
    }

    /// A client on the same connection with another token.
    pub(crate) fn showing(&self, token: Option<&str>) -> Client {
        Client::authorized(self.channel.clone(), token)
    }

    /// A client of another member with the same token.
    pub(crate) fn moved_to(&self, cluster: &Cluster, member: usize) -> Client {
        cluster.client(member).showing(self.token())
    }

    pub(crate) async fn try_put(&mut self, key: &str) -> Result<(), Status> {
        self.put_value(key, "value").await
    }

    pub(crate) async fn put_value(&mut self, key: &str, value: &str) -> Result<(), Status> {
        self.kv.put(put(key, value)).await.map(drop)
    }

    pub(crate) async fn count(&mut self, key: &str, end: &str) -> Result<usize, Status> {
        let response = self.kv.range(range(key, end)).await?;
        Ok(response.into_inner().kvs.len())
    }

    /// Turns authentication on. Alice has the role `r`, which may read and write from `a/` to `a0`.
    pub(crate) async fn set_up_users(&mut self) {
        for user in ["root", "alice"] {
            self.user_add(user).await.unwrap();
        }
        self.grant_role("root", "root").await.unwrap();
        self.role_add("r").await.unwrap();
        self.permit("r", Type::Readwrite, "a/", "a0").await.unwrap();
        self.grant_role("alice", "r").await.unwrap();
        self.enable_auth().await.unwrap();
    }

    pub(crate) async fn enable_auth(&mut self) -> Result<(), Status> {
        self.auth.auth_enable(AuthEnableRequest {}).await.map(drop)
    }

    pub(crate) async fn change_password(&mut self, name: &str, password: &str) {
        let request = AuthUserChangePasswordRequest {
            name: name.to_owned(),
            password: password.to_owned(),
            ..Default::default()
        };
        self.auth.user_change_password(request).await.unwrap();
    }

    pub(crate) async fn user_add(&mut self, name: &str) -> Result<(), Status> {
        self.user_add_with(name, &password(name)).await
    }

    pub(crate) async fn user_add_with(&mut self, name: &str, password: &str) -> Result<(), Status> {
        let request = AuthUserAddRequest {
            name: name.to_owned(),
            password: password.to_owned(),
            ..Default::default()
        };
        self.auth.user_add(request).await.map(drop)
    }

    pub(crate) async fn grant_role(&mut self, user: &str, role: &str) -> Result<(), Status> {
        let (user, role) = (user.to_owned(), role.to_owned());
        let request = AuthUserGrantRoleRequest { user, role };
        self.auth.user_grant_role(request).await.map(drop)
    }

    pub(crate) async fn role_add(&mut self, name: &str) -> Result<(), Status> {
        let name = name.to_owned();
        let request = AuthRoleAddRequest { name };
        self.auth.role_add(request).await.map(drop)
    }

    pub(crate) async fn permit(
        &mut self,
        role: &str,
        access: Type,
        key: &str,
        end: &str,
    ) -> Result<(), Status> {
        let permission = Permission {
            perm_type: access.into(),
            key: key.to_owned().into(),
            range_end: end.to_owned().into(),
        };
        let request = AuthRoleGrantPermissionRequest {
            name: role.to_owned(),
            perm: Some(permission),
        };
        self.auth.role_grant_permission(request).await.map(drop)
    }

    pub(crate) async fn forbid(&mut self, role: &str, key: &str, end: &str) -> Result<(), Status> {
        let request = AuthRoleRevokePermissionRequest {
            role: role.to_owned(),
            key: key.to_owned().into(),
            range_end: end.to_owned().into(),
        };
        self.auth.role_revoke_permission(request).await.map(drop)
    }
}

pub(crate) fn password(user: &str) -> String {
    format!("password of {user}")
}

/// Turns authentication on with [`Client::set_up_users`], and returns a client of root.
pub(crate) async fn guard(cluster: &Cluster) -> Client {
    cluster.client(0).set_up_users().await;
    cluster.user(0, "root").await
}
