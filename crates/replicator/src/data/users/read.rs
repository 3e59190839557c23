//! Reads a cluster's users. In etcd each such read is a proposal, and only a snapshot has the password hashes.

use super::{Users, effective_permissions};
use crate::cluster::Version;
use crate::{Cluster, Error, Pair, Result};
use prost::Message;
use quorate_etcd_api::EtcdError;
use quorate_etcd_api::etcdserverpb::auth_client::AuthClient;
use quorate_etcd_api::etcdserverpb::{
    AuthRoleGetResponse, AuthRoleListResponse, AuthStatusResponse, AuthUserGetResponse, AuthUserListResponse,
    AuthenticateRequest,
};
use quorate_kv::{Access, KeyRange, Permission};
use std::collections::BTreeMap;

/// A value that changes whenever a cluster's users do, and that can be read without a proposal.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum ChangeMarker {
    /// The number of etcd's log entries that did not create a revision.
    OtherEntries(u64),
    Status(AuthStatus),
}

#[derive(Clone, Copy, PartialEq)]
pub(super) struct AuthStatus {
    is_enabled: bool,
    pub(super) revision: Option<u64>,
}

impl Pair {
    /// Reads the users with their password hashes. It takes a snapshot only if a password may have changed.
    pub(super) async fn users_with_passwords(&self, cluster: &Cluster) -> Result<Users> {
        let mut read = cluster.users().await?;
        let names = Vec::from_iter(read.users.keys().cloned());
        if names.iter().any(|name| !read.hashes.contains_key(name)) {
            let hashes = self
                .fetch_snapshot(cluster, |store, stream| store.password_hashes(stream))
                .await?;
            let mut hashes = BTreeMap::from_iter(hashes);
            let with_hash = |name| hashes.remove_entry(&name).unwrap_or((name, String::new()));
            read.hashes = names.into_iter().map(with_hash).collect();
        }
        cluster.known_users.replace(Some(read.clone()));
        Ok(read)
    }
}

impl Cluster {
    /// Reads the users. The result has the known password hashes if those are still valid.
    pub(crate) async fn users(&self) -> Result<Users> {
        let AuthStatus { is_enabled, revision } = self.auth_status().await?;
        let known = self.known_users.borrow().clone().unwrap_or_default();
        if revision.is_some() && known.revision == revision {
            return Ok(Users { is_enabled, ..known });
        }
        let mut read = Users {
            revision,
            is_enabled,
            ..Users::default()
        };
        let listed: AuthUserListResponse = self.call_for_names("Auth/UserList").await?;
        for name in non_empty(listed.users) {
            let user: AuthUserGetResponse = self.call("Auth/UserGet", &name).await?;
            read.users.insert(name, non_empty(user.roles).collect());
            self.note_progress();
        }
        for name in non_empty(self.roles().await?) {
            read.roles.insert(name.clone(), self.permissions(name).await?);
        }
        if read.has_passwords_of(&known) {
            read.hashes = known.hashes;
            read.hashes.retain(|name, _| read.users.contains_key(name));
        }
        Ok(read)
    }

    /// Reads the users with their password hashes from the member that hosts this replicator.
    pub(super) async fn users_of_host(&self) -> Result<Users> {
        let mut read = self.users().await?;
        for name in read.users.keys() {
            if !read.hashes.contains_key(name) {
                let hash = self.call("/quoratepb.Follow/PasswordHash", name).await?;
                read.hashes.insert(name.clone(), hash);
            }
        }
        self.known_users.replace(Some(read.clone()));
        Ok(read)
    }

    /// Makes the next read of etcd 3.4 fetch the passwords again, because it has no sign that one has changed.
    pub(crate) fn forget_passwords(&self) {
        self.known_users
            .borrow_mut()
            .take_if(|known| known.revision.is_none());
    }

    /// Returns true if `quorate ctl follow` of an earlier release has fenced this etcd by suspending its users.
    pub(crate) async fn has_suspended_users(&self) -> Result<bool> {
        let has_marker_role = self.roles().await?.iter().any(|role| role == "quorate-follower");
        Ok(has_marker_role && self.auth_status().await?.is_enabled)
    }

    pub(super) async fn change_marker(&self) -> Result<ChangeMarker> {
        if !self.is_etcd().await? {
            return self.auth_status().await.map(ChangeMarker::Status);
        }
        let status = self.status().await?;
        let revision = status.header.unwrap_or_default().revision;
        Ok(ChangeMarker::OtherEntries(
            status.raft_index.wrapping_sub(revision.cast_unsigned()),
        ))
    }

    async fn roles(&self) -> Result<Vec<String>> {
        let listed: AuthRoleListResponse = self.call_for_names("Auth/RoleList").await?;
        Ok(listed.roles)
    }

    /// etcd accepts any bytes as a name, which is the only reason why its response could not be decoded.
    async fn call_for_names<A: Message + Default>(&self, method: &str) -> Result<A> {
        A::decode(self.call_encoded(method, Vec::new()).await?).map_err(|_| {
            Error::blocked(&format!(
                "{self} has a user or role whose name is not valid UTF-8; replace it with one that has another name"
            ))
        })
    }

    async fn permissions(&self, role: String) -> Result<BTreeMap<KeyRange, Access>> {
        let listed: AuthRoleGetResponse = self.call("Auth/RoleGet", &role).await?;
        let permissions = listed.perm.into_iter().filter_map(|permission| {
            Some(Permission {
                access: Access::from_wire(permission.perm_type)?,
                // etcd sorts the empty key after all others, so a permission that begins with it grants nothing.
                keys: KeyRange::parse(permission.key, permission.range_end).ok()?,
            })
        });
        Ok(effective_permissions(&role, permissions))
    }

    pub(super) async fn auth_status(&self) -> Result<AuthStatus> {
        // The request enters etcd's log, where it would crash every member that still runs etcd 3.4.
        if self.is_etcd().await? && self.version().await? < Version::V3_5 {
            return Ok(AuthStatus {
                is_enabled: self.checks_logins().await?,
                revision: None,
            });
        }
        let status: AuthStatusResponse = self.call("Auth/AuthStatus", &()).await?;
        Ok(AuthStatus {
            is_enabled: status.enabled,
            revision: Some(status.auth_revision),
        })
    }

    /// etcd 3.4 shows whether authentication is enabled only by how it rejects a login.
    async fn checks_logins(&self) -> Result<bool> {
        let connection = self.connection().await?;
        let request = AuthenticateRequest {
            name: "quorate-probe".to_owned(),
            password: String::new(),
        };
        // The expected rejections are handled here, so that they do not invalidate the connection's own token.
        let probe = async {
            match AuthClient::new(connection.service.clone())
                .authenticate(request)
                .await
            {
                Err(status) if status.message().contains(EtcdError::AuthNotEnabled.message()) => Ok(false),
                Err(status) if status.message().contains(EtcdError::AuthFailed.message()) => Ok(true),
                outcome => outcome.map(|_| true),
            }
        };
        self.wait(&connection, probe).await
    }
}

fn non_empty(names: Vec<String>) -> impl Iterator<Item = String> {
    names.into_iter().filter(|name| !name.is_empty())
}
