//! The deadlines of leases. They are not replicated: every member keeps the time of all leases by its own clock,
//! from the commands it applies. So a new leader knows every deadline at once.
//!
//! - A lease never ends earlier than its client may expect: the time to live counts from the moment this member
//!   applies the grant or renewal, which is after the entry was committed.
//! - Deadlines are in lease time, which stands still while keep-alives cannot be processed: see `lease_time.rs`.
//! - A member that restarts, lags or gets a snapshot applies commands late. Checkpoints tell it how much time has
//!   passed at least, and each lease gets the earlier of the two deadlines. No wall clock is involved.
//! - The clock only finds expired leases. Their end is proposed to the log, and the keyspace spares a lease that
//!   was renewed in the meantime.
//! - Leases of different lengths take turns in a batch of expiries, so that a lock of seconds does not wait behind a
//!   crowd of leases of minutes.
//! - A renewal costs O(log n), and the election of a leader costs nothing.
//! - Most keep-alives restart the timers without a log entry: see `lease_clock/windows.rs`.

mod checkpoints;
mod windows;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use crate::lease::time_to_live;
use crate::lease_time::{LeaseTime, MAX_GAP};
use crate::log_entry::millis;
use crate::{ExpiryProbe, Keyspace, Lease, LeaseEpoch, LeaseEvent, LeaseId};
use checkpoints::ProposedCheckpoint;
pub use windows::WindowCheckpoint;
use windows::Windows;

/// The time after which an expired lease is reported again, if it has not been revoked by then.
const RETRY: Duration = Duration::from_secs(2);

/// The time by which deadlines may be late before all are corrected, which takes a pass over all leases.
const MAX_LAG: Duration = Duration::from_millis(500);

/// The most leases in one batch of expiries, and the number of keys at which a batch ends. Other commands wait
/// while a batch is applied.
const BATCH_LEASES: usize = 1024;
const BATCH_KEYS: usize = 2048;

/// The bounds on how long lease time has stood still before keep-alives are answered without a commit.
const MIN_STALL: Duration = Duration::from_secs(1);
const MAX_STALL: Duration = Duration::from_secs(3);

/// The deadlines of all leases. `now` is always the time since one fixed origin, and never goes back.
#[derive(Debug, Default)]
pub struct LeaseClock {
    leases: BTreeMap<LeaseId, Timer>,
    /// The `due` of every timer, in order. No queue is empty.
    due: BTreeMap<LengthClass, BTreeSet<(Duration, LeaseId)>>,
    time: LeaseTime,
    /// An upper bound for the lease time that the checkpoints so far have allowed on any member, in milliseconds.
    /// Only differences have a meaning.
    allowed_millis: u64,
    /// The last epoch whose start this member has not applied itself, because a snapshot contained it.
    restored_epoch: LeaseEpoch,
    /// The monotonic time from which this member's next checkpoint is due.
    next_checkpoint: Duration,
    /// This member's latest proposal since the last checkpoint.
    proposed: Option<ProposedCheckpoint>,
    checkpoint: SeenCheckpoint,
    /// The most by which checkpoints have run ahead of this clock since the deadlines were corrected.
    max_lag: Duration,
    /// The lease time before which this member may have applied commands long after the other members.
    lagged_until: Duration,
    windows: Windows,
}

/// The last checkpoint that this member has applied, or found in a snapshot.
#[derive(Clone, Copy, Debug, Default)]
struct SeenCheckpoint {
    index: u64,
    /// The moment at which that happened, in lease time.
    seen: Duration,
    /// The sum of all checkpoints up to this one.
    sum: Duration,
    /// The time by which the checkpoints up to this one have run ahead of this clock.
    lag: Duration,
    /// The last epoch that had begun at that moment.
    last_epoch: LeaseEpoch,
    /// The proposal, if this member made it.
    own: Option<ProposedCheckpoint>,
}

/// The leases whose times to live have the same number of binary digits.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct LengthClass(u32);

#[derive(Clone, Copy, Debug)]
struct Timer {
    class: LengthClass,
    epoch: LeaseEpoch,
    /// The value of [`LeaseClock::allowed_millis`] when the epoch began.
    allowed_at_start: u64,
    /// True if the epoch began with a renewal window, which may have closed since.
    has_window: bool,
    /// True if the deadline comes from the recorded time, and not from a renewal that this process has seen.
    is_from_record: bool,
    /// The lease time at which this member saw the last grant or keep-alive, or found the lease in a snapshot.
    renewed_at: Duration,
    /// The moment at which the lease expires, in lease time.
    deadline: Duration,
    /// The moment at which to report the lease, in lease time: its deadline at first, later after each report.
    due: Duration,
}

impl LeaseClock {
    /// Creates a clock without leases. It stands still until [`Self::resume`], and from then on runs whether or not
    /// the log commits. A server uses [`Self::tied_to_log`].
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Creates a clock that also stands still while the log does not commit. The leader must propose
    /// [`Self::due_checkpoint`] and [`Self::probe`], or no lease expires.
    #[must_use]
    pub fn tied_to_log() -> Self {
        Self {
            time: LeaseTime::tied_to_log(),
            ..Self::default()
        }
    }

    /// Applies an event that the keyspace has reported.
    pub fn observe(&mut self, event: &LeaseEvent, now: Duration) {
        match *event {
            LeaseEvent::Started { id, ttl_secs, epoch } => {
                if self.leases.contains_key(&id) {
                    self.windows.request(id, ttl_secs);
                }
                self.start(id, ttl_secs, epoch, now);
            }
            LeaseEvent::Ended { id } => {
                self.windows.cancel_request(id);
                self.remove(id);
            }
        }
    }

    /// Takes the leases of a keyspace that was restored from a snapshot, with the time that they had left there.
    pub fn restore(&mut self, keyspace: &Keyspace, now: Duration) {
        self.leases.clear();
        self.due.clear();
        self.windows = Windows::default();
        self.proposed = None;
        self.restored_epoch = keyspace.leases.last_epoch();
        self.time.extend(now);
        let time = self.time.at(now);
        for lease in keyspace.leases.saved() {
            let ttl = time_to_live(lease.ttl_secs);
            let left = lease.left.map_or(ttl, |left| left.min(ttl));
            let timer = Timer {
                is_from_record: true,
                ..self.new_timer(time, time.saturating_add(left), lease.ttl_secs, lease.epoch)
            };
            self.insert(lease.id, timer);
        }
        self.max_lag = Duration::ZERO;
        self.lagged_until = time + MAX_LAG;
        self.checkpoint = SeenCheckpoint {
            index: keyspace.leases.last_checkpoint(),
            seen: time,
            sum: keyspace.leases.time(),
            lag: Duration::ZERO,
            last_epoch: keyspace.leases.last_epoch(),
            own: None,
        };
    }

    /// Notes the checkpoint that the keyspace has just applied. All earlier events must have been observed.
    pub fn observe_checkpoint(&mut self, keyspace: &Keyspace, now: Duration) {
        let before = self.checkpoint;
        let seen = self.time.at(now);
        let sum = keyspace.leases.time();
        let reported = before.lag.saturating_add(sum.saturating_sub(before.sum));
        let lag = reported.saturating_sub(seen.saturating_sub(before.seen));
        self.max_lag = self.max_lag.max(lag);
        if lag > MAX_LAG {
            // The margin covers the commands that directly follow the last late checkpoint.
            self.lagged_until = seen + MAX_LAG;
        }
        self.time.extend(now);
        // Lets leases expire even if commits are so slow that every probe times out.
        self.time.confirm(before.seen);
        // A checkpoint of an earlier release can report more than `MAX_GAP`, and `catch_up` counts all of it.
        // A commit time needs no allowance, because it is within that of the checkpoint before.
        let counted = keyspace.leases.counted_checkpoint();
        let allowed = counted.map_or(MAX_GAP, |checkpoint| checkpoint.elapsed.max(MAX_GAP));
        self.allowed_millis = self.allowed_millis.saturating_add(millis(allowed));
        self.windows.pass_checkpoint(allowed, self.allowed_millis);
        self.checkpoint = SeenCheckpoint {
            index: keyspace.leases.last_checkpoint(),
            seen,
            sum,
            lag,
            last_epoch: keyspace.leases.last_epoch(),
            own: self.take_own_checkpoint(keyspace, seen),
        };
    }

    /// Corrects the deadlines if checkpoints have shown that they are late. Call it before deadlines are read, and
    /// not after each checkpoint: a member that replays its log applies thousands in a row.
    pub fn catch_up(&mut self, keyspace: &Keyspace) {
        if self.max_lag <= MAX_LAG || keyspace.leases.last_checkpoint() != self.checkpoint.index {
            return;
        }
        (self.max_lag, self.checkpoint.lag) = (Duration::ZERO, Duration::ZERO);
        for lease in keyspace.leases.saved() {
            if let Some(left) = lease.left {
                self.limit_to_record(lease.id, lease.epoch, left);
            }
        }
    }

    /// Returns a probe if a lease is overdue. The leader proposes it, and calls [`Self::confirm`] when it is applied.
    ///
    /// Without the probe, a deadline in the first moments of an outage would put a revocation into the log, ahead of
    /// the keep-alives that the outage holds up.
    #[must_use]
    pub fn probe(&self, now: Duration) -> Option<ExpiryProbe> {
        self.first_due(self.time.overdue_through(now)).next()?;
        let begun = self.time.at(now);
        Some(ExpiryProbe { begun })
    }

    /// Records that a probe was applied, so that the leases that were overdue before it can expire.
    pub fn confirm(&mut self, probe: ExpiryProbe) {
        self.time.confirm(probe.begun);
    }

    /// True if the log has been stalled for so long that a keep-alive of this lease should be answered with
    /// [`Self::guaranteed_ttl`], before its client times out.
    #[must_use]
    pub fn needs_early_answer(&self, id: LeaseId, now: Duration) -> bool {
        let stalled_for = self.time.stalled_for(now);
        self.remaining(id, now)
            .is_some_and(|left| stalled_for >= (left / 4).clamp(MIN_STALL, MAX_STALL))
    }

    /// The whole seconds for which no member will find a lease expired, even if it is never renewed again. `None` if
    /// that is less than a second or not known.
    ///
    /// The result holds from any moment at which no member had applied more than `keyspace`, such as the start of a
    /// linearizable read.
    #[must_use]
    pub fn guaranteed_ttl(&self, keyspace: &Keyspace, id: LeaseId) -> Option<i64> {
        let timer = self.leases.get(&id)?;
        if !self.time.is_tied_to_log() || timer.epoch.0 <= self.restored_epoch.0 {
            return None;
        }
        let mut max_age = self.max_epoch_age(timer);
        if timer.has_window {
            // Such an epoch keeps a timer that has already run for up to this long.
            max_age += MAX_GAP;
        }
        let left = time_to_live(keyspace.lease(id)?.ttl_secs).saturating_sub(max_age);
        i64::try_from(left.as_secs()).ok().filter(|secs| *secs > 0)
    }

    /// True if [`Self::expired_batch`] may have something to report.
    #[must_use]
    pub fn has_expired(&self, now: Duration) -> bool {
        let may_be_late = self.time.is_running() && self.max_lag > MAX_LAG;
        may_be_late || self.first_expired(now).next().is_some()
    }

    /// As [`Self::expired`], for as many leases as can be revoked without holding up other commands for long.
    pub fn expired_batch(&mut self, keyspace: &Keyspace, now: Duration) -> Vec<(LeaseId, LeaseEpoch)> {
        self.catch_up(keyspace);
        let (mut batch, mut keys) = (Vec::new(), 0);
        loop {
            let turn: Vec<(Duration, LeaseId)> = self.first_expired(now).collect();
            if turn.is_empty() {
                return batch;
            }
            for (_, id) in turn {
                keys += keyspace.lease(id).map_or(0, |lease| lease.keys.len());
                batch.extend(self.report(id, now));
                if batch.len() >= BATCH_LEASES || keys >= BATCH_KEYS {
                    return batch;
                }
            }
        }
    }

    /// Forgets all leases and gives these ones their full time. [`Self::restore`] keeps the time that has passed.
    pub fn restart<'a>(&mut self, leases: impl Iterator<Item = (LeaseId, &'a Lease)>, now: Duration) {
        self.leases.clear();
        self.due.clear();
        for (id, lease) in leases {
            self.restored_epoch.0 = self.restored_epoch.0.max(lease.epoch.0);
            self.start(id, lease.ttl_secs, lease.epoch, now);
        }
    }

    /// Stops lease time, because no leader is known.
    pub fn suspend(&mut self, now: Duration) {
        self.time.suspend(now);
    }

    /// Continues lease time, because there is a leader.
    pub fn resume(&mut self, now: Duration) {
        self.time.resume(now);
    }

    /// Returns at most `max` expired leases, the most overdue first, each with the epoch that expired. After that,
    /// a lease is reported again every 2 seconds until it is revoked or renewed. While the clock is suspended,
    /// the result is empty.
    pub fn expired(&mut self, now: Duration, max: usize) -> Vec<(LeaseId, LeaseEpoch)> {
        let most_overdue = || {
            let (_, id) = self.first_expired(now).min()?;
            self.report(id, now)
        };
        std::iter::from_fn(most_overdue).take(max).collect()
    }

    /// The time that a lease has left: zero if it has expired, `None` if there is no such lease.
    #[must_use]
    pub fn remaining(&self, id: LeaseId, now: Duration) -> Option<Duration> {
        let timer = self.leases.get(&id)?;
        Some(timer.deadline.saturating_sub(self.time.at(now)))
    }

    /// True if [`Self::remaining`] may exceed the time left on other members, because this member has restarted or
    /// lagged since the lease was renewed. The recorded time is only an upper bound: it includes an open renewal window,
    /// and omits the time around each change of leader.
    #[must_use]
    pub fn may_overstate(&self, id: LeaseId) -> bool {
        let timer = self.leases.get(&id);
        timer.is_some_and(|timer| timer.renewed_at < self.lagged_until)
    }

    /// The number of leases.
    #[must_use]
    pub fn count(&self) -> usize {
        self.leases.len()
    }

    /// All leases, in order of their deadlines.
    #[must_use]
    pub fn by_expiry(&self) -> Vec<LeaseId> {
        let mut leases: Vec<_> = self
            .leases
            .iter()
            .map(|(id, timer)| (timer.deadline, *id))
            .collect();
        leases.sort_unstable();
        leases.into_iter().map(|(_, id)| id).collect()
    }

    /// The most lease time that a member that has applied no more than this one can have counted in a timer's epoch.
    fn max_epoch_age(&self, timer: &Timer) -> Duration {
        // This member's deadline says nothing about the clock of the next leader. But every member has applied the
        // same checkpoints at most, and has counted at most `MAX_GAP` before each of them and after the last one.
        Duration::from_millis(self.allowed_millis - timer.allowed_at_start) + MAX_GAP
    }

    /// Shortens a timer to the time left that the last checkpoint has recorded for its epoch.
    fn limit_to_record(&mut self, id: LeaseId, epoch: LeaseEpoch, left: Duration) {
        let deadline = self.checkpoint.seen.saturating_add(left);
        let is_late = |timer: &Timer| timer.epoch == epoch && timer.deadline > deadline;
        if let Some(timer) = self.leases.get(&id).copied().filter(is_late) {
            let corrected = Timer {
                deadline,
                due: deadline,
                is_from_record: true,
                ..timer
            };
            self.remove(id);
            self.insert(id, corrected);
        }
    }

    fn start(&mut self, id: LeaseId, ttl_secs: i64, epoch: LeaseEpoch, now: Duration) {
        if self.leases.is_empty() {
            self.time.extend_after_idling(now);
        }
        self.remove(id);
        let time = self.time.at(now);
        let deadline = time.saturating_add(time_to_live(ttl_secs));
        self.insert(id, self.new_timer(time, deadline, ttl_secs, epoch));
    }

    fn new_timer(&self, renewed_at: Duration, deadline: Duration, ttl_secs: i64, epoch: LeaseEpoch) -> Timer {
        Timer {
            class: LengthClass(ttl_secs.max(1).ilog2()),
            epoch,
            allowed_at_start: self.allowed_millis,
            has_window: false,
            is_from_record: false,
            renewed_at,
            deadline,
            due: deadline,
        }
    }

    /// The most overdue lease of each class that has an expired one, short leases first.
    fn first_expired(&self, now: Duration) -> impl Iterator<Item = (Duration, LeaseId)> {
        self.first_due(self.time.expired_through(now))
    }

    /// The first lease of each class, if it is due at the lease time `through`.
    fn first_due(&self, through: Option<Duration>) -> impl Iterator<Item = (Duration, LeaseId)> {
        let first = self.due.values().filter_map(BTreeSet::first).copied();
        first.filter(move |(due, _)| through.is_some_and(|through| *due <= through))
    }

    /// Puts off the next report of an expired lease.
    fn report(&mut self, id: LeaseId, now: Duration) -> Option<(LeaseId, LeaseEpoch)> {
        let time = self.time.at(now);
        let timer = *self.leases.get(&id)?;
        self.remove(id);
        self.insert(
            id,
            Timer {
                due: time.saturating_add(RETRY),
                ..timer
            },
        );
        Some((id, timer.epoch))
    }

    fn insert(&mut self, id: LeaseId, timer: Timer) {
        self.due.entry(timer.class).or_default().insert((timer.due, id));
        self.leases.insert(id, timer);
    }

    fn remove(&mut self, id: LeaseId) {
        if let Some(timer) = self.leases.remove(&id)
            && let Some(queue) = self.due.get_mut(&timer.class)
        {
            queue.remove(&(timer.due, id));
            if queue.is_empty() {
                self.due.remove(&timer.class);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn secs(secs: u64) -> Duration {
        Duration::from_secs(secs)
    }

    fn started(id: i64, ttl_secs: i64, epoch: u64) -> LeaseEvent {
        LeaseEvent::Started {
            id: LeaseId(id),
            ttl_secs,
            epoch: LeaseEpoch(epoch),
        }
    }

    fn running(events: &[LeaseEvent]) -> LeaseClock {
        let mut clock = LeaseClock::new();
        clock.resume(Duration::ZERO);
        events
            .iter()
            .for_each(|event| clock.observe(event, Duration::ZERO));
        clock
    }

    fn expired(clock: &mut LeaseClock, at: u64) -> Vec<(i64, u64)> {
        clock
            .expired(secs(at), 10)
            .into_iter()
            .map(|(id, epoch)| (id.0, epoch.0))
            .collect()
    }

    #[test]
    fn leases_expire_in_order_of_their_deadlines() {
        let mut clock = running(&[started(1, 7, 1), started(2, 5, 2), started(3, 100, 3)]);
        assert_eq!(expired(&mut clock, 4), []);
        assert_eq!(expired(&mut clock, 7), [(2, 2), (1, 1)]);
        assert_eq!(clock.remaining(LeaseId(3), secs(7)), Some(secs(93)));
        assert_eq!(clock.remaining(LeaseId(4), secs(7)), None);
    }

    #[test]
    fn a_renewal_begins_the_time_anew_in_a_new_epoch() {
        let mut clock = running(&[started(1, 5, 1)]);
        clock.observe(&started(1, 5, 2), secs(4));
        assert_eq!(expired(&mut clock, 8), []);
        assert_eq!(expired(&mut clock, 9), [(1, 2)]);
    }

    #[test]
    fn an_expired_lease_is_reported_again_until_it_is_revoked() {
        let mut clock = running(&[started(1, 5, 1)]);
        assert_eq!(expired(&mut clock, 5), [(1, 1)]);
        assert_eq!(expired(&mut clock, 6), []);
        assert_eq!(expired(&mut clock, 7), [(1, 1)]);
        clock.observe(&LeaseEvent::Ended { id: LeaseId(1) }, secs(8));
        assert_eq!(expired(&mut clock, 20), []);
    }

    #[test]
    fn time_without_a_leader_does_not_count() {
        let mut clock = running(&[started(1, 10, 1)]);
        clock.suspend(secs(4));
        assert_eq!(clock.remaining(LeaseId(1), secs(60)), Some(secs(6)));
        assert_eq!(expired(&mut clock, 60), []);
        clock.resume(secs(100));
        assert_eq!(expired(&mut clock, 105), []);
        assert_eq!(expired(&mut clock, 106), [(1, 1)]);
    }

    #[test]
    fn a_new_clock_stands_still() {
        let mut clock = LeaseClock::new();
        clock.observe(&started(1, 1, 1), secs(50));
        assert_eq!(expired(&mut clock, 60), []);
        clock.resume(secs(60));
        assert_eq!(clock.remaining(LeaseId(1), secs(60)), Some(secs(1)));
    }

    #[test]
    fn at_most_so_many_are_reported_at_once() {
        let mut clock = running(&[started(1, 1, 1), started(2, 2, 2), started(3, 3, 3)]);
        assert_eq!(clock.expired(secs(5), 2).len(), 2);
        assert_eq!(expired(&mut clock, 5), [(3, 3)]);
    }

    #[test]
    fn a_short_lease_does_not_wait_behind_a_crowd_of_long_ones() {
        let crowd: Vec<LeaseEvent> = (1..=5000).map(|id| started(id, 60, 1)).collect();
        let mut clock = running(&crowd);
        clock.observe(&started(9999, 2, 2), secs(59));
        let batch = clock.expired_batch(&Keyspace::new(), secs(61));
        assert_eq!(batch.len(), BATCH_LEASES);
        assert_eq!(
            batch[..2],
            [(LeaseId(9999), LeaseEpoch(2)), (LeaseId(1), LeaseEpoch(1))]
        );
    }

    #[test]
    fn the_longest_ttl_does_not_overflow() {
        let mut clock = running(&[started(1, i64::MAX, 1)]);
        assert_eq!(expired(&mut clock, u64::MAX / 4), []);
    }
}
