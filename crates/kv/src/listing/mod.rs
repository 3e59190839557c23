//! Reading a range of any size in bounded memory: first its size, then its keys in order, a few at a time.
//!
//! - All keys are those of one moment, whatever is written or compacted meanwhile.
//! - A listing keeps no index, because writes would have to copy it. Each step takes a newer [`Reader`].
//! - A step only chooses keys. Their values are read apart from it, so several threads can read for one listing.

mod sorted;

use crate::budget::ResponseBudget;
use crate::index::Entry;
use crate::log::Caching;
use crate::range::{Chosen, KEY_OVERHEAD, Tally, caching_for};
use crate::record::Position;
use crate::store::Store;
use crate::{Error, KeyValue, LeaseId, Projection, Range, RangeResponse, Reader, Revision};
use sorted::Sorted;

/// A range that is read in steps. It keeps compacted versions from being removed, so drop it when it is done.
///
/// Call [`Self::measure`] once, and then [`Self::take`] until [`Self::is_done`].
#[derive(Clone, Debug)]
pub struct Listing {
    /// In key order, its keys are those that have not been read yet.
    range: Range,
    /// The last change that the listing sees.
    until: Position,
    /// A store without an index, which protects the versions.
    pinned: Store,
    /// The number of keys that have not been read yet.
    left: usize,
    next_bytes: usize,
    /// `None` if the keys are in the order of the index.
    sorted: Option<Box<Sorted>>,
    caching: Caching,
}

/// Some consecutive keys of a [`Listing`], whose values are not read yet. It protects them as its listing does.
#[derive(Debug)]
pub struct ListingPart {
    chosen: Vec<Chosen>,
    bytes: usize,
    projection: Projection,
    caching: Caching,
    pinned: Store,
}

impl ListingPart {
    /// The bytes for which the keys count. Neither the part's memory nor a compact encoding of the keys takes more.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Reads the keys, and shows them to `each` in order. This may wait for a disk.
    ///
    /// # Errors
    /// [`Error::Unreadable`].
    pub fn read(&self, each: impl FnMut(KeyValue)) -> Result<(), Error> {
        self.pinned
            .load_each(&self.chosen, self.projection, self.caching, each)
    }
}

/// What is known of a range before any value is read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct ListingSummary {
    /// As [`RangeResponse::count`].
    pub count: usize,
    /// As [`RangeResponse::more`].
    pub more: bool,
    /// The sum of the sizes of the keys that will be read.
    pub bytes: usize,
}

/// A [`KeyValue`] with lengths in place of its key and value.
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub struct KeyOutline {
    /// The length of the key.
    pub key_bytes: usize,
    /// The length of the value, or 0 if values are left out.
    pub value_bytes: usize,
    /// The revision that created the key.
    pub create_revision: Revision,
    /// The revision of this version.
    pub mod_revision: Revision,
    /// The number of puts since the key was created.
    pub version: i64,
    /// The lease of the key.
    pub lease: Option<LeaseId>,
}

impl Reader {
    /// Begins to read a range in steps.
    ///
    /// # Errors
    /// [`Error::EmptyKey`], [`Error::FutureRevision`] and [`Error::Compacted`].
    pub fn list(&self, range: &Range) -> Result<Listing, Error> {
        range.check(&self.store)?;
        Ok(Listing::of_newest(range, &self.store))
    }
}

impl Listing {
    /// A listing that sees the changes up to `until`, unless the range names a revision.
    pub(crate) fn new(range: Range, store: &Store, until: Position) -> Listing {
        Listing {
            until: range.revision().map_or(until, Position::end_of),
            sorted: (!range.is_in_key_order()).then(Box::default),
            pinned: store.without_index(),
            left: 0,
            next_bytes: 0,
            caching: Caching::Use,
            range,
        }
    }

    pub(crate) fn of_newest(range: &Range, store: &Store) -> Listing {
        Listing::new(range.clone(), store, Position::end_of(store.revision()))
    }

    /// Counts the keys, and adds up `size` over those that will be read. Sorting may take `sort_bytes` of memory.
    ///
    /// # Errors
    /// [`Error::Unreadable`], also if a snapshot has replaced the keyspace.
    pub fn measure(
        &mut self,
        reader: &Reader,
        sort_bytes: usize,
        size: impl Fn(&KeyOutline) -> usize,
    ) -> Result<ListingSummary, Error> {
        self.measure_in(self.store_of(reader)?, sort_bytes, &size)
    }

    /// Takes the next keys, of at most `max_bytes`. The part has none if [`Self::next_bytes`] is more than that.
    ///
    /// # Errors
    /// As [`Self::measure`].
    pub fn take(
        &mut self,
        reader: &Reader,
        max_bytes: usize,
        sort_bytes: usize,
    ) -> Result<ListingPart, Error> {
        let mut chosen = self.choose(self.store_of(reader)?, max_bytes, sort_bytes)?;
        chosen.shrink_to_fit();
        Ok(ListingPart {
            bytes: chosen
                .iter()
                .map(|(key, entry)| weight(&self.range, key, entry))
                .sum(),
            chosen,
            projection: self.range.projection,
            caching: self.caching,
            pinned: self.pinned.clone(),
        })
    }

    /// True if all keys have been taken.
    #[must_use]
    pub fn is_done(&self) -> bool {
        self.left == 0
    }

    /// The size of the key that did not fit into the last [`Self::take`].
    #[must_use]
    pub fn next_bytes(&self) -> usize {
        self.next_bytes
    }

    /// The memory of the keys that are sorted and not read yet, in bytes.
    #[must_use]
    pub fn memory(&self) -> usize {
        self.sorted.as_ref().map_or(0, |sorted| sorted.memory())
    }

    /// Frees [`Self::memory`]. The next step sorts these keys again.
    pub fn shrink(&mut self) {
        if let Some(sorted) = &mut self.sorted {
            sorted.shrink();
        }
    }

    /// Reads the whole range at once, if it fits into the budget.
    pub(crate) fn read_whole(
        mut self,
        store: &Store,
        revision: Revision,
        budget: &mut ResponseBudget,
    ) -> Result<RangeResponse, Error> {
        let size = |key: &KeyOutline| key.key_bytes + key.value_bytes + KEY_OVERHEAD;
        let ListingSummary { count, more, bytes } = self.measure_in(store, budget.left(), &size)?;
        let reservation = budget.reserve(bytes, &store.response_bytes)?;
        let chosen = self.choose(store, usize::MAX, usize::MAX)?;
        let mut kvs = Vec::with_capacity(chosen.len());
        store.load_each(&chosen, self.range.projection, self.caching, |kv| kvs.push(kv))?;
        if let Some((reservation, first)) = reservation.zip(kvs.first_mut()) {
            reservation.tie_to(first);
        }
        Ok(RangeResponse {
            revision,
            kvs,
            more,
            count,
        })
    }

    fn measure_in(
        &mut self,
        store: &Store,
        sort_bytes: usize,
        size: &dyn Fn(&KeyOutline) -> usize,
    ) -> Result<ListingSummary, Error> {
        let (mut tally, mut bytes, most) = (Tally::default(), 0, self.range.most());
        let mut keys = store.index.keys_until(&self.range.keys, self.until);
        // A response that fails in its middle cannot say why, so a value that is known to be lost fails it now.
        let reads_values = self.sorted.is_none() && self.range.projection == Projection::KeysAndValues;
        let lost = if reads_values {
            store.lost_records()
        } else {
            Vec::new()
        };
        while self.range.wants_more(&tally)
            && let Some(entry) = keys.next_alive()
        {
            if self.range.admits(&mut tally, &entry) && tally.passed <= most {
                store.refuse_lost(&lost, &entry)?;
                bytes += size(&outline(&self.range, keys.key(), &entry));
            }
        }
        self.left = tally.passed.min(most);
        let more = tally.passed > most;
        if more && self.sorted.is_some() {
            // Only sorting shows which keys are within the limit.
            let mut trial = self.clone();
            bytes = 0;
            while let Some((key, entry)) = trial.next_sorted(store, usize::MAX, sort_bytes)? {
                bytes += size(&outline(&self.range, &key, &entry));
            }
        }
        let count = match self.range.wants_more(&tally) {
            true => tally.count,
            false => store.index.count(&self.range.keys, self.until),
        };
        self.caching = caching_for(count);
        Ok(ListingSummary { count, more, bytes })
    }

    /// Chooses the next keys. The index alone decides, unless they are sorted by value.
    fn choose(
        &mut self,
        store: &Store,
        mut max_bytes: usize,
        sort_bytes: usize,
    ) -> Result<Vec<Chosen>, Error> {
        let mut chosen = Vec::new();
        if self.sorted.is_some() {
            while let Some((key, entry)) = self.next_sorted(store, max_bytes, sort_bytes)? {
                max_bytes -= weight(&self.range, &key, &entry);
                chosen.push((key, entry));
            }
            return Ok(chosen);
        }
        let mut keys = store.index.keys_until(&self.range.keys, self.until);
        while self.left > 0 {
            let entry = keys.next_alive().ok_or_else(vanished)?;
            if !self.range.filter.passes(&entry) {
                continue;
            }
            let key = bytes::Bytes::copy_from_slice(keys.key());
            self.next_bytes = weight(&self.range, &key, &entry);
            if self.next_bytes > max_bytes {
                self.range.keys = self.range.keys.starting_at(key);
                break;
            }
            max_bytes -= self.next_bytes;
            self.left -= 1;
            chosen.push((key, entry));
        }
        Ok(chosen)
    }

    /// Takes the next key of a sorted range, if there is one and it has at most `max_bytes`.
    fn next_sorted(
        &mut self,
        store: &Store,
        max_bytes: usize,
        sort_bytes: usize,
    ) -> Result<Option<Chosen>, Error> {
        let Some(sorted) = self.sorted.as_mut().filter(|_| self.left > 0) else {
            return Ok(None);
        };
        if sorted.peek().is_none() {
            sorted.refill(store, (&self.range, self.until), self.left, sort_bytes)?;
        }
        let (key, entry) = sorted.peek().ok_or_else(vanished)?;
        self.next_bytes = weight(&self.range, key, entry);
        if self.next_bytes > max_bytes {
            return Ok(None);
        }
        self.left -= 1;
        Ok(sorted.pop())
    }

    fn store_of<'a>(&self, reader: &'a Reader) -> Result<&'a Store, Error> {
        match reader.store.log.is(&self.pinned.log) {
            true => Ok(&reader.store),
            false => Err(Error::Unreadable(
                "this member installed a Raft snapshot while the read was in progress".to_owned(),
            )),
        }
    }
}

fn outline(range: &Range, key: &[u8], entry: &Entry) -> KeyOutline {
    KeyOutline {
        key_bytes: key.len(),
        value_bytes: match range.projection {
            Projection::KeysAndValues => entry.value_bytes,
            Projection::KeysOnly | Projection::CountOnly => 0,
        },
        create_revision: entry.create,
        mod_revision: entry.revision(),
        version: entry.version,
        lease: entry.lease,
    }
}

/// The bytes for which a key counts in [`Listing::take`].
fn weight(range: &Range, key: &[u8], entry: &Entry) -> usize {
    NUMBERS_BYTES + key.len() + outline(range, key, entry).value_bytes
}

fn vanished() -> Error {
    Error::Unreadable(
        "keys are missing from the range result because the store view is older than the range request"
            .to_owned(),
    )
}

/// An upper bound for the numbers of a key, in a [`ListingPart`] and in any compact encoding.
const NUMBERS_BYTES: usize = 96;
const _: () = assert!(size_of::<Chosen>() <= NUMBERS_BYTES);
