//! The recorded time of leases when checkpoints take long to commit.

use std::collections::VecDeque;
use std::time::Duration;

use bytes::Bytes;
use proptest::prelude::*;
use quorate_kv::{Caller, Command, LeaseId, LogEntry};

use super::lease_member::Member;
use crate::golden::unhex;
use crate::support::renew;

const LEASE: LeaseId = LeaseId(1);
const SECOND: Duration = Duration::from_secs(1);
/// Not a whole number of milliseconds, so that rounding errors would accumulate.
const POLL: Duration = Duration::from_micros(50_070);

/// A leader whose checkpoints enter the log after a delay, so that other commands can overtake them.
struct Cluster {
    leader: Member,
    log: Vec<Bytes>,
    pending: VecDeque<(Duration, Bytes)>,
    commit_time: Duration,
    now: Duration,
}

impl Cluster {
    fn with_lease(ttl_secs: i64, commit_millis: u64) -> Self {
        let mut cluster = Self {
            leader: Member::tied_to_log(Duration::ZERO),
            log: Vec::new(),
            pending: VecDeque::new(),
            commit_time: Duration::from_millis(commit_millis),
            now: Duration::ZERO,
        };
        cluster.commit(Command::LeaseGrant { id: LEASE, ttl_secs }.encode());
        cluster
    }

    fn commit(&mut self, entry: Bytes) {
        self.log.push(entry);
        self.leader.apply_and_catch_up(&self.log, self.now);
    }

    fn run(&mut self, time: Duration) {
        let end = self.now + time;
        while self.now < end {
            self.now += POLL;
            if let Some((_, entry)) = self.pending.pop_front_if(|(at, _)| *at <= self.now) {
                self.commit(entry);
            }
            if let Some(checkpoint) = self.leader.clock.due_checkpoint(self.now) {
                let entry = match self.leader.clock.window_checkpoint(checkpoint) {
                    Some(entry) => entry.encode(),
                    None => LogEntry::Checkpoint(checkpoint).encode(),
                };
                self.pending.push_back((self.now + self.commit_time, entry));
            }
        }
    }

    fn keep_alive(&mut self) {
        let Member { clock, keyspace, .. } = &mut self.leader;
        if clock
            .renew_in_memory(keyspace, &Caller::Anonymous, &[LEASE], self.now)
            .is_none()
        {
            self.commit(renew(&[1]).encode());
        }
    }

    /// The time at which `member` expires the lease, once it has applied the rest of the log.
    fn deadline_on(&self, mut member: Member) -> Duration {
        member.apply(&self.log, self.now);
        self.now + member.left(LEASE, self.now).unwrap()
    }

    fn restarted(&mut self) -> Member {
        Member::from_snapshot_of(&mut self.leader, self.now)
    }
}

#[test]
fn a_restart_adds_at_most_two_seconds_to_a_lease_of_any_age() {
    for commit_millis in [1, 250, 500] {
        let mut cluster = Cluster::with_lease(10_000, commit_millis);
        for seconds in [70, 5000] {
            cluster.run(seconds * SECOND);
            for member in [cluster.restarted(), Member::tied_to_log(cluster.now)] {
                let late_by = cluster.deadline_on(member) - 10_000 * SECOND;
                assert!(
                    late_by <= 2 * SECOND,
                    "{late_by:?} with commits of {commit_millis} ms"
                );
            }
        }
    }
}

#[test]
fn a_closed_window_does_not_delay_expiry_on_a_paused_member() {
    let mut cluster = Cluster::with_lease(20, 250);
    cluster.run(3 * SECOND);
    let paused = cluster.restarted();
    cluster.keep_alive();
    let promised = cluster.now + 20 * SECOND;
    cluster.run(15 * SECOND);

    let late_by = cluster.deadline_on(paused) - promised;
    assert!(late_by <= 2 * SECOND, "{late_by:?}");
}

#[test]
fn a_member_that_restarts_during_a_window_corrects_its_timer_when_the_window_closes() {
    let mut cluster = Cluster::with_lease(20, 250);
    cluster.keep_alive();
    cluster.run(6 * SECOND);
    let mut restarted = cluster.restarted();
    for _ in 0..120 {
        cluster.run(POLL);
        restarted.apply(&cluster.log, cluster.now);
    }
    let late_by = cluster.deadline_on(restarted) - 20 * SECOND;
    assert!(late_by <= SECOND, "{late_by:?}");
}

#[test]
fn commit_times_and_closed_windows_keep_their_bytes() {
    let mut cluster = Cluster::with_lease(5, 250);
    cluster.keep_alive();
    cluster.run(5 * SECOND);
    let golden = include_str!("../golden/entries-v2-lease-times.txt");
    let golden: Vec<Bytes> = golden.lines().map(|line| unhex(line).into()).collect();
    assert_eq!(cluster.log, golden);
}

proptest! {
    #[test]
    fn the_recorded_time_is_never_too_short(
        ttl_secs in 2..14_u32,
        steps in prop::collection::vec((0..10_u8, 0..1500_u64), 0..150),
    ) {
        let mut cluster = Cluster::with_lease(ttl_secs.into(), 500);
        let mut promised = ttl_secs * SECOND;
        for (step, millis) in steps {
            match step {
                0 => {
                    cluster.keep_alive();
                    promised = cluster.now + ttl_secs * SECOND;
                }
                1 => cluster.commit_time = Duration::from_millis(millis),
                2 if millis < 500 => cluster.leader = cluster.restarted(),
                _ => cluster.run(Duration::from_millis(millis)),
            }
            let restarted = cluster.restarted();
            let deadline = cluster.deadline_on(restarted);
            prop_assert!(deadline >= promised);
            prop_assert!(cluster.deadline_on(Member::tied_to_log(cluster.now)) >= promised);
        }
    }
}

#[test]
fn a_renewal_that_overtakes_a_checkpoint_is_not_charged_its_commit_time() {
    // This TTL is too short for a renewal window.
    let mut cluster = Cluster::with_lease(2, 800);
    cluster.run(Duration::from_millis(1750));
    cluster.keep_alive();
    let promised = cluster.now + 2 * SECOND;
    cluster.commit_time = Duration::ZERO;
    cluster.run(3 * POLL);
    let restarted_in_between = cluster.restarted();
    cluster.run(6 * POLL);

    for mut member in [restarted_in_between, Member::tied_to_log(cluster.now)] {
        member.apply(&cluster.log, cluster.now);
        let restarted = Member::from_snapshot_of(&mut member, cluster.now);
        assert!(cluster.deadline_on(restarted) >= promised);
    }
}
