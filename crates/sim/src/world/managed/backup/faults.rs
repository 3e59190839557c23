//! The faults of the bucket, and the careless person's mistakes with it.

use std::sync::Arc;
use std::time::Duration;

use super::relocation::is_planned;
use super::store::BucketContents;
use crate::clock::Direction;
use crate::rng::{Chance, Rng, Stream};
use crate::scenario::Scenario;
use crate::world::World;
use crate::world::managed::{Checked, Event, HealingMark, letter, machine};

impl World {
    /// Adds a fault of the backup to a strike. Outside the profile `backup` the bucket only fails.
    pub(in crate::world::managed) fn strike_backup(&mut self, host: usize, lasts: Duration) -> Checked {
        let now = self.now();
        let rng = &mut Rng::new(self.seed, Stream::Strike(self.strikes | 2 << 32));
        let shared = Arc::clone(&self.managed.bucket.store);
        shared.lock().now = now;
        shared.lock().land();
        self.judge_changes()?;
        if is_planned(self.seed, self.scenario) && self.keyspace.is_none() {
            self.begin_relocation();
        }
        // Each run has some kinds of trouble, so that most of them keep the promises that harm ends.
        let kind = rng.below(8);
        let is_drawn = Rng::new(self.seed ^ kind << 48, Stream::Bucket).chance(Chance::percent(40));
        match kind {
            0 => {
                self.note(format!("backup bucket is unavailable for {:?}", 2 * lasts));
                shared.lock().outage.0 = now + 2 * lasts;
            }
            _ if self.scenario != Scenario::Backup => {}
            1 => return self.judge_bucket(),
            _ if !is_drawn || self.keyspace.is_some() => {}
            2 => self.harm_bucket(rng),
            3 if !self.managed.bucket.ledger.is_swapped => {
                self.swap_bucket();
                self.later(lasts, Event::SwapBack);
            }
            4 => self.set_clock(host, lasts, rng),
            5.. => self.start_staging(host, 2 * lasts, usize::from(kind == 7)),
            _ => {}
        }
        Ok(())
    }

    /// Ends all faults of the bucket.
    pub(in crate::world::managed) fn mend_bucket(&mut self) {
        self.swap_back();
        self.finish_relocation();
        let mut store = self.managed.bucket.store.lock();
        (store.failures, store.outage.0) = (Chance::NEVER, self.schedule.now());
    }

    pub(in crate::world::managed) fn swap_back(&mut self) {
        if self.managed.bucket.ledger.is_swapped {
            self.swap_bucket();
        }
    }

    /// Makes each URL lead to the other place, which is empty or another cluster's.
    fn swap_bucket(&mut self) {
        self.managed.bucket.store.lock().places.swap(0, 1);
        self.managed.bucket.ledger.is_swapped ^= true;
        self.note_harm(HealingMark::BucketSwapped, "");
    }

    /// Empties the bucket. If it is a folder, one that the person has prepared takes its place.
    pub(super) fn renew_bucket(&mut self) {
        let mut store = self.managed.bucket.store.lock();
        (store.places[0], store.overwrites) = (BucketContents::default(), false);
        let first = store.is_folder.then(|| "lineage-000001".to_owned());
        store.places[0].folders.extend(first);
        drop(store);
        self.note_harm(HealingMark::BucketRenewed, "");
    }

    fn harm_bucket(&mut self, rng: &mut Rng) {
        let mut store = self.managed.bucket.store.lock();
        let newest = store.places[0].objects.keys().rev();
        let names = Vec::from_iter(newest.take(*rng.pick(&[2, 1000])).cloned());
        let (mark, name) = if names.is_empty() || rng.below(4) == 0 {
            store.places[0] = BucketContents::default();
            (HealingMark::BucketEmptied, "")
        } else {
            let name = rng.pick(&names);
            store.harm(name);
            (HealingMark::ObjectHarmed, &**name)
        };
        drop(store);
        self.note_harm(mark, name);
    }

    /// Sets the clock of a host wrong by seconds or by days, for a while.
    fn set_clock(&mut self, host: usize, lasts: Duration, rng: &mut Rng) {
        let by = Duration::from_secs(*rng.pick(&[9, 60, 100_000]));
        let [first, second] = *rng.pick(&[
            [Direction::Forward, Direction::Back],
            [Direction::Back, Direction::Forward],
        ]);
        self.reach(HealingMark::ClockSet);
        self.tell(host, || {
            format!("had its clock shifted by {by:?} (direction: {first:?})")
        });
        self.server(machine(host)).clock.set(by, first);
        self.later(lasts, Event::SetClock(host, by, second));
    }

    /// Starts a cluster of one for tests, with the real URL or with one of its own.
    fn start_staging(&mut self, host: usize, lasts: Duration, place: usize) {
        let name = self.host(host).name;
        let (staging, list) = (self.add_host(name), format!("{0}={0}:9380", letter(name)).parse());
        self.tell(staging, || {
            format!("is starting as a single-member test cluster with backup location {place}")
        });
        let own = self.host_mut(staging);
        (own.is_copy, own.part.is_staging, own.part.place) = (true, true, place);
        own.list = Arc::new(list.expect("the person writes correct lists"));
        self.switch_on(staging, Duration::ZERO);
        self.later(lasts + Duration::from_secs(8), Event::Undo(staging));
    }
}
