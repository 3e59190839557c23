//! Snapshots: the whole state as a stream of bytes. It is read in chunks, and commands may be applied between two
//! chunks.
//!
//! The stream is [`MAGIC`], a format byte, then frames:
//!
//! | bytes | field |
//! |---|---|
//! | 4 | length of the payload, little-endian |
//! | 4 | CRC-32C of kind and payload |
//! | 1 | kind: a [`FrameKind`] |
//! | … | payload |
//!
//! The first frame is the head, and the last one is the end. The borders of chunks have no meaning.
//!
//! - A snapshot shows the state at the moment it was begun.
//! - A *whole* snapshot (formats 1 and 2) has every record, and compactions remove none while it is open. Equal
//!   states make equal streams: versions that no read or watch can see are left out, even if they are still stored.
//! - A snapshot *of the index* (format 3) has no records. It belongs to the list of segments of the same moment.
//! - A snapshot *of changes* (format 4) is like that, but has only the versions after some revision. A restore reads
//!   it and then the snapshot of that revision, as one stream.

use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::{BufMut, Bytes, BytesMut};
use prost::Message;

use crate::index::{Bookmark, Branch, KeyIndex};
use crate::lease::SavedLease;
use crate::log_entry::millis;
use crate::reader::IN_MEMORY;
use crate::removals::Removals;
use crate::snapshot_auth::{AuthHeadMessage, RoleMessage, UserMessage};
use crate::wire::{MemberMessage, alarm_to_wire, resource_to_wire};
use crate::{Error, Keyspace, LeaseEpoch, LeaseId, Revision};

pub(crate) const MAGIC: &[u8; 7] = b"QUORKVS";

/// The newest format: a part of the index.
pub(crate) const FORMAT_OF_CHANGES: u8 = 4;
/// The format of a snapshot that contains the index instead of the records.
pub(crate) const FORMAT_OF_INDEX: u8 = 3;
/// The format of a whole snapshot.
pub(crate) const FORMAT: u8 = 2;

/// The format of a state whose users and roles were never changed. Older programs can read it.
pub(crate) const FORMAT_WITHOUT_AUTH: u8 = 1;

/// The number of bytes of a frame before its payload.
pub(crate) const FRAME_HEADER: usize = 9;

/// The size in bytes at which a frame of records is closed.
const FRAME_BYTES: usize = 64 << 10;

/// The most leases in one frame.
const FRAME_LEASES: usize = 2048;

/// The kind of a frame's content.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub(crate) enum FrameKind {
    /// A [`HeadMessage`].
    Head = 1,
    /// A [`LeasesMessage`].
    Leases = 2,
    /// A [`MemberMessage`].
    Member = 3,
    /// An [`AlarmMessage`].
    Alarm = 4,
    /// Records in order of key and position, each preceded by its length in 4 bytes.
    Records = 5,
    /// An [`EndMessage`].
    End = 6,
    /// An [`AuthHeadMessage`]. This kind and the next two exist since format 2.
    AuthHead = 7,
    /// A [`UserMessage`].
    User = 8,
    /// A [`RoleMessage`].
    Role = 9,
    /// Blocks of the index in order, each preceded by its length in 4 bytes. This kind exists since format 3.
    Index = 10,
    /// As [`Self::Index`], with deletions that a compaction has removed. Only format 4 has this kind.
    Deletions = 11,
    /// A [`crate::follow::Pairing`], in any format. Releases that cannot follow refuse it, and so never open a copy.
    Pairing = 12,
    /// The same, if it depends on its takeover. Release 0.2.1 refuses this kind, but would drop the takeover from the other.
    Takeover = 13,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct HeadMessage {
    #[prost(int64, tag = "1")]
    pub(crate) revision: i64,
    #[prost(int64, tag = "2")]
    pub(crate) compacted: i64,
    #[prost(uint64, tag = "3")]
    pub(crate) last_lease_epoch: u64,
    /// The log index of the last checkpoint of leases; 0 if there was none. Earlier releases ignore this field.
    #[prost(uint64, tag = "4")]
    pub(crate) lease_checkpoint: u64,
    /// In format 4: the revision of the snapshot that has the older versions.
    #[prost(int64, optional, tag = "5")]
    pub(crate) since: Option<i64>,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct LeasesMessage {
    #[prost(message, repeated, tag = "1")]
    pub(crate) leases: Vec<LeaseMessage>,
    /// Right after a frame of the index: the checksums of its versions, 4 bytes each. Earlier releases refuse a new kind of
    /// frame, and ignore this field.
    #[prost(bytes = "bytes", tag = "2")]
    pub(crate) checksums: Bytes,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct LeaseMessage {
    #[prost(int64, tag = "1")]
    pub(crate) id: i64,
    #[prost(int64, tag = "2")]
    pub(crate) ttl_secs: i64,
    #[prost(uint64, tag = "3")]
    pub(crate) epoch: u64,
    /// The time left at the last checkpoint. Absent means the whole time. Earlier releases ignore this field.
    #[prost(uint64, optional, tag = "4")]
    pub(crate) left_millis: Option<u64>,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct AlarmMessage {
    #[prost(uint64, tag = "1")]
    pub(crate) member: u64,
    #[prost(uint32, tag = "2")]
    pub(crate) kind: u32,
    /// The resource that has run short; 0 if it is not known. Release 0.1.0 ignores this field.
    #[prost(uint32, tag = "3")]
    pub(crate) resource: u32,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct EndMessage {
    /// The number of frames before this one.
    #[prost(uint64, tag = "1")]
    pub(crate) frames: u64,
    /// The number of records in those frames.
    #[prost(uint64, tag = "2")]
    pub(crate) records: u64,
}

/// A snapshot that is being read. While a whole one exists, compactions remove nothing.
#[derive(Debug)]
pub struct Snapshot {
    /// Tells the keyspace that the snapshot is of from all others.
    keyspace: Weak<()>,
    revision: Revision,
    compacted: Revision,
    /// In a snapshot of changes: the revision after which they begin.
    since: Option<Revision>,
    keys: Keys,
    frames: u64,
    records: u64,
    ended: bool,
    /// Bytes that are encoded but not yet returned as a chunk.
    pending: BytesMut,
}

/// The form in which a snapshot has the keys, and the part of them that is encoded.
#[derive(Debug)]
enum Keys {
    Records {
        /// The keyspace counts these handles to know whether history must be kept.
        _open: Arc<()>,
        last: Bookmark,
    },
    /// The branches that are left. Each is dropped once it is encoded: dropping all at the end would hold up commands.
    Index(std::vec::IntoIter<(FrameKind, Arc<Branch>)>),
}

impl Keyspace {
    /// Begins a whole snapshot of the current state.
    pub fn begin_snapshot(&mut self) -> Snapshot {
        let format = if self.auth.is_unchanged() {
            FORMAT_WITHOUT_AUTH
        } else {
            FORMAT
        };
        self.begin(
            format,
            None,
            Keys::Records {
                _open: Arc::clone(&self.snapshots),
                last: Bookmark::START,
            },
        )
    }

    /// Begins a snapshot without values. [`Self::restore_on`] needs it together with the segments as they are now.
    pub fn begin_index_snapshot(&mut self) -> Snapshot {
        self.sweep.removals = Some(Removals::since(self.revision()));
        let branches = Vec::from_iter(branches_as(FrameKind::Index, &self.store.index));
        self.begin(FORMAT_OF_INDEX, None, Keys::Index(branches.into_iter()))
    }

    /// As [`Self::begin_index_snapshot`], with only the changes after an earlier snapshot, which had the revision `since`.
    /// [`Self::restore_on`] needs the chunks of the new one, followed by all that it needs for the earlier one.
    ///
    /// Returns `None` if the whole index must be saved: compactions have removed much of it, or it was saved whole
    /// after `since`.
    pub fn begin_changes_snapshot(&mut self, since: Revision) -> Option<Snapshot> {
        let removals = self.sweep.removals.as_ref();
        let removals = removals.filter(|removals| (removals.since..=self.revision()).contains(&since))?;
        let deletions = branches_as(FrameKind::Deletions, &removals.deletions);
        let branches = Vec::from_iter(deletions.chain(branches_as(FrameKind::Index, &self.store.index)));
        Some(self.begin(FORMAT_OF_CHANGES, Some(since), Keys::Index(branches.into_iter())))
    }

    fn begin(&self, format: u8, since: Option<Revision>, keys: Keys) -> Snapshot {
        let mut snapshot = Snapshot {
            keyspace: Arc::downgrade(&self.snapshots),
            revision: self.revision(),
            compacted: self.compacted(),
            since,
            keys,
            frames: 0,
            records: 0,
            ended: false,
            pending: BytesMut::new(),
        };
        snapshot.pending.put_slice(MAGIC);
        snapshot.pending.put_u8(format);
        // Only keys have a history to read later, so all the rest is encoded before the next command.
        self.write_all_but_keys(&mut snapshot);
        snapshot
    }

    /// Returns the next chunk, of at most `max_bytes`, or `None` at the end of the snapshot.
    ///
    /// # Panics
    /// If the snapshot was begun on another keyspace: the result would mix two states. Also where
    /// [`Self::try_snapshot_chunk`] returns an error.
    pub fn snapshot_chunk(&self, snapshot: &mut Snapshot, max_bytes: usize) -> Option<Bytes> {
        self.try_snapshot_chunk(snapshot, max_bytes).expect(IN_MEMORY)
    }

    /// As [`Self::snapshot_chunk`], for a keyspace on [`crate::Storage`].
    ///
    /// # Errors
    /// [`Error::Unreadable`], for a whole snapshot only. It must be dropped then.
    ///
    /// # Panics
    /// If the snapshot was begun on another keyspace.
    pub fn try_snapshot_chunk(
        &self,
        snapshot: &mut Snapshot,
        max_bytes: usize,
    ) -> Result<Option<Bytes>, Error> {
        assert!(
            Arc::as_ptr(&self.snapshots) == snapshot.keyspace.as_ptr(),
            "a snapshot at revision {} is read from another keyspace than it was begun on",
            snapshot.revision
        );
        // With 0 there would be no chunk, which means that the snapshot has ended.
        let max_bytes = max_bytes.max(1);
        while snapshot.pending.len() < max_bytes && !snapshot.ended {
            self.write_keys(snapshot)?;
        }
        let length = snapshot.pending.len().min(max_bytes);
        Ok((length > 0).then(|| snapshot.pending.split_to(length).freeze()))
    }

    /// Ends a snapshot, whether it was read to its end or not. Dropping it has the same effect.
    pub fn end_snapshot(&mut self, snapshot: Snapshot) {
        drop(snapshot);
    }

    fn write_all_but_keys(&self, snapshot: &mut Snapshot) {
        let head = HeadMessage {
            revision: self.revision().0,
            compacted: self.compacted().0,
            last_lease_epoch: self.leases.last_epoch().0,
            lease_checkpoint: self.leases.last_checkpoint(),
            since: snapshot.since.map(|since| since.0),
        };
        snapshot.write_message(FrameKind::Head, &head);
        let leases: Vec<LeaseMessage> = self.leases.saved().map(LeaseMessage::from).collect();
        for leases in leases.chunks(FRAME_LEASES) {
            snapshot.write_message(
                FrameKind::Leases,
                &LeasesMessage {
                    leases: leases.to_vec(),
                    checksums: Bytes::new(),
                },
            );
        }
        for member in self.members.values() {
            let features = self.features.get(&member.id).copied();
            snapshot.write_message(FrameKind::Member, &MemberMessage::of(member, features));
        }
        for alarm in &self.alarms {
            let message = AlarmMessage {
                member: alarm.member.0,
                kind: alarm_to_wire(alarm.kind),
                resource: resource_to_wire(self.shortage(alarm)),
            };
            snapshot.write_message(FrameKind::Alarm, &message);
        }
        if let Some(pairing) = &self.pairing {
            let kind = if pairing.needs_takeover() {
                FrameKind::Takeover
            } else {
                FrameKind::Pairing
            };
            snapshot.write_message(kind, pairing);
        }
        if !self.auth.is_unchanged() {
            self.write_auth(snapshot);
        }
    }

    fn write_auth(&self, snapshot: &mut Snapshot) {
        let head = AuthHeadMessage::from(self.auth.status());
        snapshot.write_message(FrameKind::AuthHead, &head);
        for user in self.auth.all_users() {
            snapshot.write_message(FrameKind::User, &UserMessage::from(user));
        }
        for role in self.auth.all_roles() {
            snapshot.write_message(FrameKind::Role, &RoleMessage::from(role));
        }
    }

    /// Encodes one frame of keys. After the last, it encodes the end.
    fn write_keys(&self, snapshot: &mut Snapshot) -> Result<(), Error> {
        let (mut payload, mut checksums) = (BytesMut::new(), Vec::new());
        let kind = match &mut snapshot.keys {
            Keys::Records { last, .. } => {
                let mut cursor = self.store.index.after(last.clone());
                while payload.len() < FRAME_BYTES
                    && let Some(entry) = cursor.advance()
                {
                    let is_superseded = entry.is_superseded(cursor.successor(), snapshot.compacted);
                    if entry.revision() <= snapshot.revision && !is_superseded {
                        put_block(&mut payload, self.store.log.find(entry.position)?.read()?.block());
                        snapshot.records += 1;
                    }
                }
                *last = cursor.bookmark();
                FrameKind::Records
            }
            Keys::Index(branches) => {
                let (mut kind, mut rows) = (FrameKind::Index, Vec::new());
                while payload.is_empty()
                    && let Some((next_kind, branch)) = branches.next()
                {
                    kind = next_kind;
                    let wanted = match snapshot.since {
                        Some(since) => branch.versions_after(since).branches(),
                        None => vec![branch],
                    };
                    for block in wanted.iter().flat_map(|branch| branch.blocks()) {
                        rows.clear();
                        block.save(&mut rows, &mut checksums);
                        put_block(&mut payload, &rows);
                    }
                }
                kind
            }
        };
        match payload.is_empty() {
            true => snapshot.write_end(),
            false => snapshot.write_frame(kind, &payload),
        }
        if !checksums.is_empty() {
            let (leases, checksums) = (Vec::new(), checksums.into());
            snapshot.write_message(FrameKind::Leases, &LeasesMessage { leases, checksums });
        }
        Ok(())
    }
}

impl Snapshot {
    /// The revision of the state in the snapshot.
    #[must_use]
    pub fn revision(&self) -> Revision {
        self.revision
    }

    fn write_end(&mut self) {
        let end = EndMessage {
            frames: self.frames,
            records: self.records,
        };
        self.write_message(FrameKind::End, &end);
        self.ended = true;
    }

    fn write_message(&mut self, kind: FrameKind, message: &impl Message) {
        self.write_frame(kind, &message.encode_to_vec());
    }

    fn write_frame(&mut self, kind: FrameKind, payload: &[u8]) {
        let length =
            u32::try_from(payload.len()).expect("a frame holds a few records, or one branch of the index");
        self.pending.reserve(FRAME_HEADER + payload.len());
        self.pending.put_u32_le(length);
        self.pending.put_u32_le(frame_crc(kind as u8, payload));
        self.pending.put_u8(kind as u8);
        self.pending.put_slice(payload);
        self.frames += 1;
    }
}

fn branches_as(kind: FrameKind, index: &KeyIndex) -> impl Iterator<Item = (FrameKind, Arc<Branch>)> {
    index.branches().into_iter().map(move |branch| (kind, branch))
}

/// The CRC-32C of a frame's kind and payload.
pub(crate) fn frame_crc(kind: u8, payload: &[u8]) -> u32 {
    crc32c::crc32c_append(crc32c::crc32c(&[kind]), payload)
}

fn put_block(payload: &mut BytesMut, block: &[u8]) {
    payload.put_u32_le(u32::try_from(block.len()).expect("requests are far smaller than 4 GiB"));
    payload.put_slice(block);
}

impl From<SavedLease> for LeaseMessage {
    fn from(lease: SavedLease) -> Self {
        Self {
            id: lease.id.0,
            ttl_secs: lease.ttl_secs,
            epoch: lease.epoch.0,
            left_millis: lease.left.map(millis),
        }
    }
}

impl From<LeaseMessage> for SavedLease {
    fn from(lease: LeaseMessage) -> Self {
        Self {
            id: LeaseId(lease.id),
            ttl_secs: lease.ttl_secs,
            epoch: LeaseEpoch(lease.epoch),
            left: lease.left_millis.map(Duration::from_millis),
        }
    }
}
