//! Manages the segment files in which a machine keeps its records.
//!
//! The *engine* is the open set of segments; a restore replaces it. A *cut* freezes the set of records for a snapshot,
//! the snapshot's *list* names their files, and a *hold* keeps those files from being deleted.
//!
//! - Segments are durable before the snapshot that lists them gets its name.
//! - A list is held until its snapshot is durably removed or replaced. Only then can its files go.
//! - A start holds the lists of all snapshots before anything is removed.
//!
//! `docs/internals/formats/segments.md` goes through the crashes in between.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};

use quorate_raft::EntryId;
use quorate_segments::{Background, Hold, Load, OnDamage, Owner, Position, SegmentList, Segments, Store};
use quorate_wal::locks::Mutex;

use super::StorageError;
use super::snapshots::Layers;

/// The segments of a node. [`Maintenance`](crate::maintenance::Maintenance) calls [`Self::write`], [`Self::reclaim`]
/// and [`Self::scrub`] again and again.
///
/// All three return an error if the disk fails, and the node must stop then. After an error that
/// [`is_full`](StorageError::is_full), the work goes on with a later call.
#[derive(derive_more::Debug)]
#[debug("RecordStore {{ .. }}")]
pub struct RecordStore {
    store: Store,
    pub(crate) layers: Mutex<Layers>,
    engine: Mutex<Engine>,
    /// The snapshot that is being made, and its engine. A received snapshot may have replaced that one since.
    cut: Mutex<Option<(EntryId, Engine)>>,
    pub(super) holds: Mutex<BTreeMap<EntryId, Hold>>,
    /// The newest snapshot that the machine has reached, and its bytes.
    pub(super) reached: Mutex<(EntryId, u64)>,
    /// The factor by which snapshots are spaced more widely after a transfer. The receiver has to catch up from the
    /// log before the next snapshot trims it. Otherwise it would get one snapshot after the other, and never vote.
    spacing: Mutex<u64>,
    is_scarce: AtomicBool,
    load: Mutex<Load>,
}

#[derive(Clone)]
struct Engine {
    segments: Segments,
    background: Arc<Mutex<Background>>,
}

/// The default `Owner`: an append that would have to wait writes the pending records on its own thread.
struct Inline(Weak<RecordStore>);

impl Owner for Inline {
    fn hold_back(&self) -> bool {
        // After a failure the append finds the engine stopped.
        self.0
            .upgrade()
            .is_some_and(|records| records.write(INLINE_BUDGET).unwrap_or(false))
    }
}

impl Engine {
    fn start(store: &Store, list: Option<&SegmentList>, on_damage: OnDamage) -> Result<Self, StorageError> {
        let (segments, background) = store.start(list, on_damage)?;
        Ok(Self {
            segments,
            background: Arc::new(Mutex::new(background)),
        })
    }
}

impl RecordStore {
    pub(super) fn new(
        store: Store,
        holds: BTreeMap<EntryId, Hold>,
        layers: Layers,
    ) -> Result<Arc<Self>, StorageError> {
        let records = Arc::new(Self {
            engine: Mutex::new(Engine::start(&store, None, OnDamage::Refuse)?),
            store,
            layers: Mutex::new(layers),
            cut: Mutex::default(),
            holds: Mutex::new(holds),
            reached: Mutex::default(),
            spacing: Mutex::new(1),
            is_scarce: AtomicBool::new(false),
            load: Mutex::new(Load::Idle),
        });
        records
            .store
            .set_owner(Arc::new(Inline(Arc::downgrade(&records))));
        Ok(records)
    }

    /// The segment directory, which takes the `Owner` callbacks, repairs records, and collects log messages.
    #[must_use]
    pub fn store(&self) -> &Store {
        &self.store
    }

    /// The records that the machine has at present.
    #[must_use]
    pub fn segments(&self) -> Segments {
        self.engine.lock().segments.clone()
    }

    /// Writes appended records of about `budget` bytes. Returns false if there was nothing to do.
    pub fn write(&self, budget: usize) -> Result<bool, StorageError> {
        Ok(self.background().lock().write(budget)?)
    }

    /// Removes a needless file, or rewrites about `budget` bytes. Returns false if there was nothing to do.
    pub fn reclaim(&self, budget: usize, load: Load) -> Result<bool, StorageError> {
        let keep_free = self.room_for_snapshot();
        let background = self.background();
        Ok(match self.is_scarce() {
            true => background.lock().reclaim_all(budget, load, keep_free)?,
            false => background.lock().reclaim(budget, load, keep_free)?,
        })
    }

    /// True if the [`SpaceManager`](super::SpaceManager) has found the disk short of room.
    #[must_use]
    pub fn is_scarce(&self) -> bool {
        self.is_scarce.load(Ordering::Relaxed)
    }

    pub(super) fn set_scarce(&self, is_scarce: bool) {
        self.is_scarce.store(is_scarce, Ordering::Relaxed);
    }

    /// The load that the [`LoadMeter`](crate::tuning::LoadMeter) has measured last.
    #[must_use]
    pub fn load(&self) -> Load {
        *self.load.lock()
    }

    pub(crate) fn set_load(&self, load: Load) {
        *self.load.lock() = load;
    }

    /// Checks stored records of about `budget` bytes. [`Store::repair`] fetches the damaged ones.
    pub fn scrub(&self, budget: usize) -> Result<(), StorageError> {
        Ok(self.background().lock().scrub(budget)?)
    }

    /// Replaces the engine by that of a snapshot.
    pub(super) fn replace(
        &self,
        list: Option<&SegmentList>,
        on_damage: OnDamage,
    ) -> Result<Segments, StorageError> {
        let engine = Engine::start(&self.store, list, on_damage)?;
        *self.engine.lock() = engine;
        Ok(self.segments())
    }

    /// Notes a durable snapshot of a state that the machine has or had.
    pub(super) fn note_reached(&self, id: EntryId, bytes: u64, through: Position) {
        self.store.forget_received(through);
        let mut reached = self.reached.lock();
        if id.index >= reached.0.index {
            *reached = (id, bytes);
        }
    }

    /// Freezes the set of records that belong to the snapshot `id`.
    pub(crate) fn cut(&self, id: EntryId) -> Result<(), StorageError> {
        let engine = self.engine.lock().clone();
        engine.segments.cut()?;
        *self.cut.lock() = Some((id, engine));
        Ok(())
    }

    /// Ends the snapshot that was being made, whether or not it was finished.
    pub(crate) fn end_cut(&self) {
        self.layers.lock().end_plan();
        if let Some((_, engine)) = self.cut.lock().take() {
            engine.segments.abandon_cut();
        }
    }

    /// Makes the records of the snapshot `id` durable.
    pub(super) fn list(&self, id: EntryId) -> Result<(SegmentList, Hold), StorageError> {
        let cut = self.cut.lock().clone().filter(|(cut, _)| *cut == id);
        let (_, engine) = cut.ok_or(StorageError::NoSnapshot { id })?;
        let mut background = engine.background.lock();
        let list = background.list()?;
        // A second list would have later records than the snapshot's chunks.
        *self.cut.lock() = None;
        let hold = self.store.hold(&list);
        background.release(list.number())?;
        Ok((list, hold))
    }

    pub(crate) fn spacing(&self) -> u64 {
        *self.spacing.lock()
    }

    /// Notes that a member has fetched a list.
    pub(super) fn widen_spacing(&self) {
        let mut spacing = self.spacing.lock();
        *spacing = (*spacing * 4).min(MAX_SPACING);
    }

    /// Notes a snapshot that was saved while none was being sent.
    pub(super) fn narrow_spacing(&self) {
        let mut spacing = self.spacing.lock();
        *spacing = spacing.div_ceil(2);
    }

    /// The bytes of the last snapshot, with its list.
    pub(crate) fn snapshot_bytes(&self) -> u64 {
        self.reached.lock().1
    }

    /// The bytes that the next snapshot will probably need.
    pub(super) fn room_for_snapshot(&self) -> u64 {
        self.snapshot_bytes() + self.store.options().segment_bytes / 4
    }

    fn background(&self) -> Arc<Mutex<Background>> {
        Arc::clone(&self.engine.lock().background)
    }
}

/// The directory of the segments.
pub const DIR: &str = "segments";
pub(super) const INLINE_BUDGET: usize = 1 << 20;
const MAX_SPACING: u64 = 8;
