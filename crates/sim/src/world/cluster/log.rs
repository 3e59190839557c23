//! The log of a node. In production a log thread and a log reader do this work.
//!
//! Waiting writes are appended together and made durable by one sync. The sync takes time: a crash before its end
//! may leave any part of them.

use std::time::Duration;

use quorate_node::driver::DriverInput;
use quorate_node::storage::{StorageError, invariants};
use quorate_raft::{NodeId, ReadLog, WriteSeq};

use super::health::DiskCall;
use crate::expected_log::changes;
use crate::invariant::{Invariant, Violation};
use crate::marks::Mark;
use crate::ports::LogJob;
use crate::server::{CRAWL, Covered, Life, LogSide};
use crate::world::events::ScheduledEvent;
use crate::world::{SLOW, Wiring, World};

impl World {
    /// Appends the waiting writes, if no sync is under way, and begins a sync.
    pub(super) fn begin_sync(&mut self, node: NodeId, life: Life) -> Result<(), Violation> {
        let Some(process) = self.process(node, life) else {
            return Ok(());
        };
        let was_held = process.log.backlog.has_writes();
        if process.log.syncing.is_some() || (process.log.jobs.is_empty() && !was_held) {
            return Ok(());
        }
        let appended = process.log.append_all();
        if process.log.backlog.has_writes() {
            self.marks.reach(Mark::LogFull);
        } else if was_held && appended.is_ok() {
            self.marks.reach(Mark::ResumedWithRoom);
        }
        match appended {
            Err(error) => self.stop_failed(node, &error),
            Ok(None) => Ok(()),
            Ok(Some(last)) => {
                self.begin_call(node, DiskCall::LogSync);
                let after = self.disk_time(node);
                self.schedule.after(after, ScheduledEvent::Synced(node, life));
                if self.wiring == Wiring::PersistedBeforeSync {
                    return self.give(node, life, DriverInput::Persisted(last.seq));
                }
                Ok(())
            }
        }
    }

    /// Ends the sync under way: the writes that it covers are durable.
    pub(in crate::world) fn synced(&mut self, node: NodeId, life: Life) -> Result<(), Violation> {
        self.end_call(node, life, DiskCall::LogSync);
        let lies = self.wiring == Wiring::LyingDisk;
        let Some(process) = self.process(node, life) else {
            return Ok(());
        };
        let covered = process.log.syncing.take().expect("a sync ends that has begun");
        if lies {
            self.synced_changes(node, covered.changes)?;
            self.give(node, life, DriverInput::Persisted(covered.seq))?;
            return self.begin_sync(node, life);
        }
        match process.log.sync() {
            Err(error) => self.stop_failed(node, &error),
            Ok(seq) => {
                self.synced_changes(node, covered.changes)?;
                self.for_spec(|spec| spec.synced(node, covered.changes));
                self.look_at_disk(node)?;
                self.note_progress(node, life)?;
                self.give(node, life, DriverInput::Persisted(seq))?;
                self.begin_sync(node, life)
            }
        }
    }

    fn synced_changes(&mut self, node: NodeId, changes: usize) -> Result<(), Violation> {
        self.check_safety(node, |safety, node| {
            safety.synced(node, changes);
            Ok(())
        })
    }

    /// After some of the syncs, writes down how far the log has come.
    fn note_progress(&mut self, node: NodeId, life: Life) -> Result<(), Violation> {
        let is_due = self.server(node).disk_rng.below(SYNCS_PER_NOTE) == 0;
        let note = self
            .process(node, life)
            .map(|process| process.log.storage.progress());
        match note.filter(|_| is_due).map(|note| note.write()) {
            Some(Err(error)) => self.stop_failed(node, &error),
            Some(Ok(())) | None => Ok(()),
        }
    }

    /// After a few of the syncs, checks what a start would find if the power failed now.
    fn look_at_disk(&mut self, node: NodeId) -> Result<(), Violation> {
        let profile = self.profile.node.clone();
        let server = self.server(node);
        if server.disk_rng.below(SYNCS_PER_LOOK) != 0 || self.has_rotten_snapshot(node) {
            return Ok(());
        }
        let stored = self.server(node).found_if_power_failed(&profile);
        let stored = stored.map_err(|detail| Invariant::Recovery.violation(detail))?;
        self.check_safety(node, |safety, node| safety.holds_on_disk(node, &stored))
    }

    pub(super) fn read_later(&mut self, node: NodeId, life: Life, request: ReadLog) {
        let after = self.disk_time(node);
        self.schedule
            .after(after, ScheduledEvent::LogRead(node, life, request));
    }

    pub(in crate::world) fn log_read(
        &mut self,
        node: NodeId,
        life: Life,
        request: ReadLog,
    ) -> Result<(), Violation> {
        let Some(process) = self.process(node, life) else {
            return Ok(());
        };
        let entries = process.reader.read(&request).map_err(|error| {
            Invariant::Recovery.violation(format!("{node} failed to read its log for {request:?}: {error}"))
        })?;
        let mark = if entries.is_ok() {
            Mark::LogRead
        } else {
            Mark::LogGone
        };
        self.marks.reach(mark);
        self.give(node, life, DriverInput::LogRead { request, entries })
    }

    /// The time that the disk takes for an operation that begins now.
    pub(in crate::world) fn disk_time(&mut self, node: NodeId) -> Duration {
        let (now, profile) = (self.now(), self.profile.disk.clone());
        let server = self.server(node);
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

const SYNCS_PER_LOOK: u64 = 1_000;
const SYNCS_PER_NOTE: u64 = 50;
const SYNCS_PER_CHECK: u64 = 16;
