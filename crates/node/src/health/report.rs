//! What a member tells the others about itself, and its encoding: a byte with the version, and then protobuf.
//!
//! - Fields may be added with new tags, and causes with new names. The version changes only if a field changes its
//!   meaning, and a member that does not know it treats the sender as one without reports.
//! - Any bytes decode to an error or to a report of bounded size, whose texts are safe to print.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use prost::Message as _;
use quorate_raft::{EntryId, Index, NodeId};

use super::disk_space::DiskSpace;
use super::entry_checksums::{EntryChecksums, WireChecksums};
use super::finding::{Cause, Effect, Finding};
use crate::clock::micros;
use crate::codec::{DecodeError, Incarnation};
use crate::contract::Program;

/// A member's account of itself, and of what it hears.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Report {
    /// The time since 1970 by its clock.
    pub time_of_day: Duration,
    /// The time since its start.
    pub uptime: Duration,
    /// The highest index that it knows to be committed. Followers measure their lag against the leader's.
    pub commit_index: Index,
    /// The highest index that it has applied.
    pub applied_index: Index,
    /// The age of its oldest unfinished disk operation.
    pub disk_wait: Duration,
    /// The time that a sync of its log usually takes at present.
    pub sync: Duration,
    /// The usage of its disk.
    pub disk_space: Option<DiskSpace>,
    /// The age of its oldest uncommitted entry.
    pub commit_wait: Duration,
    /// True if something has been waiting for long, though not long enough for a finding. Also true without a leader,
    /// and just after a pause of the process. The member's state is then `Unknown` instead of `Well`.
    pub is_in_doubt: bool,
    /// Its own troubles, the gravest first. A leader adds those of the cluster.
    pub findings: Vec<Finding>,
    /// The members of which it is sure that it hears them, or that it does not.
    pub hearing: BTreeMap<NodeId, Hearing>,
    /// The members whose clocks are far ahead of its own, and by how much at least.
    pub clocks_ahead: BTreeMap<NodeId, Duration>,
    /// The program that it runs, if its machine has a supervisor.
    pub program: Option<Program>,
    /// The highest index that it knows to be in the continuous backup. Followers adopt the leader's.
    pub archived_index: Index,
    /// What else it knows of that backup.
    pub backup: BackupReport,
    /// The name and version of its embedded database.
    pub engine_version: Option<String>,
}

/// What the members tell each other of their continuous backup.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct BackupReport {
    /// The checksum of its URL. A member ignores what peers report of a backup with another URL.
    pub url_checksum: Option<u32>,
    /// The age of the oldest write that is not in it.
    pub lag: Duration,
    /// True if a recovery has decided to take over the location, but could not reach it.
    pub has_pending_takeover: bool,
    /// The member's retention.
    pub retention_seconds: Option<u64>,
    /// The fingerprint of the key with which the member encrypts, if it has one.
    pub key: Option<u32>,
    /// True if the member has auto-restore turned on.
    pub auto_restore: bool,
    /// The number of log objects after the newest full backup that a leader has read and found restorable.
    pub verified_objects: u64,
    /// A hash of the names, sizes and versions of those objects and of that full backup.
    pub verified_digest: Option<u64>,
    /// True if the cluster has ever had a restorable backup at this URL.
    pub had_backup: bool,
    /// The data directory ID that every leader lists in its log chunks, even after that member has left.
    pub shared_directory: Option<Incarnation>,
    /// A lineage with committed entries that differ from this cluster's.
    pub diverged_lineage: Option<u64>,
    /// The entry before the member's log, if the member asks for the checksums that end there.
    pub wanted_checksums: Option<EntryId>,
    /// The checksums that another member has asked for.
    pub checksums: Option<EntryChecksums>,
}

/// What a member hears of another.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Hearing {
    /// It has been hearing the other for some time without a gap.
    Steady,
    /// It has heard nothing for too long.
    Missed,
}

impl Report {
    /// The bytes to send. Findings that exceed the bound of 4,000 bytes are left out, from the last on.
    #[must_use]
    pub fn encode(&self) -> Bytes {
        let heard = |wanted: Hearing| {
            let chosen = self.hearing.iter().filter(|(_, hearing)| **hearing == wanted);
            chosen.take(MAX_PEERS).map(|(node, _)| node.0).collect()
        };
        let ahead = self.clocks_ahead.iter().take(MAX_PEERS);
        let mut wire = WireReport {
            time_of_day: micros(self.time_of_day),
            uptime: micros(self.uptime),
            commit_index: self.commit_index.0,
            applied_index: self.applied_index.0,
            disk_wait: micros(self.disk_wait),
            sync: micros(self.sync),
            disk_space: self.disk_space.map(Into::into),
            engine_version: self.engine_version.as_deref().map(printable),
            commit_wait: micros(self.commit_wait),
            is_in_doubt: self.is_in_doubt,
            findings: self.findings.iter().take(MAX_FINDINGS).map(Into::into).collect(),
            steady: heard(Hearing::Steady),
            missed: heard(Hearing::Missed),
            clocks_ahead: ahead.map(|(node, by)| (node.0, micros(*by))).collect(),
            version: self.program.map_or(0, |program| program.version),
            commands: self.program.map_or(0, |program| program.commands),
            state: self.program.map_or(0, |program| program.state),
            archived_index: self.archived_index.0,
            // Release 0.2.3 reads this. A member that can cancel a write can also rewind the time.
            can_rewind: self.program.is_some_and(|program| program.can_cancel),
            can_cancel: self.program.is_some_and(|program| program.can_cancel),
            backup_url_checksum: self.backup.url_checksum,
            backup_lag: micros(self.backup.lag),
            backup_retention_seconds: self.backup.retention_seconds,
            backup_key: self.backup.key,
            backup_auto_restore: self.backup.auto_restore,
            backup_verified_objects: self.backup.verified_objects,
            backup_verified_digest: self.backup.verified_digest,
            had_backup: self.backup.had_backup,
            backup_diverged_lineage: self.backup.diverged_lineage,
            backup_wanted_checksums: self.backup.wanted_checksums.map(WireChecksums::question),
            backup_checksums: self.backup.checksums.map(Into::into),
            backup_shared_directory: self.backup.shared_directory.map(|id| id.0.to_le_bytes().to_vec()),
            backup_has_pending_takeover: self.backup.has_pending_takeover,
        };
        while wire.encoded_len() >= MAX_BYTES && wire.findings.pop().is_some() {}
        [&[VERSION][..], &wire.encode_to_vec()].concat().into()
    }

    /// Reads bytes from a peer.
    ///
    /// # Errors
    /// If they are of an unknown version, too long, or malformed.
    pub fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        let wire = match bytes {
            [] => return Err(DecodeError::Empty),
            _ if bytes.len() > MAX_BYTES => {
                let (length, max) = (bytes.len() as u64, MAX_BYTES as u64);
                return Err(DecodeError::TooLarge { length, max });
            }
            [VERSION, body @ ..] => WireReport::decode(body)?,
            [version, ..] => return Err(DecodeError::Kind(*version)),
        };
        let heard = |nodes: Vec<u64>, hearing: Hearing| {
            let nodes = nodes.into_iter().take(MAX_PEERS);
            nodes.map(move |node| (NodeId(node), hearing))
        };
        let ahead = wire.clocks_ahead.into_iter().take(MAX_PEERS);
        Ok(Self {
            time_of_day: Duration::from_micros(wire.time_of_day),
            uptime: Duration::from_micros(wire.uptime),
            commit_index: Index(wire.commit_index),
            applied_index: Index(wire.applied_index),
            disk_wait: Duration::from_micros(wire.disk_wait),
            sync: Duration::from_micros(wire.sync),
            disk_space: wire.disk_space.map(Into::into),
            engine_version: wire.engine_version.as_deref().map(printable),
            commit_wait: Duration::from_micros(wire.commit_wait),
            is_in_doubt: wire.is_in_doubt,
            findings: wire
                .findings
                .into_iter()
                .take(MAX_FINDINGS)
                .map(Into::into)
                .collect(),
            hearing: heard(wire.steady, Hearing::Steady)
                .chain(heard(wire.missed, Hearing::Missed))
                .collect(),
            clocks_ahead: ahead
                .map(|(node, by)| (NodeId(node), Duration::from_micros(by)))
                .collect(),
            program: (wire.version != 0).then_some(Program {
                version: wire.version,
                commands: wire.commands,
                state: wire.state,
                can_cancel: wire.can_cancel,
            }),
            archived_index: Index(wire.archived_index),
            backup: BackupReport {
                url_checksum: wire.backup_url_checksum,
                retention_seconds: wire.backup_retention_seconds,
                key: wire.backup_key,
                auto_restore: wire.backup_auto_restore,
                verified_objects: wire.backup_verified_objects,
                verified_digest: wire.backup_verified_digest,
                had_backup: wire.had_backup,
                shared_directory: wire
                    .backup_shared_directory
                    .as_deref()
                    .and_then(decode_incarnation),
                lag: Duration::from_micros(wire.backup_lag),
                diverged_lineage: wire.backup_diverged_lineage,
                wanted_checksums: wire.backup_wanted_checksums.as_ref().map(WireChecksums::last),
                checksums: wire.backup_checksums.map(Into::into),
                has_pending_takeover: wire.backup_has_pending_takeover,
            },
        })
    }
}

fn decode_incarnation(bytes: &[u8]) -> Option<Incarnation> {
    Some(Incarnation(u128::from_le_bytes(bytes.try_into().ok()?)))
}

/// Times are in microseconds.
#[derive(Clone, PartialEq, prost::Message)]
struct WireReport {
    #[prost(uint64, tag = "1")]
    time_of_day: u64,
    #[prost(uint64, tag = "2")]
    uptime: u64,
    #[prost(uint64, tag = "3")]
    commit_index: u64,
    #[prost(uint64, tag = "4")]
    applied_index: u64,
    #[prost(uint64, tag = "5")]
    disk_wait: u64,
    #[prost(uint64, tag = "6")]
    sync: u64,
    #[prost(uint64, tag = "7")]
    commit_wait: u64,
    #[prost(bool, tag = "8")]
    is_in_doubt: bool,
    #[prost(message, repeated, tag = "9")]
    findings: Vec<WireFinding>,
    #[prost(uint64, repeated, tag = "10")]
    steady: Vec<u64>,
    #[prost(uint64, repeated, tag = "11")]
    missed: Vec<u64>,
    #[prost(btree_map = "uint64, uint64", tag = "12")]
    clocks_ahead: BTreeMap<u64, u64>,
    #[prost(uint32, tag = "13")]
    version: u32,
    #[prost(fixed64, tag = "14")]
    commands: u64,
    #[prost(fixed64, tag = "15")]
    state: u64,
    #[prost(uint64, tag = "16")]
    archived_index: u64,
    #[prost(bool, tag = "17")]
    can_rewind: bool,
    #[prost(fixed32, optional, tag = "18")]
    backup_url_checksum: Option<u32>,
    #[prost(uint64, tag = "19")]
    backup_lag: u64,
    // Release 0.2.3 sends the tags 20, 40 and 41.
    #[prost(uint64, optional, tag = "21")]
    backup_retention_seconds: Option<u64>,
    #[prost(fixed32, optional, tag = "22")]
    backup_key: Option<u32>,
    #[prost(bool, tag = "23")]
    backup_auto_restore: bool,
    #[prost(uint64, tag = "24")]
    backup_verified_objects: u64,
    #[prost(fixed64, optional, tag = "25")]
    backup_verified_digest: Option<u64>,
    #[prost(message, optional, tag = "26")]
    disk_space: Option<WireDiskSpace>,
    #[prost(string, optional, tag = "30")]
    engine_version: Option<String>,
    #[prost(bool, tag = "31")]
    had_backup: bool,
    /// 16 bytes, in little-endian order.
    #[prost(bytes = "vec", optional, tag = "32")]
    backup_shared_directory: Option<Vec<u8>>,
    #[prost(uint64, optional, tag = "42")]
    backup_diverged_lineage: Option<u64>,
    #[prost(bool, tag = "43")]
    can_cancel: bool,
    #[prost(message, optional, tag = "44")]
    backup_wanted_checksums: Option<WireChecksums>,
    #[prost(message, optional, tag = "45")]
    backup_checksums: Option<WireChecksums>,
    #[prost(bool, tag = "46")]
    backup_has_pending_takeover: bool,
}

#[derive(Clone, PartialEq, prost::Message)]
struct WireFinding {
    #[prost(uint64, optional, tag = "1")]
    member: Option<u64>,
    #[prost(string, tag = "2")]
    cause: String,
    #[prost(uint32, tag = "3")]
    effect: u32,
    #[prost(string, tag = "4")]
    detail: String,
    #[prost(uint64, optional, tag = "5")]
    peer: Option<u64>,
}

impl From<&Finding> for WireFinding {
    fn from(finding: &Finding) -> Self {
        Self {
            member: finding.member.map(|node| node.0),
            cause: finding.cause.name().to_owned(),
            effect: match finding.effect {
                Effect::Warning => 0,
                Effect::NotServing => 1,
                Effect::NotStoring => 2,
                Effect::WritesStop => 3,
            },
            detail: printable(&finding.detail),
            peer: finding.peer.map(|node| node.0),
        }
    }
}

impl From<WireFinding> for Finding {
    fn from(wire: WireFinding) -> Self {
        Self {
            member: wire.member.map(NodeId),
            cause: Cause::named(&wire.cause),
            effect: match wire.effect {
                1 => Effect::NotServing,
                2 => Effect::NotStoring,
                3 => Effect::WritesStop,
                // An effect of a newer release must not fail a probe here.
                _ => Effect::Warning,
            },
            detail: printable(&wire.detail),
            peer: wire.peer.map(NodeId),
        }
    }
}

#[derive(Clone, PartialEq, prost::Message)]
struct WireDiskSpace {
    #[prost(uint64, tag = "1")]
    free_bytes: u64,
    #[prost(uint64, tag = "2")]
    total_bytes: u64,
    #[prost(uint64, optional, tag = "3")]
    data_bytes: Option<u64>,
    #[prost(uint64, tag = "4")]
    set_aside_bytes: u64,
}

impl From<DiskSpace> for WireDiskSpace {
    fn from(space: DiskSpace) -> Self {
        Self {
            free_bytes: space.free_bytes,
            total_bytes: space.total_bytes,
            data_bytes: space.data_bytes,
            set_aside_bytes: space.set_aside_bytes,
        }
    }
}

impl From<WireDiskSpace> for DiskSpace {
    fn from(space: WireDiskSpace) -> Self {
        Self {
            free_bytes: space.free_bytes,
            total_bytes: space.total_bytes,
            data_bytes: space.data_bytes,
            set_aside_bytes: space.set_aside_bytes,
        }
    }
}

/// Removes control characters, and shortens a long text at a word boundary.
pub(super) fn printable(text: &str) -> String {
    let mut text = text.replace(char::is_control, "");
    if text.chars().count() > MAX_DETAIL_CHARACTERS {
        text = text
            .chars()
            .take(MAX_DETAIL_CHARACTERS - ELLIPSIS.len())
            .collect();
        text.truncate(text.rfind(' ').unwrap_or(text.len()));
        text.push_str(ELLIPSIS);
    }
    text
}

const ELLIPSIS: &str = "...";
const VERSION: u8 = 1;
const MAX_BYTES: usize = 4000;
/// Three lists of this length fit into a report.
const MAX_PEERS: usize = 64;
const MAX_FINDINGS: usize = 16;
const MAX_DETAIL_CHARACTERS: usize = 300;
