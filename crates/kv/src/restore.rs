//! Restoring a snapshot. Every part is checked before the state is used.

use std::collections::{BTreeMap, BTreeSet};
use std::io;

use bytes::{Buf, Bytes, BytesMut};
use prost::Message;

use crate::index::{Block, Entry, KeyIndex};
use crate::lease::{Leases, SavedLease};
use crate::log::{RevisionLog, Storage};
use crate::record::{Position, Record};
use crate::snapshot::{
    AlarmMessage, EndMessage, FORMAT, FORMAT_OF_INDEX, FORMAT_WITHOUT_AUTH, FRAME_HEADER, FrameKind,
    HeadMessage, LeasesMessage, MAGIC, frame_crc,
};
use crate::snapshot_auth::AuthBuilding;
use crate::store::Store;
use crate::sweep::Sweep;
use crate::wire::{MemberMessage, alarm_from_wire, resource_from_wire};
use crate::{
    Alarm, Error, Features, Keyspace, LeaseEpoch, LeaseId, Member, MemberId, Resource, RestoreError, Revision,
};

/// The chunks of a snapshot. Their borders have no meaning.
type Chunks<'a> = dyn Iterator<Item = io::Result<Bytes>> + 'a;

impl Keyspace {
    /// Rebuilds the state in memory, from a whole snapshot.
    ///
    /// # Errors
    /// If a chunk cannot be read, if the bytes are not a whole snapshot of a known format, or if the content
    /// contradicts itself.
    pub fn restore(chunks: &mut Chunks<'_>) -> Result<Self, RestoreError> {
        Self::restore_into(RevisionLog::in_memory(), chunks)
    }

    /// Rebuilds the state on `storage`. For a snapshot of the index, that must be freshly opened from the list of the
    /// same moment, and no value is read. For a whole snapshot it must be empty, and all values pass through memory.
    ///
    /// # Errors
    /// As [`Self::restore`], and if the segments do not belong to the snapshot.
    pub fn restore_on(storage: Storage, chunks: &mut Chunks<'_>) -> Result<Self, RestoreError> {
        Self::restore_into(RevisionLog::on(storage), chunks)
    }

    /// As [`Self::restore_on`], for a snapshot of the index in which the index is damaged: it is built anew from the
    /// records, which are all read. Those that cannot be are left out, and their number is returned.
    ///
    /// # Errors
    /// As [`Self::restore_on`], for the frames before the index: nothing else has the leases and the users.
    pub fn rebuild_on(storage: Storage, chunks: &mut Chunks<'_>) -> Result<(Self, usize), RestoreError> {
        let mut input = Input {
            chunks,
            buffer: BytesMut::new(),
            offset: 0,
        };
        let format = input.expect_magic()?;
        let mut building = Building::new(format, input.next_frame()?)?;
        while !input.is_at_index()? {
            building.add(input.next_frame()?)?;
        }
        let log = RevisionLog::on(storage);
        let lost = building.index_records(&log).map_err(RestoreError::Storage)?;
        let end = Frame {
            offset: input.offset,
            kind: FrameKind::End as u8,
            payload: Bytes::new(),
        };
        Ok((building.finish(&end, log)?, lost))
    }

    fn restore_into(log: RevisionLog, chunks: &mut Chunks<'_>) -> Result<Self, RestoreError> {
        let mut input = Input {
            chunks,
            buffer: BytesMut::new(),
            offset: 0,
        };
        let format = input.expect_magic()?;
        let mut building = Building::new(format, input.next_frame()?)?;
        loop {
            let frame = input.next_frame()?;
            if frame.kind == FrameKind::End as u8 {
                building.check_end(&frame)?;
                input.expect_nothing()?;
                return building.finish(&frame, log);
            }
            building.add(frame)?;
        }
    }
}

/// A frame whose checksum was right.
struct Frame {
    offset: u64,
    kind: u8,
    payload: Bytes,
}

impl Frame {
    fn wrong(&self, what: &'static str) -> RestoreError {
        RestoreError::Inconsistent {
            offset: self.offset,
            what,
        }
    }

    /// Visits the parts of a payload, each of which follows its length.
    fn each_block(
        &self,
        mut take: impl FnMut(&[u8]) -> Result<(), &'static str>,
    ) -> Result<(), RestoreError> {
        let mut left = &self.payload[..];
        while !left.is_empty() {
            let (block, rest) = split_block(left).ok_or_else(|| self.wrong(MALFORMED))?;
            take(block).map_err(|what| self.wrong(what))?;
            left = rest;
        }
        Ok(())
    }

    fn message<M: Message + Default>(&self) -> Result<M, RestoreError> {
        M::decode(self.payload.clone()).map_err(|_| self.wrong("a message cannot be decoded"))
    }
}

/// The chunks, read as one stream of bytes.
struct Input<'a, 'b> {
    chunks: &'a mut Chunks<'b>,
    buffer: BytesMut,
    offset: u64,
}

impl Input<'_, '_> {
    /// Reads the first bytes and returns the format's number.
    fn expect_magic(&mut self) -> Result<u8, RestoreError> {
        let start = self.take(MAGIC.len() + 1)?;
        if start[..MAGIC.len()] != MAGIC[..] {
            return Err(RestoreError::NotASnapshot);
        }
        let found = start[MAGIC.len()];
        if (FORMAT_WITHOUT_AUTH..=FORMAT_OF_INDEX).contains(&found) {
            Ok(found)
        } else {
            Err(RestoreError::UnknownFormat {
                found,
                known: FORMAT_OF_INDEX,
            })
        }
    }

    fn next_frame(&mut self) -> Result<Frame, RestoreError> {
        let offset = self.offset;
        let mut header = self.take(FRAME_HEADER)?;
        let (length, crc, kind) = (header.get_u32_le(), header.get_u32_le(), header.get_u8());
        let payload = self.take(length as usize)?;
        if frame_crc(kind, &payload) == crc {
            Ok(Frame {
                offset,
                kind,
                payload,
            })
        } else {
            Err(RestoreError::Checksum { offset })
        }
    }

    fn expect_nothing(&mut self) -> Result<(), RestoreError> {
        let offset = self.offset;
        match self.take(1) {
            Err(RestoreError::CutOff { .. }) => Ok(()),
            Err(error) => Err(error),
            Ok(_) => Err(RestoreError::Inconsistent {
                offset,
                what: "there are bytes after its end",
            }),
        }
    }

    /// True if the next frame begins as one of the index does. Its kind alone could be that of a damaged frame of
    /// users, and then authentication would be off.
    fn is_at_index(&mut self) -> Result<bool, RestoreError> {
        self.fill(FRAME_HEADER + 4)?;
        let mut start = &self.buffer[..];
        let (length, _crc, kind) = (start.get_u32_le(), start.get_u32_le(), start.get_u8());
        let first_block = start.get_u32_le();
        Ok(kind == FrameKind::Index as u8 && first_block < length && length < LARGEST_INDEX_FRAME)
    }

    fn take(&mut self, length: usize) -> Result<Bytes, RestoreError> {
        self.fill(length)?;
        self.offset += length as u64;
        Ok(self.buffer.split_to(length).freeze())
    }

    fn fill(&mut self, length: usize) -> Result<(), RestoreError> {
        // Memory grows only with the bytes that come, so a made-up length does not fill it.
        while self.buffer.len() < length {
            let Some(chunk) = self.chunks.next() else {
                return Err(RestoreError::CutOff {
                    offset: self.offset + self.buffer.len() as u64,
                });
            };
            self.buffer.extend_from_slice(&chunk?);
        }
        Ok(())
    }
}

/// The parts of the state that have been read so far.
struct Building {
    format: u8,
    revision: Revision,
    compacted: Revision,
    last_lease_epoch: LeaseEpoch,
    lease_checkpoint: u64,
    leases: Vec<SavedLease>,
    members: BTreeMap<MemberId, Member>,
    features: BTreeMap<MemberId, Features>,
    alarms: BTreeSet<Alarm>,
    shortages: BTreeMap<MemberId, Resource>,
    auth: AuthBuilding,
    frames: u64,
    records: Vec<Record>,
    index: KeyIndex,
    /// A frame of the index, until the next frame shows whether it has checksums.
    waiting: Option<Frame>,
}

impl Building {
    fn new(format: u8, head: Frame) -> Result<Self, RestoreError> {
        if head.kind != FrameKind::Head as u8 {
            return Err(head.wrong("its first frame is not its head"));
        }
        let message: HeadMessage = head.message()?;
        let (revision, compacted) = (Revision(message.revision), Revision(message.compacted));
        // After the highest revision there would be none for the next write.
        let possible = revision >= Revision::FIRST && revision < Revision(i64::MAX);
        if !possible || compacted > revision || compacted < Revision::NOTHING_COMPACTED {
            return Err(head.wrong("its revisions are out of range"));
        }
        if message.last_lease_epoch > MAX_LEASE_EPOCH {
            return Err(head.wrong("its last lease epoch is out of range"));
        }
        Ok(Self {
            format,
            revision,
            compacted,
            last_lease_epoch: LeaseEpoch(message.last_lease_epoch),
            lease_checkpoint: message.lease_checkpoint,
            leases: Vec::new(),
            members: BTreeMap::new(),
            features: BTreeMap::new(),
            alarms: BTreeSet::new(),
            shortages: BTreeMap::new(),
            auth: AuthBuilding::default(),
            frames: 1,
            records: Vec::new(),
            index: KeyIndex::default(),
            waiting: None,
        })
    }

    fn add(&mut self, frame: Frame) -> Result<(), RestoreError> {
        self.frames += 1;
        match frame.kind {
            kind if kind == FrameKind::Leases as u8 => self.add_leases(&frame),
            kind if kind == FrameKind::Member as u8 => self.add_member(&frame),
            kind if kind == FrameKind::Alarm as u8 => self.add_alarm(&frame),
            kind if kind == FrameKind::Records as u8 && self.is_whole() => {
                frame.each_block(|block| self.add_record(block))
            }
            kind if kind == FrameKind::Index as u8 && !self.is_whole() => {
                self.add_waiting(None)?;
                self.waiting = Some(frame);
                Ok(())
            }
            kind if self.format >= FORMAT => self.add_auth(kind, &frame),
            _ => Err(frame.wrong("the kind of a frame is unknown")),
        }
    }

    fn add_leases(&mut self, frame: &Frame) -> Result<(), RestoreError> {
        let LeasesMessage { leases, checksums } = frame.message()?;
        if !checksums.is_empty() {
            self.add_waiting(Some(&checksums))?;
        }
        for lease in leases {
            let previous = self.leases.last().map(|lease| lease.id.0);
            // Leases are written in order of id, so this also finds an id that is there twice.
            if previous.is_some_and(|previous| previous >= lease.id) || lease.id == 0 {
                return Err(frame.wrong("leases are out of order"));
            }
            // A renewal would take this epoch again, and a late expiry of the first one could end the lease.
            if lease.epoch > self.last_lease_epoch.0 {
                return Err(frame.wrong("the epoch of a lease is above the last one"));
            }
            self.leases.push(lease.into());
        }
        Ok(())
    }

    fn add_member(&mut self, frame: &Frame) -> Result<(), RestoreError> {
        let (member, features) = frame.message::<MemberMessage>()?.into_parts();
        if let Some(features) = features {
            self.features.insert(member.id, features);
        }
        self.members.insert(member.id, member);
        Ok(())
    }

    fn add_alarm(&mut self, frame: &Frame) -> Result<(), RestoreError> {
        let alarm: AlarmMessage = frame.message()?;
        let kind = alarm_from_wire(alarm.kind).map_err(|_| frame.wrong("an alarm's kind is unknown"))?;
        let member = MemberId(alarm.member);
        if let Some(resource) = resource_from_wire(alarm.resource) {
            self.shortages.insert(member, resource);
        }
        self.alarms.insert(Alarm { member, kind });
        Ok(())
    }

    fn add_auth(&mut self, kind: u8, frame: &Frame) -> Result<(), RestoreError> {
        let added = match kind {
            kind if kind == FrameKind::AuthHead as u8 => {
                self.auth.add_head(&frame.message()?);
                Ok(())
            }
            kind if kind == FrameKind::User as u8 => self.auth.add_user(frame.message()?),
            kind if kind == FrameKind::Role as u8 => self.auth.add_role(frame.message()?),
            _ => Err("the kind of a frame is unknown"),
        };
        added.map_err(|what| frame.wrong(what))
    }

    fn is_whole(&self) -> bool {
        self.format != FORMAT_OF_INDEX
    }

    /// Adds the frame of the index that waits, if there is one.
    fn add_waiting(&mut self, mut checksums: Option<&[u8]>) -> Result<(), RestoreError> {
        let Some(frame) = self.waiting.take() else {
            return Ok(());
        };
        frame.each_block(|block| {
            let is_in_order = self
                .index
                .append(Block::parse(block, &mut checksums).ok_or(MALFORMED)?);
            is_in_order.then_some(()).ok_or("versions are out of order")
        })?;
        match checksums {
            Some([_, ..]) => Err(frame.wrong("there are more checksums than versions")),
            Some([]) | None => Ok(()),
        }
    }

    fn add_record(&mut self, block: &[u8]) -> Result<(), &'static str> {
        // A copy, because one record would keep its whole frame in memory.
        let record = Record::parse(Bytes::copy_from_slice(block)).ok_or(MALFORMED)?;
        if self
            .records
            .last()
            .is_some_and(|last| last.order() >= record.order())
        {
            return Err("versions are out of order");
        }
        if record.revision() > self.revision || record.revision() <= Revision::FIRST {
            return Err("a version has an impossible revision");
        }
        self.index.insert(record.key(), Entry::of(&record));
        self.records.push(record);
        Ok(())
    }

    /// Indexes all records of the log. Those that cannot be read are removed from it, and counted.
    fn index_records(&mut self, log: &RevisionLog) -> Result<usize, Error> {
        let leases: BTreeSet<LeaseId> = self.leases.iter().map(|lease| lease.id).collect();
        let mut lost = Vec::new();
        for (position, record) in log.between(Position::FIRST, self.revision)? {
            let Ok(record) = record else {
                lost.push(position);
                continue;
            };
            // In a restored backup, and before a lost version, a key can have outlived its lease.
            let mut entry = Entry::of(&record);
            entry.lease = entry.lease.filter(|lease| leases.contains(lease));
            self.index.insert(record.key(), entry);
        }
        lost.iter().for_each(|position| log.remove(*position));
        Ok(lost.len())
    }

    fn check_end(&self, frame: &Frame) -> Result<(), RestoreError> {
        let end: EndMessage = frame.message()?;
        if (end.frames, end.records) == (self.frames, self.records.len() as u64) {
            Ok(())
        } else {
            Err(frame.wrong("frames are missing"))
        }
    }

    fn finish(mut self, end: &Frame, log: RevisionLog) -> Result<Keyspace, RestoreError> {
        self.add_waiting(None)?;
        let (is_whole, stored) = (self.is_whole(), self.fill(&log, end)?);
        let mut leases = Leases::restored(self.leases.into_iter(), self.last_lease_epoch)
            .at_checkpoint(self.lease_checkpoint);
        let mut has_orphan = false;
        let store = Store::restored((self.revision, self.compacted), self.index, log, |key, entry| {
            has_orphan |= entry.lease.is_some_and(|lease| leases.get(lease).is_none());
            leases.reattach(key, None, entry.lease);
        });
        let store = store.map_err(|what| end.wrong(what))?;
        if has_orphan {
            return Err(end.wrong("a key has a lease that does not exist"));
        }
        if stored != store.size().versions {
            return Err(end.wrong("its index and its segments have different numbers of records"));
        }
        Ok(Keyspace {
            // An index is written as it is, with compacted versions that were not removed yet.
            sweep: Sweep::done_to(if is_whole {
                self.compacted
            } else {
                Revision::NOTHING_COMPACTED
            }),
            leases,
            members: self.members,
            features: self.features,
            alarms: self.alarms,
            shortages: self.shortages,
            auth: self.auth.finish().map_err(|what| end.wrong(what))?,
            ..Keyspace::around(store)
        })
    }

    /// Moves the records of a whole snapshot into the log. Returns the number of records that the log has then.
    fn fill(&mut self, log: &RevisionLog, end: &Frame) -> Result<usize, RestoreError> {
        let before = log
            .storage()
            .map_or(0, |storage| storage.segments.usage().live_records);
        let count = before + self.records.len();
        self.records.sort_by_cached_key(Record::position);
        if !self.records.is_sorted_by(|a, b| a.position() < b.position()) {
            return Err(end.wrong("two versions have the same place in history"));
        }
        self.records
            .drain(..)
            .try_for_each(|record| log.push(&record))
            .map_err(RestoreError::Storage)?;
        Ok(count)
    }
}

/// Splits the first block off a payload. Returns `None` if it is cut.
fn split_block(payload: &[u8]) -> Option<(&[u8], &[u8])> {
    let (length, rest) = payload.split_first_chunk()?;
    rest.split_at_checked(usize::try_from(u32::from_le_bytes(*length)).ok()?)
}

const LARGEST_INDEX_FRAME: u32 = 16 << 20;
const MALFORMED: &str = "a version of a key is malformed";

/// The highest epoch accepted from a snapshot. Each grant or renewal adds only 1, so no real cluster comes near
/// it.
const MAX_LEASE_EPOCH: u64 = u64::MAX / 2;
