//! Lease time: the time that counts against the TTL of a lease. It passes only while keep-alives can be processed.
//!
//! A keep-alive may need a log entry, so clients depend on a log that commits. The leader commits a checkpoint
//! every second, which gives every member evidence of that. Relying on evidence covers every cause of an outage
//! alike: stalled or full disks, frozen processes, and quorum loss.
//!
//! - Lease time advances by at most [`MAX_GAP`] after each checkpoint, and not at all while no leader is known.
//! - A deadline has passed only when an entry that was proposed after it has been committed.
//! - After an outage, clients get a grace period in which to reconnect and retry.
//! - Lease time never goes back, and grace periods delay an expiry by a bounded amount of it. So an abandoned lease
//!   expires however often outages repeat.

use std::time::Duration;

use crate::{Caller, Command, Proposal};

/// A test of whether the log still commits, which the leader makes before it revokes expired leases.
#[derive(Clone, Copy, Debug)]
pub struct ExpiryProbe {
    /// The lease time before the probe was proposed.
    pub(crate) begun: Duration,
}

impl ExpiryProbe {
    /// The entry to propose. It takes the same path as a keep-alive, and changes nothing.
    #[must_use]
    pub fn proposal() -> Proposal {
        Proposal {
            caller: Caller::Member,
            command: Command::LeaseRenew { ids: Vec::new() },
        }
    }
}

/// Converts a member's monotonic time, called `now`, to lease time. It is suspended at first.
#[derive(Debug, Default)]
pub(crate) struct LeaseTime {
    is_running: bool,
    /// The monotonic time of the last change.
    anchor: Duration,
    /// The lease time at `anchor`.
    at_anchor: Duration,
    /// `None` if the owner of the clock does not report the progress of the log.
    progress: Option<LogProgress>,
}

/// What a member knows about the progress of the log. All values are in lease time.
#[derive(Debug, Default)]
struct LogProgress {
    /// Lease time stops here until the next checkpoint is applied.
    limit: Duration,
    /// The log has committed an entry after this moment.
    confirmed: Duration,
    /// The end of the grace period after the last outage.
    grace_until: Duration,
}

impl LeaseTime {
    /// Creates a lease time that requires evidence that the log commits.
    pub(crate) fn tied_to_log() -> Self {
        Self {
            progress: Some(LogProgress::default()),
            ..Self::default()
        }
    }

    pub(crate) fn is_tied_to_log(&self) -> bool {
        self.progress.is_some()
    }

    /// True if a leader is known.
    pub(crate) fn is_running(&self) -> bool {
        self.is_running
    }

    /// The lease time at `now`.
    pub(crate) fn at(&self, now: Duration) -> Duration {
        self.unlimited(now) - self.stalled_for(now)
    }

    /// The time for which lease time has been waiting for a checkpoint although a leader is known.
    pub(crate) fn stalled_for(&self, now: Duration) -> Duration {
        match &self.progress {
            Some(progress) => self.unlimited(now).saturating_sub(progress.limit),
            None => Duration::ZERO,
        }
    }

    /// The latest deadline that has passed and is not protected by a grace period.
    pub(crate) fn overdue_through(&self, now: Duration) -> Option<Duration> {
        if !self.is_running {
            return None;
        }
        let time = self.at(now);
        match &self.progress {
            // The outage began at most `MAX_GAP` before the grace period, so this protects every lease that was alive
            // then. Protecting all leases would let repeated outages keep an abandoned one alive forever.
            Some(progress) if time >= progress.limit || time < progress.grace_until => {
                time.checked_sub(MAX_GAP + MAX_GRACE)
            }
            Some(_) | None => Some(time),
        }
    }

    /// The latest overdue deadline after which the log is known to have committed an entry.
    pub(crate) fn expired_through(&self, now: Duration) -> Option<Duration> {
        let overdue = self.overdue_through(now)?;
        Some(match &self.progress {
            Some(progress) => overdue.min(progress.confirmed),
            None => overdue,
        })
    }

    pub(crate) fn suspend(&mut self, now: Duration) {
        if self.is_running {
            self.move_anchor(now);
            self.is_running = false;
        }
    }

    pub(crate) fn resume(&mut self, now: Duration) {
        if !self.is_running {
            self.move_anchor(now);
            self.is_running = true;
        }
    }

    /// Lets lease time advance for another [`MAX_GAP`], because a checkpoint or a snapshot was applied.
    pub(crate) fn extend(&mut self, now: Duration) {
        self.move_anchor(now);
        if let Some(progress) = &mut self.progress {
            progress.limit = self.at_anchor + MAX_GAP;
        }
    }

    /// As [`Self::extend`], for the first lease. No checkpoints are made without leases, so the pause was no outage.
    pub(crate) fn extend_after_idling(&mut self, now: Duration) {
        self.extend(now);
        if let Some(progress) = &mut self.progress {
            progress.grace_until = Duration::ZERO;
        }
    }

    /// Records that the log has committed an entry after this lease time.
    pub(crate) fn confirm(&mut self, time: Duration) {
        if let Some(progress) = &mut self.progress {
            progress.confirmed = progress.confirmed.max(time);
        }
    }

    /// The lease time at `now` if no checkpoint were missing.
    fn unlimited(&self, now: Duration) -> Duration {
        if self.is_running {
            self.at_anchor + now.saturating_sub(self.anchor)
        } else {
            self.at_anchor
        }
    }

    /// Moves the anchor to `now`, and begins a grace period if lease time has stood still since the last one.
    fn move_anchor(&mut self, now: Duration) {
        let time = self.at(now);
        let stopped_for = now.saturating_sub(self.anchor) - (time - self.at_anchor);
        if let Some(progress) = &mut self.progress
            && !stopped_for.is_zero()
        {
            // The longer the outage, the longer clients wait between their retries.
            let grace = stopped_for.clamp(MIN_GRACE, MAX_GRACE);
            progress.grace_until = progress.grace_until.max(time + grace);
        }
        self.anchor = self.anchor.max(now);
        self.at_anchor = time;
    }
}

/// The interval between a leader's checkpoints. A restart gives a lease at most two of these more than it had.
pub(crate) const CHECKPOINT_INTERVAL: Duration = Duration::from_secs(1);

/// The most lease time between two checkpoints: their interval, and a margin for variations in commit latency.
///
/// Members rely on each other to keep this bound, so it must not differ between adjacent releases.
pub(crate) const MAX_GAP: Duration = Duration::from_millis(1250);

const MIN_GRACE: Duration = Duration::from_millis(500);
const MAX_GRACE: Duration = Duration::from_secs(2);
