//! Limits the delay that in-memory renewals add to keep-alives.
//!
//! An in-memory renewal waits for every member, while a commit waits only for a quorum. Each attempt is charged the
//! time that it took beyond a commit, and keep-alives use the log while the budget is exhausted. This one rule covers
//! distant members, unresponsive members and high request rates. It affects only performance.

use std::time::Duration;

/// A token bucket of delay. `now` is the time since a fixed origin.
#[derive(Debug, Default)]
pub(super) struct RenewalBudget {
    /// The time at which the bucket is full again.
    full_at: Duration,
    /// The latency of the last renewal through the log.
    commit_latency: Duration,
}

impl RenewalBudget {
    /// Begins an attempt and returns its timeout, or returns `None` if the renewal should use the log.
    pub(super) fn begin(&mut self, now: Duration) -> Option<Duration> {
        if self.full_at > now + BURST * REFILL_RATIO || self.commit_latency > MAX_COMMIT_LATENCY {
            return None;
        }
        self.charge(BASE_COST, now);
        Some(self.commit_latency + MAX_DELAY)
    }

    pub(super) fn record_success(&mut self, latency: Duration, now: Duration) {
        self.charge(latency.saturating_sub(self.commit_latency), now);
    }

    /// A commit follows a refusal, so all of its latency is delay.
    pub(super) fn record_refusal(&mut self, latency: Duration, now: Duration) {
        self.charge(latency, now);
    }

    /// Overdraws the budget, because the next attempt would probably time out too.
    pub(super) fn record_timeout(&mut self, now: Duration) {
        self.charge(2 * BURST, now);
    }

    pub(super) fn record_commit(&mut self, latency: Duration) {
        self.commit_latency = latency;
    }

    fn charge(&mut self, delay: Duration, now: Duration) {
        // The debt is bounded, because a process that was frozen measures a delay of any length.
        self.full_at = (self.full_at.max(now) + delay * REFILL_RATIO).min(now + MAX_REFILL_TIME);
    }
}

/// The time that pays for a delay, as a multiple of the delay. A client that renews in a loop is slowed by about 5%.
const REFILL_RATIO: u32 = 20;
/// The delay that a full bucket allows.
const BURST: Duration = Duration::from_millis(100);
const MAX_REFILL_TIME: Duration = Duration::from_secs(10);
/// The charge for the processing of an attempt. It limits a member to 50 attempts per second.
const BASE_COST: Duration = Duration::from_millis(1);
/// The time by which one attempt may be slower than a commit.
const MAX_DELAY: Duration = Duration::from_millis(50);
/// While commits are slower than this, renewals use the log. The members are then very distant or an outage has just
/// ended, and a failed attempt would add too much delay.
const MAX_COMMIT_LATENCY: Duration = Duration::from_millis(500);

#[cfg(test)]
mod tests {
    use super::*;

    /// Runs a client for 100 s. The arguments are in milliseconds. Returns the renewals in memory and in the log.
    fn run(commit: u64, slowest_member: u64, pause: u64) -> (u32, u32) {
        let [commit, slowest_member, pause] = [commit, slowest_member, pause].map(Duration::from_millis);
        let mut budget = RenewalBudget::default();
        budget.record_commit(commit);
        let mut now = Duration::ZERO;
        let mut in_memory = 0;
        let mut logged = 0;
        while now < Duration::from_secs(100) {
            now += pause;
            if let Some(timeout) = budget.begin(now) {
                now += slowest_member.min(timeout);
                if slowest_member <= timeout {
                    budget.record_success(slowest_member, now);
                    in_memory += 1;
                    continue;
                }
                budget.record_timeout(now);
            }
            now += commit;
            logged += 1;
        }
        (in_memory, logged)
    }

    #[test]
    fn occasional_renewals_never_use_the_log() {
        for (commit, slowest_member) in [(1, 3), (40, 1), (150, 150)] {
            assert_eq!(run(commit, slowest_member, 100).1, 0);
        }
    }

    #[test]
    fn a_distant_or_frozen_member_hardly_slows_a_renewal_loop() {
        for slowest_member in [5, 40, 1_000_000] {
            let (in_memory, logged) = run(1, slowest_member, 0);
            assert!(
                in_memory + logged > 94_000,
                "{slowest_member} ms: {in_memory} + {logged}"
            );
        }
    }

    #[test]
    fn very_distant_members_use_the_log_without_delay() {
        assert_eq!(run(900, 900, 100), (0, 100));
    }

    #[test]
    fn frequent_renewals_mostly_use_the_log() {
        let (in_memory, logged) = run(1, 1, 0);
        assert!(logged > 15 * in_memory);
    }
}
