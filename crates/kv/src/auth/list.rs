//! The users and roles as a value, which a restore moves from one state to another.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use prost::Message;

use super::{AuthStatus, AuthStore, Permission, RoleName, User, UserName};
use crate::snapshot_auth::{AuthBuilding, AuthHeadMessage, RoleMessage, UserMessage};
use crate::{BackupHead, Keyspace};

/// Everything that decides who can use a cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AccessList {
    /// Whether authentication is enabled, and the revision of the users and roles.
    pub status: AuthStatus,
    /// The users.
    pub users: BTreeMap<UserName, User>,
    /// The roles, each with its permissions.
    pub roles: BTreeMap<RoleName, Vec<Permission>>,
}

impl AccessList {
    /// Encodes the list. The result contains password hashes.
    #[must_use]
    pub fn encode(&self) -> Bytes {
        let roles = self
            .roles
            .iter()
            .map(|(name, permissions)| (name, permissions.clone()));
        let message = ListMessage {
            head: Some(self.status.into()),
            users: self.users.iter().map(UserMessage::from).collect(),
            roles: roles.map(RoleMessage::from).collect(),
        };
        message.encode_to_vec().into()
    }

    /// Returns `None` if the bytes are malformed or empty.
    #[must_use]
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        let message = ListMessage::decode(bytes).ok()?;
        let mut building = AuthBuilding::default();
        building.add_head(&message.head?);
        for user in message.users {
            building.add_user(user).ok()?;
        }
        for role in message.roles {
            building.add_role(role).ok()?;
        }
        Some(Self::from(&building.finish().ok()?))
    }
}

impl From<&AuthStore> for AccessList {
    fn from(store: &AuthStore) -> Self {
        Self {
            status: store.status(),
            users: store
                .all_users()
                .map(|(name, user)| (name.clone(), user.clone()))
                .collect(),
            roles: store
                .all_roles()
                .map(|(name, permissions)| (name.clone(), permissions))
                .collect(),
        }
    }
}

impl From<BackupHead> for AccessList {
    fn from(head: BackupHead) -> Self {
        let users = head.users.into_iter().map(|user| {
            let account = User {
                password: user.password,
                roles: BTreeSet::from_iter(user.roles),
            };
            (user.name, account)
        });
        Self {
            status: head.auth,
            users: users.collect(),
            roles: BTreeMap::from_iter(head.roles),
        }
    }
}

impl Keyspace {
    /// Replaces the users and roles. This is not replicated, so use it only on the first state of a new cluster.
    pub fn set_access(&mut self, list: AccessList) {
        self.auth = AuthStore::restored(list.status, list.users, list.roles.into_iter());
    }
}

#[derive(Clone, PartialEq, Message)]
struct ListMessage {
    #[prost(message, optional, tag = "1")]
    head: Option<AuthHeadMessage>,
    #[prost(message, repeated, tag = "2")]
    users: Vec<UserMessage>,
    #[prost(message, repeated, tag = "3")]
    roles: Vec<RoleMessage>,
}
