//! Sorting more keys than fit into memory: each walk through the range finds the next few of them.
//!
//! Keys that are equal by the sort target are in ascending order of key, as after a stable sort.

use std::cell::RefCell;
use std::cmp::Ordering;
use std::collections::{BinaryHeap, VecDeque};

use bytes::Bytes;

use crate::index::Entry;
use crate::range::{Chosen, Tally};
use crate::record::Position;
use crate::store::Store;
use crate::{Error, Range, SortTarget};

/// The progress of a sorted range.
#[derive(Clone, Debug, Default)]
pub(super) struct Sorted {
    next: VecDeque<Candidate>,
    /// The key that was taken last.
    last: Option<Candidate>,
}

#[derive(Clone, Debug)]
struct Candidate {
    key: Bytes,
    entry: Entry,
    /// The beginning of the value, if the keys are sorted by value.
    head: Vec<u8>,
}

impl Sorted {
    pub(super) fn peek(&self) -> Option<(&Bytes, &Entry)> {
        self.next.front().map(|next| (&next.key, &next.entry))
    }

    pub(super) fn pop(&mut self) -> Option<Chosen> {
        let last = self.last.insert(self.next.pop_front()?);
        Some((last.key.clone(), last.entry))
    }

    pub(super) fn memory(&self) -> usize {
        self.next.iter().map(Candidate::memory).sum()
    }

    pub(super) fn shrink(&mut self) {
        self.next = VecDeque::new();
    }

    /// Finds the next keys: at least one, and at most `max_keys` and `max_bytes`.
    pub(super) fn refill(
        &mut self,
        store: &Store,
        (range, until): (&Range, Position),
        max_keys: usize,
        max_bytes: usize,
    ) -> Result<(), Error> {
        let failure = RefCell::new(None);
        let order = Order {
            range,
            store,
            failure,
        };
        let ranked = |candidate| Ranked(candidate, &order);
        let last = self.last.clone().map(ranked);
        // No key from `end` on is kept, or the keys between the kept ones would be skipped.
        let (mut kept, mut bytes, mut end) = (BinaryHeap::new(), 0, None);
        let (mut keys, mut tally) = (store.index.keys_until(&range.keys, until), Tally::default());
        while let Some(entry) = keys.next_alive() {
            if !range.admits(&mut tally, &entry) {
                continue;
            }
            let key = Bytes::copy_from_slice(keys.key());
            let head = order.head(&entry, (max_bytes / max_keys).max(LEAST_HEAD))?;
            let next = ranked(Candidate { key, entry, head });
            if last.as_ref().is_none_or(|last| *last < next) && end.as_ref().is_none_or(|end| next < *end) {
                bytes += next.0.memory();
                kept.push(next);
            }
            while kept.len() > max_keys || (bytes > max_bytes && kept.len() > 1) {
                end = kept.pop().inspect(|dropped| bytes -= dropped.0.memory());
            }
        }
        self.next = kept.into_sorted_vec().into_iter().map(|next| next.0).collect();
        order.failure.take().map_or(Ok(()), Err)
    }
}

impl Candidate {
    fn memory(&self) -> usize {
        size_of::<Candidate>() + self.key.len() + self.head.len()
    }
}

/// The order of a range. Comparing may have to read values, and the first failure of that is kept.
struct Order<'a> {
    range: &'a Range,
    store: &'a Store,
    failure: RefCell<Option<Error>>,
}

impl Order<'_> {
    fn head(&self, entry: &Entry, max_bytes: usize) -> Result<Vec<u8>, Error> {
        if self.range.target != SortTarget::Value {
            return Ok(Vec::new());
        }
        let value = self.store.value(entry)?;
        Ok(value[..value.len().min(max_bytes)].to_vec())
    }

    fn compare(&self, a: &Candidate, b: &Candidate) -> Ordering {
        let by_target = self.range.compare((&a.key, &a.entry), (&b.key, &b.entry));
        let by_target = by_target.unwrap_or_else(|| self.range.directed(self.compare_values(a, b)));
        by_target.then_with(|| a.key.cmp(&b.key))
    }

    fn compare_values(&self, a: &Candidate, b: &Candidate) -> Ordering {
        let common = a.head.len().min(b.head.len());
        a.head[..common].cmp(&b.head[..common]).then_with(|| {
            if a.entry.value_bytes.min(b.entry.value_bytes) == common {
                return a.entry.value_bytes.cmp(&b.entry.value_bytes);
            }
            let whole = || Ok(self.store.value(&a.entry)?.cmp(&self.store.value(&b.entry)?));
            whole().unwrap_or_else(|error| {
                self.failure.borrow_mut().get_or_insert(error);
                Ordering::Equal
            })
        })
    }
}

struct Ranked<'a>(Candidate, &'a Order<'a>);

impl Ord for Ranked<'_> {
    fn cmp(&self, other: &Self) -> Ordering {
        self.1.compare(&self.0, &other.0)
    }
}

impl PartialOrd for Ranked<'_> {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for Ranked<'_> {
    fn eq(&self, other: &Self) -> bool {
        self.cmp(other).is_eq()
    }
}

impl Eq for Ranked<'_> {}

/// The bytes of a value that are kept for comparisons, however many keys there are.
const LEAST_HEAD: usize = 64;
