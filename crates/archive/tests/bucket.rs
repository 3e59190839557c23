//! A bucket in memory. Its calls fail before or after they take effect, and other work runs between them.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Weak;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use quorate_archive::{Archive, Bucket, BucketError, Creation, Keys, Listing, Object};

use crate::world::{Rng, World};

thread_local! {
    /// The world that may do other work before each call. A bucket is `Send`, so it cannot hold one.
    pub(crate) static WORLD: RefCell<Weak<World>> = const { RefCell::new(Weak::new()) };
}

#[derive(Clone, Default)]
pub(crate) struct Store(Arc<Mutex<Contents>>);

#[derive(Clone, Default)]
pub(crate) struct Contents {
    pub(crate) objects: BTreeMap<String, Bytes>,
    /// The folders that failed calls have left, as on a file system.
    pub(crate) folders: BTreeSet<String>,
    pub(crate) rng: Rng,
    /// The percentage of calls that fail.
    pub(crate) failures: u64,
    pub(crate) overwrites: bool,
    /// Objects whose creation has timed out, and may still take effect.
    pub(crate) late: Vec<(String, Bytes, Option<usize>)>,
    /// The cluster that was the last to add to the log of each lineage.
    pub(crate) owners: BTreeMap<u64, usize>,
    /// The lineages that were closed, the objects that did that, and the lineages from which each cluster has deleted.
    pub(crate) closed: BTreeSet<u64>,
    pub(crate) closing: BTreeSet<String>,
    pub(crate) deleted: BTreeSet<(usize, u64)>,
    /// All bases that were ever finished.
    pub(crate) finished: Vec<Base>,
    /// The objects that were damaged or deleted on purpose.
    pub(crate) harmed: BTreeSet<String>,
    /// The bases that were unfinished together with at least two others.
    crowded: BTreeSet<String>,
    pub(crate) last_created: String,
    pub(crate) requests: u64,
}

/// The connection of one thread of a member of a cluster.
pub(crate) struct Client {
    store: Store,
    cluster: usize,
    changes: AtomicU64,
    /// True while its shipper has no head, so that any object but the first of a lineage closes that.
    pub(crate) is_opening: AtomicBool,
}

/// What the name of a base says.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Base {
    pub(crate) lineage: u64,
    pub(crate) index: u64,
    pub(crate) revision: u64,
    pub(crate) millis: u64,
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
    pub(crate) fn lock(&self) -> MutexGuard<'_, Contents> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn connect(&self, cluster: usize, keys: &Keys) -> (Archive, Arc<Client>) {
        let client = Arc::new(Client {
            store: self.clone(),
            cluster,
            changes: AtomicU64::new(0),
            is_opening: AtomicBool::new(false),
        });
        (Archive::new(client.clone(), keys.clone()), client)
    }

    /// A copy whose calls do not fail.
    pub(crate) fn copy(&self) -> Self {
        let mut contents = self.lock().clone();
        contents.failures = 0;
        Self(Arc::new(Mutex::new(contents)))
    }
}

impl Contents {
    /// An object without a cluster closes its lineage.
    pub(crate) fn create(&mut self, name: String, bytes: Bytes, cluster: Option<usize>) -> Creation {
        if self.objects.contains_key(&name) && !self.overwrites {
            return Creation::Exists;
        }
        match (log_number(&name), cluster) {
            (Some(_), Some(cluster)) => drop(self.owners.insert(lineage_of(&name), cluster)),
            (Some(_), None) => drop((
                self.closed.insert(lineage_of(&name)),
                self.closing.insert(name.clone()),
            )),
            (None, _) => {}
        }
        self.finished.extend(finished_base(&name));
        self.objects.insert(name.clone(), bytes);
        if name.ends_with(".part-0") {
            let stems = |word| {
                self.objects
                    .keys()
                    .filter(move |it| it.contains(word))
                    .map(|it| stem(it))
            };
            let unfinished = &BTreeSet::from_iter(stems(".part-")) - &BTreeSet::from_iter(stems(".end-"));
            if unfinished.len() > 2 {
                self.crowded.extend(unfinished.into_iter().map(str::to_owned));
            }
        }
        self.last_created = name;
        Creation::Created
    }

    /// Deletes an object, flips one of its bits, or cuts it short.
    pub(crate) fn harm(&mut self, name: &str) {
        let mut bytes = self.objects.remove(name).unwrap().to_vec();
        let at = self.rng.place(bytes.len().max(1));
        match self.rng.below(4) {
            _ if !self.harmed.insert(name.to_owned()) => return,
            0 | 1 => return,
            2 => bytes[at] ^= 1 << self.rng.below(8),
            _ => bytes.truncate(at),
        }
        self.objects.insert(name.to_owned(), bytes.into());
    }

    /// Counts missing parts as harmed if their base was one of many unfinished ones. A leader deletes those, and
    /// cannot know that an end is on its way. True if there are any new ones.
    pub(crate) fn excuse_crowding(&mut self) -> bool {
        let before = self.harmed.len();
        for (stem, count) in self.objects.keys().filter_map(|name| name.split_once(".end-")) {
            let parts = (0..count.parse::<u64>().unwrap()).map(|part| format!("{stem}.part-{part}"));
            let missing =
                parts.filter(|part| self.crowded.contains(stem) && !self.objects.contains_key(part));
            self.harmed.extend(missing);
        }
        self.harmed.len() > before
    }

    /// The lineage and the number of the very last log object.
    pub(crate) fn tip(&self) -> Option<(u64, u64)> {
        let mut names = self.objects.keys().rev();
        names.find_map(|name| Some((lineage_of(name), log_number(name)?)))
    }

    /// The newest lineage, and its owner.
    pub(crate) fn newest(&self) -> Option<(u64, usize)> {
        self.owners
            .last_key_value()
            .map(|(lineage, owner)| (*lineage, *owner))
    }

    /// The lineages that have a log, and were neither closed nor harmed.
    pub(crate) fn open(&self) -> BTreeSet<u64> {
        let logs = self.objects.keys().filter(|name| log_number(name).is_some());
        logs.map(|name| lineage_of(name))
            .filter(|it| !self.closed.contains(it) && !self.is_harmed(*it))
            .collect()
    }

    pub(crate) fn is_harmed(&self, lineage: u64) -> bool {
        self.harmed.iter().any(|name| lineage_of(name) == lineage)
    }
}

impl Client {
    /// The number of objects that it has created or deleted, or may yet.
    pub(crate) fn changes(&self) -> u64 {
        self.changes.load(Ordering::Relaxed)
    }

    fn call<T>(&self, work: impl FnOnce(&mut Contents, Fate) -> T) -> Result<T, BucketError> {
        if let Some(world) = WORLD.with_borrow(Weak::upgrade) {
            world.meanwhile();
        }
        let mut contents = self.store.lock();
        contents.requests += 1;
        let fate = match contents.rng.percent(contents.failures) {
            true => *contents
                .rng
                .pick(&[Fate::FailsBefore, Fate::FailsAfter, Fate::Lingers]),
            false => Fate::Works,
        };
        let outcome = work(&mut contents, fate);
        (fate == Fate::Works).then_some(outcome).ok_or(BucketError {
            problem: "the call has timed out".to_owned(),
            is_lasting: false,
        })
    }
}

impl Bucket for Client {
    fn create(&self, name: &str, bytes: Bytes) -> Result<Creation, BucketError> {
        let closes = self.is_opening.load(Ordering::Relaxed) && log_number(name) > Some(0);
        let cluster = Some(self.cluster).filter(|_| !closes);
        self.call(|contents, fate| {
            let is_new = !contents.objects.contains_key(name);
            self.changes.fetch_add(is_new.into(), Ordering::Relaxed);
            match fate {
                Fate::Works | Fate::FailsAfter => return contents.create(name.into(), bytes, cluster),
                Fate::FailsBefore => drop(contents.folders.insert(format!("{}/", parent(name)))),
                Fate::Lingers => contents.late.push((name.into(), bytes, cluster)),
            }
            Creation::Exists
        })
    }

    fn read(&self, objects: &[Object]) -> Result<Vec<Option<Bytes>>, BucketError> {
        self.call(|contents, _| {
            Vec::from_iter(objects.iter().map(|it| contents.objects.get(&it.name).cloned()))
        })
    }

    fn list(&self, folder: &str) -> Result<Listing, BucketError> {
        let prefix = format!("{folder}/");
        let prefix = prefix.trim_start_matches('/');
        self.call(|contents, _| {
            let mut listing = Listing::default();
            let names = contents.objects.keys().chain(&contents.folders);
            for (name, rest) in names.filter_map(|name| Some((name, name.strip_prefix(prefix)?))) {
                match (rest.find('/'), contents.objects.get(name)) {
                    (Some(end), _) if listing.folders.iter().any(|it| *it == name[..prefix.len() + end]) => {}
                    (Some(end), _) => listing.folders.push(name[..prefix.len() + end].to_owned()),
                    (None, bytes) => listing.objects.extend(bytes.map(|bytes| Object {
                        name: name.clone(),
                        bytes: bytes.len() as u64,
                    })),
                }
            }
            listing.folders.reverse();
            listing.objects.reverse();
            listing
        })
    }

    fn delete(&self, names: &[String]) -> Result<(), BucketError> {
        if names.is_empty() {
            return Ok(());
        }
        self.call(|contents, fate| {
            for name in names {
                if fate != Fate::FailsBefore && (fate != Fate::Lingers || contents.rng.percent(50)) {
                    let was_there = contents.objects.remove(name).is_some();
                    self.changes.fetch_add(was_there.into(), Ordering::Relaxed);
                    contents.deleted.insert((self.cluster, lineage_of(name)));
                    contents.folders.remove(&format!("{}/", parent(name)));
                }
            }
        })
    }

    fn is_file_system(&self) -> bool {
        false
    }

    fn create_folder(&self, _: &str) -> Result<(), BucketError> {
        Ok(())
    }
}

fn parent(name: &str) -> &str {
    name.rsplit_once('/').unwrap().0
}

pub(crate) fn lineage_of(name: &str) -> u64 {
    name["lineage-".len()..][..6].parse().unwrap()
}

pub(crate) fn log_number(name: &str) -> Option<u64> {
    name.rsplit_once('/')?.1.parse().ok()
}

/// The base whose last object has this name.
pub(crate) fn finished_base(name: &str) -> Option<Base> {
    let mut fields = name.split_once(".end-")?.0.rsplit_once('/')?.1.split('-');
    let [index, revision, millis] = std::array::from_fn(|_| fields.next().unwrap().parse().unwrap());
    Some(Base {
        lineage: lineage_of(name),
        index,
        revision,
        millis,
    })
}

/// The part of a name that all objects of a base share.
pub(crate) fn stem(name: &str) -> &str {
    name.split_once('.').map_or(name, |(stem, _)| stem)
}
