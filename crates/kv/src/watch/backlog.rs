//! What a stream has not been sent yet, for those who look for watchers that lag.

use super::hub::WatchHub;
use super::stream::WatcherState;
use super::{StreamId, WatchId, WatchOutput};
use crate::{KeyRange, Revision};

impl WatchHub {
    /// The oldest revision that a stream has still to fetch, and the watcher that needs it. `None` if the stream has
    /// everything. Of a stream with very many watchers, only some are looked at.
    #[must_use]
    pub fn oldest_unfetched(&self, stream: StreamId) -> Option<(Revision, WatchId)> {
        let stream = self.streams.get(&stream)?;
        let queued = stream.queue.iter().find_map(|output| match output {
            WatchOutput::Events { id, events, .. } => Some((events.first()?.revision(), *id)),
            WatchOutput::Created { .. }
            | WatchOutput::Refused { .. }
            | WatchOutput::Progress { .. }
            | WatchOutput::Canceled { .. } => None,
        });
        let looked_at = if stream.unsynced > 0 { MAX_LOOKED_AT } else { 0 };
        let serials = stream
            .parked
            .iter()
            .chain(stream.watchers.values())
            .take(looked_at);
        let watchers = serials.filter_map(|serial| self.watchers.get(serial));
        let unsynced = watchers.filter(|watcher| watcher.state != WatcherState::Synced);
        unsynced
            .map(|watcher| (watcher.next, watcher.id))
            .chain(queued)
            .min()
    }

    /// The keys of a watcher, unless it has ended.
    #[must_use]
    pub fn watched_keys(&self, stream: StreamId, id: WatchId) -> Option<&KeyRange> {
        let serial = self.streams.get(&stream)?.watchers.get(&id)?;
        Some(&self.watchers.get(serial)?.spec.keys)
    }
}

/// Keeps the time for which the hub is locked short.
const MAX_LOOKED_AT: usize = 256;
