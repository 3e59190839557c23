//! The budget: everything that clients can make a member hold, counted until it is let go (ADR 0040).
//!
//! - Each connection has an [`Account`]. Memory is held by a [`Charge`] on it, in one of a few [`Share`]s.
//! - Each share has its own limit, and a call waits for them only in their order. So no two calls wait for each other.
//! - The last quarter of each share is for connections that hold little of it.
//! - A call waits for the memory of requests and responses, which others free soon. New calls and streams are refused.
//! - While others wait, `review` closes the connections of clients that have stopped reading or sending.
//!
//! All limits follow from the member's memory and files. What they leave is the reserve of storage and peers.

mod account;
mod connections;
mod metrics;
mod overload;
mod pace;
mod pool;
mod review;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::Instant;

use parking_lot::Mutex;
use prometheus_client::metrics::counter::Counter;
use quorate::timeouts::LOG_PERIOD;
use quorate_connections::LogThrottle;
use quorate_kv::EventMemory;

pub(crate) use account::{Account, Charge, account};
pub(crate) use connections::Connected;
use connections::{Closing, Connections};
pub(crate) use metrics::BudgetMetrics;
use pool::Pool;
pub(crate) use review::enforce;

/// The limits on clients, and what they hold.
pub(crate) struct Budget {
    pools: [Pool; Share::ALL.len()],
    /// The events that wait for watchers. Many connections share them, so they are on no account.
    events: Arc<EventMemory>,
    connections: Mutex<Connections>,
    /// The member's memory in bytes, as of the last [`Budget::resize`].
    memory: AtomicUsize,
    /// The number of reviews so far. It is the budget's clock: it stands still while the member does.
    reviews: AtomicU64,
    closed: [Counter; Closing::ALL.len()],
    logged: LogThrottle<&'static str>,
}

/// A use of memory with a limit of its own.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Share {
    /// Calls that are answered soon.
    Calls,
    /// What lasts as long as its client likes: streams, watchers, and calls that wait for a lock or for memory.
    Streams,
    /// Large requests, and ranges that are being read.
    Requests,
    /// Responses until they are sent.
    Responses,
    /// The same for connections that have shown that they read quickly, and must not wait behind slow ones.
    FastResponses,
}

impl Share {
    const ALL: [Share; 5] = [
        Share::Calls,
        Share::Streams,
        Share::Requests,
        Share::Responses,
        Share::FastResponses,
    ];

    fn name(self) -> &'static str {
        match self {
            Share::Calls => "calls",
            Share::Streams => "streams",
            Share::Requests => "requests",
            Share::Responses => "responses",
            Share::FastResponses => "fast_responses",
        }
    }
}

/// What a member has, from which the limits on its clients follow.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Resources {
    /// All of its memory, in bytes.
    pub(crate) memory: usize,
    /// The part of the index's share that the index does not need now, in bytes.
    pub(crate) spare: usize,
    /// The memory of the whole process now, in bytes.
    pub(crate) resident: usize,
    /// The socket buffers that count against its memory now, in bytes.
    pub(crate) sockets: usize,
    /// The number of files that the process may open.
    pub(crate) files: usize,
}

impl Budget {
    /// Creates a budget of which nothing is used.
    pub(crate) fn new(resources: Resources, events: Arc<EventMemory>) -> Arc<Budget> {
        let budget = Budget {
            pools: Default::default(),
            events,
            connections: Mutex::default(),
            memory: AtomicUsize::new(0),
            reviews: AtomicU64::new(0),
            closed: Default::default(),
            logged: LogThrottle::once_in(LOG_PERIOD),
        };
        budget.resize(resources);
        Arc::new(budget)
    }

    /// Sets all limits. Clients get 13/32 of the memory, 5/8 of the spare memory and 5/8 of the files.
    fn resize(&self, resources: Resources) {
        let memory = resources.memory.clamp(LEAST_MEMORY, MOST_MEMORY);
        let (part, spare) = (memory / 32, resources.spare.min(memory));
        self.memory.store(memory, Ordering::Relaxed);
        let by_memory = (3 * part + spare / 4) / CONNECTION_BYTES;
        self.connections
            .lock()
            .set_limit(by_memory, resources.files / 8 * 5);
        // The charges are estimates, and the allocator needs more than it hands out. So the real size has a say.
        // A process above its memory is not held to it, as when it runs other things too.
        let most = (resources.memory / 4 * 3).saturating_sub(resources.sockets);
        let is_short = (most..=resources.memory).contains(&resources.resident);
        let (part, spare) = if is_short { (part / 2, 0) } else { (part, spare) };
        for share in Share::ALL {
            self.pool(share).set_limit(match share {
                Share::Calls | Share::Requests | Share::Responses => 2 * part,
                Share::Streams => 2 * part + spare / 4,
                Share::FastResponses => part,
            });
        }
        self.events.set_limit(part + spare / 8);
    }

    /// The memory of the events that wait for watchers.
    pub(crate) fn events(&self) -> &EventMemory {
        &self.events
    }

    /// The bytes of one request that a client may send before the member has asked for them.
    pub(crate) fn stream_window(&self) -> usize {
        self.part(2048, 2 << 20)
    }

    /// The bytes of one piece of a long response.
    pub(crate) fn piece_bytes(&self) -> usize {
        self.part(2048, 512 << 10)
    }

    /// The memory for sorting one range, in bytes.
    pub(crate) fn sort_bytes(&self) -> usize {
        self.part(256, 16 << 20)
    }

    fn part(&self, of: usize, most: usize) -> usize {
        (self.memory.load(Ordering::Relaxed) / of).min(most)
    }

    fn pool(&self, share: Share) -> &Pool {
        &self.pools[share as usize]
    }

    fn now(&self) -> u64 {
        self.reviews.load(Ordering::Relaxed)
    }

    /// True if a line about this subject may be logged now, which is once a minute.
    pub(crate) fn may_log(&self, subject: &'static str) -> bool {
        self.logged.is_due(subject, Instant::now())
    }
}

/// The memory of an open connection: the buffers of HTTP/2 and TLS, and its task.
const CONNECTION_BYTES: usize = 48 << 10;
/// The buffer in which a connection collects its writes. It exists only while the client has not taken them.
///
/// Linux passes at most 64 KiB through its network stack at once, including headers. The buffer leaves room for the
/// headers of TLS, TCP and IP, because otherwise each full write would need a second packet for its last few bytes.
pub(crate) const WRITE_BUFFER_BYTES: usize = 60 << 10;
/// No member runs in less. A smaller `--memory-limit` only bounds the keyspace.
const LEAST_MEMORY: usize = 128 << 20;
/// Keeps the sums of an unknown memory from overflowing.
const MOST_MEMORY: usize = usize::MAX / 4;

#[cfg(test)]
mod tests;
