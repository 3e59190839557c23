//! The permissions that `quorate credentials issue` grants.
//!
//! A prefix is granted through a role that is named after the permission, such as `read:/app/`. A role named after the
//! user would outlive that user, and pass its permissions on to the next user with the same name.

use anyhow::ensure;
use clap::Args;
use clap::builder::NonEmptyStringValueParser;
use quorate_ctl::admin::Admin;
use quorate_etcd_api::authpb::Permission;
use quorate_etcd_api::authpb::permission::Type;
use quorate_tls::CertificateRecord;

#[derive(Args, Default)]
pub(super) struct Permissions {
    /// Allow the user to read and write the keys with this prefix; can be repeated
    #[arg(long, value_name = "PREFIX", value_parser = NonEmptyStringValueParser::new())]
    prefix: Vec<String>,
    /// Grant only read access to the prefixes
    #[arg(long, requires = "prefix", conflicts_with = "role")]
    read_only: bool,
    /// Grant the user an existing role, or root for full access; can be repeated
    #[arg(long, value_name = "ROLE")]
    role: Vec<String>,
}

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum Refusal {
    #[error("role {0:?} does not exist; create it with `quorate ctl role add`, or use --prefix")]
    UnknownRole(String),
    #[error("role {0:?} is the record of a certificate and has no permissions; remove it from --role")]
    Record(String),
    #[error(
        "the credentials would not be read-only, because role {0:?} lets the user write to that prefix; choose another user \
         name, or remove the role with `quorate ctl user revoke-role`"
    )]
    NotReadOnly(String),
}

impl Permissions {
    /// Checks the request against the roles that exist in the cluster.
    pub(super) fn check(&self, existing: &[String]) -> Result<(), Refusal> {
        for role in &self.role {
            if role.starts_with(CertificateRecord::PREFIX) {
                return Err(Refusal::Record(role.clone()));
            }
            if role != ROOT && !existing.contains(role) {
                return Err(Refusal::UnknownRole(role.clone()));
            }
        }
        Ok(())
    }

    /// Fails if `--read-only` is set, but a role that the user holds or is about to get allows a write to a prefix.
    pub(super) async fn check_read_only(&self, admin: &Admin, held: &[String]) -> anyhow::Result<()> {
        if !self.read_only {
            return Ok(());
        }
        // A role's name proves nothing, because an administrator can grant it other permissions.
        let granted = self.prefix.iter().map(|prefix| format!("{READ}{prefix}"));
        for role in held.iter().cloned().chain(granted) {
            let permissions = admin.permissions_of(&role).await?;
            let allows_writes = role == ROOT || permissions.iter().any(|it| self.is_written_by(it));
            ensure!(!allows_writes, Refusal::NotReadOnly(role));
        }
        Ok(())
    }

    /// True if `permission` allows a write to any key under any of the prefixes.
    fn is_written_by(&self, permission: &Permission) -> bool {
        let overlaps = |prefix: &String| {
            let prefix = prefix.as_bytes();
            let has_no_end = permission.range_end == b"\0"[..];
            // Either the range starts under the prefix, or it contains the prefix itself.
            let contains_prefix = permission.key < *prefix && (has_no_end || permission.range_end > *prefix);
            permission.key.starts_with(prefix) || contains_prefix
        };
        permission.perm_type() != Type::Read && self.prefix.iter().any(overlaps)
    }

    pub(super) async fn grant(&self, admin: &Admin, user: &str) -> anyhow::Result<()> {
        let (label, access) = if self.read_only {
            (READ, Type::Read)
        } else {
            (READ_WRITE, Type::Readwrite)
        };
        for prefix in &self.prefix {
            let role = format!("{label}{prefix}");
            admin.add_role(&role).await?;
            admin.grant_prefix(&role, access, prefix).await?;
            admin.grant_role(user, &role).await?;
        }
        for role in &self.role {
            admin.grant_role(user, role).await?;
        }
        Ok(())
    }
}

const ROOT: &str = "root";
const READ: &str = "read:";
const READ_WRITE: &str = "readwrite:";

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_existing_roles_are_granted() {
        let check = |role: &str| {
            let permissions = Permissions {
                role: vec![role.into()],
                ..Permissions::default()
            };
            permissions.check(&["reader".into(), "certificate:1".into()])
        };
        assert_eq!(check("root"), Ok(()));
        assert_eq!(check("reader"), Ok(()));
        assert_eq!(check("writer"), Err(Refusal::UnknownRole("writer".into())));
        assert_eq!(
            check("certificate:1"),
            Err(Refusal::Record("certificate:1".into()))
        );
    }

    #[test]
    fn read_only_is_refused_if_the_user_can_already_write() {
        let permissions = Permissions {
            prefix: vec!["/app/".into()],
            read_only: true,
            role: Vec::new(),
        };
        for (access, key, end, is_written) in [
            (Type::Readwrite, "/", "0", true),
            (Type::Readwrite, "/app/", "/app0", true),
            (Type::Readwrite, "/app/cache/", "/app/cache0", true),
            (Type::Write, "/app/flag", "", true),
            (Type::Write, "/a", "\0", true),
            (Type::Read, "/app/", "/app0", false),
            (Type::Readwrite, "/a", "/app/", false),
            (Type::Readwrite, "/app", "", false),
            (Type::Readwrite, "/other/", "\0", false),
        ] {
            let permission = Permission {
                perm_type: access.into(),
                key: key.into(),
                range_end: end.into(),
            };
            assert_eq!(
                permissions.is_written_by(&permission),
                is_written,
                "{permission:?}"
            );
        }
    }
}
