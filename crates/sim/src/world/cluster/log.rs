//! The log of a node. In production a log thread and a log reader do this work.
//!
//! Waiting writes are appended together and made durable by one sync. The sync takes time: a crash before its end
//! may leave any part of them.

use std::time::Duration;

use quorate_node::storage::{StorageError, invariants};
use quorate_raft::{NodeId, ReadLog, WriteSeq};

use super::Cluster;
use crate::expected_log::changes;
use crate::ports::LogJob;
use crate::server::{CRAWL, Covered, Life, LogSide};
use crate::world::SLOW;
use crate::world::environment::Environment;
use crate::world::events::ScheduledEvent;

impl Cluster {
    pub(in crate::world) fn read_later(
        &mut self,
        env: &mut Environment,
        node: NodeId,
        life: Life,
        request: ReadLog,
    ) {
        let after = self.disk_time(env, node);
        env.schedule(after, ScheduledEvent::LogRead(node, life, request));
    }

    /// The time that the disk takes for an operation that begins now.
    pub(in crate::world) fn disk_time(&mut self, env: &Environment, node: NodeId) -> Duration {
        let now = env.now();
        let profile = env.profile().disk.clone();
        let server = self.server_mut(node);
        let slow = if server.slow_until > now {
            server.disk_rng.span(Duration::ZERO, SLOW)
        } else if server.crawls_until > Some(now) {
            server.disk_rng.span(CRAWL / 16, CRAWL)
        } else {
            Duration::ZERO
        };
        server.stalled_until.since(now) + server.disk_rng.tail(profile.latency, profile.jitter) + slow
    }
}

impl LogSide {
    /// Appends the waiting writes that have room. Returns what a sync would cover; none if no sync is needed.
    pub(crate) fn append_all(&mut self) -> Result<Option<Covered>, StorageError> {
        for job in self.jobs.drain(..) {
            match job {
                LogJob::Write(write) => self.backlog.push(write),
                LogJob::Committed(index) => self.backlog.commit(index),
                LogJob::Compact(upto) => self.backlog.compact(upto),
                LogJob::ReleaseSpares => _ = self.storage.release_spares()?,
            }
        }
        let writes = self.backlog.append(&mut self.storage)?;
        self.syncing = writes.last().map(|last| Covered {
            changes: writes.iter().map(|write| changes(write).count()).sum(),
            seq: last.seq,
        });
        if self.syncing.is_none() {
            self.try_compact()?;
        }
        Ok(self.syncing)
    }

    /// Frees the space of entries that are no longer needed, once all writes before that are durable. Unlike
    /// production's, this log reserves no space ahead of time, so it runs out of room more often.
    fn try_compact(&mut self) -> Result<(), StorageError> {
        self.backlog.try_compact(&mut self.storage).map(drop)
    }

    /// Does the waiting jobs, and marks the log as stopped in good order.
    pub(crate) fn end(&mut self) -> Result<(), StorageError> {
        self.append_all()?;
        self.storage.end()
    }

    pub(crate) fn sync(&mut self) -> Result<WriteSeq, StorageError> {
        let seq = self.storage.sync()?;
        self.try_compact()?;
        self.syncs += 1;
        if self.syncs.is_multiple_of(SYNCS_PER_CHECK) {
            invariants::check(&self.storage);
        }
        Ok(seq)
    }
}

const SYNCS_PER_CHECK: u64 = 16;
