//! Builds the checkpoints with which a leader records the passing of lease time (ADR 0046).
//!
//! - A checkpoint reports the time from applying the previous one until proposing this one.
//! - It also reports how long the previous one took to commit, if this member proposed it. One leader's reports thus
//!   leave no gaps, so the error of the recorded time does not grow with the age of a lease.

use std::time::Duration;

use super::LeaseClock;
use crate::lease::CommitTime;
use crate::lease_time::{CHECKPOINT_INTERVAL, MAX_GAP};
use crate::log_entry::millis;
use crate::{Keyspace, LeaseCheckpoint, LeaseEpoch};

/// A checkpoint that this member has proposed.
#[derive(Clone, Copy, Debug)]
pub(super) struct ProposedCheckpoint {
    checkpoint: LeaseCheckpoint,
    /// The lease time up to which it reports.
    end: Duration,
    /// An epoch that had begun by then.
    last_epoch: LeaseEpoch,
}

impl LeaseClock {
    /// The checkpoint that a leader proposes now. `None` without leases, and while the clock is suspended.
    #[must_use]
    pub fn checkpoint(&self, now: Duration) -> Option<LeaseCheckpoint> {
        self.build_checkpoint(now).map(|proposed| proposed.checkpoint)
    }

    /// As [`Self::checkpoint`], but at most once in each second. The leader calls this several times a second, so
    /// that lease time continues promptly after an election or a slow commit.
    pub fn due_checkpoint(&mut self, now: Duration) -> Option<LeaseCheckpoint> {
        let late_by = now.checked_sub(self.next_checkpoint)?;
        let proposed = self.build_checkpoint(now)?;
        if late_by >= CHECKPOINT_INTERVAL {
            self.next_checkpoint = now;
        }
        self.next_checkpoint += CHECKPOINT_INTERVAL;
        self.proposed = Some(proposed);
        Some(proposed.checkpoint)
    }

    /// Returns this member's proposal if the keyspace has just counted it. `seen` is the current lease time.
    ///
    /// An identical entry from another member has the same effect on the recorded time, so it also matches.
    pub(super) fn take_own_checkpoint(
        &mut self,
        keyspace: &Keyspace,
        seen: Duration,
    ) -> Option<ProposedCheckpoint> {
        let proposed = self.proposed.take()?;
        // Members rely on a checkpoint and its commit time covering at most `MAX_GAP` together. Only a period without
        // leases can make them longer.
        let is_bounded = seen.saturating_sub(self.checkpoint.seen) <= MAX_GAP;
        let is_counted = keyspace.leases.counted_checkpoint() == Some(proposed.checkpoint);
        (is_counted && is_bounded).then_some(proposed)
    }

    fn build_checkpoint(&self, now: Duration) -> Option<ProposedCheckpoint> {
        if !self.time.is_running() || self.leases.is_empty() {
            return None;
        }
        let previous = self.checkpoint;
        let start = previous.own.map_or(previous.seen, |own| own.end);
        // Log entries have whole milliseconds. The remainder is part of the next commit time.
        let since = |time| Duration::from_millis(millis(self.time.at(now).saturating_sub(time)));
        let elapsed = since(previous.seen);
        let previous_commit = previous.own.map(|own| CommitTime {
            duration: since(start).saturating_sub(elapsed),
            last_epoch: own.last_epoch,
        });
        Some(ProposedCheckpoint {
            checkpoint: LeaseCheckpoint {
                after: previous.index,
                elapsed,
                previous_commit,
            },
            end: start + since(start),
            last_epoch: previous.last_epoch,
        })
    }
}
