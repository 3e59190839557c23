//! The faults of the bucket, and the careless operator's mistakes with it.

use std::sync::Arc;
use std::time::Duration;

use super::ContinuousBackup;
use super::relocation::is_planned;
use super::store::BucketContents;
use crate::clock::Direction;
use crate::rng::{Chance, Rng, Stream};
use crate::scenario::Scenario;
use crate::world::cluster::Cluster;
use crate::world::environment::Environment;
use crate::world::keyspace::KeyspaceWorkload;
use crate::world::managed::hosts::Hosts;
use crate::world::managed::{Checked, Event, HealingMark, machine};

/// A fault of the backup that affects a host, and not the bucket.
pub(in crate::world::managed) enum HostFault {
    WrongClock,
    /// A test cluster starts with this backup location.
    TestCluster {
        location: usize,
    },
}

impl ContinuousBackup {
    /// Injects a fault of the backup. A fault that affects a host is returned instead.
    pub(in crate::world::managed) fn inject_fault(
        &mut self,
        env: &mut Environment,
        cluster: &Cluster,
        keyspace: &mut KeyspaceWorkload,
        hosts: &Hosts,
        lasts: Duration,
        rng: &mut Rng,
    ) -> Checked<Option<HostFault>> {
        let now = env.now();

        let shared = Arc::clone(&self.store);
        shared.lock().now = now;
        shared.lock().land();
        self.check_bucket_changes(env, cluster, hosts)?;
        if is_planned(env.seed(), env.scenario()) && !env.has_keyspace() {
            self.begin_relocation(env);
        }
        // Each run has some kinds of trouble, so that most of them keep the promises that harm ends.
        let kind = rng.below(8);
        let is_drawn = Rng::new(env.seed() ^ kind << 48, Stream::Bucket).chance(Chance::percent(40));
        match kind {
            0 => {
                env.note(format!("backup bucket is unavailable for {:?}", 2 * lasts));
                shared.lock().outage_until = now + 2 * lasts;
            }
            _ if env.scenario() != Scenario::Backup => {}
            1 => self.check_bucket(env, keyspace)?,
            _ if !is_drawn || env.has_keyspace() => {}
            2 => self.harm_bucket(env, rng),
            3 if !self.ledger.is_swapped => {
                self.swap_bucket(env);
                env.later(lasts, Event::SwapBack);
            }
            4 => return Ok(Some(HostFault::WrongClock)),
            5.. => {
                let location = usize::from(kind == 7);
                return Ok(Some(HostFault::TestCluster { location }));
            }
            _ => {}
        }
        Ok(None)
    }

    /// Ends all faults of the bucket.
    pub(in crate::world::managed) fn mend_bucket(&mut self, env: &mut Environment) {
        self.swap_back(env);
        self.finish_relocation(env);
        let mut store = self.store.lock();
        store.failures = Chance::NEVER;
        store.outage_until = env.now();
    }

    pub(in crate::world::managed) fn swap_back(&mut self, env: &mut Environment) {
        if self.ledger.is_swapped {
            self.swap_bucket(env);
        }
    }

    /// Makes each URL lead to the other location, which is empty or another cluster's.
    fn swap_bucket(&mut self, env: &mut Environment) {
        self.store.lock().locations.swap(0, 1);
        self.ledger.is_swapped ^= true;
        self.note_harm(env, HealingMark::BucketSwapped, "");
    }

    /// Empties the bucket. If it is a folder, one that the operator has prepared replaces it.
    pub(in crate::world::managed) fn renew_bucket(&mut self, env: &mut Environment) {
        let mut store = self.store.lock();
        store.locations[0] = BucketContents::default();
        store.overwrites = false;
        if store.is_folder {
            store.locations[0].folders.insert("lineage-000001".to_owned());
        }
        drop(store);
        self.note_harm(env, HealingMark::BucketRenewed, "");
    }

    fn harm_bucket(&mut self, env: &mut Environment, rng: &mut Rng) {
        let mut store = self.store.lock();
        let newest = store.locations[0].objects.keys().rev();
        let names = Vec::from_iter(newest.take(*rng.pick(&[2, 1000])).cloned());
        let (mark, name) = if names.is_empty() || rng.below(4) == 0 {
            store.locations[0] = BucketContents::default();
            (HealingMark::BucketEmptied, "")
        } else {
            let name = rng.pick(&names);
            store.harm(name);
            (HealingMark::ObjectHarmed, &**name)
        };
        drop(store);
        self.note_harm(env, mark, name);
    }
}

/// Sets the clock of a host wrong by seconds or by days, for a while.
pub(in crate::world::managed) fn set_clock(
    env: &mut Environment,
    cluster: &mut Cluster,
    hosts: &Hosts,
    host: usize,
    lasts: Duration,
    rng: &mut Rng,
) {
    let by = Duration::from_secs(*rng.pick(&[9, 60, 100_000]));
    let [first, second] = *rng.pick(&[
        [Direction::Forward, Direction::Back],
        [Direction::Back, Direction::Forward],
    ]);
    env.reach_healing(HealingMark::ClockSet);
    hosts.trace(env, host, || {
        format!("had its clock shifted by {by:?} (direction: {first:?})")
    });
    cluster.server_mut(machine(host)).clock.set(by, first);
    env.later(lasts, Event::SetClock(host, by, second));
}
