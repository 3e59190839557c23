//! A stream: the watchers of one client connection, and the output that it has not fetched yet.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use super::memory::{EventMemory, QueueCharge};
use super::outputs::{Unread, WatchOutputs};
use super::{StreamId, Waker, WatchId, WatchOutput, WatchSpec, WatchStart, WatcherKey};
use crate::{Event, Revision};

/// The bytes that an output counts for, besides its events.
const OUTPUT_BYTES: usize = 64;

/// One watcher.
#[derive(Debug)]
pub(super) struct Watcher {
    pub(super) stream: StreamId,
    pub(super) id: WatchId,
    pub(super) spec: WatchSpec,
    /// The last published revision when the watcher was created.
    pub(super) created_at: Revision,
    /// The first revision that the watcher has not been given.
    pub(super) next: Revision,
    pub(super) state: WatcherState,
    /// True if the watcher was given events since the last periodic progress.
    pub(super) had_events: bool,
}

/// The source of a watcher's next events.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum WatcherState {
    /// The changes that are published next.
    Synced,
    /// The history, when the watcher's turn has come.
    Queued,
    /// The history that is being read right now.
    Reading,
    /// The history, once the stream has been emptied by its client.
    Parked,
}

impl Watcher {
    /// True if the watcher wants an event of its keys.
    pub(super) fn wants(&self, event: &Event) -> bool {
        let skipped = match event {
            Event::Put { .. } => self.spec.skip_puts,
            Event::Delete { .. } => self.spec.skip_deletes,
        };
        // A synced watcher may start in the future, and one that shares a reading later than the others.
        !skipped && event.revision() >= self.next
    }

    /// True if the watcher has been given everything up to a revision, and its start is not in the future.
    pub(super) fn is_current(&self, published: Revision) -> bool {
        let begun = match self.spec.start {
            WatchStart::Now => true,
            WatchStart::At(start) => start <= published,
        };
        begun && self.state == WatcherState::Synced
    }
}

/// A stream of responses to one client.
pub(super) struct Stream {
    pub(super) watchers: BTreeMap<WatchId, WatcherKey>,
    /// The watchers that wait until the stream has been emptied.
    pub(super) parked: BTreeSet<WatcherKey>,
    /// The number of watchers that are not synced.
    pub(super) unsynced: usize,
    /// The queued events that lack a previous value.
    pub(super) incomplete: Vec<(Arc<Event>, Arc<Unread>)>,
    waker: Waker,
    woken: bool,
    next_id: WatchId,
    pub(super) queue: VecDeque<WatchOutput>,
    queued_bytes: usize,
    /// The memory of the queue without its events, which streams share.
    held: QueueCharge,
}

impl Stream {
    pub(super) fn new(waker: Waker, memory: &Arc<EventMemory>) -> Self {
        Self {
            watchers: BTreeMap::new(),
            parked: BTreeSet::new(),
            unsynced: 0,
            incomplete: Vec::new(),
            waker,
            woken: false,
            next_id: WatchId(0),
            queue: VecDeque::new(),
            queued_bytes: 0,
            held: QueueCharge::new(memory),
        }
    }

    /// Returns the next id that no watcher of the stream has.
    pub(super) fn choose_id(&mut self) -> WatchId {
        while self.watchers.contains_key(&self.next_id) {
            self.next_id.0 += 1;
        }
        let id = self.next_id;
        self.next_id.0 += 1;
        id
    }

    pub(super) fn queued_bytes(&self) -> usize {
        self.queued_bytes
    }

    pub(super) fn push(&mut self, output: WatchOutput) {
        self.queued_bytes += OUTPUT_BYTES;
        self.held.add(size_of::<WatchOutput>());
        self.queue.push_back(output);
        self.wake();
    }

    /// Queues a response with events.
    pub(super) fn push_events(&mut self, response: EventResponse) {
        self.queued_bytes += OUTPUT_BYTES + response.bytes;
        self.held
            .add(size_of::<WatchOutput>() + size_of_val(response.events.as_slice()));
        self.queue.push_back(WatchOutput::Events {
            id: response.watcher,
            revision: response.revision,
            events: response.events,
            prev_kv: response.prev_kv,
            fragment: response.fragment,
        });
        self.wake();
    }

    /// Empties the queue and returns its content.
    pub(super) fn take(&mut self) -> WatchOutputs {
        self.woken = false;
        self.queued_bytes = 0;
        self.held.release();
        WatchOutputs {
            outputs: std::mem::take(&mut self.queue).into(),
            incomplete: std::mem::take(&mut self.incomplete),
        }
    }

    fn wake(&mut self) {
        if !self.woken {
            self.woken = true;
            (self.waker)();
        }
    }
}

/// A response with events, before it is queued.
pub(super) struct EventResponse {
    pub(super) watcher: WatchId,
    pub(super) revision: Revision,
    pub(super) events: Vec<Arc<Event>>,
    pub(super) bytes: usize,
    pub(super) prev_kv: bool,
    pub(super) fragment: bool,
}

/// The size of an event in memory, in bytes, which is close to its size on the wire.
pub(super) fn event_size(event: &Event) -> usize {
    let value = match event {
        Event::Put { kv, .. } => kv.value.len(),
        Event::Delete { .. } => 0,
    };
    let prev = event
        .prev()
        .map_or(0, |prev| previous_size(prev.key.len() + prev.value.len()));
    FIXED + event.key().len() + value + prev
}

/// The part of [`event_size`] for a previous version with this many bytes of key and value.
pub(super) fn previous_size(content: usize) -> usize {
    FIXED + content
}

/// The bytes of a version in an event, besides its key and value.
const FIXED: usize = 64;
