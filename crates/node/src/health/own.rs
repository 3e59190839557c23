//! The troubles that a member finds in itself.
//!
//! An entry waits for the disk, then for a majority, then for the state machine. Only the first wait that is too long
//! is reported, because it explains the later ones.

use std::time::Duration;

use quorate_raft::{Index, RoleKind};

use super::finding::{Cause, Effect, Finding, Span};
use super::lag::Lag;
use super::losses::Losses;
use super::monitor::Sample;
use super::redundancy::Redundancy;

/// Measures how long a member's work has been waiting.
#[derive(Debug, Default)]
pub(super) struct Timers {
    unstored: Lag,
    uncommitted: Lag,
    missing: Lag,
    unapplied: Lag,
    losses: Losses,
    leaderless_since: Option<Duration>,
    /// The beginning of the last election, and the end of the log after it. It is kept until a later entry is
    /// committed, or none is waiting.
    elected_after: Option<(Duration, Index)>,
}

/// The ages of the oldest work of each kind.
#[derive(Clone, Copy, Debug)]
pub(super) struct Waits {
    /// An operation of the log's disk.
    log: Duration,
    /// Any other operation of the disk.
    other_disk: Duration,
    /// An entry of its log that is not durable.
    unstored: Duration,
    /// An entry of its log that is not committed.
    pub(super) uncommitted: Duration,
    /// An entry that the leader has committed and that it has not stored.
    missing: Duration,
    /// An entry that the leader has committed and that it has not applied.
    unapplied: Duration,
    /// The time for which every proposal has been lost.
    losing: Duration,
    apply_thread: Duration,
    main_loop: Duration,
    leaderless: Option<Duration>,
    /// The index up to which the leader has committed.
    committed: Index,
    redundancy: Redundancy,
}

impl Timers {
    /// `committed` is the commit index in the leader's report. No wait counts as longer than `awake`.
    pub(super) fn measure(
        &mut self,
        sample: &Sample<'_>,
        committed: Index,
        now: Duration,
        awake: Duration,
    ) -> Waits {
        let status = sample.status;
        let committed = committed.max(status.commit_index);
        let election = self.leaderless_since.map(|since| (since, status.last.index));
        let is_unproven = |(_, index): &(Duration, Index)| {
            status.commit_index <= *index && status.commit_index < status.last.index
        };
        self.elected_after = election.or(self.elected_after).filter(is_unproven);
        // A leader that is lost before it has committed a new write does not restart the timer. Otherwise a series of
        // short terms would stop all writes without a finding.
        let outage_began = self
            .leaderless_since
            .or(self.elected_after.map(|(since, _)| since));
        self.leaderless_since = status.leader.is_none().then(|| outage_began.unwrap_or(now));
        let lag = |lag: &mut Lag, reached, target| lag.measure(reached, target, now).min(awake);
        let mut uncommitted = lag(&mut self.uncommitted, status.commit_index, status.last.index);
        // Count the election too: with a slow disk, each wait can stay below the timeout while their sum exceeds it.
        let is_waiting_leader = status.role == RoleKind::Leader && !uncommitted.is_zero();
        if let Some((since, _)) = self.elected_after
            && is_waiting_leader
        {
            uncommitted = uncommitted.max(now.saturating_sub(since).min(awake));
        }
        Waits {
            log: sample.disk.log_wait.min(awake),
            other_disk: sample.disk.other_wait.min(awake),
            unstored: lag(&mut self.unstored, status.durable_index, status.last.index),
            uncommitted,
            missing: lag(&mut self.missing, status.durable_index, committed),
            unapplied: lag(&mut self.unapplied, status.applied_index, committed),
            losing: self
                .losses
                .measure(sample.lost_proposals, status.term, now)
                .min(awake),
            apply_thread: sample.apply_wait.min(awake),
            main_loop: sample.loop_wait.min(awake),
            leaderless: self
                .leaderless_since
                .map(|since| now.saturating_sub(since).min(awake)),
            committed,
            redundancy: Redundancy::of(status),
        }
    }
}

impl Waits {
    /// True if there is no leader, if the number of copies is unknown, or if work on which writes depend has been
    /// waiting for `limit`.
    pub(super) fn raise_doubt(&self, limit: Duration) -> bool {
        let threads = [self.log, self.apply_thread, self.main_loop];
        let entries = [
            self.unstored,
            self.uncommitted,
            self.missing,
            self.unapplied,
            self.losing,
        ];
        self.leaderless.is_some()
            || self.redundancy == Redundancy::Unknown
            || threads.iter().chain(&entries).any(|wait| *wait >= limit)
    }

    /// The member's troubles, given that no work may wait for `timeout`.
    pub(super) fn findings(&self, sample: &Sample<'_>, timeout: Duration) -> Vec<Finding> {
        let disk = self.of_disk(sample, timeout);
        let stores = disk
            .as_ref()
            .is_none_or(|(_, effect, _)| *effect == Effect::Warning);
        let stuck = self.of_threads(sample, timeout);
        let entries = if stores && stuck.is_none() {
            self.of_entries(sample, timeout)
        } else {
            None
        };
        let leader = self.leaderless.filter(|wait| *wait >= timeout).map(|wait| {
            let detail = format!("has had no leader for {}", Span(wait));
            (Cause::NoLeader, Effect::NotServing, detail)
        });
        let all = [disk, stuck, entries, leader].into_iter().flatten();
        let member = sample.status.id;
        let mut findings: Vec<Finding> = all
            .map(|(cause, effect, detail)| Finding::new(member, cause, effect, detail))
            .collect();
        if findings.iter().all(|finding| finding.cause != Cause::DiskFull) {
            findings.extend(sample.space.and_then(|gauge| gauge.finding(member)));
        }
        findings.extend(self.redundancy.finding(member));
        findings
    }

    fn of_disk(&self, sample: &Sample<'_>, timeout: Duration) -> Option<Trouble> {
        let stopped = |cause, detail| Some((cause, Effect::NotStoring, detail));
        let slow = |detail| Some((Cause::DiskSlow, Effect::Warning, detail));
        if self.log >= timeout {
            let detail = format!("has a hung disk: a write has been blocked for {}", Span(self.log));
            stopped(Cause::DiskHung, detail)
        } else if let Some(error) = sample.disk_error {
            stopped(Cause::DiskFailed, format!("has a failing disk: {error}"))
        } else if self.unstored >= timeout {
            let (cause, kind) = match sample.is_disk_full {
                true => (Cause::DiskFull, "full"),
                false => (Cause::DiskSlow, "slow"),
            };
            let wait = Span(self.unstored);
            stopped(
                cause,
                format!("has a {kind} disk: log entries have been waiting {wait} to be persisted"),
            )
        } else if sample.disk.sync >= SLOW_SYNC {
            slow(format!(
                "has a slow disk: median fsync latency is {}",
                Span(sample.disk.sync)
            ))
        } else if self.other_disk >= timeout {
            let wait = Span(self.other_disk);
            slow(format!(
                "has a slow disk: a read or non-WAL write has been pending for {wait}"
            ))
        } else {
            None
        }
    }

    fn of_threads(&self, sample: &Sample<'_>, timeout: Duration) -> Option<Trouble> {
        if self.main_loop >= timeout {
            let detail = format!(
                "has a stalled Raft loop: no progress for {}",
                Span(self.main_loop)
            );
            return Some((Cause::LoopStuck, Effect::NotStoring, detail));
        }
        (self.apply_thread >= timeout).then(|| {
            if let Some(pause) = sample.pause
                && self.apply_thread < LONGEST_PAUSE
            {
                let detail = format!("{} ({} elapsed)", pause.describe(), Span(self.apply_thread));
                return (Cause::Paused, Effect::NotServing, detail);
            }
            let wait = Span(self.apply_thread);
            let detail = match sample.command {
                Some(command) => {
                    format!("has a stalled state machine: no progress in command {command} for {wait}")
                }
                None => format!("has a stalled state machine: no progress for {wait}"),
            };
            (Cause::ApplyStuck, Effect::NotServing, detail)
        })
    }

    fn of_entries(&self, sample: &Sample<'_>, timeout: Duration) -> Option<Trouble> {
        let status = sample.status;
        let behind = |effect, reached: Index, wait| {
            let entries = self.committed.0.saturating_sub(reached.0);
            let noun = if entries == 1 { "entry" } else { "entries" };
            let detail = format!("has a replication lag of {entries} {noun} ({})", Span(wait));
            Some((Cause::Behind, effect, detail))
        };
        if self.uncommitted >= timeout && status.role == RoleKind::Leader {
            let detail = format!(
                "is the leader but has been unable to replicate an entry to a quorum for {}",
                Span(self.uncommitted)
            );
            Some((Cause::Uncommitted, Effect::WritesStop, detail))
        } else if self.missing >= timeout {
            behind(Effect::NotStoring, status.durable_index, self.missing)
        } else if self.unapplied >= timeout {
            behind(Effect::NotServing, status.applied_index, self.unapplied)
        } else if self.uncommitted >= timeout && status.leader.is_some() {
            let detail = format!(
                "has a log entry that is still uncommitted after {}",
                Span(self.uncommitted)
            );
            Some((Cause::Uncommitted, Effect::NotServing, detail))
        } else if self.losing >= timeout {
            let detail = format!(
                "has received no response for {} to the writes that it forwarded to the leader",
                Span(self.losing)
            );
            Some((Cause::Uncommitted, Effect::NotServing, detail))
        } else {
            None
        }
    }
}

type Trouble = (Cause, Effect, String);

/// A sound disk stays far below this, also under load.
const SLOW_SYNC: Duration = Duration::from_millis(250);
/// A pause that lasts longer counts as stuck.
const LONGEST_PAUSE: Duration = Duration::from_secs(600);
