//! Reading keys: finding those in a range at a revision, then filtering, sorting, limiting and trimming them.
//!
//! The index alone chooses the keys, unless they are sorted by value. Only the values of the chosen ones are read.
//! This file has the rules, and reads short ranges. All others are read by a [`Listing`].

use std::cmp::Ordering;
use std::num::NonZeroUsize;

use bytes::Bytes;

use crate::budget::ResponseBudget;
use crate::index::Entry;
use crate::log::Caching;
use crate::store::Store;
use crate::{
    Error, KeyRange, KeyValue, Listing, Projection, Range, RangeResponse, Revision, RevisionFilter,
    SortOrder, SortTarget,
};

/// A key with the numbers of one of its versions.
pub(crate) type Chosen = (Bytes, Entry);

/// The keys that a walk through a range has seen.
#[derive(Default)]
pub(crate) struct Tally {
    /// The number of keys that it has come to.
    pub(crate) count: usize,
    /// The number of those that were looked at and passed the filter.
    pub(crate) passed: usize,
}

impl Range {
    /// Refuses a range that cannot be read in this state.
    pub(crate) fn check(&self, store: &Store) -> Result<(), Error> {
        crate::check::keys(&self.keys)?;
        self.at.map_or(Ok(()), |revision| store.check_readable(revision))
    }

    /// Reads the range from a store. `revision` is the newest one, for the response.
    pub(crate) fn read(
        &self,
        store: &Store,
        revision: Revision,
        budget: &mut ResponseBudget,
    ) -> Result<RangeResponse, Error> {
        let mut tried = *budget;
        if let Some(response) = self.read_at_once(store, &mut tried) {
            *budget = tried;
            return Ok(RangeResponse { revision, ..response });
        }
        Listing::of_newest(self, store).read_whole(store, revision, budget)
    }

    /// As [`Self::read`], if the range is short, its values are in memory, and nothing goes wrong.
    pub(crate) fn read_at_once(&self, store: &Store, budget: &mut ResponseBudget) -> Option<RangeResponse> {
        let mut tally = Tally::default();
        let chosen = self.select_short(store, &mut tally)?;
        let key_only = |(key, entry): Chosen| entry.to_key_only(key);
        let mut kvs = match self.needed() {
            Projection::KeysAndValues => store.load_at_once(&chosen, budget)?,
            Projection::KeysOnly | Projection::CountOnly => {
                budget.spend_at_once(chosen.iter().map(|(key, _)| key.len() + KEY_OVERHEAD).sum())?;
                chosen.into_iter().map(key_only).collect()
            }
        };
        if self.target == SortTarget::Value {
            kvs.sort_by(|a, b| self.directed(a.value.cmp(&b.value)));
            kvs.truncate(self.most());
        }
        if self.projection != self.needed() {
            kvs.iter_mut().for_each(|kv| kv.value = Bytes::new());
        }
        Some(RangeResponse {
            revision: store.revision(),
            kvs,
            more: tally.passed > self.most(),
            count: tally.count,
        })
    }

    /// Chooses the keys. Returns `None` if the index has too many in the range.
    fn select_short(&self, store: &Store, tally: &mut Tally) -> Option<Vec<Chosen>> {
        let at = self.revision().unwrap_or(Revision::NEWEST);
        if let KeyRange::Single(key) = &self.keys {
            let entry = store.index.alive_at(key, at);
            let entry = entry.filter(|entry| self.admits(tally, entry));
            return Some(Vec::from_iter(entry.map(|entry| (key.clone(), entry))));
        }
        let (mut keys, mut chosen) = (store.index.keys(&self.keys, at), Vec::new());
        for _ in 0..SHORT_RANGE {
            let Some(entry) = keys.next_key() else {
                self.keep_first(&mut chosen);
                return Some(chosen);
            };
            if let Some(entry) = entry.filter(|entry| self.admits(tally, entry)) {
                chosen.push((Bytes::copy_from_slice(keys.key()), entry));
            }
        }
        None
    }

    /// The revision to read at, or `None` for the newest.
    pub(crate) fn revision(&self) -> Option<Revision> {
        // No revision is below 1. A request with such a number that passes the check asks for the newest.
        self.at.filter(|at| *at > Revision(0))
    }

    /// Counts a key of the range. Returns true if it may be in the response.
    pub(crate) fn admits(&self, tally: &mut Tally, entry: &Entry) -> bool {
        tally.count += 1;
        let admits = self.wants_more(tally) && self.filter.passes(entry);
        tally.passed += usize::from(admits);
        admits
    }

    /// False once no later key can be in the response.
    pub(crate) fn wants_more(&self, tally: &Tally) -> bool {
        tally.passed < self.wanted_in_key_order()
    }

    /// True if the response has the order of the index.
    pub(crate) fn is_in_key_order(&self) -> bool {
        self.target == SortTarget::Key && self.order != SortOrder::Descend
    }

    /// The number of keys to take before sorting: one more than the limit, if the order leaves the first keys the
    /// same. The extra key shows if there are more.
    ///
    /// As in etcd, an unordered request without filters and with a target other than the key sorts what is left
    /// after the limit.
    fn wanted_in_key_order(&self) -> usize {
        let is_unordered = self.order == SortOrder::Unsorted && self.filter == RevisionFilter::default();
        match self.projection {
            Projection::CountOnly => 0,
            _ if is_unordered || self.is_in_key_order() => self.most().saturating_add(1),
            Projection::KeysAndValues | Projection::KeysOnly => usize::MAX,
        }
    }

    /// Sorts the keys and applies the limit, unless that needs their values.
    fn keep_first(&self, chosen: &mut Vec<Chosen>) {
        if self.target != SortTarget::Value {
            chosen.sort_by(|a, b| {
                self.compare((&a.0, &a.1), (&b.0, &b.1))
                    .unwrap_or(Ordering::Equal)
            });
            chosen.truncate(self.most());
        }
    }

    /// The order of two keys in the response, or `None` if it depends on their values.
    pub(crate) fn compare(&self, a: (&[u8], &Entry), b: (&[u8], &Entry)) -> Option<Ordering> {
        Some(self.directed(match self.target {
            SortTarget::Key => a.0.cmp(b.0),
            SortTarget::Version => a.1.version.cmp(&b.1.version),
            SortTarget::Create => a.1.create.cmp(&b.1.create),
            SortTarget::Mod => a.1.revision().cmp(&b.1.revision()),
            SortTarget::Value => return None,
        }))
    }

    /// The part of each chosen key that has to be read.
    fn needed(&self) -> Projection {
        if self.target == SortTarget::Value {
            Projection::KeysAndValues
        } else {
            self.projection
        }
    }

    pub(crate) fn directed(&self, ascending: Ordering) -> Ordering {
        match self.order {
            SortOrder::Unsorted | SortOrder::Ascend => ascending,
            SortOrder::Descend => ascending.reverse(),
        }
    }

    pub(crate) fn most(&self) -> usize {
        self.limit.map_or(usize::MAX, NonZeroUsize::get)
    }
}

impl Store {
    /// The budget with which a response begins.
    pub(crate) fn response_budget(&self) -> ResponseBudget {
        ResponseBudget::new(
            self.log
                .storage()
                .map_or(usize::MAX, |storage| storage.response_bytes),
        )
    }

    /// Returns versions as clients see them. The budget is checked before anything is read.
    pub(crate) fn load(
        &self,
        chosen: &[Chosen],
        projection: Projection,
        budget: &mut ResponseBudget,
    ) -> Result<Vec<KeyValue>, Error> {
        let has_values = projection == Projection::KeysAndValues;
        let size =
            |(key, entry): &Chosen| key.len() + KEY_OVERHEAD + if has_values { entry.value_bytes } else { 0 };
        let reservation = budget.reserve(chosen.iter().map(size).sum(), &self.response_bytes)?;
        let mut kvs = Vec::with_capacity(chosen.len());
        self.load_each(chosen, projection, caching_for(chosen.len()), |kv| kvs.push(kv))?;
        if let Some((reservation, first)) = reservation.zip(kvs.first_mut()) {
            reservation.tie_to(first);
        }
        Ok(kvs)
    }

    /// Returns versions with their values, if they are few, small, in memory, and within the budget.
    pub(crate) fn load_at_once(
        &self,
        chosen: &[Chosen],
        budget: &mut ResponseBudget,
    ) -> Option<Vec<KeyValue>> {
        if chosen.len() > SHORT_RANGE {
            return None;
        }
        budget.spend_at_once(chosen.iter().map(|(key, entry)| entry.size(key)).sum())?;
        let load =
            |(_, entry): &Chosen| Some(self.log.find(entry.position).ok()?.in_memory()?.to_key_value());
        chosen.iter().map(load).collect()
    }

    /// Shows versions to `each` as clients see them, for a caller who has bounded the memory.
    pub(crate) fn load_each(
        &self,
        chosen: &[Chosen],
        projection: Projection,
        caching: Caching,
        mut each: impl FnMut(KeyValue),
    ) -> Result<(), Error> {
        if projection != Projection::KeysAndValues {
            chosen
                .iter()
                .for_each(|(key, entry)| each(entry.to_key_only(key.clone())));
            return Ok(());
        }
        chosen.chunks(SHORT_RANGE).try_for_each(|part| {
            let positions = part.iter().map(|(_, entry)| entry.position);
            self.log
                .read_many(positions, caching, |record| each(record.to_key_value()))
        })
    }
}

/// Only the keys of a short range are worth keeping, because only such a range is answered from the cache at once.
pub(crate) fn caching_for(keys: usize) -> Caching {
    if keys <= SHORT_RANGE {
        Caching::Use
    } else {
        Caching::Bypass
    }
}

impl RangeResponse {
    /// The response to a range that has not been read yet: see [`Listing`].
    #[must_use]
    pub fn unread(revision: Revision) -> Self {
        Self {
            revision,
            kvs: Vec::new(),
            more: false,
            count: 0,
        }
    }
}

impl RevisionFilter {
    pub(crate) fn passes(&self, entry: &Entry) -> bool {
        let within = |revision: Revision, min: Option<Revision>, max: Option<Revision>| {
            min.is_none_or(|min| min <= revision) && max.is_none_or(|max| revision <= max)
        };
        within(entry.revision(), self.min_mod, self.max_mod)
            && within(entry.create, self.min_create, self.max_create)
    }
}

/// The number of keys that are visited in some 0.1 ms.
const SHORT_RANGE: usize = 512;
/// The memory that a key takes on its way into a response, besides its bytes and its value.
pub(crate) const KEY_OVERHEAD: usize = size_of::<Chosen>() + size_of::<KeyValue>();
