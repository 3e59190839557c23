//! Turning changes into the responses of watchers.

use std::sync::Arc;

use super::hub::WatchHub;
use super::index::WatchIndex;
use super::outputs::SharedEvent;
use super::stream::{EventResponse, Stream, Watcher, WatcherState};
use super::{CancelCause, EventMemory, WatchConfig, WatcherKey};
use crate::{Change, Event, Revision};

impl WatchHub {
    /// Gives changes to the synced watchers of their keys. `changes` must be all changes after the previous call,
    /// up to `revision`, in order.
    pub fn publish(&mut self, changes: &[Change], revision: Revision) {
        self.revision = self.revision.max(revision);
        let mut events = Events::new(changes, &self.memory);
        for (serial, change_indexes) in match_watchers(&self.synced, changes) {
            let events = change_indexes
                .into_iter()
                .map(|change_index| events.get(change_index))
                .collect();
            self.deliver_events(serial, events, revision);
        }
        if !self.progress_waiting.is_empty() {
            self.answer_progress();
        }
    }

    /// Gives a watcher the events of its keys up to a revision. If its stream has no room for all of them, the
    /// watcher is parked, and gets the rest from history later.
    pub(super) fn deliver_events(
        &mut self,
        serial: WatcherKey,
        mut events: Vec<SharedEvent>,
        through: Revision,
    ) {
        let Some(watcher) = self.watchers.get_mut(&serial) else {
            return;
        };
        let Some(stream) = self.streams.get_mut(&watcher.stream) else {
            return;
        };
        events.retain(|shared| watcher.wants(&shared.event));
        if !watcher.spec.prev_kv {
            events.iter_mut().for_each(|shared| shared.unread = None);
        }
        if events.is_empty() {
            return;
        }
        let too_large = first_above(&events, self.max_previous_bytes);
        let through = too_large.map_or(through, Revision::prev);
        events.retain(|shared| too_large.is_none_or(|end| shared.event.revision() < end));
        watcher.had_events = true;
        let mut responses = Responses {
            watcher,
            stream,
            config: &self.config,
            stream_bytes: self.memory.stream_bytes(self.config.stream_bytes),
            pending: Pending::default(),
        };
        if let Some(next) = responses.add_all(&events, through) {
            // The queue is sorted by `next`, so the watcher must not be in it while that changes.
            self.move_to(serial, WatcherState::Reading);
            if let Some(watcher) = self.watchers.get_mut(&serial) {
                watcher.next = next;
            }
            self.move_to(serial, WatcherState::Parked);
        } else if let Some(compacted) = too_large.map(Revision::next) {
            self.end(serial, CancelCause::Compacted { compacted });
        }
    }
}

/// The first revision whose previous values in files have more than `limit` bytes.
fn first_above(events: &[SharedEvent], limit: usize) -> Option<Revision> {
    let mut revisions = events.chunk_by(|a, b| a.event.revision() == b.event.revision());
    let large = revisions.find(|events| events.iter().map(SharedEvent::unread_bytes).sum::<usize>() > limit);
    large.map(|events| events[0].event.revision())
}

/// Finds the watchers of each change. Returns, for each watcher, the indexes of its changes in order.
pub(super) fn match_watchers(index: &WatchIndex, changes: &[Change]) -> Vec<(WatcherKey, Vec<usize>)> {
    let mut pairs = Vec::new();
    for (change_index, change) in changes.iter().enumerate() {
        pairs.extend(
            index
                .matching(change.key())
                .into_iter()
                .map(|serial| (serial, change_index)),
        );
    }
    pairs.sort_unstable();
    let change_indexes =
        |group: &[(WatcherKey, usize)]| group.iter().map(|(_, change_index)| *change_index).collect();
    pairs
        .chunk_by(|a, b| a.0 == b.0)
        .map(|group| (group[0].0, change_indexes(group)))
        .collect()
}

/// The events of changes. Each is built when the first watcher needs it, and then shared by all.
pub(super) struct Events<'a> {
    changes: &'a [Change],
    made: Vec<Option<SharedEvent>>,
    memory: Arc<EventMemory>,
}

impl<'a> Events<'a> {
    pub(super) fn new(changes: &'a [Change], memory: &Arc<EventMemory>) -> Self {
        Self {
            changes,
            made: vec![None; changes.len()],
            memory: Arc::clone(memory),
        }
    }

    pub(super) fn get(&mut self, change_index: usize) -> SharedEvent {
        let change = &self.changes[change_index];
        self.made[change_index]
            .get_or_insert_with(|| SharedEvent::of(change, &self.memory))
            .clone()
    }
}

/// Cuts a watcher's events into responses, at the borders of revisions.
struct Responses<'a> {
    watcher: &'a Watcher,
    stream: &'a mut Stream,
    config: &'a WatchConfig,
    /// The bytes that the stream may queue.
    stream_bytes: usize,
    pending: Pending,
}

#[derive(Default)]
struct Pending {
    events: Vec<Arc<Event>>,
    bytes: usize,
}

impl Responses<'_> {
    /// Queues all events that the stream has room for. Returns the first revision that did not fit.
    fn add_all(&mut self, events: &[SharedEvent], through: Revision) -> Option<Revision> {
        for change in events.chunk_by(|a, b| a.event.revision() == b.event.revision()) {
            let revision = change[0].event.revision();
            // An empty stream accepts a revision of any size. Otherwise a large one could never be delivered.
            if self.stream.queued_bytes() + self.pending.bytes >= self.stream_bytes {
                self.flush(revision.prev());
                return Some(revision);
            }
            self.add(change, revision);
        }
        self.flush(through);
        None
    }

    /// Adds the events of one revision.
    fn add(&mut self, events: &[SharedEvent], revision: Revision) {
        let bytes: usize = events.iter().map(SharedEvent::size).sum();
        // This does not depend on whether the watcher is synced, because one burst of writes can fill the stream of
        // a client that reads promptly.
        let is_live = revision > self.watcher.created_at;
        if is_live || self.pending.bytes + bytes > self.config.response_bytes {
            self.flush(revision.prev());
        }
        if self.watcher.spec.fragment && bytes >= self.config.response_bytes {
            self.add_in_fragments(events, revision);
        } else {
            events.iter().for_each(|event| self.add_one(event));
        }
        if is_live {
            self.flush(revision);
        }
    }

    fn add_in_fragments(&mut self, events: &[SharedEvent], revision: Revision) {
        for event in events {
            let bytes = event.size();
            // Before an event that is too large by itself nothing may be pending. `push` sends nothing then.
            if self.pending.bytes + bytes >= self.config.response_bytes {
                self.push(revision, true);
            }
            self.add_one(event);
        }
        self.push(revision, false);
    }

    fn add_one(&mut self, shared: &SharedEvent) {
        self.pending.events.push(Arc::clone(&shared.event));
        self.pending.bytes += shared.size();
        if let Some(unread) = &shared.unread {
            self.stream
                .incomplete
                .push((Arc::clone(&shared.event), Arc::clone(unread)));
        }
    }

    fn flush(&mut self, revision: Revision) {
        self.push(revision, false);
    }

    fn push(&mut self, revision: Revision, fragment: bool) {
        let Pending { events, bytes } = std::mem::take(&mut self.pending);
        if events.is_empty() {
            return;
        }
        let (watcher, prev_kv) = (self.watcher.id, self.watcher.spec.prev_kv);
        let response = EventResponse {
            watcher,
            revision,
            events,
            bytes,
            prev_kv,
            fragment,
        };
        self.stream.push_events(response);
    }
}
