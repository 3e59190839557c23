//! The shares of a member's memory. All follow from one number: `--memory-limit`, the cgroup's, or the machine's.

use quorate::segments::{Options, Segments};
use quorate_kv::Storage;

use crate::config::Limits;
use crate::metrics::memory_limit;

/// The memory that a member may use, in bytes.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Memory(u64);

impl Memory {
    pub(crate) fn of(limits: &Limits) -> Memory {
        #[expect(
            clippy::cast_possible_truncation,
            clippy::cast_sign_loss,
            reason = "it is a number of bytes, which a float has exactly enough"
        )]
        let system = || memory_limit().map(|bytes| bytes as u64);
        Memory(limits.memory_bytes.or_else(system).unwrap_or(u64::MAX))
    }

    /// The most bytes of the index of keys and of leases. The allocator, caches and responses need the rest.
    pub(crate) fn index_bytes(self) -> u64 {
        // In a small memory the fixed part would leave nothing, so it counts as half of it at most.
        (self.0 - BESIDE_KEYSPACE.min(self.0 / 2)) / 2
    }

    /// The most bytes of keys and values in one response. Encoding it takes as many again.
    pub(crate) fn response_bytes(self) -> usize {
        self.part(8).max(16 << 20)
    }

    /// The most memory for the deletions of one request.
    pub(crate) fn deletion_bytes(self) -> usize {
        self.part(4)
    }

    /// True if a keyspace of this size can be deleted and returned as a whole.
    pub(crate) fn fits_any_deletion(self, bytes: u64) -> bool {
        // Deleting a key takes at most four times its counted size, and returning it twice.
        bytes <= self.0 / 16
    }

    /// The sizes of the storage engine.
    pub(crate) fn segment_options(self) -> Options {
        let most = Options::default();
        Options {
            tail_bytes: self.part(32).min(most.tail_bytes),
            waiting_limit: self.part(16).min(most.waiting_limit),
            ..most
        }
    }

    /// The storage of a keyspace on this engine.
    pub(crate) fn storage(self, segments: Segments) -> Storage {
        Storage {
            segments,
            cache_bytes: self.part(32).min(256 << 20),
            response_bytes: self.response_bytes(),
        }
    }

    fn part(self, of: u64) -> usize {
        usize::try_from(self.0 / of).unwrap_or(usize::MAX)
    }
}

/// The memory of a member with an empty keyspace: requests, watchers and a part of the log.
const BESIDE_KEYSPACE: u64 = 96 << 20;
