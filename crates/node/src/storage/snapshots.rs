//! The snapshots of a node: each has a file of its own, which is complete or does not exist.
//!
//! - A snapshot gets its name, and so becomes visible, once it is complete and durable.
//! - The newest two are kept, and each that is being sent: a slow transfer keeps its file, and need not be
//!   finished before the next snapshot.
//! - The snapshot of a machine with segments ends with their list: see `listed` and `transfer`.
//! - If it is large, its chunks are in files that it shares with other snapshots: see `layers` and `file`.

mod copies;
mod file;
mod layers;
mod listed;
mod transfer;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use quorate_raft::{EntryId, Index, SnapshotMeta, Term};
use quorate_wal::flipped::FlippedBit;
use quorate_wal::locks::Mutex;
use quorate_wal::{CheckpointError, CheckpointWriter, Disk, OpenMode};

use file::SnapshotFile;
use layers::Layer;
pub(crate) use layers::Layers;
pub use transfer::Incoming;

use super::{FileGuard, RecordStore, StorageError};
use crate::codec::stored;

/// The snapshots on a disk. Cheap to clone; all clones share one view.
#[derive(Clone, derive_more::Debug)]
#[debug("Snapshots {{ .. }}")]
pub struct Snapshots {
    shared: Arc<Shared>,
    guard: Option<Arc<FileGuard>>,
}

struct Shared {
    disk: Arc<dyn Disk>,
    in_use: Mutex<InUse>,
    /// Locked while files are removed, so that no two threads remove the same one.
    pruning: Mutex<()>,
    records: Mutex<Option<Arc<RecordStore>>>,
    fetcher: Mutex<Option<Arc<Fetcher>>>,
}

/// Asks the other members for a snapshot that reaches an index.
type Fetcher = dyn Fn(Index) -> bool + Send + Sync;

#[derive(Default)]
struct InUse {
    /// The number of transfers that read each snapshot.
    sending: BTreeMap<EntryId, usize>,
    writing: BTreeSet<EntryId>,
    /// True while somebody waits for a copy of the machine's store.
    wants_copy: bool,
    has_store: bool,
}

impl Snapshots {
    /// Opens the directory of snapshots, and removes unfinished files.
    pub(crate) fn open(disk: Arc<dyn Disk>) -> Result<Self, StorageError> {
        let failed = |error| StorageError::io(DIR, error);
        for name in super::layout::names_in(disk.as_ref(), Path::new(DIR)).map_err(failed)? {
            if is_snapshot_file(&name) && quorate_wal::checkpoint::is_unfinished(&name) {
                disk.remove(&Path::new(DIR).join(name)).map_err(failed)?;
            }
        }
        Ok(Self::of(disk))
    }

    /// As [`Self::open`], for a node that is about to run.
    pub(super) fn open_guarded(guard: &Arc<FileGuard>) -> Result<Self, StorageError> {
        let mut snapshots = Self::open(guard.clone())?;
        snapshots.guard = Some(Arc::clone(guard));
        Ok(snapshots)
    }

    /// The guard of the node's files, if these are the snapshots of an open [`Storage`](super::Storage).
    #[must_use]
    pub fn guard(&self) -> Option<Arc<FileGuard>> {
        self.guard.clone()
    }

    /// The snapshots as they are, without removing anything.
    #[must_use]
    pub fn of(disk: Arc<dyn Disk>) -> Self {
        Self {
            guard: None,
            shared: Arc::new(Shared {
                disk,
                in_use: Mutex::default(),
                pruning: Mutex::default(),
                records: Mutex::default(),
                fetcher: Mutex::default(),
            }),
        }
    }

    /// The newest snapshot. The header of its file is verified here, the chunks when they are read.
    ///
    /// # Errors
    /// If the directory or the file cannot be read, or the header is damaged.
    pub fn newest(&self) -> Result<Option<SnapshotMeta>, StorageError> {
        self.ids()?.last().map(|id| self.meta(*id)).transpose()
    }

    /// The machine's chunks of a snapshot, in order. Each is verified when it is read.
    ///
    /// # Errors
    /// If the snapshot does not exist, or its header is damaged.
    pub fn read(&self, id: EntryId) -> Result<Chunks, StorageError> {
        Chunks::of(id, self.file(id)?)
    }

    /// Opens a snapshot for sending. Its file is kept as long as the returned value lives.
    ///
    /// # Errors
    /// If the snapshot does not exist, or its header is damaged. After [`StorageError::NoCopy`], try the next one.
    pub fn send(&self, id: EntryId) -> Result<Outgoing, StorageError> {
        self.require_copy(id, self.send_header(id)?)
    }

    /// As [`Self::send`], for a receiver that needs no state.
    pub(crate) fn send_header(&self, id: EntryId) -> Result<Outgoing, StorageError> {
        // Counted before the file is opened, so that it cannot be removed in between.
        *self.shared.in_use.lock().sending.entry(id).or_default() += 1;
        // Takes the count back when it is dropped, even if the file cannot be opened.
        let pin = Pin {
            id,
            snapshots: self.clone(),
        };
        self.open_outgoing(id, pin)
    }

    /// Begins to write a snapshot whose chunks are the whole state.
    ///
    /// # Errors
    /// If the file cannot be created, or this snapshot is being written already.
    pub fn create(&self, meta: &SnapshotMeta) -> Result<SnapshotWriter, StorageError> {
        self.create_with(meta, None, Vec::new())
    }

    fn create_with(
        &self,
        meta: &SnapshotMeta,
        records: Option<Arc<RecordStore>>,
        layers: Vec<Layer>,
    ) -> Result<SnapshotWriter, StorageError> {
        let id = meta.id;
        // A second writer would remove the unfinished file of the first.
        if !self.shared.in_use.lock().writing.insert(id) {
            return Err(StorageError::Busy { id });
        }
        let claim = Claim {
            id,
            has_layers: !layers.is_empty(),
            snapshots: self.clone(),
        };
        let mark = if records.is_some() { listed::MARK } else { &[] };
        let meta = stored::encode_snapshot_meta(meta);
        let writer = match layers.last() {
            Some(layer) => claim.create(&layers::name_of(layer.number), &[])?,
            None => claim.create(&name_of(id), &[mark, &meta].concat())?,
        };
        Ok(SnapshotWriter {
            writer,
            chunks: 0,
            bytes: 0,
            meta,
            records,
            layers,
            claim,
        })
    }

    /// Removes all snapshots but the newest two and those that are being sent.
    ///
    /// # Errors
    /// If the directory cannot be read or written.
    pub fn prune(&self) -> Result<(), StorageError> {
        let _pruning = self.shared.pruning.lock();
        let mut ids = self.ids()?;
        ids.truncate(ids.len().saturating_sub(KEPT));
        self.remove(ids)
    }

    /// Removes old snapshots because there was no room for `next`: all up to its index except the newest of them
    /// and those being sent. True if any were removed.
    ///
    /// Snapshots after `next` stay: they were received from a peer, and may still have to be restored.
    ///
    /// # Errors
    /// If the directory cannot be read or written.
    pub fn make_room_for(&self, next: EntryId) -> Result<bool, StorageError> {
        let _pruning = self.shared.pruning.lock();
        let mut older = self.ids()?;
        older.retain(|id| id.index <= next.index);
        // The newest of them stays, because the node starts from it until `next` is durable.
        older.pop();
        // Counted, because files that are being sent are not removed.
        let before = self.ids()?.len();
        self.remove(older)?;
        Ok(self.ids()?.len() < before)
    }

    /// The bytes that new files can take at the moment.
    pub(crate) fn free(&self) -> Result<u64, StorageError> {
        let free = self.shared.disk.free();
        free.map_err(|error| StorageError::io(DIR, error))
    }

    /// The size of the newest snapshot, and of all other snapshot files together, in bytes.
    pub(super) fn bytes(&self) -> Result<(u64, u64), StorageError> {
        let disk = self.shared.disk.as_ref();
        let mut newest = Vec::from_iter(self.ids()?.last().copied().map(name_of));
        if let Some(records) = self.records() {
            let saved = &records.layers.lock().saved;
            newest.extend(saved.iter().map(|layer| layers::name_of(layer.number)));
        }
        let names = disk.list(Path::new(DIR));
        let (mut newest_bytes, mut other_bytes) = (0, 0);
        for name in names.map_err(|error| StorageError::io(DIR, error))? {
            if !is_snapshot_file(&name) {
                continue;
            }
            let file = disk.open(&Path::new(DIR).join(&name), OpenMode::Read);
            // A file that was removed in the meantime takes no room.
            let length = file.and_then(|file| file.len()).unwrap_or(0);
            match newest.iter().any(|newest| name.starts_with(newest)) {
                true => newest_bytes += length,
                false => other_bytes += length,
            }
        }
        Ok((newest_bytes, other_bytes))
    }

    pub(crate) fn remove(&self, ids: Vec<EntryId>) -> Result<(), StorageError> {
        for id in ids {
            // Locked until the file is gone, so that no transfer of it begins in between.
            let in_use = self.shared.in_use.lock();
            if in_use.sending.contains_key(&id) {
                continue;
            }
            quorate_wal::remove_checkpoint(self.shared.disk.as_ref(), Path::new(DIR), &name_of(id))?;
        }
        self.release_lists()?;
        self.remove_unused_layers()
    }

    /// The ids of all complete snapshots, in order.
    ///
    /// # Errors
    /// If the directory cannot be read.
    pub fn ids(&self) -> Result<Vec<EntryId>, StorageError> {
        let names = quorate_wal::list_checkpoints(self.shared.disk.as_ref(), Path::new(DIR))?;
        let mut ids: Vec<EntryId> = names.iter().filter_map(|name| id_of(name)).collect();
        ids.sort_by_key(|id| (id.index, id.term));
        Ok(ids)
    }

    /// The header of a snapshot.
    ///
    /// # Errors
    /// If the snapshot does not exist, or its header is damaged.
    pub fn meta(&self, id: EntryId) -> Result<SnapshotMeta, StorageError> {
        let meta = stored::decode_snapshot_meta(self.file(id)?.meta())
            .map_err(|source| StorageError::record(format!("snapshot {id}"), source))?;
        if meta.id != id {
            let source = crate::codec::DecodeError::Missing("header matching the file name");
            return Err(StorageError::record(format!("snapshot {id}"), source));
        }
        Ok(meta)
    }

    /// The flipped bit of each file whose only damage is a single flipped bit.
    pub(super) fn flipped_bits(&self) -> Result<Vec<FlippedBit>, StorageError> {
        let layers = self.layer_numbers()?.into_iter().map(layers::name_of);
        let names = self.ids()?.into_iter().map(name_of).chain(layers);
        let flipped =
            |name: String| quorate_wal::checkpoint::flipped_bit(&self.shared.disk, Path::new(DIR), &name);
        Ok(names.filter_map(flipped).collect())
    }

    pub(super) fn disk(&self) -> &dyn Disk {
        self.shared.disk.as_ref()
    }

    fn file(&self, id: EntryId) -> Result<Arc<SnapshotFile>, StorageError> {
        if !self.ids()?.contains(&id) {
            return Err(StorageError::NoSnapshot { id });
        }
        SnapshotFile::open(self.disk(), &name_of(id))
            .map(Arc::new)
            .map_err(error_of(id))
    }

    /// Returns the size of the old data in the `set-aside` subdirectory.
    pub(crate) fn set_aside_bytes(&self) -> u64 {
        super::layout::tree_bytes(self.disk(), Path::new(super::identity::SET_ASIDE))
    }
}

/// The chunks of a snapshot, in order.
#[derive(derive_more::Debug)]
#[debug("Chunks {{ next: {next:?}, .. }}")]
pub struct Chunks {
    reader: Arc<SnapshotFile>,
    next: u32,
    end: u32,
}

impl Chunks {
    fn of(id: EntryId, reader: Arc<SnapshotFile>) -> Result<Self, StorageError> {
        let end = listed::machine_chunks(id, &reader)?;
        Ok(Self { reader, next: 0, end })
    }

    /// The chunks as they are, whole or damaged, for a machine that has checksums of its own.
    pub fn unchecked(self) -> impl Iterator<Item = Bytes> {
        (self.next..self.end).map_while(move |number| self.reader.unchecked_chunk(number))
    }
}

impl Iterator for Chunks {
    type Item = io::Result<Bytes>;

    fn next(&mut self) -> Option<Self::Item> {
        if self.next == self.end {
            return None;
        }
        let chunk = self.reader.chunk(self.next);
        self.next += 1;
        Some(chunk.map_err(io::Error::other))
    }
}

/// A snapshot that is being sent. Its file is kept meanwhile.
#[derive(derive_more::Debug)]
#[debug("Outgoing {{ chunks: {:?}, .. }}", self.chunks())]
pub struct Outgoing {
    reader: Arc<SnapshotFile>,
    chunks: u32,
    /// The records of its list, if it has one.
    segments: Option<quorate_segments::Segments>,
    pin: Pin,
}

impl Outgoing {
    /// The number of the machine's chunks.
    #[must_use]
    pub fn chunks(&self) -> u32 {
        self.chunks
    }

    /// Reads and verifies one chunk. Chunks are numbered from 0.
    ///
    /// # Errors
    /// If the chunk cannot be read, or is damaged.
    pub fn chunk(&self, number: u32) -> io::Result<Bytes> {
        self.reader.chunk(number).map_err(io::Error::other)
    }
}

/// A snapshot that is being written. If it is dropped unfinished, its file is ignored and removed at the next
/// start. [`Self::abandon`] removes it at once.
#[derive(derive_more::Debug)]
#[debug("SnapshotWriter {{ id: {:?}, .. }}", self.claim.id)]
pub struct SnapshotWriter {
    writer: CheckpointWriter,
    chunks: u32,
    bytes: u64,
    /// The encoded [`SnapshotMeta`].
    meta: Vec<u8>,
    /// Set if the file ends with a list.
    records: Option<Arc<RecordStore>>,
    /// If there are any, the chunks go to the last one.
    layers: Vec<Layer>,
    claim: Claim,
}

impl SnapshotWriter {
    /// Writes the next chunk.
    ///
    /// # Errors
    /// If the file cannot be written.
    pub fn write_chunk(&mut self, chunk: &[u8]) -> Result<(), StorageError> {
        self.writer.write_chunk(chunk).map_err(error_of(self.claim.id))?;
        self.chunks += 1;
        self.bytes += chunk.len() as u64;
        Ok(())
    }

    /// True if chunk `number` of an arriving snapshot is the next one to write. Chunks are numbered from 0.
    ///
    /// Chunks from another node may come twice or out of order, and the file has no numbers of its own.
    #[must_use]
    pub fn is_next(&self, number: u32) -> bool {
        number == self.chunks
    }

    /// The number of chunks written.
    #[must_use]
    pub fn chunks(&self) -> u32 {
        self.chunks
    }

    /// Makes the snapshot durable and visible. Older ones stay until [`Snapshots::prune`].
    ///
    /// # Errors
    /// If it is not certain that the snapshot is durable.
    pub fn finish(self) -> Result<(), StorageError> {
        if let Some(records) = self.records.clone() {
            return self.finish_own(&records);
        }
        self.writer.finish().map_err(error_of(self.claim.id))
    }

    /// Removes the unfinished file.
    ///
    /// # Errors
    /// If the file cannot be removed.
    pub fn abandon(self) -> Result<(), StorageError> {
        self.writer.abandon().map_err(error_of(self.claim.id))
    }
}

/// Keeps a snapshot from being removed while it is being sent.
struct Pin {
    id: EntryId,
    snapshots: Snapshots,
}

impl Drop for Pin {
    fn drop(&mut self) {
        let mut in_use = self.snapshots.shared.in_use.lock();
        if let Some(count) = in_use.sending.get_mut(&self.id) {
            *count -= 1;
            if *count == 0 {
                in_use.sending.remove(&self.id);
            }
        }
    }
}

/// The exclusive right to write a snapshot. It also keeps the planned layers from being removed.
struct Claim {
    id: EntryId,
    has_layers: bool,
    snapshots: Snapshots,
}

impl Claim {
    fn create(&self, name: &str, header: &[u8]) -> Result<CheckpointWriter, StorageError> {
        let (id, disk) = (self.id, Arc::clone(&self.snapshots.shared.disk));
        CheckpointWriter::create(disk, Path::new(DIR), name, header).map_err(error_of(id))
    }
}

impl Drop for Claim {
    fn drop(&mut self) {
        self.snapshots.shared.in_use.lock().writing.remove(&self.id);
        if let Some(records) = self.snapshots.records().filter(|_| self.has_layers) {
            records.layers.lock().end_plan();
        }
    }
}

fn name_of(id: EntryId) -> String {
    format!("{:020}-{:020}", id.index.0, id.term.0)
}

/// Names the snapshot in an error of its file.
fn error_of(id: EntryId) -> impl Fn(CheckpointError) -> StorageError {
    move |source| StorageError::Snapshot { id, source }
}

/// True for the name of a finished or unfinished file of a snapshot or a layer.
pub(super) fn is_snapshot_file(file: &str) -> bool {
    let name = quorate_wal::checkpoint::name_in(file);
    name.is_some_and(|name| id_of(name).is_some() || layers::number_of(name).is_some())
}

fn id_of(name: &str) -> Option<EntryId> {
    let (index, term) = name.split_once('-')?;
    let id = EntryId::new(Index(index.parse().ok()?), Term(term.parse().ok()?));
    (name_of(id) == name).then_some(id)
}

/// The directory of the snapshots.
pub const DIR: &str = "snapshots";
const KEPT: usize = 2;
