//! Lease time while the log does not commit.

use std::time::Duration;

use proptest::prelude::*;
use quorate_kv::{Command, Keyspace, LeaseClock, LeaseId};

use crate::support::renew;

const LEASE: LeaseId = LeaseId(1);
const TICK: Duration = Duration::from_millis(100);

#[derive(Clone, Copy, Debug)]
enum Outage {
    /// The leader runs, but nothing commits.
    Stall,
    /// The process does not run.
    Freeze,
    Election,
}

const OUTAGES: [Outage; 3] = [Outage::Stall, Outage::Freeze, Outage::Election];

/// A leader with one lease, driven as the server drives it.
struct Leader {
    keyspace: Keyspace,
    clock: LeaseClock,
    index: u64,
    now: Duration,
    expired_at: Option<Duration>,
}

impl Leader {
    /// Grants the lease at 100 s, after idling until then.
    fn with_lease(ttl_secs: i64) -> Self {
        let mut leader = Self {
            keyspace: Keyspace::new(),
            clock: LeaseClock::tied_to_log(),
            index: 0,
            now: Duration::from_secs(100),
            expired_at: None,
        };
        leader.clock.resume(Duration::ZERO);
        leader.apply(Command::LeaseGrant { id: LEASE, ttl_secs });
        leader
    }

    fn apply(&mut self, command: Command) {
        for event in self.keyspace.apply(command).leases {
            self.clock.observe(&event, self.now);
        }
    }

    fn run(&mut self, ticks: u32) {
        for _ in 0..ticks {
            self.now += TICK;
            if let Some(probe) = self.clock.probe(self.now) {
                self.clock.confirm(probe);
            }
            self.look_for_expiry();
            if let Some(checkpoint) = self.clock.due_checkpoint(self.now) {
                self.index += 1;
                self.keyspace.apply_checkpoint(self.index, checkpoint);
                self.clock.observe_checkpoint(&self.keyspace, self.now);
            }
        }
    }

    fn suffer(&mut self, outage: Outage, ticks: u32) {
        match outage {
            Outage::Stall => {
                for _ in 0..ticks {
                    self.now += TICK;
                    self.look_for_expiry();
                }
            }
            Outage::Freeze => self.now += ticks * TICK,
            Outage::Election => {
                self.clock.suspend(self.now);
                self.now += ticks * TICK;
                self.clock.resume(self.now);
            }
        }
    }

    fn look_for_expiry(&mut self) {
        if !self.clock.expired_batch(&self.keyspace, self.now).is_empty() {
            self.expired_at.get_or_insert(self.now);
        }
    }

    fn guaranteed_ttl(&self) -> Option<i64> {
        self.clock.guaranteed_ttl(&self.keyspace, LEASE)
    }
}

#[test]
fn a_lease_expires_on_time_without_an_outage() {
    for ttl_secs in [1, 2, 10, 600] {
        let mut leader = Leader::with_lease(ttl_secs);
        let deadline = leader.now + Duration::from_secs(ttl_secs.unsigned_abs());
        leader.run(6100);
        assert_eq!(leader.expired_at, Some(deadline));
    }
}

#[test]
fn a_lease_can_be_renewed_after_an_outage_however_little_time_it_had_left() {
    for outage in OUTAGES {
        for age in 0..100 {
            let mut leader = Leader::with_lease(10);
            leader.run(age);
            leader.suffer(outage, 120);
            leader.run(19);
            leader.apply(renew(&[1]));
            leader.run(99);
            assert_eq!(leader.expired_at, None, "{outage:?} after {age} ticks");
            leader.run(1);
            assert_eq!(leader.expired_at, Some(leader.now));
        }
    }
}

#[test]
fn an_abandoned_lease_expires_under_repeated_outages() {
    for outage in OUTAGES {
        let mut leader = Leader::with_lease(10);
        // 14 s of service in total, in periods that are all shorter than the grace period.
        for _ in 0..70 {
            leader.suffer(outage, 50);
            leader.run(2);
        }
        assert!(leader.expired_at.is_some(), "{outage:?}");
    }
}

#[test]
fn a_stall_is_not_recorded_for_members_that_restart() {
    let mut leader = Leader::with_lease(10);
    leader.run(1);
    leader.suffer(Outage::Stall, 600);
    leader.run(1);
    leader.clock.restore(&leader.keyspace, leader.now);
    let left = leader.clock.remaining(LEASE, leader.now);
    assert_eq!(left, Some(Duration::from_millis(8750)));
    assert_eq!(
        leader.guaranteed_ttl(),
        None,
        "a snapshot does not bound the age on other members"
    );
}

#[test]
fn keep_alives_are_answered_early_only_in_a_long_stall() {
    let mut leader = Leader::with_lease(10);
    leader.run(35);
    leader.suffer(Outage::Stall, 10);
    assert!(!leader.clock.needs_early_answer(LEASE, leader.now));
    leader.suffer(Outage::Stall, 20);
    assert!(leader.clock.needs_early_answer(LEASE, leader.now));
    assert_eq!(leader.guaranteed_ttl(), Some(3));
    leader.run(1);
    assert!(!leader.clock.needs_early_answer(LEASE, leader.now));
}

proptest! {
    #[test]
    fn a_guaranteed_ttl_is_kept(periods in prop::collection::vec((0..30_u32, 0..3_usize, 0..50_u32), 0..20)) {
        let mut leader = Leader::with_lease(10);
        let mut promised = leader.now;
        for (healthy, outage, length) in periods {
            leader.run(healthy);
            leader.suffer(OUTAGES[outage], length);
            if let Some(ttl_secs) = leader.guaranteed_ttl() {
                promised = promised.max(leader.now + Duration::from_secs(ttl_secs.unsigned_abs()));
            }
        }
        leader.run(150);
        prop_assert!(leader.expired_at >= Some(promised));
    }
}
