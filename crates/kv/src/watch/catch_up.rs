//! Watchers that need history: reading it for several at once, and bringing them back to the synced ones.
//!
//! - Watchers that need about the same part of history share one reading.
//! - Every watcher gets a turn before any gets a second one, so none waits for one that is far behind.
//! - During a reading, its watchers are in [`WatcherState::Reading`]. If one of them is moved elsewhere meanwhile, the
//!   move wins over the result.

use super::deliver::{Events, match_watchers};
use super::hub::WatchHub;
use super::index::WatchIndex;
use super::stream::WatcherState;
use super::{CancelCause, WatcherKey};
use crate::{Compacted, HistoryBatch, KeyRange, KeyRanges, Revision};

/// The most watchers that share one reading.
const GROUP: usize = 512;

/// The largest distance between watchers that share one reading, in revisions.
const WINDOW: i64 = 1000;

/// A part of history that watchers need. Read it with [`crate::Keyspace::history`] and pass the result to
/// [`WatchHub::catch_up`].
#[derive(Debug)]
#[must_use = "watchers cannot catch up until this request is served"]
pub struct CatchUp {
    watchers: Vec<WatcherKey>,
    keys: KeyRanges,
    from: Revision,
}

impl CatchUp {
    /// The keys whose changes are needed.
    #[must_use]
    pub fn keys(&self) -> &KeyRanges {
        &self.keys
    }

    /// The first revision that is needed.
    #[must_use]
    pub fn from(&self) -> Revision {
        self.from
    }
}

impl WatchHub {
    /// Returns the next part of history to read, or `None` if no watcher needs any.
    pub fn next_catch_up(&mut self) -> Option<CatchUp> {
        let first = self
            .queued
            .range(self.next_queued..)
            .next()
            .or(self.queued.first())
            .copied();
        let Some(first) = first else {
            // The owner stops asking here, so the next queued watcher has to wake it.
            self.catch_up_woken = false;
            return None;
        };
        // Watchers at about the same revision need the same part of history, so one reading serves them all.
        let beyond = (Revision(first.0.0.saturating_add(WINDOW)), WatcherKey(0));
        let group: Vec<_> = self.queued.range(first..beyond).take(GROUP).copied().collect();
        self.next_queued = group
            .last()
            .map_or(first, |(next, serial)| (*next, WatcherKey(serial.0 + 1)));
        let watchers: Vec<WatcherKey> = group.into_iter().map(|(_, serial)| serial).collect();
        let keys = watchers
            .iter()
            .filter_map(|serial| self.keys_of(*serial))
            .collect();
        for serial in &watchers {
            self.move_to(*serial, WatcherState::Reading);
        }
        Some(CatchUp {
            watchers,
            keys,
            from: first.0,
        })
    }

    /// Gives watchers the history that was read for them. Those that have all of it are synced again.
    pub fn catch_up(&mut self, request: CatchUp, history: Result<HistoryBatch, Compacted>) {
        match history {
            Ok(batch) => self.advance(&request.watchers, &batch),
            Err(Compacted { compacted }) => self.cancel_before(&request.watchers, compacted),
        }
        self.answer_progress();
    }

    fn advance(&mut self, watchers: &[WatcherKey], batch: &HistoryBatch) {
        let mut index = WatchIndex::default();
        for serial in watchers {
            if let Some(keys) = self.keys_of(*serial) {
                index.insert(keys, *serial);
            }
        }
        let mut events = Events::new(&batch.changes, &self.memory);
        for (serial, change_indexes) in match_watchers(&index, &batch.changes) {
            let events = change_indexes
                .into_iter()
                .map(|change_index| events.get(change_index))
                .collect();
            self.deliver_events(serial, events, batch.through);
        }
        for serial in watchers {
            // Watchers whose stream had no room are parked, and no longer in `Reading`.
            if let Some(next) = self.next_if_reading(*serial) {
                // A watcher may begin later than this batch ends, because it shares the reading with earlier
                // ones.
                self.sync_or_queue(*serial, next.max(batch.through.next()));
            }
        }
    }

    fn cancel_before(&mut self, watchers: &[WatcherKey], compacted: Revision) {
        for serial in watchers {
            match self.next_if_reading(*serial) {
                Some(next) if next < compacted => self.end(*serial, CancelCause::Compacted { compacted }),
                // The history was read from where the first of them begins. This one begins late enough.
                Some(next) => self.sync_or_queue(*serial, next),
                None => {}
            }
        }
    }

    fn keys_of(&self, serial: WatcherKey) -> Option<&KeyRange> {
        self.watchers.get(&serial).map(|watcher| &watcher.spec.keys)
    }

    fn next_if_reading(&self, serial: WatcherKey) -> Option<Revision> {
        let watcher = self
            .watchers
            .get(&serial)
            .filter(|watcher| watcher.state == WatcherState::Reading)?;
        Some(watcher.next)
    }
}
