//! *Listed* snapshots: they end with a list of the segment files that hold the machine's records, instead of containing
//! those records.
//!
//! ```text
//! header   0 | the layers, if there are any | the header of any snapshot
//! chunks   those of the machine | those of the list | the number of the machine's chunks: 4 bytes
//! ```
//!
//! No protobuf begins with 0, so a release without segments refuses such a file. The list of layers begins with 0 too.
//! If there are layers, the machine's chunks are in the layer files, but the final count still includes them.

use std::path::Path;
use std::sync::Arc;

use quorate_raft::{EntryId, MemberKind, SnapshotMeta};
use quorate_segments::{Hold, Load, OnDamage, Options, Position, SegmentList, Segments, Store};

use super::{Chunks, Claim, DIR, SnapshotFile, SnapshotWriter, Snapshots, error_of, layers, name_of};
use crate::codec::DecodeError;
use crate::storage::StorageError;
use crate::storage::records::{self, RecordStore};
use crate::tuning::{CHUNK_BYTES, Space, garbage_worth_a_snapshot};

/// A snapshot from which a machine is about to be restored.
pub(crate) struct Restoring {
    pub(crate) chunks: Chunks,
    /// The storage engine that the machine must be given first, if the machine has segments.
    pub(crate) segments: Option<Segments>,
    /// If false, a machine with segments soon saves a new snapshot, or each start would append all records again.
    pub(crate) is_listed: bool,
}

impl Snapshots {
    /// The segments beside the snapshots, once an [`Applier`](crate::apply::Applier) with such a machine exists.
    #[must_use]
    pub fn records(&self) -> Option<Arc<RecordStore>> {
        self.shared.records.lock().clone()
    }

    /// As [`Self::create`], for the snapshot that this node's applier has begun. If the machine has segments,
    /// [`SnapshotWriter::finish`] makes them durable and adds their list.
    ///
    /// # Errors
    /// As [`Self::create`].
    pub fn create_own(&self, meta: &SnapshotMeta) -> Result<SnapshotWriter, StorageError> {
        let records = self.records();
        let layers = records
            .as_ref()
            .map(|records| records.layers.lock().planned.clone());
        self.create_with(meta, records, layers.unwrap_or_default())
    }

    /// Opens the records of a snapshot without changing the directory. Returns `None` if it has no list.
    ///
    /// # Errors
    /// If the list or a segment is missing or damaged.
    pub fn segments(&self, id: EntryId) -> Result<Option<Segments>, StorageError> {
        let open = |list| Segments::read_only(Arc::clone(&self.shared.disk), Path::new(records::DIR), &list);
        Ok(read_list(id, &*self.file(id)?)?.map(open).transpose()?)
    }

    /// As [`Self::segments`], with whatever is left of damaged and missing ones: see [`Segments::salvage`].
    ///
    /// # Errors
    /// If the list is missing or damaged.
    pub fn salvage_segments(&self, id: EntryId) -> Result<Option<Segments>, StorageError> {
        let open = |list| Segments::salvage(Arc::clone(&self.shared.disk), Path::new(records::DIR), &list);
        Ok(read_list(id, &*self.file(id)?)?.map(open).transpose()?)
    }

    /// Removes the older snapshots if they keep much garbage on the disk. Returns true if a new snapshot is due,
    /// because the newest one does, or names a damaged file: see
    /// [`Applier::request_snapshot`](crate::apply::Applier::request_snapshot).
    ///
    /// # Errors
    /// If the directory cannot be read or written.
    pub fn release_garbage(&self, load: Load) -> Result<bool, StorageError> {
        let Some(records) = self.records() else {
            return Ok(false);
        };
        let (segments, (newest, bytes)) = (records.segments(), *records.reached.lock());
        let sending = self.shared.in_use.lock().sending.clone();
        let (mut all, mut in_newest) = (Hold::default(), 0);
        // Later snapshots were received, and are still to be restored.
        for (id, hold) in records
            .holds
            .lock()
            .iter()
            .filter(|(id, _)| id.index <= newest.index)
        {
            if !sending.contains_key(id) {
                all.extend(hold);
                in_newest += if *id == newest {
                    hold.bytes_unused_by(&segments)
                } else {
                    0
                };
            }
        }
        let segment = records.store().options().segment_bytes;
        let space = if self.free()? < 2 * (records.room_for_snapshot() + segment) {
            Space::AlmostGone
        } else if records.is_scarce() {
            Space::Scarce
        } else {
            Space::Plentiful
        };
        let much = garbage_worth_a_snapshot(load, space, bytes, segment, segments.usage().live_bytes);
        let in_older = all.bytes_unused_by(&segments).saturating_sub(in_newest);
        if in_older + self.unlisted_bytes_before(newest, &records) >= much {
            self.make_room_for(newest)?;
        }
        Ok(in_newest >= much || segments.has_unlisted_repair())
    }

    /// The size of the older snapshots that contain their records, such as one from a release without segments.
    /// Files that cannot be read are not counted, because the node does not depend on them.
    fn unlisted_bytes_before(&self, newest: EntryId, records: &RecordStore) -> u64 {
        let mut older = self.ids().unwrap_or_default();
        older.retain(|id| id.index < newest.index && !records.holds.lock().contains_key(id));
        // A snapshot that is being sent cannot be removed.
        older.retain(|id| !self.shared.in_use.lock().sending.contains_key(id));
        let files = older.into_iter().filter_map(|id| self.file(id).ok());
        files.map(|file| file.bytes()).sum()
    }

    pub(crate) fn list(&self, id: EntryId) -> Result<Option<SegmentList>, StorageError> {
        read_list(id, &*self.file(id)?)
    }

    /// Checks every byte of a snapshot's file, but not its segments.
    pub(crate) fn verify(&self, id: EntryId) -> Result<(), StorageError> {
        let reader = self.file(id)?;
        reader.verify().map_err(error_of(id))?;
        read_list(id, &reader).map(drop)
    }

    pub(crate) fn is_listed(&self, id: EntryId) -> Result<bool, StorageError> {
        Ok(self.file(id)?.is_listed())
    }

    /// Opens the directory of segments, with an empty engine.
    pub(crate) fn open_records(&self, options: Options) -> Result<Arc<RecordStore>, StorageError> {
        let disk = &self.shared.disk;
        // A process that was killed may have left a name that is not durable. A power failure would bring back the
        // snapshot that it replaced, whose files are about to be removed.
        disk.sync_dir(Path::new(DIR))
            .map_err(|error| StorageError::io(DIR, error))?;
        let store = Store::open(Arc::clone(disk), Path::new(records::DIR), options)?;
        // A snapshot without a readable list is of no use. If the node needs it, restoring reports the damage.
        let hold = |id| Some((id, store.hold(&self.list(id).ok()??)));
        let holds = self.ids()?.into_iter().filter_map(hold).collect();
        let records = RecordStore::new(store, holds, self.open_layers()?)?;
        *self.shared.records.lock() = Some(Arc::clone(&records));
        Ok(records)
    }

    /// Opens a snapshot, and replaces the engine by one with its records.
    pub(crate) fn restore(&self, meta: &SnapshotMeta) -> Result<Restoring, StorageError> {
        let (id, members) = (meta.id, &meta.configuration);
        let reader = self.file(id)?;
        let list = read_list(id, &reader)?;
        let segments = match self.records() {
            None if list.is_some() => return Err(StorageError::NeedsSegments { id }),
            None => None,
            Some(records) => {
                let copies = members
                    .members()
                    .into_iter()
                    .filter(|node| members.kind(*node) == MemberKind::Full);
                let on_damage = if copies.count() > 1 {
                    OnDamage::Repair
                } else {
                    OnDamage::Refuse
                };
                // Pin the segments again: a transient read error may have made `open_records` skip this list.
                records
                    .holds
                    .lock()
                    .extend(list.as_ref().map(|list| (id, records.store().hold(list))));
                let segments = records.replace(list.as_ref(), on_damage)?;
                records.layers.lock().note_restored(reader.layers());
                records.note_reached(
                    id,
                    reader.bytes(),
                    list.as_ref().map_or(Position::START, SegmentList::through),
                );
                Some(segments)
            }
        };
        Ok(Restoring {
            chunks: Chunks::of(id, reader)?,
            segments,
            is_listed: list.is_some(),
        })
    }

    /// Unpins the segment files of snapshots that were removed.
    pub(super) fn release_lists(&self) -> Result<(), StorageError> {
        if let Some(records) = self.records() {
            // Locked first: a list is added after its snapshot has got its name.
            let mut holds = records.holds.lock();
            let ids = self.ids()?;
            holds.retain(|id, _| ids.contains(id));
        }
        Ok(())
    }
}

impl SnapshotWriter {
    /// Finishes the snapshot of this node's machine.
    pub(super) fn finish_own(self, records: &RecordStore) -> Result<(), StorageError> {
        let id = self.claim.id;
        let (list, hold) = match records.list(id) {
            Ok(listed) => listed,
            Err(error) => return Err(self.give_up(error)),
        };
        if self.claim.snapshots.shared.in_use.lock().sending.is_empty() {
            records.narrow_spacing();
        }
        let writer = self.finish_layer()?;
        let layers = writer.layers.clone();
        // The claim keeps the new layer from being removed until it is noted.
        let (bytes, _claim) = writer.finish_with(records, &list, hold)?;
        records.note_reached(id, bytes, list.through());
        records.layers.lock().note_saved(layers);
        Ok(())
    }

    /// Makes the new layer durable, if there is one, and goes on with the file of the snapshot itself.
    fn finish_layer(mut self) -> Result<Self, StorageError> {
        if self.layers.len() > 1
            && let Err(error) = self.write_chunk(&[])
        {
            return Err(self.give_up(error));
        }
        let (id, Some(new)) = (self.claim.id, self.layers.last_mut()) else {
            return Ok(self);
        };
        (new.bytes, new.chunks, new.checksum) = (self.bytes, self.chunks, self.writer.checksum());
        self.writer.finish().map_err(error_of(id))?;
        let header = [MARK, &layers::encode(&self.layers), &self.meta].concat();
        self.writer = self.claim.create(&name_of(id), &header)?;
        self.chunks = self.layers.iter().map(|layer| layer.chunks).sum();
        self.bytes = self.layers.iter().map(|layer| layer.bytes).sum();
        Ok(self)
    }

    /// Adds a list whose files are durable, and finishes the snapshot. Returns its bytes, and its claim.
    pub(super) fn finish_with(
        mut self,
        records: &RecordStore,
        list: &SegmentList,
        hold: Hold,
    ) -> Result<(u64, Claim), StorageError> {
        let (id, count, list) = (self.claim.id, self.chunks.to_le_bytes(), list.encode());
        if let Err(error) = list
            .chunks(CHUNK_BYTES)
            .chain([&count[..]])
            .try_for_each(|chunk| self.write_chunk(chunk))
        {
            return Err(self.give_up(error));
        }
        if let Err(source) = self.writer.finish() {
            // It is unknown whether this file or an earlier one has the name, so the segments of both stay.
            records.holds.lock().entry(id).or_default().extend(&hold);
            return Err(StorageError::Snapshot { id, source });
        }
        records.holds.lock().insert(id, hold);
        Ok((self.bytes, self.claim))
    }

    pub(super) fn give_up(self, error: StorageError) -> StorageError {
        // The original error is more useful than one from the cleanup.
        let _ = self.abandon();
        error
    }
}

/// The number of the machine's chunks.
pub(super) fn machine_chunks(id: EntryId, reader: &SnapshotFile) -> Result<u32, StorageError> {
    if !reader.is_listed() {
        return Ok(reader.chunks());
    }
    let last = reader.chunks().saturating_sub(1);
    let count = reader.chunk(last).map_err(error_of(id))?;
    let count = count
        .first_chunk()
        .map(|bytes| u32::from_le_bytes(*bytes))
        .filter(|count| *count < last);
    count.ok_or_else(|| StorageError::record(format!("snapshot {id}"), DecodeError::Missing("segment list")))
}

pub(super) fn read_list(id: EntryId, reader: &SnapshotFile) -> Result<Option<SegmentList>, StorageError> {
    if !reader.is_listed() {
        return Ok(None);
    }
    let mut bytes = Vec::new();
    for number in machine_chunks(id, reader)?..reader.chunks() - 1 {
        bytes.extend_from_slice(&reader.chunk(number).map_err(error_of(id))?);
    }
    SegmentList::decode(&bytes)
        .map(Some)
        .map_err(|source| StorageError::List { id, source })
}

/// The beginning of the header.
pub(super) const MARK: &[u8] = &[0];
