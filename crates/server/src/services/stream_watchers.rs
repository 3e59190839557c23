//! The watchers of one stream, with their keys and users. They are needed to check rights again when users or
//! roles change.
//!
//! The hub chooses the id of a watcher and reports it in the watcher's first output. It answers requests for
//! watchers in order, with one output each, so the oldest pending watcher belongs to the next new id.

use std::collections::{BTreeMap, VecDeque};

use quorate_kv::{Caller, KeyRange, UserName, WatchId, WatchOutput};

use crate::auth::user_of;

/// The watchers of one stream.
#[derive(Default)]
pub(super) struct StreamWatchers {
    created: VecDeque<Watcher>,
    living: BTreeMap<WatchId, Watcher>,
    /// The reasons for cancellations that this server has requested.
    denied: BTreeMap<WatchId, String>,
    /// The sum of [`watcher_bytes`].
    bytes: usize,
}

#[derive(Clone)]
struct Watcher {
    /// `None` for a caller without a user.
    user: Option<UserName>,
    keys: KeyRange,
}

impl StreamWatchers {
    /// Records a watcher that is about to be requested from the hub.
    pub(super) fn create(&mut self, caller: &Caller, keys: KeyRange) {
        let user = user_of(caller).cloned();
        self.bytes += watcher_bytes(&keys);
        self.created.push_back(Watcher { user, keys });
    }

    /// Updates the records from an output of the hub. Returns the reason if it is a cancellation requested by
    /// this server.
    pub(super) fn observe(&mut self, output: &WatchOutput) -> Option<String> {
        match output {
            WatchOutput::Created { id, .. } => {
                let watcher = self.created.pop_front()?;
                self.living.insert(*id, watcher);
                None
            }
            WatchOutput::Refused { .. } => {
                self.bytes -= watcher_bytes(&self.created.pop_front()?.keys);
                None
            }
            WatchOutput::Canceled { id, .. } => {
                self.bytes -= watcher_bytes(&self.living.remove(id)?.keys);
                self.denied.remove(id)
            }
            WatchOutput::Events { .. } | WatchOutput::Progress { .. } => None,
        }
    }

    /// The number of watchers, including those that are still being created.
    pub(super) fn count(&self) -> usize {
        self.created.len() + self.living.len()
    }

    /// The memory of these watchers, here and in the hub, in bytes.
    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    /// The watched keys of each user.
    pub(super) fn by_user(&self) -> BTreeMap<Option<UserName>, Vec<KeyRange>> {
        let mut by_user: BTreeMap<_, Vec<KeyRange>> = BTreeMap::new();
        for watcher in self.living.values() {
            let keys = by_user.entry(watcher.user.clone()).or_default();
            keys.push(watcher.keys.clone());
        }
        by_user
    }

    /// Marks the watchers that a user has on these keys as denied, with a reason. Returns their ids, which
    /// must then be canceled.
    pub(super) fn deny(&mut self, user: Option<&UserName>, keys: &KeyRange, reason: &str) -> Vec<WatchId> {
        let is_meant = |watcher: &Watcher| watcher.user.as_ref() == user && watcher.keys == *keys;
        let living = self.living.iter().filter(|(_, watcher)| is_meant(watcher));
        let ids: Vec<WatchId> = living.map(|(id, _)| *id).collect();
        self.denied.extend(ids.iter().map(|id| (*id, reason.to_owned())));
        ids
    }
}

/// The memory of a watcher of these keys, in bytes.
pub(super) fn watcher_bytes(keys: &KeyRange) -> usize {
    WATCHER_BYTES
        + match keys {
            KeyRange::Single(key) | KeyRange::From(key) => key.len(),
            KeyRange::Span { start, end } => start.len() + end.len(),
        }
}

/// As measured by the example `watchers`.
const WATCHER_BYTES: usize = 512;
