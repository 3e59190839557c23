//! The model of users and roles. It keeps no derived data: each question goes through all roles again.

use std::collections::{BTreeMap, BTreeSet};

use quorate_kv::{Access, AuthCommand, AuthRevision, Caller, Error, KeyRange, RoleName, UserName};

#[derive(Clone, Debug, Default)]
pub(super) struct Rights {
    pub(super) is_on: bool,
    changes: u64,
    pub(super) users: BTreeMap<UserName, BTreeSet<RoleName>>,
    pub(super) roles: BTreeMap<RoleName, BTreeMap<KeyRange, Access>>,
}

impl Rights {
    pub(super) fn revision(&self) -> AuthRevision {
        AuthRevision(1 + self.changes)
    }

    /// Refuses a caller who is not logged in, or lacks one of the rights in `needs`.
    pub(super) fn permit(&self, caller: &Caller, needs: &[(Access, KeyRange)]) -> Result<(), Error> {
        let credentials = match caller {
            _ if !self.is_on => return Ok(()),
            Caller::Member => return Ok(()),
            Caller::Anonymous => return Err(Error::UserEmpty),
            Caller::User(credentials) => credentials,
        };
        if credentials.revision != self.revision() {
            return Err(Error::AuthOldRevision);
        }
        let roles = self.users.get(&credentials.user).ok_or(Error::PermissionDenied)?;
        // The workload grants no ranges that touch, so a single one must hold all the keys.
        let has = |(wanted, keys): &(Access, KeyRange)| {
            let mut granted = roles.iter().filter_map(|role| self.roles.get(role)).flatten();
            granted.any(|(range, access)| {
                [*wanted, Access::ReadWrite].contains(access) && is_within(keys, range)
            })
        };
        let is_allowed = roles.contains(&RoleName::root()) || needs.iter().all(has);
        is_allowed.then_some(()).ok_or(Error::PermissionDenied)
    }

    pub(super) fn apply(&mut self, command: AuthCommand) -> Result<(), Error> {
        let is_change = match command {
            // The workload asks for this only once root exists.
            AuthCommand::Enable => {
                self.is_on = true;
                false
            }
            AuthCommand::Disable => std::mem::take(&mut self.is_on),
            AuthCommand::UserAdd { user, .. } if self.users.contains_key(&user) => {
                return Err(Error::UserAlreadyExist);
            }
            AuthCommand::UserAdd { user, .. } => self.users.insert(user, BTreeSet::new()).is_none(),
            AuthCommand::RoleAdd { role } if self.roles.contains_key(&role) => {
                return Err(Error::RoleAlreadyExist);
            }
            AuthCommand::RoleAdd { role } => self.roles.insert(role, BTreeMap::new()).is_none(),
            AuthCommand::UserGrantRole { user, role } => {
                self.users.get_mut(&user).ok_or(Error::UserNotFound)?.insert(role)
            }
            AuthCommand::UserRevokeRole { user, role } => {
                let roles = self.users.get_mut(&user).ok_or(Error::UserNotFound)?;
                roles.take(&role).ok_or(Error::RoleNotGranted)?;
                true
            }
            AuthCommand::UserDelete { user } => {
                self.users.remove(&user).ok_or(Error::UserNotFound)?;
                true
            }
            AuthCommand::RoleGrantPermission { role, permission } => {
                let role = self.roles.get_mut(&role).ok_or(Error::RoleNotFound)?;
                role.insert(permission.keys, permission.access);
                true
            }
            AuthCommand::RoleRevokePermission { role, keys } => {
                let role = self.roles.get_mut(&role).ok_or(Error::RoleNotFound)?;
                role.remove(&keys).ok_or(Error::PermissionNotGranted)?;
                true
            }
            AuthCommand::Login(_)
            | AuthCommand::UserChangePassword { .. }
            | AuthCommand::RoleDelete { .. } => {
                unreachable!("the workload has no {command:?}")
            }
        };
        self.changes += u64::from(is_change);
        Ok(())
    }
}

fn is_within(keys: &KeyRange, granted: &KeyRange) -> bool {
    match keys {
        KeyRange::Single(key) => granted.contains(key),
        KeyRange::Span { start, end } => granted.contains(start) && *end <= granted.to_pair().1,
        KeyRange::From(_) => false,
    }
}
