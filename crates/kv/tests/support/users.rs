//! Short ways to build the commands for users and roles.

use quorate_kv::*;

pub fn user(name: &str) -> UserName {
    UserName::parse(name).unwrap()
}

pub fn role(name: &str) -> RoleName {
    RoleName::parse(name).unwrap()
}

pub fn user_add(name: &str) -> AuthCommand {
    AuthCommand::UserAdd {
        user: user(name),
        password: Some(PasswordHash::new(format!("hash of {name}"))),
    }
}

pub fn user_delete(name: &str) -> AuthCommand {
    AuthCommand::UserDelete { user: user(name) }
}

pub fn change_password(name: &str) -> AuthCommand {
    AuthCommand::UserChangePassword {
        user: user(name),
        password: PasswordHash::new("another"),
    }
}

pub fn user_grant(name: &str, given: &str) -> AuthCommand {
    AuthCommand::UserGrantRole {
        user: user(name),
        role: role(given),
    }
}

pub fn user_revoke(name: &str, taken: &str) -> AuthCommand {
    AuthCommand::UserRevokeRole {
        user: user(name),
        role: role(taken),
    }
}

pub fn role_add(name: &str) -> AuthCommand {
    AuthCommand::RoleAdd { role: role(name) }
}

pub fn role_delete(name: &str) -> AuthCommand {
    AuthCommand::RoleDelete { role: role(name) }
}

pub fn role_grant(name: &str, access: Access, keys: KeyRange) -> AuthCommand {
    AuthCommand::RoleGrantPermission {
        role: role(name),
        permission: Permission { access, keys },
    }
}
