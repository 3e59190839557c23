//! Delays the writes of clients while the old cluster catches up for a rollback.
//!
//! The limit applies to the whole cluster, but needs no messages, because every member sees the revision grow. A member
//! may always use an equal share of the limit, and uses more while the cluster as a whole stays below it.

use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use quorate_etcd_api::EtcdError;
use quorate_kv::{Caller, Command, Revision};
use tokio::sync::{Mutex, Semaphore};
use tonic::Status;

use crate::background::announcement::appliers;
use crate::node::Node;

/// The queue of delayed writes.
pub(super) struct Throttle {
    /// Bounds the queue, whose requests hold memory that reads need too.
    slots: Semaphore,
    /// The first write in the queue holds this lock, which is granted in order of arrival.
    pacer: Mutex<Option<Pacer>>,
}

impl Throttle {
    pub(super) fn new() -> Throttle {
        Throttle {
            slots: Semaphore::new(SLOTS.into()),
            pacer: Mutex::default(),
        }
    }
}

impl Node {
    /// True if the command has to pass [`Self::throttle`]. Leases are still granted, renewed and expired on time.
    pub(crate) fn is_throttled(&self, caller: &Caller, command: &Command) -> bool {
        self.shared().migration.has_write_limit.load(Ordering::Relaxed)
            && *caller != Caller::Member
            && matches!(
                command,
                Command::Put(_) | Command::DeleteRange(_) | Command::Txn(_) | Command::LeaseRevoke { .. }
            )
    }

    /// Waits until a write of this size may be proposed.
    ///
    /// # Errors
    /// If the queue is full. The write then has no effect.
    pub(crate) async fn throttle(&self, bytes: usize) -> Result<(), Status> {
        let migration = &self.shared().migration;
        let current_limit = || migration.state.borrow().write_limit(Instant::now());
        if current_limit().is_none() {
            return Ok(());
        }
        let weight = u16::try_from(1 + bytes / SLOT_BYTES).map_or(SLOTS, |weight| weight.min(SLOTS));
        let slots = migration.throttle.slots.try_acquire_many(weight.into());
        let _slots = slots.map_err(|_| EtcdError::RequestTooManyRequests)?;

        let mut pacer = migration.throttle.pacer.lock().await;
        while let Some(limit) = current_limit() {
            let now = Instant::now();
            let revision = self.shared().revision();
            let members = appliers(&self.raft().configuration).count();
            let pacer = pacer.get_or_insert_with(|| Pacer::new(now, revision));
            match pacer.admit(now, revision, limit, members) {
                Ok(()) => break,
                Err(delay) => tokio::time::sleep(delay.min(RECHECK_EVERY)).await,
            }
        }
        Ok(())
    }
}

/// Three token buckets, each represented by the time at which it permits the next write.
struct Pacer {
    /// The revisions of all members, at the rate of the limit.
    cluster: Instant,
    /// This member's writes at the same rate. It bounds those that have not been applied yet.
    own: Instant,
    /// This member's writes at the rate of its share. It keeps a busier member from starving this one.
    share: Instant,
    counted: Revision,
}

impl Pacer {
    fn new(now: Instant, revision: Revision) -> Pacer {
        Pacer {
            cluster: now,
            own: now,
            share: now,
            counted: revision,
        }
    }

    /// Admits one write, or returns the time for which it has to wait at least.
    fn admit(
        &mut self,
        now: Instant,
        revision: Revision,
        limit: u64,
        members: usize,
    ) -> Result<(), Duration> {
        let limit = u32::try_from(limit).unwrap_or(u32::MAX);
        let interval = Duration::from_secs(1).checked_div(limit).ok_or(Duration::MAX)?;
        let share_interval = interval * u32::try_from(members).unwrap_or(u32::MAX);
        let written = u32::try_from(revision.0 - self.counted.0).unwrap_or(u32::MAX);
        self.counted = revision;
        self.cluster = (self.cluster + interval * written).clamp(now, now + MAX_DEBT + share_interval);

        let permitted = self.share.min(self.cluster.max(self.own));
        let delay = permitted.saturating_duration_since(now + BURST);
        if !delay.is_zero() {
            return Err(delay);
        }
        self.own = self.own.max(now) + interval;
        // Writes beyond the share used spare capacity, and are not held against the member later.
        self.share = self.share.clamp(now, now + BURST) + share_interval;
        Ok(())
    }
}

const SLOTS: u16 = 1024;
const SLOT_BYTES: usize = 4 << 10;
/// The time within which a delayed write notices that the limit has changed or lapsed.
const RECHECK_EVERY: Duration = Duration::from_millis(50);
/// How early a write may be. Timers are too coarse to space out single writes.
const BURST: Duration = Duration::from_millis(20);
/// Bounds the effect of the revisions that were written between two periods of throttling.
const MAX_DEBT: Duration = Duration::from_secs(1);

#[cfg(test)]
mod tests {
    use std::collections::VecDeque;

    use super::*;

    /// Returns the writes that each busy member of a cluster of three admits in ten seconds. A write takes 5 ms.
    fn admitted(limit: u64, busy_members: usize) -> Vec<u64> {
        let start = Instant::now();
        let mut members = Vec::from_iter((0..busy_members).map(|_| (Pacer::new(start, Revision(0)), 0)));
        let mut in_flight = VecDeque::from([0; 5]);
        let mut revision = Revision(0);
        for millis in 0..10_000 {
            let now = start + Duration::from_millis(millis);
            revision.0 += in_flight.pop_front().unwrap();
            let mut proposed = 0;
            for (pacer, count) in &mut members {
                while pacer.admit(now, revision, limit, 3).is_ok() {
                    *count += 1;
                    proposed += 1;
                }
            }
            in_flight.push_back(proposed);
        }
        members.into_iter().map(|(_, count)| count).collect()
    }

    #[test]
    fn cluster_writes_at_the_limit_however_clients_are_distributed() {
        for limit in [0, 10, 300, 5000] {
            for busy_members in 1..=3 {
                let counts = admitted(limit, busy_members);
                let total: u64 = counts.iter().sum();
                assert!(total.abs_diff(10 * limit) <= limit / 2, "{limit}/s: {counts:?}");
                assert!(
                    counts.iter().all(|count| *count >= 3 * limit),
                    "{limit}/s: {counts:?}"
                );
            }
        }
    }

    #[test]
    fn busier_member_does_not_take_away_the_share() {
        let start = Instant::now();
        let mut pacer = Pacer::new(start, Revision(0));
        let admitted = (0..1000_u32).filter(|millis| {
            let now = start + Duration::from_millis((*millis).into());
            pacer
                .admit(now, Revision(100 * i64::from(*millis)), 300, 3)
                .is_ok()
        });
        assert!((100..=105).contains(&admitted.count()));
    }
}
