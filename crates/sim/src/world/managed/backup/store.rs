//! A bucket or a folder in memory. Its calls are slow, fail before or after they take effect, and let other work run.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quorate_archive::{Bucket, BucketError, Creation, Listing, Object};
use quorate_node::codec::frame::ClusterId;
use quorate_wal::locks::Mutex;

use crate::rng::{Chance, Rng};
use crate::schedule::Time;

thread_local! {
    /// The steps of other loops that may run between two calls. A bucket is `Send`, so it cannot hold them.
    pub(super) static MEANWHILE: RefCell<Vec<Box<dyn FnOnce()>>> = const { RefCell::new(Vec::new()) };
}

/// The storage service.
#[derive(Clone)]
pub(super) struct Store {
    /// What is at the cluster's URL, and at another one.
    pub(super) locations: [BucketContents; 2],
    pub(super) is_folder: bool,
    /// True if it ignores the condition that a name is free.
    pub(super) overwrites: bool,
    pub(super) failures: Chance,
    /// The time until which all calls fail.
    pub(super) outage_until: Time,
    /// The time until which the calls of each of these hosts fail.
    pub(super) partitioned_until: BTreeMap<usize, Time>,
    /// The time that a failed call takes.
    pub(super) failure_latency: Duration,
    pub(super) now: Time,
    /// The time that the calls have taken since this was last reset.
    pub(super) waited: Duration,
    /// The changes that the checker has not seen yet.
    pub(super) changes: Vec<Change>,
    pub(super) rng: Rng,
}

/// The contents of a bucket.
#[derive(Clone, Default)]
pub(super) struct BucketContents {
    /// Each object, with the time of its creation.
    pub(super) objects: BTreeMap<String, (Bytes, Time)>,
    /// The folders in the root of a file system.
    pub(super) folders: BTreeSet<String>,
    /// The cluster that has begun each lineage, and the time at which it last added to its log.
    pub(super) owners: BTreeMap<u64, (ClusterId, Time)>,
    /// The objects in which a bit has flipped, which no listing shows.
    pub(super) rotten: BTreeSet<String>,
    /// The objects whose creation has timed out, and may still take effect.
    late: Vec<(String, Bytes, ClusterId)>,
}

/// The creation or the deletion of an object.
#[derive(Clone, Debug)]
pub(super) struct Change {
    pub(super) name: String,
    pub(super) is_deletion: bool,
    pub(super) by: ClusterId,
    /// The entry of its lineage in [`BucketContents::owners`] before.
    pub(super) owner: Option<(ClusterId, Time)>,
}

/// A cluster's connection to one location. The calls of an operator, who has no cluster, never fail.
pub(super) struct Client {
    pub(super) store: Arc<Mutex<Store>>,
    pub(super) location: usize,
    pub(super) cluster: Option<ClusterId>,
    /// The host that makes the calls, unless they are the checker's.
    pub(super) host: Option<usize>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Fate {
    Works,
    FailsBefore,
    FailsAfter,
    /// A creation takes effect later, and a deletion in part.
    Lingers,
}

impl Store {
    /// The end of the latest outage or partition that affects `host`.
    pub(super) fn unreachable_until(&self, host: Option<usize>) -> Time {
        let partition = host.and_then(|host| self.partitioned_until.get(&host));
        self.outage_until.max(partition.copied().unwrap_or_default())
    }

    /// Lets a creation that has timed out take effect.
    pub(super) fn land(&mut self) {
        if let Some((name, bytes, by)) = self.locations[0].late.pop() {
            self.create(0, name, bytes, by);
        }
    }

    fn create(&mut self, location: usize, name: String, bytes: Bytes, by: ClusterId) -> Creation {
        let contents = &mut self.locations[location];
        let lineage = lineage_of(&name);
        if contents.objects.contains_key(&name) && !self.overwrites {
            return Creation::Exists;
        }
        let owner = contents.owner_of(lineage);
        if log_number(&name).is_some() && owner.is_none_or(|(owner, _)| owner == by) {
            contents.owners.insert(lineage, (by, self.now));
        }
        contents.objects.insert(name.clone(), (bytes, self.now));
        self.changes.push(Change {
            name,
            is_deletion: false,
            by,
            owner,
        });
        Creation::Created
    }

    /// Deletes an object, flips one of its bits, or cuts it short.
    pub(super) fn harm(&mut self, name: &str) {
        let BucketContents { objects, rotten, .. } = &mut self.locations[0];
        let rng = &mut self.rng;
        let (bytes, time) = objects.remove(name).expect("it was just listed");
        let mut bytes = bytes.to_vec();
        let at = rng.index(bytes.len().max(1));
        match (rng.below(4), bytes.get_mut(at)) {
            (0, Some(byte)) => {
                *byte = byte.wrapping_add(1 << rng.below(8));
                rotten.insert(name.to_owned());
            }
            (1, _) => bytes.truncate(at),
            _ => return,
        }
        objects.insert(name.to_owned(), (bytes.into(), time));
    }
}

impl BucketContents {
    /// Makes this URL lead to the objects of `copy`, and leaves the old location in `copy`.
    pub(super) fn redirect_to_copy(&mut self, copy: &mut Self) {
        std::mem::swap(&mut self.objects, &mut copy.objects);
        // On a file system, objects cannot exist without their folders.
        copy.folders.clone_from(&self.folders);
        // The old location can have lineages that began after the copy was made. Another cluster may claim their
        // numbers at the new location, so the old objects need their own record of who wrote them.
        copy.owners.clone_from(&self.owners);
        // A request that was sent to the old location cannot take effect at the new one.
        copy.late = std::mem::take(&mut self.late);
    }

    /// The entry of a lineage in `owners`, while it has any object.
    fn owner_of(&self, lineage: u64) -> Option<(ClusterId, Time)> {
        let mut later = self.objects.range(format!("lineage-{lineage:06}")..);
        let is_used = later.next().is_some_and(|(name, _)| lineage_of(name) == lineage);
        self.owners.get(&lineage).copied().filter(|_| is_used)
    }
}

impl Client {
    fn call<T>(&self, work: impl FnOnce(&mut Store, Fate) -> T) -> Result<T, BucketError> {
        let is_overtaken = || self.store.lock().rng.chance(Chance::percent(25));
        if let Some(step) = MEANWHILE.with_borrow_mut(|steps| steps.pop_if(|_| is_overtaken())) {
            step();
        }
        let store = &mut *self.store.lock();
        let fate = match self.cluster {
            None => return Ok(work(store, Fate::Works)),
            Some(_) if store.now < store.unreachable_until(self.host) => Fate::FailsBefore,
            Some(_) if !store.rng.chance(store.failures) => Fate::Works,
            Some(_) => *store
                .rng
                .pick(&[Fate::FailsBefore, Fate::FailsAfter, Fate::Lingers]),
        };
        store.waited += if fate == Fate::Works {
            LATENCY
        } else {
            store.failure_latency
        };
        let outcome = work(store, fate);
        if fate == Fate::Works {
            Ok(outcome)
        } else {
            Err(failure())
        }
    }

    fn writer(&self) -> ClusterId {
        self.cluster.expect("a restore changes nothing")
    }
}

impl Bucket for Client {
    fn create(&self, name: &str, bytes: Bytes) -> Result<Creation, BucketError> {
        self.call(|store, fate| {
            let contents = &mut store.locations[self.location];
            if store.is_folder && !contents.folders.iter().any(|it| name.starts_with(it)) {
                return Err(failure());
            }
            match fate {
                Fate::Works | Fate::FailsAfter => {
                    return Ok(store.create(self.location, name.into(), bytes, self.writer()));
                }
                Fate::Lingers if !store.is_folder => contents.late.push((name.into(), bytes, self.writer())),
                Fate::Lingers | Fate::FailsBefore => {}
            }
            Err(failure())
        })?
    }

    fn read(&self, objects: &[Object]) -> Result<Vec<Option<Bytes>>, BucketError> {
        self.call(|store, _| {
            let read = |it: &Object| Some(store.locations[self.location].objects.get(&it.name)?.0.clone());
            objects.iter().map(read).collect()
        })
    }

    fn list(&self, folder: &str) -> Result<Listing, BucketError> {
        let prefix = format!("{folder}/");
        let prefix = prefix.trim_start_matches('/');
        self.call(|store, _| {
            let contents = &store.locations[self.location];
            let mut listing = Listing::default();
            let mut folders = BTreeSet::from_iter(
                contents
                    .folders
                    .iter()
                    .map(|it| &**it)
                    .filter(|_| folder.is_empty()),
            );
            for (name, (bytes, created)) in contents.objects.iter().rev() {
                match name.strip_prefix(prefix).map(|rest| rest.find('/')) {
                    Some(Some(end)) => _ = folders.insert(&name[..prefix.len() + end]),
                    Some(None) => listing.objects.push(Object {
                        name: name.clone(),
                        bytes: bytes.len() as u64,
                        version: created.since(Time::START).as_nanos().to_string(),
                    }),
                    None => {}
                }
            }
            listing
                .folders
                .extend(folders.into_iter().rev().map(str::to_owned));
            listing
        })
    }

    fn delete(&self, names: &[String]) -> Result<(), BucketError> {
        self.call(|store, fate| {
            for name in names {
                let contents = &mut store.locations[self.location];
                let owner = contents.owner_of(lineage_of(name));
                let is_spared = fate == Fate::FailsBefore || fate == Fate::Lingers && store.rng.coin();
                if !is_spared && contents.objects.remove(name).is_some() {
                    store.changes.push(Change {
                        name: name.clone(),
                        is_deletion: true,
                        by: self.writer(),
                        owner,
                    });
                }
            }
        })
    }

    fn overwrites(&self, _: &str) -> Result<bool, BucketError> {
        self.call(|store, _| store.overwrites)
    }

    fn is_file_system(&self) -> bool {
        self.store.lock().is_folder
    }

    fn create_folder(&self, name: &str) -> Result<(), BucketError> {
        self.call(|store, fate| {
            if store.is_folder && fate != Fate::FailsBefore {
                store.locations[self.location].folders.insert(name.to_owned());
            }
        })
    }
}

fn failure() -> BucketError {
    BucketError {
        problem: "the call has failed".to_owned(),
        is_lasting: false,
    }
}

pub(super) fn lineage_of(name: &str) -> u64 {
    name["lineage-".len()..][..6]
        .parse()
        .expect("all objects are of lineages")
}

pub(super) fn log_number(name: &str) -> Option<u64> {
    name.rsplit_once('/')?.1.parse().ok()
}

const LATENCY: Duration = Duration::from_millis(20);
