//! The memory of the events that wait for watchers. An event counts once, for as long as anybody has it.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use bytes::Bytes;

use super::stream::event_size;
use crate::Event;

/// The memory of the events of a hub, and its limit. Any thread can use it without the hub's lock.
///
/// From half of the limit on, each stream queues little. From the limit on, it queues even less. Watchers whose
/// stream is full lose nothing: they go on from history.
#[derive(Debug)]
pub struct EventMemory {
    used: AtomicUsize,
    limit: AtomicUsize,
}

impl EventMemory {
    pub(super) fn unlimited() -> Arc<Self> {
        Arc::new(Self {
            used: AtomicUsize::new(0),
            limit: AtomicUsize::new(usize::MAX),
        })
    }

    /// The bytes of events and of their queues. Nothing is counted before a limit is set.
    #[must_use]
    pub fn used(&self) -> usize {
        self.used.load(Ordering::Relaxed)
    }

    /// The limit in bytes.
    #[must_use]
    pub fn limit(&self) -> usize {
        self.limit.load(Ordering::Relaxed)
    }

    /// Changes the limit.
    pub fn set_limit(&self, bytes: usize) {
        self.limit.store(bytes, Ordering::Relaxed);
    }

    /// True if the limit is reached. History should be read slowly then.
    #[must_use]
    pub fn is_full(&self) -> bool {
        self.used() >= self.limit()
    }

    /// The bytes of events that one stream may queue now, of the `configured` ones. Never 0.
    #[must_use]
    pub fn stream_bytes(&self, configured: usize) -> usize {
        let allowed = match (self.used(), self.limit()) {
            (used, limit) if used >= limit => SHORT_QUEUE / 4,
            (used, limit) if used >= limit / 2 => SHORT_QUEUE,
            (_, limit) => limit / STREAMS_IN_LIMIT,
        };
        allowed.min(configured).max(1)
    }

    /// Counts an event until the last clone of its key is dropped, whichever types the key passes through.
    pub(super) fn count(self: &Arc<Self>, mut event: Event) -> Arc<Event> {
        if self.limit() != usize::MAX {
            let mut held = QueueCharge::new(self);
            held.add(event_size(&event) + size_of::<Event>());
            let key = match &mut event {
                Event::Put { kv, .. } => &mut kv.key,
                Event::Delete { key, .. } => key,
            };
            *key = Bytes::from_owner(CountedKey {
                key: std::mem::take(key),
                _held: held,
            });
        }
        Arc::new(event)
    }
}

/// A part of the memory. It is given back when it is dropped.
pub(super) struct QueueCharge {
    memory: Arc<EventMemory>,
    bytes: usize,
}

impl QueueCharge {
    pub(super) fn new(memory: &Arc<EventMemory>) -> Self {
        let memory = Arc::clone(memory);
        Self { memory, bytes: 0 }
    }

    pub(super) fn add(&mut self, bytes: usize) {
        if self.memory.limit() != usize::MAX {
            self.bytes += bytes;
            self.memory.used.fetch_add(bytes, Ordering::Relaxed);
        }
    }

    pub(super) fn release(&mut self) {
        let bytes = std::mem::take(&mut self.bytes);
        self.memory.used.fetch_sub(bytes, Ordering::Relaxed);
    }
}

impl Drop for QueueCharge {
    fn drop(&mut self) {
        self.release();
    }
}

struct CountedKey {
    key: Bytes,
    _held: QueueCharge,
}

impl AsRef<[u8]> for CountedKey {
    fn as_ref(&self) -> &[u8] {
        &self.key
    }
}

/// The number of full streams that would use up the limit.
const STREAMS_IN_LIMIT: usize = 16;
const SHORT_QUEUE: usize = 64 << 10;
