//! Users and roles, which make no events: both clusters are read, and the replica gets the difference.
//!
//! They also close an etcd, which has no other way to refuse its clients and accept the follower: see [`Users::closed`].

use crate::cluster::Cluster;
use crate::error::{Error, Result};
use prost::Message;
use quorate_backup::{Backup, HashCheck};
use quorate_etcd_api::EtcdError;
use quorate_etcd_api::etcdserverpb::maintenance_client::MaintenanceClient;
use quorate_etcd_api::etcdserverpb::*;
use quorate_kv::{Access, AuthCommand, Command, KeyRange, PasswordHash, Permission, RoleName, UserName};
use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, Seek, Write};
use std::os::fd::AsRawFd;
use std::time::Duration;
use tokio::time::timeout;
use tonic::Streaming;

/// The users and roles of a cluster. No name is empty.
#[derive(Clone, Default, PartialEq)]
pub(crate) struct Users {
    /// The revision of users and roles. etcd 3.4 does not tell it, and accepts no password hashes either.
    pub(crate) revision: Option<u64>,
    pub(crate) is_enabled: bool,
    /// The roles of each user.
    users: BTreeMap<String, BTreeSet<String>>,
    roles: BTreeMap<String, BTreeMap<KeyRange, Access>>,
    /// The password hashes, if they were read. That of a user without a password is empty.
    pub(crate) hashes: BTreeMap<String, String>,
}

impl Users {
    /// The same users in an etcd that only those with the role root can use. Each other role of a user is replaced by
    /// an empty one that has its name, so that [`Self::opened`] needs nothing else. One more role names the partner.
    pub(crate) fn closed(&self, partner_id: u64) -> Users {
        let mut closed = self.opened();
        closed.roles.entry(partner_role(partner_id)).or_default();
        closed.roles.entry(FOLLOWER.to_owned()).or_default();
        for roles in closed.users.values_mut().filter(|roles| !roles.contains(ROOT)) {
            *roles = roles.iter().map(|role| format!("{SUSPENDED}{role}")).collect();
            closed
                .roles
                .extend(roles.iter().map(|role| (role.clone(), BTreeMap::new())));
        }
        if !std::mem::replace(&mut closed.is_enabled, true) {
            // etcd needs a user root to turn authentication on. The role `FOLLOWER` marks the users that are added here.
            for user in [ROOT, FOLLOWER] {
                let roles = closed
                    .users
                    .entry(user.to_owned())
                    .or_insert([FOLLOWER.to_owned()].into());
                roles.insert(ROOT.to_owned());
            }
        }
        closed
    }

    pub(crate) fn is_closed_for_another(&self, partner_id: u64) -> bool {
        let is_other = |role: &String| role.starts_with(FOLLOWER) && *role != partner_role(partner_id);
        self.roles.keys().filter(|role| *role != FOLLOWER).any(is_other)
    }

    /// Undoes [`Self::closed`], also where it or its undoing was interrupted.
    pub(crate) fn opened(&self) -> Users {
        let mut opened = self.clone();
        opened.is_enabled &= opened.users.remove(FOLLOWER).is_none();
        opened.users.retain(|_, roles| !roles.contains(FOLLOWER));
        opened
            .roles
            .retain(|role, _| !role.starts_with(FOLLOWER) && !role.starts_with(SUSPENDED));
        for roles in opened.users.values_mut() {
            *roles = roles
                .iter()
                .map(|role| role.trim_start_matches(SUSPENDED).to_owned())
                .filter(|role| !role.is_empty())
                .collect();
        }
        opened
    }

    /// Refuses a source with a name that [`Self::opened`] would remove.
    pub(crate) fn check_names(&self) -> Result<()> {
        match *self == self.opened() {
            true => Ok(()),
            false => Err(Error::Failed(format!(
                "the user name {FOLLOWER} and the role names {FOLLOWER}* and {SUSPENDED}* are reserved \
                 for live migration; delete any such users and roles from the writable cluster"
            ))),
        }
    }

    /// The commands that turn these users into `goal`. All is added before anything is removed.
    pub(crate) fn changes(&self, goal: &Users) -> Vec<Command> {
        use AuthCommand::*;
        let user = |name: &String| UserName::parse(name).expect("no name is empty");
        let role = |name: &String| RoleName::parse(name).expect("no name is empty");
        let mut all = Vec::from_iter((self.is_enabled && !goal.is_enabled).then_some(Disable));
        all.extend(only_in(&goal.roles, &self.roles).map(|name| RoleAdd { role: role(name) }));
        for (name, keys, access) in goal
            .permissions()
            .filter(|(name, keys, access)| self.access(name, keys) != Some(*access))
        {
            let (role, permission) = (role(name), Permission { access, keys });
            all.push(RoleGrantPermission { role, permission });
        }
        all.extend(
            only_in(&goal.users, &self.users)
                .map(user)
                .map(|user| UserAdd { user, password: None }),
        );
        for name in self.other_passwords(goal) {
            let (user, password) = (user(name), PasswordHash::new(&goal.hashes[name]));
            all.push(UserChangePassword { user, password });
        }
        let (grants, wanted) = (self.grants(), goal.grants());
        let names = |(name, granted): &(&String, &String)| (user(name), role(granted));
        all.extend(
            wanted
                .difference(&grants)
                .map(names)
                .map(|(user, role)| UserGrantRole { user, role }),
        );
        all.extend((goal.is_enabled && !self.is_enabled).then_some(Enable));
        let revoked = grants
            .difference(&wanted)
            .filter(|(name, _)| goal.users.contains_key(*name));
        all.extend(
            revoked
                .map(names)
                .map(|(user, role)| UserRevokeRole { user, role }),
        );
        for (name, keys, _) in self
            .permissions()
            .filter(|(name, keys, _)| goal.access(name, keys).is_none())
        {
            let role = role(name);
            all.push(RoleRevokePermission { role, keys });
        }
        all.extend(only_in(&self.users, &goal.users).map(|name| UserDelete { user: user(name) }));
        // etcd keeps the role root while authentication is on, and it works the same whether it is listed or not.
        let deleted = only_in(&self.roles, &goal.roles).filter(|name| *name != ROOT || !goal.is_enabled);
        all.extend(deleted.map(|name| RoleDelete { role: role(name) }));
        all.into_iter().map(Command::Auth).collect()
    }

    /// The users that have another password in `goal`.
    pub(crate) fn other_passwords<'a>(&self, goal: &'a Users) -> Vec<&'a String> {
        let other = goal
            .hashes
            .iter()
            .filter(|(name, hash)| self.hashes.get(*name) != Some(hash));
        other.map(|(name, _)| name).collect()
    }

    fn grants(&self) -> BTreeSet<(&String, &String)> {
        let users = self.users.iter();
        users
            .flat_map(|(user, roles)| roles.iter().map(move |role| (user, role)))
            .collect()
    }

    fn permissions(&self) -> impl Iterator<Item = (&String, KeyRange, Access)> {
        let roles = self.roles.iter();
        roles.flat_map(|(role, all)| {
            all.iter()
                .map(move |(keys, access)| (role, keys.clone(), *access))
        })
    }

    fn access(&self, role: &str, keys: &KeyRange) -> Option<Access> {
        self.roles.get(role)?.get(keys).copied()
    }
}

fn partner_role(id: u64) -> String {
    format!("{FOLLOWER}:{id:x}")
}

fn only_in<'a, T>(
    one: &'a BTreeMap<String, T>,
    other: &BTreeMap<String, T>,
) -> impl Iterator<Item = &'a String> {
    one.keys().filter(|name| !other.contains_key(*name))
}

impl Cluster {
    /// The users, with their passwords if nothing has changed since those were read.
    pub(crate) async fn users(&self) -> Result<Users> {
        let (is_enabled, revision) = self.auth_status().await?;
        let known = self.known_users.borrow().clone().unwrap_or_default();
        if revision.is_some() && (known.is_enabled, known.revision) == (is_enabled, revision) {
            return Ok(known);
        }
        let mut read = Users {
            revision,
            is_enabled,
            hashes: known.hashes.clone(),
            ..Users::default()
        };
        let listed: AuthUserListResponse = self.call("Auth/UserList", &()).await?;
        for name in listed.users.into_iter().filter(|name| !name.is_empty()) {
            let user: AuthUserGetResponse = self.call("Auth/UserGet", &name).await?;
            read.users.insert(
                name,
                user.roles.into_iter().filter(|role| !role.is_empty()).collect(),
            );
        }
        for name in self.roles().await?.into_iter().filter(|name| !name.is_empty()) {
            read.roles.insert(name.clone(), self.permissions(name).await?);
        }
        if read != known {
            read.hashes.clear();
        }
        Ok(read)
    }

    /// The users with their passwords. Only a snapshot has those, so one is read after each change.
    pub(crate) async fn users_with_passwords(&self) -> Result<Users> {
        let mut read = self.users().await?;
        let names = read.opened().users.into_keys();
        if read.hashes.len() < names.len() {
            let connection = self.connection().await?;
            let mut client =
                MaintenanceClient::new(connection.service.clone()).max_decoding_message_size(usize::MAX);
            let stream = self
                .wait(&connection, client.snapshot(SnapshotRequest {}))
                .await?;
            let hashes = timeout(SNAPSHOT_TIMEOUT, read_hashes(stream.into_inner())).await;
            let hashes = hashes.unwrap_or_else(|elapsed| Err(elapsed.into()));
            let hashes = hashes.map_err(|error| {
                Error::Failed(format!(
                    "cannot read password hashes from a snapshot of {self}: {error}"
                ))
            })?;
            let mut hashes = BTreeMap::from_iter(hashes);
            read.hashes = names
                .map(|name| hashes.remove_entry(&name).unwrap_or((name, String::new())))
                .collect();
        }
        self.known_users.replace(Some(read.clone()));
        Ok(read)
    }

    /// Makes the next read of etcd 3.4 get the passwords again, because nothing tells that one has changed.
    pub(crate) fn forget_passwords(&self) {
        self.known_users
            .borrow_mut()
            .take_if(|known| known.revision.is_none());
    }

    /// True if this etcd has the users of [`Users::closed`].
    pub(crate) async fn has_closed_users(&self) -> Result<bool> {
        Ok(self.roles().await?.iter().any(|role| role == FOLLOWER) && self.auth_status().await?.0)
    }

    async fn roles(&self) -> Result<Vec<String>> {
        let listed: AuthRoleListResponse = self.call("Auth/RoleList", &()).await?;
        Ok(listed.roles)
    }

    async fn permissions(&self, role: String) -> Result<BTreeMap<KeyRange, Access>> {
        let listed: AuthRoleGetResponse = self.call("Auth/RoleGet", &role).await?;
        let permissions = listed.perm.into_iter().filter_map(|permission| {
            let keys = KeyRange::parse_watch(permission.key, permission.range_end);
            // Versions of etcd differ in what they list for root, which may do everything.
            (role != ROOT && !keys.is_empty()).then_some((keys, Access::from_wire(permission.perm_type)?))
        });
        Ok(permissions.collect())
    }

    async fn auth_status(&self) -> Result<(bool, Option<u64>)> {
        match self.call::<AuthStatusResponse>("Auth/AuthStatus", &()).await {
            Err(error) if error.is_unimplemented() => {}
            status => return status.map(|status| (status.enabled, Some(status.auth_revision))),
        }
        // etcd 3.4 tells it only by how it refuses a login.
        let (connection, nobody) = (self.connection().await?, SUSPENDED.to_owned().encode_to_vec());
        match self.send(&connection, "Auth/Authenticate", nobody).await {
            Err(error) if error.is(EtcdError::AuthNotEnabled) => Ok((false, None)),
            Err(error) if !error.is(EtcdError::AuthFailed) => Err(error),
            Ok(_) | Err(_) => Ok((true, None)),
        }
    }
}

async fn read_hashes(mut stream: Streaming<SnapshotResponse>) -> io::Result<Vec<(String, String)>> {
    let mut file = tempfile::tempfile()?;
    while let Some(message) = stream.message().await.map_err(io::Error::other)? {
        file.write_all(&message.blob)?;
    }
    file.rewind()?;
    let read = move || {
        let path = format!("/dev/fd/{}", file.as_raw_fd());
        Backup::open(path.as_ref(), HashCheck::Required)?.password_hashes()
    };
    tokio::task::spawn_blocking(read).await?.map_err(io::Error::other)
}

/// The role that marks a closed etcd. If that had no authentication, it is also the follower's user and password.
pub(crate) const FOLLOWER: &str = "quorate-follower";
const SUSPENDED: &str = "quorate-suspended:";
const ROOT: &str = "root";
const SNAPSHOT_TIMEOUT: Duration = Duration::from_secs(1800);
