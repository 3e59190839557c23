//! The contents of etcd's buckets, for reading and writing.
//!
//! | bucket | key | value |
//! |---|---|---|
//! | `key` | a revision | `mvccpb.KeyValue`; with `t` after the revision, the key that was deleted |
//! | `lease` | id, 8 bytes, big-endian | `leasepb.Lease` |
//! | `meta` | `consistent_index`, `term` | 8 bytes, big-endian |
//! | | `scheduledCompactRev`, `finishedCompactRev` | a revision |
//! | `auth` | `authEnabled`, `authRevision` | 1 byte; 8 bytes, big-endian |
//! | `authUsers`, `authRoles` | name | `authpb.User`, `authpb.Role` |
//! | `alarm` | `etcdserverpb.AlarmMember` | nothing |
//! | `members`, `members_removed` | id, hexadecimal | JSON |
//! | `cluster` | `clusterVersion` | text |
//!
//! A revision has 17 bytes: the main revision, `_`, and the sub-revision. Both numbers have 8 bytes,
//! big-endian.

use bytes::Bytes;
use prost::Message;
use quorate_etcd_api::etcdserverpb::{AlarmMember, AlarmType};
use quorate_etcd_api::{authpb, mvccpb};
use quorate_kv::{
    Access, Alarm, AlarmKind, BackupUser, KeyRange, KeyValue, LeaseId, MemberId, PasswordHash, Permission,
    Revision, RoleName, UserName, Version, VersionContent,
};

pub(crate) const ALARM: &[u8] = b"alarm";
pub(crate) const AUTH: &[u8] = b"auth";
pub(crate) const AUTH_ROLES: &[u8] = b"authRoles";
pub(crate) const AUTH_USERS: &[u8] = b"authUsers";
pub(crate) const CLUSTER: &[u8] = b"cluster";
pub(crate) const KEY: &[u8] = b"key";
pub(crate) const LEASE: &[u8] = b"lease";
pub(crate) const MEMBERS: &[u8] = b"members";
pub(crate) const MEMBERS_REMOVED: &[u8] = b"members_removed";
pub(crate) const META: &[u8] = b"meta";

pub(crate) const AUTH_ENABLED: &[u8] = b"authEnabled";
pub(crate) const AUTH_REVISION: &[u8] = b"authRevision";
pub(crate) const CLUSTER_VERSION_KEY: &[u8] = b"clusterVersion";
pub(crate) const CONSISTENT_INDEX: &[u8] = b"consistent_index";
pub(crate) const FINISHED_COMPACT: &[u8] = b"finishedCompactRev";
pub(crate) const SCHEDULED_COMPACT: &[u8] = b"scheduledCompactRev";
pub(crate) const TERM: &[u8] = b"term";

/// The problem with an entry of a bucket.
pub(crate) type Wrong = &'static str;

/// etcd's `leasepb.Lease`.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct LeaseMessage {
    #[prost(int64, tag = "1")]
    pub(crate) id: i64,
    #[prost(int64, tag = "2")]
    pub(crate) ttl: i64,
    /// The remaining time to live, if etcd was configured to store it.
    #[prost(int64, tag = "3")]
    pub(crate) remaining_ttl: i64,
}

/// The key of a version in the bucket `key`.
pub(crate) fn version_key(version: &Version) -> Vec<u8> {
    let mut key = revision_key(version.revision, version.sub).to_vec();
    if matches!(version.content, VersionContent::Deleted(_)) {
        key.push(TOMBSTONE);
    }
    key
}

/// The value of a version in the bucket `key`.
pub(crate) fn version_value(version: Version) -> Vec<u8> {
    let message = match version.content {
        VersionContent::Put(kv) => mvccpb::KeyValue {
            key: kv.key,
            create_revision: kv.create_revision.0,
            mod_revision: kv.mod_revision.0,
            version: kv.version,
            value: kv.value,
            lease: kv.lease.map_or(0, |lease| lease.0),
        },
        VersionContent::Deleted(key) => mvccpb::KeyValue {
            key,
            ..Default::default()
        },
    };
    message.encode_to_vec()
}

/// A revision in the format of a key.
pub(crate) fn revision_key(main: Revision, sub: u32) -> [u8; REVISION_BYTES] {
    // Filled with the separator, which remains between the two numbers.
    let mut key = [b'_'; REVISION_BYTES];
    key[..8].copy_from_slice(&main.0.to_be_bytes());
    key[9..].copy_from_slice(&i64::from(sub).to_be_bytes());
    key
}

/// Parses a revision at the beginning of `bytes`, and ignores the rest.
pub(crate) fn parse_revision(bytes: &[u8]) -> Result<(Revision, u32), Wrong> {
    let parts = bytes
        .first_chunk::<8>()
        .zip(bytes.get(9..).and_then(|rest| rest.first_chunk::<8>()));
    let (main, sub) = parts
        .filter(|_| bytes[8] == b'_')
        .ok_or("the database key is not a valid revision")?;
    let sub = u32::try_from(i64::from_be_bytes(*sub)).map_err(|_| "the sub-revision is out of range")?;
    Ok((Revision(i64::from_be_bytes(*main)), sub))
}

/// An entry of the bucket `key`.
pub(crate) enum Filed {
    /// A version of a key.
    Version(Version),
    /// An empty entry, which only shows that this revision was reached.
    Revision(Revision),
}

/// Parses an entry of the bucket `key`.
pub(crate) fn parse_version(key: &[u8], value: &[u8]) -> Result<Filed, Wrong> {
    let (revision, sub) = parse_revision(key)?;
    let is_tombstone = match &key[REVISION_BYTES..] {
        [] => false,
        [TOMBSTONE] => true,
        _ => return Err("the database key is not a valid revision"),
    };
    let message = mvccpb::KeyValue::decode(value).map_err(|_| "cannot decode the key-value record")?;
    // `export` writes such an entry if the latest revisions were skipped.
    if message.key.is_empty() && !is_tombstone {
        return Ok(Filed::Revision(revision));
    }
    let content = match is_tombstone {
        true => VersionContent::Deleted(message.key),
        false => VersionContent::Put(KeyValue {
            key: message.key,
            value: message.value,
            create_revision: Revision(message.create_revision),
            mod_revision: Revision(message.mod_revision),
            version: message.version,
            lease: LeaseId::from_wire(message.lease),
        }),
    };
    Ok(Filed::Version(Version {
        revision,
        sub,
        content,
    }))
}

/// Encodes a user.
pub(crate) fn user(user: &BackupUser) -> Vec<u8> {
    let message = authpb::User {
        name: Bytes::copy_from_slice(user.name.as_str().as_bytes()),
        password: user.password.as_ref().map_or(Bytes::new(), |hash| {
            Bytes::copy_from_slice(hash.expose().as_bytes())
        }),
        roles: user.roles.iter().map(ToString::to_string).collect(),
        options: Some(authpb::UserAddOptions {
            no_password: user.password.is_none(),
        }),
    };
    message.encode_to_vec()
}

/// Parses a user.
pub(crate) fn parse_user(value: &[u8]) -> Result<BackupUser, Wrong> {
    let message = authpb::User::decode(value).map_err(|_| "cannot decode the user record")?;
    let no_password = message.options.is_some_and(|options| options.no_password);
    let password = match no_password || message.password.is_empty() {
        true => None,
        false => Some(PasswordHash::new(text(&message.password)?)),
    };
    let roles = message.roles.into_iter().map(RoleName::parse);
    Ok(BackupUser {
        name: UserName::parse(text(&message.name)?).map_err(|_| "the user record has no name")?,
        password,
        roles: roles
            .collect::<Result<_, _>>()
            .map_err(|_| "the user has a role with an empty name")?,
    })
}

/// Encodes a role.
pub(crate) fn role(name: &RoleName, permissions: &[Permission]) -> Vec<u8> {
    let message = authpb::Role {
        name: Bytes::copy_from_slice(name.as_str().as_bytes()),
        key_permission: permissions.iter().map(permission).collect(),
    };
    message.encode_to_vec()
}

/// Parses a role.
pub(crate) fn parse_role(value: &[u8]) -> Result<(RoleName, Vec<Permission>), Wrong> {
    let message = authpb::Role::decode(value).map_err(|_| "cannot decode the role record")?;
    let name = RoleName::parse(text(&message.name)?).map_err(|_| "the role record has no name")?;
    let permissions = message.key_permission.into_iter().filter_map(parse_permission);
    Ok((name, permissions.collect()))
}

/// Encodes a permission.
fn permission(permission: &Permission) -> authpb::Permission {
    let (key, range_end) = permission.keys.to_pair();
    let perm_type = match permission.access {
        Access::Read => authpb::permission::Type::Read,
        Access::Write => authpb::permission::Type::Write,
        Access::ReadWrite => authpb::permission::Type::Readwrite,
    };
    authpb::Permission {
        perm_type: perm_type.into(),
        key,
        range_end,
    }
}

/// Parses a permission, or returns `None` for one that grants nothing in etcd. Older versions of etcd store any type,
/// and an empty first key, which they sort after all other keys.
fn parse_permission(message: authpb::Permission) -> Option<Permission> {
    Some(Permission {
        access: Access::from_wire(message.perm_type)?,
        keys: KeyRange::parse(message.key, message.range_end).ok()?,
    })
}

/// Encodes an alarm. The bucket has it as the key, with an empty value.
pub(crate) fn alarm(alarm: Alarm) -> Vec<u8> {
    let kind = match alarm.kind {
        AlarmKind::NoSpace => AlarmType::Nospace,
        AlarmKind::Corrupt => AlarmType::Corrupt,
    };
    let message = AlarmMember {
        member_id: alarm.member.0,
        alarm: kind.into(),
    };
    message.encode_to_vec()
}

/// Parses an alarm.
pub(crate) fn parse_alarm(key: &[u8]) -> Result<Alarm, Wrong> {
    let message = AlarmMember::decode(key).map_err(|_| "cannot decode the alarm record")?;
    let kind = match AlarmType::try_from(message.alarm) {
        Ok(AlarmType::Nospace) => AlarmKind::NoSpace,
        Ok(AlarmType::Corrupt) => AlarmKind::Corrupt,
        Ok(AlarmType::None) | Err(_) => return Err("unknown alarm type"),
    };
    Ok(Alarm {
        member: MemberId(message.member_id),
        kind,
    })
}

fn text(bytes: &[u8]) -> Result<String, Wrong> {
    String::from_utf8(bytes.to_vec()).map_err(|_| "a name or password hash is not valid UTF-8")
}

/// The length of a revision as a key.
pub(crate) const REVISION_BYTES: usize = 17;
const TOMBSTONE: u8 = b't';
