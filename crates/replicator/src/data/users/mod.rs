//! Users and roles. They cause no events, so both clusters are read, and the replica receives the difference.

mod copy;
mod read;

pub(super) use copy::LastMatch;

use quorate_kv::{
    Access, AuthCommand, AuthSwitch, BackupHead, Command, KeyRange, PasswordHash, Permission, RoleName,
    UserName,
};
use std::collections::{BTreeMap, BTreeSet};

/// The users and roles of a cluster. No name is empty.
#[derive(Clone, Default, PartialEq)]
#[cfg_attr(test, derive(Debug))]
pub(crate) struct Users {
    /// The revision of users and roles. etcd 3.4 does not report it, and cannot import password hashes either.
    pub(crate) revision: Option<u64>,
    pub(crate) is_enabled: bool,
    /// The roles of each user.
    users: BTreeMap<String, BTreeSet<String>>,
    roles: BTreeMap<String, BTreeMap<KeyRange, Access>>,
    /// The password hashes, if they were read. That of a user without a password is empty.
    pub(crate) hashes: BTreeMap<String, String>,
}

impl Users {
    fn of_snapshot(head: &BackupHead) -> Users {
        let mut all = Users {
            revision: Some(head.auth.revision.0),
            is_enabled: head.auth.switch == AuthSwitch::On,
            ..Users::default()
        };
        for user in &head.users {
            let roles = user.roles.iter().map(ToString::to_string).collect();
            let hash = user.password.as_ref().map_or("", PasswordHash::expose);
            all.users.insert(user.name.to_string(), roles);
            all.hashes.insert(user.name.to_string(), hash.to_owned());
        }
        for (role, permissions) in &head.roles {
            let permissions = effective_permissions(role.as_str(), permissions.iter().cloned());
            all.roles.insert(role.to_string(), permissions);
        }
        all
    }

    /// Returns true if the visible differences from `earlier` explain the new revision, so that no password has changed.
    /// For etcd 3.4 this is a guess, which is why a cutover reads its passwords again.
    fn has_passwords_of(&self, earlier: &Users) -> bool {
        let Some((now, before)) = self.revision.zip(earlier.revision) else {
            // The guess must not survive an upgrade of etcd, after which a cutover trusts the revision.
            return self.revision.is_none() && earlier.changes(self).is_empty();
        };
        // Each addition took a request, but one request can remove many things: it may delete a role.
        let has_removals = !earlier.removals(self).is_empty();
        let least_requests = earlier.additions(self).len() + usize::from(has_removals);
        now.checked_sub(before) == Some(least_requests as u64)
    }

    /// Returns the commands that turn these users into `goal`. Additions come first, so that root keeps its access.
    pub(crate) fn changes(&self, goal: &Users) -> Vec<Command> {
        let mut commands = Vec::new();
        if self.is_enabled && !goal.is_enabled {
            commands.push(AuthCommand::Disable);
        }
        commands.extend(self.additions(goal));
        if goal.is_enabled && !self.is_enabled {
            commands.push(AuthCommand::Enable);
        }
        commands.extend(self.removals(goal));
        commands.into_iter().map(Command::Auth).collect()
    }

    /// Returns the commands that etcd needs before [`Self::changes`]. If a role has several ranges with the same first
    /// key, a grant can add a second permission for a range instead of replacing the first.
    fn revocations_before_regrant(&self, goal: &Users) -> Vec<Command> {
        self.permissions()
            .filter(|(role, keys, access)| goal.access(role, keys).is_some_and(|wanted| wanted != *access))
            .map(|(role, keys, _)| AuthCommand::RoleRevokePermission {
                role: role_name(role),
                keys,
            })
            .map(Command::Auth)
            .collect()
    }

    /// The same users without grants of roles that do not exist. Old versions of etcd left such grants behind.
    fn without_missing_roles(&self) -> Users {
        let mut cleaned = self.clone();
        for roles in cleaned.users.values_mut() {
            roles.retain(|role| role == ROOT || self.roles.contains_key(role));
        }
        cleaned
    }

    fn additions(&self, goal: &Users) -> Vec<AuthCommand> {
        let mut commands = Vec::new();
        for role in only_in(&goal.roles, &self.roles) {
            commands.push(AuthCommand::RoleAdd {
                role: role_name(role),
            });
        }
        for (role, keys, access) in goal.permissions() {
            if self.access(role, &keys) != Some(access) {
                commands.push(AuthCommand::RoleGrantPermission {
                    role: role_name(role),
                    permission: Permission { access, keys },
                });
            }
        }
        for user in only_in(&goal.users, &self.users) {
            commands.push(AuthCommand::UserAdd {
                user: user_name(user),
                password: None,
            });
        }
        for user in self.other_passwords(goal) {
            commands.push(AuthCommand::UserChangePassword {
                user: user_name(user),
                password: PasswordHash::new(&goal.hashes[user]),
            });
        }
        for (user, role) in goal.grants().difference(&self.grants()) {
            commands.push(AuthCommand::UserGrantRole {
                user: user_name(user),
                role: role_name(role),
            });
        }
        commands
    }

    fn removals(&self, goal: &Users) -> Vec<AuthCommand> {
        let mut commands = Vec::new();
        for (user, role) in self.grants().difference(&goal.grants()) {
            if goal.users.contains_key(*user) {
                commands.push(AuthCommand::UserRevokeRole {
                    user: user_name(user),
                    role: role_name(role),
                });
            }
        }
        for (role, keys, _) in self.permissions() {
            if goal.access(role, &keys).is_none() {
                commands.push(AuthCommand::RoleRevokePermission {
                    role: role_name(role),
                    keys,
                });
            }
        }
        for user in only_in(&self.users, &goal.users) {
            commands.push(AuthCommand::UserDelete {
                user: user_name(user),
            });
        }
        for role in only_in(&self.roles, &goal.roles) {
            // The root role works the same whether or not it is listed, but deleting it would revoke it from its users.
            if role != ROOT || !goal.users.values().any(|roles| roles.contains(ROOT)) {
                commands.push(AuthCommand::RoleDelete {
                    role: role_name(role),
                });
            }
        }
        commands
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

fn only_in<'a, T>(
    one: &'a BTreeMap<String, T>,
    other: &BTreeMap<String, T>,
) -> impl Iterator<Item = &'a String> {
    one.keys().filter(|name| !other.contains_key(*name))
}

/// Omits empty ranges, and the permissions of root, which versions of etcd list differently. etcd can list a range
/// several times, and then grants the access of all entries.
fn effective_permissions(
    role: &str,
    permissions: impl Iterator<Item = Permission>,
) -> BTreeMap<KeyRange, Access> {
    let mut effective = BTreeMap::new();
    for Permission { access, keys } in permissions.filter(|it| role != ROOT && !it.keys.is_empty()) {
        let granted = effective.entry(keys).or_insert(access);
        *granted = granted.union(access);
    }
    effective
}

fn user_name(name: &str) -> UserName {
    UserName::parse(name).expect("no name is empty")
}

fn role_name(name: &str) -> RoleName {
    RoleName::parse(name).expect("no name is empty")
}

const ROOT: &str = "root";

#[cfg(test)]
mod tests {
    use super::*;

    fn two_users_with(roles: &[&str], revision: u64) -> Users {
        let roles: BTreeSet<String> = roles.iter().map(ToString::to_string).collect();
        Users {
            revision: Some(revision),
            users: ["a", "b"].map(|user| (user.to_owned(), roles.clone())).into(),
            roles: roles.into_iter().map(|role| (role, BTreeMap::new())).collect(),
            ..Users::default()
        }
    }

    #[test]
    fn only_root_may_be_granted_without_existing() {
        let mut users = two_users_with(&["missing", "r", ROOT], 10);
        users.roles.retain(|role, _| role == "r");
        assert_eq!(
            users.without_missing_roles().users,
            two_users_with(&["r", ROOT], 10).users
        );
    }

    #[test]
    fn passwords_are_read_again_after_an_upgrade_from_etcd_3_4() {
        let upgraded = two_users_with(&["r"], 10);
        let earlier = Users {
            revision: None,
            ..upgraded.clone()
        };
        assert!(earlier.has_passwords_of(&earlier));
        assert!(!upgraded.has_passwords_of(&earlier));
    }

    #[test]
    fn passwords_are_kept_only_if_every_revision_is_explained() {
        let earlier = two_users_with(&["r"], 10);
        for (roles, explained) in [(&["r"][..], 10), (&["r", "s"], 13), (&[], 11)] {
            for revision in 9..15 {
                assert_eq!(
                    two_users_with(roles, revision).has_passwords_of(&earlier),
                    revision == explained
                );
            }
        }
    }
}
