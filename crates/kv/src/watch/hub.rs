//! Opening and closing streams, and the states of their watchers.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use super::index::WatchIndex;
use super::stream::{Stream, Watcher, WatcherState};
use super::{
    CancelCause, EventMemory, StreamId, Waker, WatchConfig, WatchId, WatchOutput, WatchOutputs, WatchRefusal,
    WatchSpec, WatchStart, WatchStats, WatcherKey,
};
use crate::Revision;
use crate::reader::IN_MEMORY;

/// All watchers of a member. The module's documentation says what they can rely on.
///
/// The thread that applies commands calls [`Self::publish`] once for each batch, before the batch's clients get
/// their responses, and then serves [`Self::next_catch_up`]. The task of a connection opens a stream and creates
/// watchers. Whenever its waker is called, the task sends what [`Self::poll`] returns.
#[derive(derive_more::Debug)]
#[debug("WatchHub {{ revision: {revision:?}, stats: {:?} }}", self.stats())]
pub struct WatchHub {
    pub(super) config: WatchConfig,
    pub(super) max_previous_bytes: usize,
    pub(super) memory: Arc<EventMemory>,
    /// The last revision that was published.
    pub(super) revision: Revision,
    pub(super) streams: BTreeMap<StreamId, Stream>,
    pub(super) watchers: BTreeMap<WatcherKey, Watcher>,
    /// The synced watchers.
    pub(super) synced: WatchIndex,
    /// The queued watchers, by the first revision that they need.
    pub(super) queued: BTreeSet<(Revision, WatcherKey)>,
    /// The point in `queued` at which the next search begins, so that all watchers get their turn.
    pub(super) next_queued: (Revision, WatcherKey),
    catch_up_waker: Waker,
    pub(super) catch_up_woken: bool,
    /// The streams with an unanswered request for progress.
    pub(super) progress_waiting: BTreeSet<StreamId>,
    next_progress: Option<Duration>,
    last_stream: StreamId,
    last_serial: WatcherKey,
}

impl WatchHub {
    /// Creates a hub for a keyspace at `revision`. `catch_up_waker` is called when [`Self::next_catch_up`] has
    /// something to read.
    #[must_use]
    pub fn new(config: WatchConfig, revision: Revision, catch_up_waker: Waker) -> Self {
        Self {
            config,
            max_previous_bytes: usize::MAX,
            memory: EventMemory::unlimited(),
            revision,
            streams: BTreeMap::new(),
            watchers: BTreeMap::new(),
            synced: WatchIndex::default(),
            queued: BTreeSet::new(),
            next_queued: (Revision(0), WatcherKey(0)),
            catch_up_waker,
            catch_up_woken: false,
            progress_waiting: BTreeSet::new(),
            next_progress: None,
            last_stream: StreamId(0),
            last_serial: WatcherKey(0),
        }
    }

    /// Bounds the previous values that are read from files for one revision. A watcher that needs more is canceled as
    /// if that revision were compacted, which tells its client to list the keys again.
    #[must_use]
    pub fn with_max_previous_bytes(self, max_previous_bytes: usize) -> Self {
        Self {
            max_previous_bytes,
            ..self
        }
    }

    /// The memory of the events of this hub. It has no limit until one is set.
    #[must_use]
    pub fn memory(&self) -> &Arc<EventMemory> {
        &self.memory
    }

    /// Opens a stream. `waker` is called when the stream has new output, once until the next [`Self::poll`].
    pub fn open_stream(&mut self, waker: Waker) -> StreamId {
        self.last_stream.0 += 1;
        self.streams
            .insert(self.last_stream, Stream::new(waker, &self.memory));
        self.last_stream
    }

    /// Closes a stream and removes its watchers. Nothing more is sent.
    pub fn close_stream(&mut self, stream: StreamId) {
        let watchers = self
            .streams
            .get(&stream)
            .map(|stream| stream.watchers.values().copied().collect());
        let watchers: Vec<WatcherKey> = watchers.unwrap_or_default();
        watchers.into_iter().for_each(|serial| self.remove(serial));
        self.progress_waiting.remove(&stream);
        self.streams.remove(&stream);
    }

    /// Creates a watcher. The result, [`WatchOutput::Created`] or [`WatchOutput::Refused`], is sent on the stream.
    /// A closed stream is ignored.
    pub fn create(&mut self, stream: StreamId, spec: WatchSpec) {
        let revision = self.revision;
        let Some(on) = self.streams.get_mut(&stream) else {
            return;
        };
        if let Some(reason) = refusal(&spec, on) {
            on.push(WatchOutput::Refused { reason, revision });
            return;
        }
        let id = spec.id.unwrap_or_else(|| on.choose_id());
        on.push(WatchOutput::Created { id, revision });
        self.last_serial.0 += 1;
        let serial = self.last_serial;
        on.watchers.insert(id, serial);
        // It begins as `Reading`, and `move_to` counts on from there.
        on.unsynced += 1;
        let next = match spec.start {
            WatchStart::Now => revision.next(),
            WatchStart::At(start) => start,
        };
        let watcher = Watcher {
            stream,
            id,
            spec,
            created_at: revision,
            next,
            state: WatcherState::Reading,
            had_events: false,
        };
        self.watchers.insert(serial, watcher);
        self.sync_or_queue(serial, next);
    }

    /// Ends a watcher at its client's request. An unknown id is ignored.
    pub fn cancel(&mut self, stream: StreamId, id: WatchId) {
        let on = self.streams.get(&stream);
        if let Some(serial) = on.and_then(|stream| stream.watchers.get(&id)).copied() {
            self.end(serial, CancelCause::Requested);
            self.answer_progress();
        }
    }

    /// Requests the revision, to be sent as soon as all watchers of the stream have been given everything. Several
    /// requests before the answer get a single one. A stream without watchers gets none.
    pub fn request_progress(&mut self, stream: StreamId) {
        if self.streams.contains_key(&stream) {
            self.progress_waiting.insert(stream);
            self.answer_progress();
        }
    }

    /// Returns everything that a stream has to send, in order. The waker is called again when there is more.
    ///
    /// # Panics
    /// If the keyspace is on [`crate::Storage`] and a record cannot be read. [`Self::take`] returns an error instead.
    pub fn poll(&mut self, stream: StreamId) -> Vec<WatchOutput> {
        self.take(stream).read().expect(IN_MEMORY)
    }

    /// As [`Self::poll`], but previous values that are in files are read afterwards, when the hub is unlocked.
    pub fn take(&mut self, stream: StreamId) -> WatchOutputs {
        let Some(on) = self.streams.get_mut(&stream) else {
            return WatchOutputs::default();
        };
        let outputs = on.take();
        // The stream has room again, so its parked watchers can continue.
        for serial in on.parked.clone() {
            self.move_to(serial, WatcherState::Queued);
        }
        self.wake_catch_up();
        outputs
    }

    /// Sends periodic progress if it is due. Returns the time of the next call. `now` is the time since any fixed
    /// origin.
    pub fn tick(&mut self, now: Duration) -> Duration {
        let due = self.next_progress.is_some_and(|due| due <= now);
        if due {
            self.send_periodic_progress();
        }
        let next = self.next_progress.filter(|_| !due);
        *self
            .next_progress
            .insert(next.unwrap_or(now + self.config.progress_interval))
    }

    /// Reports that a snapshot at `revision` has replaced the keyspace, whose changes were not published. Watchers
    /// get them from the new history, or are canceled if it does not reach back far enough.
    pub fn restored(&mut self, revision: Revision) {
        // The changes between the last published revision and the snapshot were never published here.
        let missed = self.revision.next();
        self.revision = self.revision.max(revision);
        let synced = self
            .watchers
            .iter()
            .filter(|(_, watcher)| watcher.state == WatcherState::Synced);
        // Publishing does not update `next` of synced watchers, so it can be from long ago.
        let synced: Vec<(WatcherKey, Revision)> = synced
            .map(|(serial, watcher)| (*serial, watcher.next.max(missed)))
            .collect();
        synced
            .into_iter()
            .for_each(|(serial, next)| self.sync_or_queue(serial, next));
    }

    /// The last revision that was published.
    #[must_use]
    pub fn revision(&self) -> Revision {
        self.revision
    }

    /// The number of watchers.
    #[must_use]
    pub fn watchers(&self) -> usize {
        self.watchers.len()
    }

    /// Returns figures for metrics. The cost is linear in the number of streams.
    #[must_use]
    pub fn stats(&self) -> WatchStats {
        WatchStats {
            streams: self.streams.len(),
            watchers: self.watchers.len(),
            slow_watchers: self.streams.values().map(|stream| stream.unsynced).sum(),
            pending_bytes: self.streams.values().map(Stream::queued_bytes).sum(),
        }
    }

    /// Makes a watcher that needs `next` synced or queued, depending on what was published.
    pub(super) fn sync_or_queue(&mut self, serial: WatcherKey, next: Revision) {
        // The queue is sorted by `next`, so the watcher must not be in it while that changes.
        self.move_to(serial, WatcherState::Reading);
        if let Some(watcher) = self.watchers.get_mut(&serial) {
            watcher.next = next;
            let state = if next > self.revision {
                WatcherState::Synced
            } else {
                WatcherState::Queued
            };
            self.move_to(serial, state);
        }
        self.wake_catch_up();
    }

    /// Changes the state of a watcher, and updates everything that depends on it.
    pub(super) fn move_to(&mut self, serial: WatcherKey, state: WatcherState) {
        let Some(watcher) = self.watchers.get_mut(&serial) else {
            return;
        };
        let Some(stream) = self.streams.get_mut(&watcher.stream) else {
            return;
        };
        match watcher.state {
            WatcherState::Synced => {
                stream.unsynced += 1;
                self.synced.remove(&watcher.spec.keys, serial);
            }
            WatcherState::Queued => drop(self.queued.remove(&(watcher.next, serial))),
            WatcherState::Parked => drop(stream.parked.remove(&serial)),
            WatcherState::Reading => {}
        }
        match state {
            WatcherState::Synced => {
                stream.unsynced -= 1;
                self.synced.insert(&watcher.spec.keys, serial);
            }
            WatcherState::Queued => drop(self.queued.insert((watcher.next, serial))),
            WatcherState::Parked => drop(stream.parked.insert(serial)),
            WatcherState::Reading => {}
        }
        watcher.state = state;
    }

    /// Removes a watcher and reports its end on the stream.
    pub(super) fn end(&mut self, serial: WatcherKey, cause: CancelCause) {
        let revision = self.revision;
        let Some(watcher) = self.watchers.get(&serial) else {
            return;
        };
        let (id, stream) = (watcher.id, watcher.stream);
        self.remove(serial);
        if let Some(stream) = self.streams.get_mut(&stream) {
            stream.push(WatchOutput::Canceled { id, cause, revision });
        }
    }

    /// Answers the requests for progress of all streams whose watchers have been given everything.
    pub(super) fn answer_progress(&mut self) {
        let (revision, watchers) = (self.revision, &self.watchers);
        let current = |serial: &WatcherKey| {
            watchers
                .get(serial)
                .is_none_or(|watcher| watcher.is_current(revision))
        };
        let streams = &mut self.streams;
        self.progress_waiting.retain(|id| {
            let Some(stream) = streams.get_mut(id) else {
                return false;
            };
            // A watcher that starts in the future is synced, but has no progress before its start.
            if stream.unsynced > 0 || !stream.watchers.values().all(current) {
                return true;
            }
            if !stream.watchers.is_empty() {
                stream.push(WatchOutput::Progress { id: None, revision });
            }
            false
        });
    }

    fn send_periodic_progress(&mut self) {
        let revision = self.revision;
        for watcher in self
            .watchers
            .values_mut()
            .filter(|watcher| watcher.spec.progress_notify)
        {
            let had_events = std::mem::take(&mut watcher.had_events);
            let Some(stream) = self.streams.get_mut(&watcher.stream) else {
                continue;
            };
            // A client that does not read its stream gets no progress, because the memory for it is bounded.
            let fetches = stream.queued_bytes() < self.config.stream_bytes;
            if !had_events && fetches && watcher.is_current(revision) {
                stream.push(WatchOutput::Progress {
                    id: Some(watcher.id),
                    revision,
                });
            }
        }
    }

    fn remove(&mut self, serial: WatcherKey) {
        // This takes it out of every index, and has it counted as not synced, whatever it was before.
        self.move_to(serial, WatcherState::Reading);
        let Some(watcher) = self.watchers.remove(&serial) else {
            return;
        };
        if let Some(stream) = self.streams.get_mut(&watcher.stream) {
            stream.watchers.remove(&watcher.id);
            stream.unsynced -= 1;
        }
    }

    fn wake_catch_up(&mut self) {
        if !self.queued.is_empty() && !self.catch_up_woken {
            self.catch_up_woken = true;
            (self.catch_up_waker)();
        }
    }
}

fn refusal(spec: &WatchSpec, stream: &Stream) -> Option<WatchRefusal> {
    if spec.keys.is_empty() {
        return Some(WatchRefusal::EmptyRange);
    }
    if matches!(spec.start, WatchStart::At(start) if start < Revision(0)) {
        return Some(WatchRefusal::Compacted);
    }
    let taken = spec.id.is_some_and(|id| stream.watchers.contains_key(&id));
    taken.then_some(WatchRefusal::DuplicateId)
}
