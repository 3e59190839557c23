//! Users and roles, and etcd's rules for changing them.
//!
//! - Every change makes the next [`AuthRevision`]. A command that fails changes nothing.
//! - `granted` always equals what the users' roles grant.

use std::collections::{BTreeMap, BTreeSet};

use super::command::{AuthCommand, Login, TokenEvent};
use super::types::{Access, AuthRevision, AuthSwitch, Caller, PasswordHash, Permission, RoleName, UserName};
use crate::{Error, KeyRange, KeyRanges};

/// The users, roles and permissions, and the switch for authentication.
#[derive(Clone, Debug)]
pub struct AuthStore {
    switch: AuthSwitch,
    revision: AuthRevision,
    users: BTreeMap<UserName, User>,
    roles: BTreeMap<RoleName, Role>,
    granted: BTreeMap<UserName, Granted>,
}

/// A user.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct User {
    /// Without a password hash, the user cannot log in by password.
    pub password: Option<PasswordHash>,
    /// The user's roles.
    pub roles: BTreeSet<RoleName>,
}

type Role = BTreeMap<KeyRange, Access>;

/// The union of all that a user's roles grant.
#[derive(Clone, Debug, Default)]
pub(crate) struct Granted {
    pub(crate) everything: bool,
    pub(crate) reads: KeyRanges,
    pub(crate) writes: KeyRanges,
}

/// The state of authentication in brief.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AuthStatus {
    /// On if callers must identify themselves.
    pub switch: AuthSwitch,
    /// The current revision of users, roles and permissions.
    pub revision: AuthRevision,
}

impl Default for AuthStore {
    fn default() -> Self {
        Self {
            switch: AuthSwitch::Off,
            revision: AuthRevision::FIRST,
            users: BTreeMap::new(),
            roles: BTreeMap::new(),
            granted: BTreeMap::new(),
        }
    }
}

impl AuthStore {
    /// Returns the switch and the revision.
    #[must_use]
    pub fn status(&self) -> AuthStatus {
        AuthStatus {
            switch: self.switch,
            revision: self.revision,
        }
    }

    /// Returns the hash to check a user's password against. The answer is `None` both for a user without a
    /// password and for an unknown user, so that a login cannot reveal which names exist.
    #[must_use]
    pub fn password(&self, user: &UserName) -> Option<&PasswordHash> {
        self.users.get(user)?.password.as_ref()
    }

    /// The roles of a user, in order.
    ///
    /// # Errors
    /// [`Error::UserNotFound`]; [`Error::PermissionDenied`] unless the caller is root or the user itself.
    pub fn user(&self, caller: &Caller, user: &UserName) -> Result<Vec<RoleName>, Error> {
        self.permit_user(caller, user)?;
        let user = self.users.get(user).ok_or(Error::UserNotFound)?;
        Ok(user.roles.iter().cloned().collect())
    }

    /// All users, in order.
    ///
    /// # Errors
    /// [`Error::PermissionDenied`] unless the caller is root.
    pub fn users(&self, caller: &Caller) -> Result<Vec<UserName>, Error> {
        self.permit_root(caller)?;
        Ok(self.users.keys().cloned().collect())
    }

    /// The permissions of a role, by key. The role `root` always has all of them.
    ///
    /// # Errors
    /// [`Error::RoleNotFound`]; [`Error::PermissionDenied`] unless the caller is root or has the role.
    pub fn role(&self, caller: &Caller, role: &RoleName) -> Result<Vec<Permission>, Error> {
        self.permit_role(caller, role)?;
        let found = self.roles.get(role).ok_or(Error::RoleNotFound)?;
        if *role == RoleName::root() {
            return Ok(vec![Permission {
                access: Access::ReadWrite,
                keys: KeyRange::From(bytes::Bytes::new()),
            }]);
        }
        Ok(permissions(found))
    }

    /// All roles, in order.
    ///
    /// # Errors
    /// [`Error::PermissionDenied`] unless the caller is root.
    pub fn roles(&self, caller: &Caller) -> Result<Vec<RoleName>, Error> {
        self.permit_root(caller)?;
        Ok(self.roles.keys().cloned().collect())
    }

    /// Applies a command whose caller has already been checked.
    pub(crate) fn apply(&mut self, command: AuthCommand, events: &mut Vec<TokenEvent>) -> Result<(), Error> {
        match command {
            AuthCommand::Enable => self.enable(),
            AuthCommand::Disable => {
                self.disable(events);
                Ok(())
            }
            AuthCommand::Login(login) => {
                events.push(self.login(login)?);
                Ok(())
            }
            AuthCommand::UserAdd { user, password } => self.user_add(user, password),
            AuthCommand::UserDelete { user } => self.user_delete(user, events),
            AuthCommand::UserChangePassword { user, password } => {
                self.user_change_password(user, password, events)
            }
            AuthCommand::UserGrantRole { user, role } => self.user_grant_role(&user, role),
            AuthCommand::UserRevokeRole { user, role } => self.user_revoke_role(&user, &role),
            AuthCommand::RoleAdd { role } => self.role_add(role),
            AuthCommand::RoleDelete { role } => self.role_delete(&role),
            AuthCommand::RoleGrantPermission { role, permission } => {
                self.role_grant_permission(&role, permission)
            }
            AuthCommand::RoleRevokePermission { role, keys } => self.role_revoke_permission(&role, &keys),
        }
    }

    /// Requires a user `root` with the role `root`: otherwise nobody could turn authentication off again.
    fn enable(&mut self) -> Result<(), Error> {
        let root = self.users.get(&UserName::root()).ok_or(Error::RootUserNotExist)?;
        if !root.roles.contains(&RoleName::root()) {
            return Err(Error::RootRoleNotExist);
        }
        // As in etcd, this makes no new revision, although turning authentication off does.
        self.switch = AuthSwitch::On;
        Ok(())
    }

    fn disable(&mut self, events: &mut Vec<TokenEvent>) {
        if self.switch == AuthSwitch::On {
            self.switch = AuthSwitch::Off;
            events.push(TokenEvent::AllClosed);
            self.changed();
        }
    }

    /// Refuses a login whose password was checked at another revision, because the password may have changed
    /// since.
    fn login(&self, login: Login) -> Result<TokenEvent, Error> {
        if self.switch == AuthSwitch::Off {
            return Err(Error::AuthNotEnabled);
        }
        if login.revision != self.revision {
            return Err(Error::AuthOldRevision);
        }
        if self.password(&login.user).is_none() {
            return Err(Error::AuthFailed);
        }
        Ok(TokenEvent::Opened {
            digest: login.digest,
            user: login.user,
            issued: login.issued,
        })
    }

    fn user_add(&mut self, user: UserName, password: Option<PasswordHash>) -> Result<(), Error> {
        if self.users.contains_key(&user) {
            return Err(Error::UserAlreadyExist);
        }
        let roles = BTreeSet::new();
        self.granted.insert(user.clone(), Granted::default());
        self.users.insert(user, User { password, roles });
        self.changed();
        Ok(())
    }

    fn user_delete(&mut self, user: UserName, events: &mut Vec<TokenEvent>) -> Result<(), Error> {
        if self.switch == AuthSwitch::On && user == UserName::root() {
            return Err(Error::InvalidAuthMgmt);
        }
        self.users.remove(&user).ok_or(Error::UserNotFound)?;
        self.granted.remove(&user);
        events.push(TokenEvent::UserClosed { user });
        self.changed();
        Ok(())
    }

    fn user_change_password(
        &mut self,
        user: UserName,
        password: PasswordHash,
        events: &mut Vec<TokenEvent>,
    ) -> Result<(), Error> {
        self.users.get_mut(&user).ok_or(Error::UserNotFound)?.password = Some(password);
        // Whoever knew the old password may still have tokens.
        events.push(TokenEvent::UserClosed { user });
        self.changed();
        Ok(())
    }

    /// Granting a role that the user already has succeeds and changes nothing, as in etcd.
    fn user_grant_role(&mut self, user: &UserName, role: RoleName) -> Result<(), Error> {
        let entry = self.users.get_mut(user).ok_or(Error::UserNotFound)?;
        // As in etcd, the role `root` can be given before anybody has added it.
        if role != RoleName::root() && !self.roles.contains_key(&role) {
            return Err(Error::RoleNotFound);
        }
        if entry.roles.insert(role) {
            self.recompute_grants(user);
            self.changed();
        }
        Ok(())
    }

    fn user_revoke_role(&mut self, user: &UserName, role: &RoleName) -> Result<(), Error> {
        if self.switch == AuthSwitch::On && *user == UserName::root() && *role == RoleName::root() {
            return Err(Error::InvalidAuthMgmt);
        }
        let entry = self.users.get_mut(user).ok_or(Error::UserNotFound)?;
        if !entry.roles.remove(role) {
            return Err(Error::RoleNotGranted);
        }
        self.recompute_grants(user);
        self.changed();
        Ok(())
    }

    fn role_add(&mut self, role: RoleName) -> Result<(), Error> {
        if self.roles.contains_key(&role) {
            return Err(Error::RoleAlreadyExist);
        }
        self.roles.insert(role, Role::new());
        self.changed();
        Ok(())
    }

    fn role_delete(&mut self, role: &RoleName) -> Result<(), Error> {
        if self.switch == AuthSwitch::On && *role == RoleName::root() {
            return Err(Error::InvalidAuthMgmt);
        }
        self.roles.remove(role).ok_or(Error::RoleNotFound)?;
        let having = self.users_with_role(role);
        for user in &having {
            if let Some(user) = self.users.get_mut(user) {
                user.roles.remove(role);
            }
        }
        having.iter().for_each(|user| self.recompute_grants(user));
        self.changed();
        Ok(())
    }

    fn role_grant_permission(&mut self, role: &RoleName, permission: Permission) -> Result<(), Error> {
        if permission.keys.is_empty() || permission.keys.start().is_empty() {
            return Err(Error::InvalidAuthMgmt);
        }
        let entry = self.roles.get_mut(role).ok_or(Error::RoleNotFound)?;
        entry.insert(permission.keys, permission.access);
        self.regrant_all(role);
        self.changed();
        Ok(())
    }

    fn role_revoke_permission(&mut self, role: &RoleName, keys: &KeyRange) -> Result<(), Error> {
        let entry = self.roles.get_mut(role).ok_or(Error::RoleNotFound)?;
        entry.remove(keys).ok_or(Error::PermissionNotGranted)?;
        self.regrant_all(role);
        self.changed();
        Ok(())
    }

    fn changed(&mut self) {
        self.revision = self.revision.next();
    }

    fn users_with_role(&self, role: &RoleName) -> Vec<UserName> {
        let users = self.users.iter().filter(|(_, user)| user.roles.contains(role));
        users.map(|(name, _)| name.clone()).collect()
    }

    fn regrant_all(&mut self, role: &RoleName) {
        self.users_with_role(role)
            .iter()
            .for_each(|user| self.recompute_grants(user));
    }

    /// Recomputes what a user's roles grant.
    fn recompute_grants(&mut self, name: &UserName) {
        let Some(user) = self.users.get(name) else { return };
        let mut granted = Granted {
            everything: user.roles.contains(&RoleName::root()),
            ..Granted::default()
        };
        let permissions = user
            .roles
            .iter()
            .filter_map(|role| self.roles.get(role))
            .flatten();
        for (keys, access) in permissions {
            if access.reads() {
                granted.reads.insert(keys);
            }
            if access.writes() {
                granted.writes.insert(keys);
            }
        }
        self.granted.insert(name.clone(), granted);
    }
}

/// Access for the permission check, snapshots, backups and hashes.
impl AuthStore {
    pub(crate) fn granted(&self, user: &UserName) -> Option<&Granted> {
        self.granted.get(user)
    }

    pub(crate) fn has_role(&self, user: &UserName, role: &RoleName) -> bool {
        self.users.get(user).is_some_and(|user| user.roles.contains(role))
    }

    /// True if no change was ever made here, so that a snapshot can leave users and roles out.
    pub(crate) fn is_unchanged(&self) -> bool {
        self.switch == AuthSwitch::Off && self.revision == AuthRevision::FIRST
    }

    pub(crate) fn all_users(&self) -> impl Iterator<Item = (&UserName, &User)> {
        self.users.iter()
    }

    pub(crate) fn all_roles(&self) -> impl Iterator<Item = (&RoleName, Vec<Permission>)> {
        self.roles.iter().map(|(name, role)| (name, permissions(role)))
    }

    /// Rebuilds the store from a snapshot or backup.
    pub(crate) fn restored(
        status: AuthStatus,
        users: BTreeMap<UserName, User>,
        roles: impl Iterator<Item = (RoleName, Vec<Permission>)>,
    ) -> Self {
        // A role from etcd can list a range several times, and then grants the access of all entries.
        let role = |permissions: Vec<Permission>| {
            let mut role = Role::new();
            for Permission { access, keys } in permissions {
                let granted = role.entry(keys).or_insert(access);
                *granted = granted.union(access);
            }
            role
        };
        let mut store = Self {
            switch: status.switch,
            revision: status.revision,
            roles: roles
                .map(|(name, permissions)| (name, role(permissions)))
                .collect(),
            granted: BTreeMap::new(),
            users,
        };
        let names: Vec<UserName> = store.users.keys().cloned().collect();
        names.iter().for_each(|user| store.recompute_grants(user));
        store
    }
}

/// Returns a role's permissions in key order, as etcd lists them.
fn permissions(role: &Role) -> Vec<Permission> {
    let permission = |(keys, access): (&KeyRange, &Access)| Permission {
        access: *access,
        keys: keys.clone(),
    };
    let mut permissions: Vec<Permission> = role.iter().map(permission).collect();
    permissions.sort_by_cached_key(|permission| permission.keys.to_pair());
    permissions
}
