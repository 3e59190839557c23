//! Restoring a snapshot. Every part is checked before the state is used.

mod input;

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use crate::follow::Pairing;
use crate::index::{Builder, Entry, Flaw, KeyIndex, MALFORMED, keep_all};
use crate::lease::{Leases, SavedLease};
use crate::log::{RevisionLog, Storage};
use crate::record::{Position, Record};
use crate::removals::Removals;
use crate::snapshot::{AlarmMessage, FORMAT, FORMAT_OF_INDEX, FrameKind, LeasesMessage};
use crate::snapshot_auth::AuthBuilding;
use crate::store::Store;
use crate::sweep::Sweep;
use crate::wire::{MemberMessage, alarm_from_wire, resource_from_wire};
use crate::{
    Alarm, Error, Features, Keyspace, LeaseId, Member, MemberId, Resource, RestoreError, Revision, StoreSize,
};
use input::{Chunks, Frame, Head, Input};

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
    /// same moment, and no value is read. The same holds for a snapshot of changes, which is followed by the earlier ones.
    /// For a whole snapshot it must be empty, and all values pass through memory.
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
        let mut input = Input::new(chunks);
        let mut building = Building::new(input.head()?);
        while !input.is_at_index()?
            && let Some(frame) = input.next_if(|kind| kind != FrameKind::End as u8)?
        {
            building.add(frame)?;
        }
        let log = RevisionLog::on(storage);
        let (index, lost) = building.index_records(&log).map_err(RestoreError::Storage)?;
        let store = building.load(log, &index, None, &mut input)?;
        Ok((building.finish(store, &input)?, lost))
    }

    fn restore_into(log: RevisionLog, chunks: &mut Chunks<'_>) -> Result<Self, RestoreError> {
        let mut input = Input::new(chunks);
        let mut head = input.head()?;
        let mut building = Building::new(head);
        while let Some(frame) = input.next_of_state(head)? {
            building.add(frame)?;
        }
        // The changes come newest first, and each is merged with those before it. So the largest part is handled once.
        let mut newer = std::mem::take(&mut building.index);
        while let Some(since) = head.since {
            newer = with_changes(newer, &mut input)?;
            head = input.head()?;
            if head.revision != since || head.format < FORMAT_OF_INDEX {
                return Err(input.wrong(
                    "the incremental snapshot does not start at the revision of the preceding snapshot",
                ));
            }
            while input.next_of_state(head)?.is_some() {}
        }
        let whole_index = (head.format == FORMAT_OF_INDEX).then_some(head.revision);
        let store = building.load(log, &newer, whole_index, &mut input)?;
        input.expect_end(building.records.len())?;
        input.expect_nothing()?;
        building.finish(store, &input)
    }
}

/// Reads the versions of a snapshot of changes, up to its end. Returns them together with `newer`.
fn with_changes(mut newer: KeyIndex, input: &mut Input<'_, '_>) -> Result<KeyIndex, RestoreError> {
    let mut deletions = Builder::new(&newer, keep_all);
    if input.read_versions(FrameKind::Deletions, &mut deletions)? {
        newer = deletions.finish().map_err(|what| input.wrong(what))?;
    }
    let mut all = Builder::new(&newer, keep_all);
    input.read_versions(FrameKind::Index, &mut all)?;
    input.expect_end(0)?;
    all.finish().map_err(|what| input.wrong(what))
}

/// The parts of the state that have been read so far.
struct Building {
    head: Head,
    saved_leases: Vec<SavedLease>,
    /// The same leases with their keys, once those are loaded.
    leases: Leases,
    removals: Option<Removals>,
    members: BTreeMap<MemberId, Member>,
    features: BTreeMap<MemberId, Features>,
    alarms: BTreeSet<Alarm>,
    shortages: BTreeMap<MemberId, Resource>,
    auth: AuthBuilding,
    pairing: Option<Pairing>,
    /// The records of a whole snapshot, and their index.
    records: Vec<Record>,
    index: KeyIndex,
}

impl Building {
    fn new(head: Head) -> Self {
        Self {
            head,
            saved_leases: Vec::new(),
            leases: Leases::default(),
            removals: None,
            members: BTreeMap::new(),
            features: BTreeMap::new(),
            alarms: BTreeSet::new(),
            shortages: BTreeMap::new(),
            auth: AuthBuilding::default(),
            pairing: None,
            records: Vec::new(),
            index: KeyIndex::default(),
        }
    }

    fn add(&mut self, frame: Frame) -> Result<(), RestoreError> {
        match frame.kind {
            kind if kind == FrameKind::Leases as u8 => self.add_leases(&frame),
            kind if kind == FrameKind::Member as u8 => self.add_member(&frame),
            kind if kind == FrameKind::Alarm as u8 => self.add_alarm(&frame),
            kind if kind == FrameKind::Pairing as u8 || kind == FrameKind::Takeover as u8 => {
                self.pairing = Some(frame.message()?);
                Ok(())
            }
            kind if kind == FrameKind::Records as u8 && self.is_whole() => {
                frame.each_block(|block| self.add_record(block))
            }
            kind if self.head.format >= FORMAT => self.add_auth(kind, &frame),
            _ => Err(frame.wrong("unknown frame type")),
        }
    }

    fn add_leases(&mut self, frame: &Frame) -> Result<(), RestoreError> {
        for lease in frame.message::<LeasesMessage>()?.leases {
            let previous = self.saved_leases.last().map(|lease| lease.id.0);
            // Leases are written in order of id, so this also finds an id that is there twice.
            if previous.is_some_and(|previous| previous >= lease.id) || lease.id == 0 {
                return Err(frame.wrong("leases are out of order"));
            }
            // A renewal would take this epoch again, and a late expiry of the first one could end the lease.
            if lease.epoch > self.head.last_lease_epoch.0 {
                return Err(frame
                    .wrong("a lease epoch is greater than the last epoch recorded in the snapshot header"));
            }
            self.saved_leases.push(lease.into());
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
        let kind = alarm_from_wire(alarm.kind).map_err(|_| frame.wrong("unknown alarm type"))?;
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
            _ => Err("unknown frame type"),
        };
        added.map_err(|what| frame.wrong(what))
    }

    fn is_whole(&self) -> bool {
        self.head.format < FORMAT_OF_INDEX
    }

    fn add_record(&mut self, block: &[u8]) -> Result<(), &'static str> {
        // A copy, because one record would keep its whole frame in memory.
        let record = Record::parse(Bytes::copy_from_slice(block)).ok_or(MALFORMED)?;
        if self
            .records
            .last()
            .is_some_and(|last| last.order() >= record.order())
        {
            return Err("key versions are out of order");
        }
        if record.revision() > self.head.revision || record.revision() <= Revision::FIRST {
            return Err("a key version has an out-of-range revision");
        }
        self.index.insert(record.key(), Entry::of(&record));
        self.records.push(record);
        Ok(())
    }

    /// Indexes all records of the log. Those that cannot be read are removed from it, and counted.
    fn index_records(&self, log: &RevisionLog) -> Result<(KeyIndex, usize), Error> {
        let leases: BTreeSet<LeaseId> = self.saved_leases.iter().map(|lease| lease.id).collect();
        let (mut index, mut lost) = (KeyIndex::default(), Vec::new());
        for (position, record) in log.between(Position::FIRST, self.head.revision)? {
            let Ok(record) = record else {
                lost.push(position);
                continue;
            };
            // In a restored backup, and before a lost version, a key can have outlived its lease.
            let mut entry = Entry::of(&record);
            entry.lease = entry.lease.filter(|lease| leases.contains(lease));
            index.insert(record.key(), entry);
        }
        lost.iter().for_each(|position| log.remove(*position));
        Ok((index, lost.len()))
    }

    /// Builds the store from `newer` and, if there is one, from the whole index at which `input` stands. That has the
    /// revision `whole_index`. Keys are attached to their leases on the way.
    fn load(
        &mut self,
        log: RevisionLog,
        newer: &KeyIndex,
        whole_index: Option<Revision>,
        input: &mut Input<'_, '_>,
    ) -> Result<Store, RestoreError> {
        let Head {
            revision, compacted, ..
        } = self.head;
        let saved = std::mem::take(&mut self.saved_leases).into_iter();
        self.leases =
            Leases::restored(saved, self.head.last_lease_epoch).at_checkpoint(self.head.lease_checkpoint);
        self.removals = whole_index.map(Removals::since);
        let mut size = StoreSize::default();
        let mut builder = Builder::new(newer, |key, entry, next| -> Result<bool, Flaw> {
            if entry.revision() > revision || entry.revision() <= Revision::FIRST {
                return Err("a key version has an out-of-range revision");
            }
            // The snapshots before one of changes still have the versions that were removed after them.
            if self.head.since.is_some() && entry.is_superseded(next, compacted) && log.lacks(entry.position)
            {
                self.removals
                    .iter_mut()
                    .for_each(|removals| removals.note(key, entry));
                return Ok(false);
            }
            if size.count(key, entry, next)
                && let Some(lease) = entry.lease
            {
                self.leases
                    .get(lease)
                    .ok_or("a key is attached to a lease that does not exist")?;
                self.leases.reattach(key, None, entry.lease);
            }
            Ok(true)
        });
        if whole_index.is_some() {
            input.read_versions(FrameKind::Index, &mut builder)?;
        }
        let index = builder.finish().map_err(|what| input.wrong(what))?;
        Ok(Store::restored((revision, compacted), index, size, log))
    }

    fn finish(mut self, store: Store, end: &Input<'_, '_>) -> Result<Keyspace, RestoreError> {
        if self.fill(&store.log, end)? != store.size().versions {
            return Err(end.wrong("the key index and the segment files contain different numbers of records"));
        }
        // An index is written as it is, with compacted versions that were not removed yet.
        let mut sweep = Sweep::done_to(match self.is_whole() {
            true => self.head.compacted,
            false => Revision::NOTHING_COMPACTED,
        });
        sweep.removals = self.removals;
        Ok(Keyspace {
            sweep,
            leases: self.leases,
            members: self.members,
            features: self.features,
            alarms: self.alarms,
            shortages: self.shortages,
            pairing: self.pairing,
            auth: self.auth.finish().map_err(|what| end.wrong(what))?,
            ..Keyspace::around(store)
        })
    }

    /// Moves the records of a whole snapshot into the log. Returns the number of records that the log has then.
    fn fill(&mut self, log: &RevisionLog, end: &Input<'_, '_>) -> Result<usize, RestoreError> {
        let before = log
            .storage()
            .map_or(0, |storage| storage.segments.usage().live_records);
        let count = before + self.records.len();
        self.records.sort_by_cached_key(Record::position);
        if !self.records.is_sorted_by(|a, b| a.position() < b.position()) {
            return Err(end.wrong("two key versions have the same revision and sub-revision"));
        }
        self.records
            .drain(..)
            .try_for_each(|record| log.push(&record))
            .map_err(RestoreError::Storage)?;
        Ok(count)
    }
}
