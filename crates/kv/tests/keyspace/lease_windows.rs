//! Renewals in memory, and the windows that make them safe across restarts, failovers and downgrades.

use std::time::Duration;

use bytes::Bytes;
use proptest::prelude::*;
use quorate_kv::{Caller, Command, LeaseId, LogEntry, RevokeCause, WindowCheckpoint};

use super::lease_member::Member;
use crate::golden::unhex;
use crate::support::renew;

const LEASE: LeaseId = LeaseId(1);
const SECOND: Duration = Duration::from_secs(1);

#[derive(Clone, Copy, Debug)]
enum Step {
    /// A second passes, and the leader commits a checkpoint.
    Second,
    /// Two seconds pass without a commit.
    Stall,
    KeepAlive,
    /// The follower catches up and becomes the leader.
    Failover,
    RestartFromSnapshot,
    RestartFromLog,
}

const STEPS: [Step; 6] = [
    Step::Second,
    Step::Stall,
    Step::KeepAlive,
    Step::Failover,
    Step::RestartFromSnapshot,
    Step::RestartFromLog,
];

/// A leader, a follower that lags until it is told to catch up, and a client with one lease.
struct Cluster {
    leader: Member,
    follower: Member,
    log: Vec<Bytes>,
    now: Duration,
    ttl: Duration,
    /// The time until which the client relies on its lease.
    promised: Duration,
}

impl Cluster {
    /// The lease was renewed through the log a second ago, and its window has just opened.
    fn with_window(ttl_secs: i64) -> Self {
        let now = Duration::ZERO;
        let mut cluster = Self {
            leader: Member::tied_to_log(now),
            follower: Member::tied_to_log(now),
            log: Vec::new(),
            now,
            ttl: Duration::from_secs(ttl_secs.unsigned_abs()),
            promised: now,
        };
        cluster.commit(Command::LeaseGrant { id: LEASE, ttl_secs }.encode());
        assert!(!cluster.keep_alive(), "a grant opens no window");
        cluster.run(1);
        cluster
    }

    fn commit(&mut self, entry: Bytes) {
        self.log.push(entry);
        self.leader.apply_and_catch_up(&self.log, self.now);
    }

    /// Returns true if the lease was renewed in memory.
    fn keep_alive(&mut self) -> bool {
        self.promised = self.now + self.ttl;
        let is_in_memory = [&mut self.follower, &mut self.leader].into_iter().all(|member| {
            let ttls = member
                .clock
                .renew_in_memory(&member.keyspace, &Caller::Anonymous, &[LEASE], self.now);
            ttls.is_some()
        });
        if !is_in_memory {
            self.commit(renew(&[1]).encode());
            self.follower.apply_and_catch_up(&self.log, self.now);
        }
        is_in_memory
    }

    fn run(&mut self, seconds: u64) {
        for _ in 0..seconds {
            self.step(Step::Second);
            self.follower.apply_and_catch_up(&self.log, self.now);
        }
    }

    fn step(&mut self, step: Step) {
        match step {
            Step::Second => {
                self.now += SECOND;
                let checkpoint = self.leader.clock.checkpoint(self.now).unwrap();
                self.commit(match self.leader.clock.window_checkpoint(checkpoint) {
                    Some(entry) => entry.encode(),
                    None => LogEntry::Checkpoint(checkpoint).encode(),
                });
            }
            Step::Stall => self.now += 2 * SECOND,
            Step::KeepAlive => {
                self.keep_alive();
            }
            Step::Failover => std::mem::swap(&mut self.leader, &mut self.follower),
            Step::RestartFromSnapshot => self.leader = Member::from_snapshot_of(&mut self.leader, self.now),
            Step::RestartFromLog => self.leader = Member::tied_to_log(self.now),
        }
        self.leader.apply_and_catch_up(&self.log, self.now);
    }

    fn left(&self) -> Duration {
        self.leader.clock.remaining(LEASE, self.now).unwrap()
    }

    fn left_after_downgrade(&self) -> Duration {
        let mut old = Member::tied_to_log(self.now);
        old.knows_windows = false;
        old.apply_and_catch_up(&self.log, self.now);
        assert_eq!(old.keyspace.lease(LEASE), self.leader.keyspace.lease(LEASE));
        old.clock.remaining(LEASE, self.now).unwrap()
    }
}

/// Checks after each step that the lease has neither too little time nor, once it is abandoned, too much.
fn check(ttl_secs: i64, steps: &[Step]) {
    let mut cluster = Cluster::with_window(ttl_secs);
    let longest_life = cluster.ttl + cluster.ttl / 2 + 2 * SECOND;
    let mut abandoned_for = SECOND;
    let mut guaranteed = Duration::ZERO;
    for &step in steps {
        cluster.step(step);
        if matches!(step, Step::KeepAlive) {
            abandoned_for = Duration::ZERO;
        } else if matches!(step, Step::Second) {
            abandoned_for += SECOND;
        }
        if let Some(secs) = cluster
            .leader
            .clock
            .guaranteed_ttl(&cluster.leader.keyspace, LEASE)
        {
            guaranteed = guaranteed.max(cluster.now + Duration::from_secs(secs.unsigned_abs()));
        }
        assert!(
            cluster.now + cluster.left() >= cluster.promised.max(guaranteed),
            "{steps:?}"
        );
        assert!(
            cluster.left() <= longest_life.saturating_sub(abandoned_for).min(cluster.ttl),
            "{steps:?}"
        );
    }
    assert!(
        cluster.now + cluster.left_after_downgrade() >= cluster.promised,
        "{steps:?}"
    );
}

#[test]
fn regular_keep_alives_add_no_entries_and_keep_exact_deadlines() {
    let mut cluster = Cluster::with_window(10);
    let entries = cluster.log.len();
    for _ in 0..10 {
        assert!(cluster.keep_alive());
        assert_eq!(cluster.left(), 10 * SECOND);
        cluster.run(4);
        cluster.step(Step::Failover);
        assert_eq!(cluster.left(), 6 * SECOND);
    }
    assert_eq!(cluster.log.len(), entries + 40);
    cluster.run(6);
    assert_eq!(cluster.left(), Duration::ZERO);
    assert_eq!(WindowCheckpoint::decode(cluster.log.last().unwrap()), Ok(None));
}

#[test]
fn a_keep_alive_after_the_window_uses_the_log_and_leads_to_a_new_window() {
    let mut cluster = Cluster::with_window(10);
    cluster.run(4);
    assert!(!cluster.keep_alive());
    cluster.run(1);
    assert!(cluster.keep_alive());
}

#[test]
fn a_renewal_at_the_end_of_its_window_survives_a_restart_and_a_downgrade() {
    for restart in [Step::RestartFromSnapshot, Step::RestartFromLog] {
        let mut cluster = Cluster::with_window(10);
        cluster.run(3);
        assert!(cluster.keep_alive());
        cluster.step(restart);
        assert_eq!(cluster.left(), 10 * SECOND);
        assert_eq!(cluster.left_after_downgrade(), 10 * SECOND);
    }
}

#[test]
fn an_abandoned_lease_expires_despite_a_restart_or_failover_every_second() {
    for fault in [Step::RestartFromSnapshot, Step::RestartFromLog, Step::Failover] {
        check(10, &[fault, Step::Second].repeat(20));
    }
}

#[test]
fn a_restarted_member_distrusts_its_timer_until_the_next_keep_alive() {
    for restart in [Step::RestartFromSnapshot, Step::RestartFromLog] {
        // Without a delay, the next window opens after the restart.
        for delay in [0, 3] {
            let mut cluster = Cluster::with_window(10);
            assert!(cluster.keep_alive());
            cluster.run(delay);
            cluster.step(restart);
            cluster.step(Step::Failover);
            cluster.run(2);

            assert!(cluster.follower.clock.may_overstate(LEASE), "{restart:?} {delay}");
            assert!(!cluster.leader.clock.may_overstate(LEASE));
            assert_eq!(cluster.now + cluster.left(), cluster.promised);

            cluster.keep_alive();
            cluster.run(2);
            assert!(!cluster.follower.clock.may_overstate(LEASE));
            assert_eq!(cluster.follower.left(LEASE, cluster.now), Some(cluster.left()));
        }
    }
}

#[test]
fn a_revoked_lease_is_not_renewed_in_memory() {
    let mut cluster = Cluster::with_window(10);
    let cause = RevokeCause::Requested;
    cluster.commit(Command::LeaseRevoke { id: LEASE, cause }.encode());
    assert!(!cluster.keep_alive());
}

#[test]
fn a_window_checkpoint_keeps_its_bytes() {
    let golden = Bytes::from(unhex(include_str!("../golden/entries-v2-window.txt").trim()));
    assert_eq!(Cluster::with_window(10).log.last(), Some(&golden));
    for length in 2..golden.len() {
        assert!(WindowCheckpoint::decode(&golden.slice(..length)).is_err());
    }
}

#[test]
fn every_sequence_of_six_steps_keeps_both_bounds() {
    for number in 0..STEPS.len().pow(6) {
        let steps = [0, 1, 2, 3, 4, 5].map(|digit| STEPS[number / STEPS.len().pow(digit) % STEPS.len()]);
        check(5, &steps);
    }
}

proptest! {
    #[test]
    fn long_sequences_keep_both_bounds(
        ttl_secs in 2..14_i64,
        steps in prop::collection::vec(prop_oneof![Just(Step::Second), prop::sample::select(&STEPS[..])], 0..80),
    ) {
        check(ttl_secs, &steps);
    }
}
