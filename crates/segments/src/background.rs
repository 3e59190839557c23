//! The work behind the front: writing records to segments, finishing lists, and everything that keeps the disk in
//! order. It has no thread and no clock: its owner calls [`Background::write`], [`Background::reclaim`] and
//! [`Background::scrub`] as often as it likes.
//!
//! - The lock on the state is never held during I/O or packing.
//! - After a failure nothing more is written, and every call on the engine returns that error. The exceptions are a
//!   full disk, where nothing was changed and the same step is tried again, and a few unreadable records.
//! - A file goes only when neither the engine nor a kept list needs it.

use std::collections::BTreeMap;
use std::sync::Arc;

use quorate_wal::disk_error::DiskError;
use quorate_wal::locks::Mutex;

use crate::dictionary::{Dictionary, Training};
use crate::directory::Directory;
use crate::draft::Draft;
use crate::error::SegmentsError;
use crate::list::SegmentList;
use crate::packing::Packer;
use crate::plan::DeadPart;
use crate::position::Position;
use crate::rewrite::Rewrite;
use crate::segments::{Options, Segments};
use crate::small_records::SmallRecords;
use crate::state::State;
use crate::store::Hold;

/// Performs the storage engine's background I/O: flushing records, reclaiming space and scrubbing.
///
/// If this value is dropped during a panic, the engine stops, because unwritten records would otherwise accumulate
/// in memory.
pub struct Background {
    pub(crate) state: Arc<Mutex<State>>,
    pub(crate) directory: Arc<Directory>,
    pub(crate) options: Options,
    pub(crate) packer: Packer,
    pub(crate) small_records: SmallRecords,
    /// The number of the next list.
    pub(crate) next_list: u64,
    /// The files of each kept list.
    pub(crate) kept: BTreeMap<u64, Hold>,
    /// The segment that takes records from the tail.
    pub(crate) draft: Option<Draft>,
    pub(crate) rewrite: Option<Rewrite>,
    /// `State::changes` when there was nothing to rewrite, and the part that was asked for.
    pub(crate) nothing_at: Option<(u64, DeadPart)>,
    /// The dictionary for new records.
    pub(crate) dictionary: Arc<Dictionary>,
    pub(crate) training: Training,
    /// The next position to check.
    pub(crate) scrub_from: Position,
}

/// The current write load, which determines how much garbage must accumulate before segment files are rewritten.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Load {
    /// Records are being appended.
    Busy,
    /// Few or no records are being appended.
    Idle,
}

impl Background {
    pub(crate) fn new(segments: &Segments, next_list: u64) -> Background {
        let Segments {
            state,
            directory,
            options,
        } = segments.clone();
        let newest = state
            .lock()
            .segments
            .last()
            .map(|segment| Arc::clone(&segment.file.dictionary));
        let dictionary = newest.unwrap_or_else(|| directory.empty_dictionary());
        Background {
            state,
            directory,
            options,
            packer: dictionary.packer(),
            small_records: SmallRecords::default(),
            next_list,
            kept: BTreeMap::new(),
            draft: None,
            rewrite: None,
            nothing_at: None,
            training: Training::new(options.dictionary_bytes, &dictionary),
            dictionary,
            scrub_from: Position::START,
        }
    }

    /// Writes approximately `budget` bytes of buffered records to disk. Returns `false` if there was nothing to do.
    ///
    /// Occasionally a call takes longer because it also trains a compression dictionary.
    pub fn write(&mut self, budget: usize) -> Result<bool, SegmentsError> {
        self.guarded(|background| background.write_tail(budget.min(MAX_BUDGET)))
    }

    /// Reclaims disk space by deleting one unreferenced file or rewriting approximately `budget` bytes of segment
    /// data. Rewriting leaves at least `keep_free` bytes free on the disk. Returns `false` if there was nothing to
    /// do.
    pub fn reclaim(&mut self, budget: usize, load: Load, keep_free: u64) -> Result<bool, SegmentsError> {
        let part = match load {
            Load::Busy => DeadPart::WHEN_BUSY,
            Load::Idle => DeadPart::WHEN_IDLE,
        };
        self.reclaim_part(budget, load, keep_free, part)
    }

    /// A more aggressive version of [`Background::reclaim`] for use when disk space is low. It uses a lower garbage
    /// threshold under [`Load::Busy`], and reclaims any amount of garbage under [`Load::Idle`].
    pub fn reclaim_all(&mut self, budget: usize, load: Load, keep_free: u64) -> Result<bool, SegmentsError> {
        let part = match load {
            Load::Busy => DeadPart::WHEN_IDLE,
            Load::Idle => DeadPart::ANY,
        };
        self.reclaim_part(budget, load, keep_free, part)
    }

    fn reclaim_part(
        &mut self,
        budget: usize,
        load: Load,
        keep_free: u64,
        part: DeadPart,
    ) -> Result<bool, SegmentsError> {
        self.guarded(|background| {
            if background.directory.sweep(1)? {
                return Ok(true);
            }
            if background.is_draft_worth_rewriting(load, part) {
                background.finish_segment()?;
            }
            background.rewrite(budget.min(MAX_BUDGET), part, keep_free)
        })
    }

    /// Verifies the checksums of approximately `budget` bytes of stored records. Call this method more often to
    /// detect corruption sooner.
    pub fn scrub(&mut self, budget: usize) -> Result<(), SegmentsError> {
        self.guarded(|background| background.check_next(budget.min(MAX_BUDGET)))
    }

    /// True if the unfinished segment has repairs or much garbage. Only finished ones are rewritten.
    fn is_draft_worth_rewriting(&self, load: Load, part: DeadPart) -> bool {
        let state = self.state.lock();
        let draft = state.segments.last().filter(|segment| segment.seal.is_none());
        draft.is_some_and(|draft| {
            let is_thin = match part {
                DeadPart::ANY => draft.dead_bytes > 0,
                _ => draft.dead_bytes >= draft.live_bytes().max(self.options.segment_bytes / 32),
            };
            load == Load::Idle && is_thin || state.has_repairs(draft)
        })
    }

    /// Completes the segment list started by [`crate::Segments::cut`], or creates a list of all current records if
    /// none was started. All files in the returned list are durable, and are retained until [`Background::release`]
    /// is called.
    pub fn list(&mut self) -> Result<SegmentList, SegmentsError> {
        self.guarded(Background::finish_list)
    }

    /// Releases a segment list so that files referenced only by that list can be deleted. The list must not be
    /// opened afterwards.
    pub fn release(&mut self, list: u64) -> Result<(), SegmentsError> {
        self.state.lock().check()?;
        self.kept.remove(&list);
        Ok(())
    }

    fn finish_list(&mut self) -> Result<SegmentList, DiskError> {
        {
            let mut state = self.state.lock();
            // A list that `Segments::cut` began, or that a full disk has interrupted, is finished instead of
            // a new one.
            if state.cut.is_none() {
                state.begin_cut();
            }
        }
        while self.state.lock().pending_cut().is_some() {
            self.write_tail(LIST_BUDGET)?;
        }
        // A finished segment is durable, but its name is not until here.
        self.directory.sync()?;
        let mut state = self.state.lock();
        let cut = state
            .cut
            .take()
            .expect("a list is not given up while it is being finished");
        assert!(
            cut.complete,
            "the list through {} is finished before its last segment is",
            cut.through
        );
        let list = SegmentList {
            number: self.next_list,
            through: cut.through,
            segments: cut.segments,
        };
        self.next_list += 1;
        self.kept.insert(list.number, self.directory.hold(&list));
        Ok(list)
    }

    /// Calls `work` unless the engine has stopped, and stops it if that fails for good.
    pub(crate) fn guarded<T>(
        &mut self,
        work: impl FnOnce(&mut Self) -> Result<T, DiskError>,
    ) -> Result<T, SegmentsError> {
        self.state.lock().check()?;
        work(self).map_err(|failure| {
            let for_good = !failure.is_lack_of_space();
            let error = SegmentsError::from(failure);
            if for_good {
                self.state.lock().stopped = Some(error.to_string());
            }
            error
        })
    }
}

impl Drop for Background {
    fn drop(&mut self) {
        if std::thread::panicking() {
            let mut state = self.state.lock();
            // An earlier error stays, because it says more about the cause.
            state
                .stopped
                .get_or_insert_with(|| "the storage engine's background task panicked".to_owned());
        }
    }
}

/// The most bytes of records in one step. So no segment gets longer than [`crate::layout::MAX_SEGMENT`].
const MAX_BUDGET: usize = 1 << 30;
/// The bytes of records that are written at once while a list is finished.
const LIST_BUDGET: usize = 256 << 10;
