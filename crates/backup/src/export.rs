//! Writes a state as a database in etcd's format.
//!
//! The versions arrive in the order in which etcd stores them. So nothing needs to be sorted, and memory
//! holds only one page for each level of a tree.

use std::collections::BTreeMap;
use std::io::{self, Write};

use quorate_bbolt::{Plan, WriteError, Writer};
use quorate_kv::{AuthSwitch, Backup, BackupHead, LeaseId, Member, Revision, Version};
use serde::Serialize;

use crate::format::{
    ALARM, AUTH, AUTH_ENABLED, AUTH_REVISION, AUTH_ROLES, AUTH_USERS, CLUSTER, CLUSTER_VERSION_KEY,
    CONSISTENT_INDEX, FINISHED_COMPACT, KEY, LEASE, LeaseMessage, MEMBERS, MEMBERS_REMOVED, META,
    SCHEDULED_COMPACT, TERM, alarm, revision_key, role, user, version_key, version_value,
};
use crate::position::Position;

/// The contents of a backup, except for the versions of keys.
pub struct Contents<'a> {
    /// The whole state except for the keys.
    head: &'a BackupHead,
    /// The seconds left of the leases that have less than their whole time.
    time_left: &'a BTreeMap<LeaseId, i64>,
    /// The members of the cluster.
    members: &'a [Member],
    /// The index and the term of the last command in the state.
    applied: (u64, u64),
    /// The position in the cluster's history, if it is known.
    pub position: Option<&'a Position>,
}

impl<'a> Contents<'a> {
    /// The contents of a backup of the keyspace, which was made after the entry `applied`.
    pub fn of(backup: &'a Backup, members: &'a [Member], applied: (u64, u64)) -> Contents<'a> {
        Contents {
            head: backup.head(),
            time_left: backup.time_left(),
            members,
            applied,
            position: None,
        }
    }
}

/// The reason why a backup failed.
pub enum ExportError<E> {
    /// The versions could not be read to the end.
    Source(E),
    /// The bytes could not be written.
    Write(WriteError),
}

impl<E> From<WriteError> for ExportError<E> {
    fn from(error: WriteError) -> Self {
        ExportError::Write(error)
    }
}

/// A source of versions, in batches. An empty batch marks the end.
pub type Source<'a, E> = dyn FnMut() -> Result<Vec<Version>, E> + 'a;

/// Computes the layout and size of the file.
pub fn measure<E>(contents: &Contents<'_>, versions: &mut Source<'_, E>) -> Result<Plan, ExportError<E>> {
    let mut writer = Writer::measure();
    put_all(&mut writer, contents, versions)?;
    Ok(writer.finish()?)
}

/// Writes the file with the layout that [`measure`] has computed.
pub fn write<E>(
    out: impl Write,
    plan: Plan,
    contents: &Contents<'_>,
    versions: &mut Source<'_, E>,
) -> Result<(), ExportError<E>> {
    let annotation = contents.position.map(Position::encode).unwrap_or_default();
    let mut writer = Writer::annotated(out, plan, &annotation)?;
    put_all(&mut writer, contents, versions)?;
    writer.finish()?;
    Ok(())
}

fn put_all<W: Write, E>(
    writer: &mut Writer<W>,
    contents: &Contents<'_>,
    versions: &mut Source<'_, E>,
) -> Result<(), ExportError<E>> {
    put_versions(writer, contents.head, versions)?;
    put_leases(writer, contents)?;
    put_auth(writer, contents.head)?;
    put_members(writer, contents.members)?;
    put_meta(writer, contents)?;
    let alarms = contents.head.alarms.iter();
    let alarms = alarms.map(|raised| (alarm(*raised), Vec::new())).collect();
    Ok(put_sorted(writer, ALARM, alarms)?)
}

fn put_versions<W: Write, E>(
    writer: &mut Writer<W>,
    head: &BackupHead,
    versions: &mut Source<'_, E>,
) -> Result<(), ExportError<E>> {
    writer.bucket(KEY)?;
    // Without any entry, etcd continues after the compacted revision, or else after revision 1.
    let mut last = head.compacted.max(Revision::FIRST);
    loop {
        let batch = versions().map_err(ExportError::Source)?;
        if batch.is_empty() {
            break;
        }
        for version in batch {
            last = last.max(version.revision);
            writer.put(&version_key(&version), &version_value(version))?;
        }
    }
    if head.revision > last {
        // Some revisions were skipped. etcd continues after the last revision that it finds, so an empty
        // entry marks the current one.
        writer.put(&revision_key(head.revision, 0), &[])?;
    }
    Ok(())
}

fn put_leases<W: Write>(writer: &mut Writer<W>, contents: &Contents<'_>) -> Result<(), WriteError> {
    let entry = |(id, ttl): &(LeaseId, i64)| {
        let message = LeaseMessage {
            id: id.0,
            ttl: *ttl,
            // 0 gives the lease its full time.
            remaining_ttl: contents.time_left.get(id).copied().unwrap_or(0),
        };
        (
            id.0.to_be_bytes().to_vec(),
            prost::Message::encode_to_vec(&message),
        )
    };
    put_sorted(writer, LEASE, contents.head.leases.iter().map(entry).collect())
}

fn put_auth<W: Write>(writer: &mut Writer<W>, head: &BackupHead) -> Result<(), WriteError> {
    let is_on = u8::from(head.auth.switch == AuthSwitch::On);
    writer.bucket(AUTH)?;
    writer.put(AUTH_ENABLED, &[is_on])?;
    writer.put(AUTH_REVISION, &head.auth.revision.0.to_be_bytes())?;
    let users = head.users.iter();
    let users = users.map(|entry| (entry.name.as_str().into(), user(entry)));
    put_sorted(writer, AUTH_USERS, users.collect())?;
    let roles = head.roles.iter();
    let roles = roles.map(|(name, permissions)| (name.as_str().into(), role(name, permissions)));
    put_sorted(writer, AUTH_ROLES, roles.collect())
}

/// A member in the JSON format of etcd.
#[derive(Serialize)]
struct MemberJson<'a> {
    id: u64,
    #[serde(rename = "peerURLs")]
    peer_urls: &'a [String],
    name: &'a str,
    #[serde(rename = "clientURLs", skip_serializing_if = "<[String]>::is_empty")]
    client_urls: &'a [String],
}

fn put_members<W: Write>(writer: &mut Writer<W>, members: &[Member]) -> Result<(), WriteError> {
    let mut entries = BTreeMap::new();
    for member in members {
        let json = serde_json::to_vec(&MemberJson {
            id: member.id.0,
            peer_urls: &member.peer_urls,
            name: &member.name,
            client_urls: &member.client_urls,
        });
        entries.insert(
            member.id.to_string().into_bytes(),
            json.map_err(io::Error::other)?,
        );
    }
    put_sorted(writer, MEMBERS, entries)?;
    writer.bucket(MEMBERS_REMOVED)?;
    writer.bucket(CLUSTER)?;
    writer.put(CLUSTER_VERSION_KEY, FORMAT_VERSION)
}

fn put_meta<W: Write>(writer: &mut Writer<W>, contents: &Contents<'_>) -> Result<(), WriteError> {
    let (index, term) = contents.applied;
    let compacted = contents.head.compacted;
    writer.bucket(META)?;
    writer.put(CONSISTENT_INDEX, &index.to_be_bytes())?;
    if compacted > Revision::NOTHING_COMPACTED {
        writer.put(FINISHED_COMPACT, &revision_key(compacted, 0))?;
        writer.put(SCHEDULED_COMPACT, &revision_key(compacted, 0))?;
    }
    writer.put(TERM, &term.to_be_bytes())
}

fn put_sorted<W: Write>(
    writer: &mut Writer<W>,
    bucket: &[u8],
    entries: BTreeMap<Vec<u8>, Vec<u8>>,
) -> Result<(), WriteError> {
    writer.bucket(bucket)?;
    entries.iter().try_for_each(|(key, value)| writer.put(key, value))
}

/// The cluster version in a backup: that of the file's format, not the one that Quorate reports. etcd refuses to start
/// on a higher version than its own, and raises a lower one by itself. etcd 3.4 does not read it.
const FORMAT_VERSION: &[u8] = b"3.5.0";
