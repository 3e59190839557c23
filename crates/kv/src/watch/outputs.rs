//! Previous values that watchers have asked for, and that are in files.
//!
//! No put waits for them. The event waits in its stream without the value, and the task of the stream reads it.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};

use super::stream::{event_size, previous_size};
use super::{EventMemory, WatchOutput};

use crate::{Change, Error, Event};

/// The event of one change, which all its watchers share.
#[derive(Clone)]
pub(super) struct SharedEvent {
    pub(super) event: Arc<Event>,
    /// Set if `event` lacks its previous value.
    pub(super) unread: Option<Arc<Unread>>,
}

/// A change whose previous value is in a file. The first stream that needs it reads it for all.
pub(super) struct Unread {
    change: Change,
    bytes: usize,
    memory: Arc<EventMemory>,
    complete: OnceLock<Result<Arc<Event>, Error>>,
}

impl SharedEvent {
    pub(super) fn of(change: &Change, memory: &Arc<EventMemory>) -> Self {
        let previous = change.previous.as_ref();
        let in_memory = previous.and_then(|previous| previous.record.in_memory());
        let unread = previous.filter(|_| in_memory.is_none()).map(|previous| Unread {
            change: change.clone(),
            bytes: previous_size(change.key().len() + previous.value_bytes),
            memory: Arc::clone(memory),
            complete: OnceLock::new(),
        });
        Self {
            event: memory.count(change.event_with(in_memory)),
            unread: unread.map(Arc::new),
        }
    }

    /// The size of the complete event in bytes.
    pub(super) fn size(&self) -> usize {
        event_size(&self.event) + self.unread_bytes()
    }

    /// The part of that size which is in a file.
    pub(super) fn unread_bytes(&self) -> usize {
        self.unread.as_ref().map_or(0, |unread| unread.bytes)
    }
}

/// Everything that a stream has to send. See [`super::WatchHub::take`].
#[derive(Default)]
#[must_use = "these outputs were removed from the stream and must be sent"]
pub struct WatchOutputs {
    pub(super) outputs: Vec<WatchOutput>,
    /// The events in `outputs` that lack a previous value.
    pub(super) incomplete: Vec<(Arc<Event>, Arc<Unread>)>,
}

impl WatchOutputs {
    /// True if [`Self::read`] needs no disk.
    #[must_use]
    pub fn is_in_memory(&self) -> bool {
        self.incomplete.is_empty()
    }

    /// Returns the outputs in order, with all previous values.
    ///
    /// # Errors
    /// [`Error::Unreadable`]. The stream has lost events then, and must be closed.
    pub fn read(mut self) -> Result<Vec<WatchOutput>, Error> {
        if self.is_in_memory() {
            return Ok(self.outputs);
        }
        // Addresses only serve to recognize the events: their order decides nothing.
        let incomplete = self
            .incomplete
            .iter()
            .map(|(event, unread)| (Arc::as_ptr(event), unread));
        let incomplete: BTreeMap<_, _> = incomplete.collect();
        for output in &mut self.outputs {
            let WatchOutput::Events {
                events,
                prev_kv: true,
                ..
            } = output
            else {
                continue;
            };
            for event in events {
                if let Some(unread) = incomplete.get(&Arc::as_ptr(event)) {
                    let read = || unread.change.read_event().map(|event| unread.memory.count(event));
                    *event = unread.complete.get_or_init(read).clone()?;
                }
            }
        }
        Ok(self.outputs)
    }
}
