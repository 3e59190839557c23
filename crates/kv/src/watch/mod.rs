//! Watches: delivering changes to the clients that asked for them.
//!
//! [`WatchHub`] is shared by the thread that applies commands, which publishes changes, and the tasks of the
//! connections, which create watchers and fetch their output. It has no clock and no thread. The owner puts it
//! behind a mutex, so calls are short.
//!
//! Guarantees to a watcher:
//!
//! - It gets every change in its range from its start on, once, in order of revision. No change is ever dropped:
//!   if the history that it needs is compacted, it is canceled with that reason.
//! - The changes of one revision come in one response, unless the watcher asked for fragments.
//! - Each revision after the watcher's creation comes in a response of its own, with that revision in the header.
//!   etcd does that for watchers that keep up, and many programs read only the first event of a response. Earlier
//!   revisions can share a response.
//! - A response at revision R means that everything up to R has been sent to the watcher, with this response at
//!   the latest.
//! - `Created` is its first response, and `Canceled` its last.
//!
//! A watcher is *synced* when it has been given everything that was published. `index.rs` finds synced watchers by
//! key. A watcher that starts in the past, or whose client does not read its stream fast enough, is not synced: it
//! gets nothing until the owner reads its history, see [`WatchHub::next_catch_up`]. So a slow stream takes a
//! bounded amount of memory and does not delay the others. [`EventMemory`] bounds the sum of all streams.

mod backlog;
mod catch_up;
mod deliver;
mod hub;
mod index;
mod interval;
mod memory;
mod outputs;
mod stream;

use std::sync::Arc;
use std::time::Duration;

use thiserror::Error;

use crate::{Event, KeyRange, Revision};

pub use catch_up::CatchUp;
pub use hub::WatchHub;
pub use memory::EventMemory;
pub use outputs::WatchOutputs;

/// A callback for when there is something to do. It is called while the hub is locked: it may wake a task, but
/// must not call the hub.
pub type Waker = Arc<dyn Fn() + Send + Sync>;

/// The id of a stream of watch responses, unique within a hub.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct StreamId(pub u64);

/// The id of a watcher within its stream, chosen by the client or by the hub.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, derive_more::Display)]
pub struct WatchId(pub i64);

/// The id of a watcher within its hub. It is never reused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct WatcherKey(u64);

/// Limits and intervals of a hub.
#[derive(Clone, Copy, Debug)]
pub struct WatchConfig {
    /// The bytes of events that may wait in a stream. Above that, its watchers stop being synced.
    pub stream_bytes: usize,
    /// The bytes of events after which a new response is begun.
    pub response_bytes: usize,
    /// The interval at which idle watchers are sent the revision, if they asked for it.
    pub progress_interval: Duration,
}

impl Default for WatchConfig {
    fn default() -> Self {
        Self {
            stream_bytes: 4 << 20,
            // The limit of a request in etcd, with its overhead, which is where etcd begins to use fragments.
            response_bytes: 2 << 20,
            progress_interval: Duration::from_secs(600),
        }
    }
}

/// The request for a watcher.
#[derive(Clone, Debug)]
pub struct WatchSpec {
    /// The watcher's id, or `None` to let the hub choose one.
    pub id: Option<WatchId>,
    /// The keys to watch.
    pub keys: KeyRange,
    /// The first revision to watch.
    pub start: WatchStart,
    /// True to leave out puts.
    pub skip_puts: bool,
    /// True to leave out deletions.
    pub skip_deletes: bool,
    /// True to include the key as it was before each change.
    pub prev_kv: bool,
    /// True to allow a revision to be split into several responses.
    pub fragment: bool,
    /// True to get the revision from time to time while there are no events.
    pub progress_notify: bool,
}

impl WatchSpec {
    /// Watches all changes of some keys from now on.
    #[must_use]
    pub fn new(keys: KeyRange) -> Self {
        Self {
            id: None,
            keys,
            start: WatchStart::Now,
            skip_puts: false,
            skip_deletes: false,
            prev_kv: false,
            fragment: false,
            progress_notify: false,
        }
    }
}

/// The start of a watch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WatchStart {
    /// After everything that has been published.
    Now,
    /// At this revision, which may be in the past or the future.
    At(Revision),
}

impl WatchStart {
    /// Converts the number that a request carries, in which 0 stands for "now".
    #[must_use]
    pub fn from_wire(start_revision: i64) -> Self {
        if start_revision == 0 {
            Self::Now
        } else {
            Self::At(Revision(start_revision))
        }
    }
}

/// One response to send on a stream. Its `revision` belongs in the header.
#[derive(Clone, Debug, PartialEq)]
pub enum WatchOutput {
    /// The watcher was created.
    Created {
        /// The watcher.
        id: WatchId,
        /// The last published revision at that time.
        revision: Revision,
    },
    /// The watcher was not created. On the wire, this is a response that is both created and canceled, with id -1.
    Refused {
        /// The reason.
        reason: WatchRefusal,
        /// The last published revision at that time.
        revision: Revision,
    },
    /// Changes of watched keys.
    Events {
        /// The watcher.
        id: WatchId,
        /// The revision up to which, inclusive, everything has been sent to the watcher.
        revision: Revision,
        /// The changes, at least one. They are shared by all watchers of the same keys.
        events: Vec<Arc<Event>>,
        /// True if the client asked for previous versions. Otherwise they must be left out of the response.
        prev_kv: bool,
        /// True if the next response continues the same revision.
        fragment: bool,
    },
    /// The revision, without events.
    Progress {
        /// The watcher, or `None` for all watchers of the stream, which is -1 on the wire.
        id: Option<WatchId>,
        /// The revision up to which everything has been sent.
        revision: Revision,
    },
    /// The watcher has ended.
    Canceled {
        /// The watcher.
        id: WatchId,
        /// The reason.
        cause: CancelCause,
        /// The last published revision at that time.
        revision: Revision,
    },
}

/// The reason why a watcher was not created. The texts are etcd's.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum WatchRefusal {
    /// The stream already has a watcher with this id.
    #[error("mvcc: duplicate watch ID provided on the WatchStream")]
    DuplicateId,
    /// The range contains no key.
    #[error("mvcc: watcher range is empty")]
    EmptyRange,
    /// The start is a negative revision.
    #[error("etcdserver: mvcc: required revision has been compacted")]
    Compacted,
}

/// The reason why a watcher ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum CancelCause {
    /// The client canceled it.
    Requested,
    /// The revision that the watcher needs next was compacted.
    Compacted {
        /// The oldest revision that can be read.
        compacted: Revision,
    },
}

/// Figures about a hub, for metrics.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct WatchStats {
    /// The number of open streams.
    pub streams: usize,
    /// The number of watchers.
    pub watchers: usize,
    /// The number of watchers that are not synced.
    pub slow_watchers: usize,
    /// The bytes of events that wait in streams. An event shared by several streams counts for each.
    pub pending_bytes: usize,
}
