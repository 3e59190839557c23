//! Reading keys: finding those in a range at a revision, then filtering, sorting, limiting and trimming them.
//!
//! The index alone chooses the keys, unless they are sorted by value. Only the values of the chosen ones are read.

use std::cmp::Ordering;
use std::num::NonZeroUsize;

use bytes::Bytes;

use crate::budget::ResponseBudget;
use crate::index::Entry;
use crate::store::Store;
use crate::{
    Error, KeyRange, KeyValue, Projection, Range, RangeResponse, Revision, RevisionFilter, SortOrder,
    SortTarget,
};

/// A key with the numbers of one of its versions.
pub(crate) type Chosen = (Bytes, Entry);

/// The keys that a range has chosen.
#[derive(Default)]
struct Selection {
    chosen: Vec<Chosen>,
    /// The number of keys in the range.
    count: usize,
    /// The number of those that were looked at and passed the filter.
    passed: usize,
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
        let selection = self
            .select(store, usize::MAX, *budget)?
            .expect("every key may be visited");
        let kvs = store.load(&selection.chosen, self.needed(), budget)?;
        Ok(self.respond(revision, &selection, kvs))
    }

    /// As [`Self::read`], if the range is short, its values are in memory, and nothing goes wrong.
    pub(crate) fn read_at_once(&self, store: &Store, budget: &mut ResponseBudget) -> Option<RangeResponse> {
        let selection = self.select(store, SHORT_RANGE, *budget).ok()??;
        let key_only = |(key, entry): &Chosen| entry.to_key_only(key.clone());
        let kvs = match self.needed() {
            Projection::KeysAndValues => store.load_at_once(&selection.chosen, budget)?,
            Projection::KeysOnly | Projection::CountOnly => {
                budget
                    .spend(
                        selection
                            .chosen
                            .iter()
                            .map(|(key, _)| key.len() + KEY_OVERHEAD)
                            .sum(),
                    )
                    .ok()?;
                selection.chosen.iter().map(key_only).collect()
            }
        };
        Some(self.respond(store.revision(), &selection, kvs))
    }

    /// Chooses the keys. Returns `None` if the index has `max_visits` keys in the range, or more.
    fn select(
        &self,
        store: &Store,
        max_visits: usize,
        budget: ResponseBudget,
    ) -> Result<Option<Selection>, Error> {
        // No revision is below 1. A request with such a number that passes the check asks for the newest.
        let at = self.at.filter(|at| *at > Revision(0)).unwrap_or(Revision::NEWEST);
        let (mut selection, mut left) = (Selection::default(), budget);
        if let KeyRange::Single(key) = &self.keys {
            let entry = store
                .index
                .alive_at(key, at)
                .filter(|entry| self.admits(&mut selection, entry));
            selection.chosen.extend(entry.map(|entry| (key.clone(), entry)));
            return Ok(Some(selection));
        }
        let mut keys = store.index.keys(&self.keys, at);
        for _ in 0..max_visits {
            let Some(entry) = keys.next_key() else {
                self.keep_first(&mut selection.chosen);
                return Ok(Some(selection));
            };
            let Some(entry) = entry.filter(|entry| self.admits(&mut selection, entry)) else {
                continue;
            };
            left.spend(keys.key().len() + KEY_OVERHEAD)?;
            selection.chosen.push((Bytes::copy_from_slice(keys.key()), entry));
            // So the few first of millions of keys take little memory, in any order.
            if self.target != SortTarget::Value && selection.chosen.len() / 2 > self.most().max(SHORT_RANGE) {
                self.keep_first(&mut selection.chosen);
                left = budget;
            }
        }
        Ok(None)
    }

    /// Counts a key of the range. Returns true if it may be in the response.
    fn admits(&self, selection: &mut Selection, entry: &Entry) -> bool {
        selection.count += 1;
        let admits = selection.passed < self.wanted_in_key_order() && self.filter.passes(entry);
        selection.passed += usize::from(admits);
        admits
    }

    /// The number of keys to take before sorting: one more than the limit, if the order leaves the first keys the
    /// same. The extra key shows if there are more.
    ///
    /// As in etcd, an unordered request without filters and with a target other than the key sorts what is left
    /// after the limit.
    fn wanted_in_key_order(&self) -> usize {
        let is_unordered = self.order == SortOrder::Unsorted && self.filter == RevisionFilter::default();
        let is_by_key = self.target == SortTarget::Key && self.order != SortOrder::Descend;
        match self.projection {
            Projection::CountOnly => 0,
            _ if is_unordered || is_by_key => self.most().saturating_add(1),
            Projection::KeysAndValues | Projection::KeysOnly => usize::MAX,
        }
    }

    /// Sorts the keys and applies the limit, unless that needs their values.
    fn keep_first(&self, chosen: &mut Vec<Chosen>) {
        let ascending: fn(&Chosen, &Chosen) -> Ordering = match self.target {
            SortTarget::Key => |a, b| a.0.cmp(&b.0),
            SortTarget::Version => |a, b| a.1.version.cmp(&b.1.version),
            SortTarget::Create => |a, b| a.1.create.cmp(&b.1.create),
            SortTarget::Mod => |a, b| a.1.revision().cmp(&b.1.revision()),
            SortTarget::Value => return,
        };
        chosen.sort_by(|a, b| self.directed(ascending(a, b)));
        chosen.truncate(self.most());
    }

    fn respond(&self, revision: Revision, selection: &Selection, mut kvs: Vec<KeyValue>) -> RangeResponse {
        if self.target == SortTarget::Value {
            kvs.sort_by(|a, b| self.directed(a.value.cmp(&b.value)));
            kvs.truncate(self.most());
        }
        if self.projection != self.needed() {
            kvs.iter_mut().for_each(|kv| kv.value = Bytes::new());
        }
        RangeResponse {
            revision,
            kvs,
            more: selection.passed > self.most(),
            count: selection.count,
        }
    }

    /// The part of each chosen key that has to be read.
    fn needed(&self) -> Projection {
        if self.target == SortTarget::Value {
            Projection::KeysAndValues
        } else {
            self.projection
        }
    }

    fn directed(&self, ascending: Ordering) -> Ordering {
        match self.order {
            SortOrder::Unsorted | SortOrder::Ascend => ascending,
            SortOrder::Descend => ascending.reverse(),
        }
    }

    fn most(&self) -> usize {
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
        let mut kvs = match has_values {
            true => self.read_values(chosen)?,
            false => chosen
                .iter()
                .map(|(key, entry)| entry.to_key_only(key.clone()))
                .collect(),
        };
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
        if chosen.len() > SHORT_RANGE
            || !budget.is_small(chosen.iter().map(|(key, entry)| entry.size(key)).sum())
        {
            return None;
        }
        let load = |(key, entry): &Chosen| {
            budget.spend(entry.size(key)).ok()?;
            Some(self.log.find(entry.position).ok()?.in_memory()?.to_key_value())
        };
        chosen.iter().map(load).collect()
    }

    fn read_values(&self, chosen: &[Chosen]) -> Result<Vec<KeyValue>, Error> {
        let mut kvs = Vec::with_capacity(chosen.len());
        for part in chosen.chunks(SHORT_RANGE) {
            for found in self.log.prefetch(part.iter().map(|(_, entry)| entry.position))? {
                kvs.push(self.log.read(found)?.to_key_value());
            }
        }
        Ok(kvs)
    }
}

impl RevisionFilter {
    fn passes(&self, entry: &Entry) -> bool {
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
