//! The shares of a member's memory. All follow from one number: `--memory-limit`, the cgroup's, or the machine's.
//!
//! The number is read again while the member runs. The sizes of the storage engine, the replica's queues, the number of
//! readers and the bound on a watcher's previous values stay as they were at the start.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use quorate::machine::segments::{Options, Segments};
use quorate_kv::Storage;

use crate::budget::Resources;
use crate::config::Limits;
use crate::metrics::{max_fds, memory_limit, resident_bytes, socket_bytes};

/// The memory that a member may use. Clones share it.
#[derive(Clone, Debug)]
pub(crate) struct Memory {
    configured: Option<u64>,
    bytes: Arc<AtomicU64>,
}

impl Memory {
    pub(crate) fn of(limits: &Limits) -> Memory {
        let configured = limits.memory_bytes;
        let available = configured.or_else(memory_limit);
        let bytes = Arc::new(AtomicU64::new(available.unwrap_or(u64::MAX)));
        Memory { configured, bytes }
    }

    /// Asks the system again. Returns true if the limit has changed.
    pub(crate) fn refresh(&self) -> bool {
        let Some(bytes) = self.configured.or_else(memory_limit) else {
            return false;
        };
        let before = self.bytes.swap(bytes, Ordering::Relaxed);
        if bytes != before {
            tracing::info!(
                before,
                bytes,
                "memory limit changed; adjusting dependent limits, such as the memory limit for the key \
                 index"
            );
        }
        bytes != before
    }

    /// The most bytes of the index of keys and of leases. The allocator, caches and clients need the rest.
    pub(crate) fn index_bytes(&self) -> u64 {
        // In a small memory the fixed part would leave nothing, so it counts as half of it at most.
        (self.bytes() - BESIDE_KEYSPACE.min(self.bytes() / 2)) / 2
    }

    /// The basis of the budget of clients, while the index takes `index_bytes`.
    pub(crate) fn resources(&self, index_bytes: u64) -> Resources {
        let fitted = |number: u64| usize::try_from(number).unwrap_or(usize::MAX);
        Resources {
            memory: self.part(1),
            spare: fitted(self.index_bytes().saturating_sub(index_bytes)),
            resident: resident_bytes().map_or(0, fitted),
            sockets: socket_bytes().map_or(0, fitted),
            files: max_fds().map_or(usize::MAX, fitted),
        }
    }

    /// The most bytes of previous values that a watcher gets for one revision.
    pub(crate) fn previous_bytes(&self) -> usize {
        self.part(8).max(16 << 20)
    }

    /// The most memory for simple tokens.
    pub(crate) fn token_bytes(&self) -> usize {
        self.part(32)
    }

    /// The most memory for the deletions of one request.
    pub(crate) fn deletion_bytes(&self) -> usize {
        self.part(4)
    }

    /// True if a keyspace of this size can be deleted as a whole.
    pub(crate) fn fits_any_deletion(&self, bytes: u64) -> bool {
        // Deleting a key takes at most four times its counted size.
        bytes <= self.bytes() / 16
    }

    /// The most bytes of values that are kept in memory because clients have read them.
    pub(crate) fn cache_bytes(&self) -> usize {
        self.part(32).min(256 << 20)
    }

    /// The number of threads that read values. The allocator keeps a few megabytes for each.
    pub(crate) fn readers(&self) -> usize {
        self.part(64 << 20).clamp(4, 16)
    }

    /// The sizes of the storage engine.
    pub(crate) fn segment_options(&self) -> Options {
        let most = Options::default();
        Options {
            tail_bytes: self.part(32).min(most.tail_bytes),
            waiting_limit: self.part(16).min(most.waiting_limit),
            ..most
        }
    }

    /// The storage of a keyspace on this engine. Long responses are read in pieces, so they need no bound.
    pub(crate) fn storage(&self, segments: Segments) -> Storage {
        Storage {
            cache_bytes: self.cache_bytes(),
            ..Storage::new(segments)
        }
    }

    /// Lowers the bounds on the entries that a replica keeps in memory, as far as the largest command allows.
    pub(crate) fn fit(&self, replica: &mut quorate::Config) {
        let least = 2 * replica.limits.max_command_bytes;
        for (bound, part) in [
            (&mut replica.limits.max_uncommitted_bytes, 16),
            (&mut replica.limits.max_applying_bytes, 32),
            (&mut replica.max_waiting_bytes, 16),
            (&mut replica.max_unsent_bytes, 16),
        ] {
            *bound = (*bound).min((self.bytes() / part).max(least));
        }
    }

    /// The whole memory in bytes, or `u64::MAX` if it is not known.
    pub(crate) fn bytes(&self) -> u64 {
        self.bytes.load(Ordering::Relaxed)
    }

    fn part(&self, of: u64) -> usize {
        usize::try_from(self.bytes() / of).unwrap_or(usize::MAX)
    }
}

/// The memory of a member with an empty keyspace: its code, its threads and a part of the log.
const BESIDE_KEYSPACE: u64 = 96 << 20;
