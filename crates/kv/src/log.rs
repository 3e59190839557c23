//! Every version of every key, in order of revision. This is the log of the keyspace's history, not the Raft log.
//!
//! - Records are pushed in strictly ascending order of position.
//! - Clones share the records, so other threads can read while commands are applied.
//! - A record that cannot be read is an error. Nothing else is ever returned in its place.

use std::collections::BTreeMap;
use std::fmt;
use std::ops::Bound;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use quorate_segments::{Place, ReadError, Segments, read_scattered};

use crate::cache::Cache;
use crate::record::{Position, Record};
use crate::{Error, Revision};

/// The files in which a keyspace keeps its values and history, and the memory that reading them may take.
#[derive(Clone)]
pub struct Storage {
    /// The storage engine. Its owner drives its background work, and lists it in each snapshot.
    pub segments: Segments,
    /// The most bytes of records that are kept in memory because clients have read them.
    pub cache_bytes: usize,
    /// The most bytes of keys and values in one response. A larger one is refused. Large responses together take
    /// twice as many at most.
    pub response_bytes: usize,
}

impl Storage {
    /// Storage without a cache, and without a bound on responses.
    #[must_use]
    pub fn new(segments: Segments) -> Self {
        Self {
            segments,
            cache_bytes: 0,
            response_bytes: usize::MAX,
        }
    }

    fn handle(&self, position: Position) -> Result<Place, Error> {
        let handle = self.segments.place(stored(position)).map_err(unreadable)?;
        handle.ok_or_else(|| missing(position))
    }
}

/// The records of all revisions, without those that compactions have removed.
#[derive(Clone, derive_more::Debug)]
#[debug("RevisionLog {{ .. }}")]
pub(crate) struct RevisionLog(Arc<Backend>);

enum Backend {
    Memory(Mutex<BTreeMap<Position, Record>>),
    Files(Storage, Mutex<Cache>),
}

/// A record that was looked up. It stays readable whatever happens to the log.
#[derive(Clone)]
pub(crate) enum Found {
    Memory(Record),
    File(Place),
}

/// The part that the cache has in a reading of many records.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Caching {
    /// They are looked up in it, and kept in it.
    Use,
    /// None, because they would only push out the records that are read often.
    Bypass,
}

impl RevisionLog {
    pub(crate) fn in_memory() -> Self {
        Self(Arc::new(Backend::Memory(Mutex::default())))
    }

    pub(crate) fn on(storage: Storage) -> Self {
        let cache = Mutex::new(Cache::new(storage.cache_bytes));
        Self(Arc::new(Backend::Files(storage, cache)))
    }

    /// True if both are clones of one log.
    pub(crate) fn is(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }

    pub(crate) fn resize_cache(&self, bytes: usize) {
        if let Backend::Files(_, cache) = &*self.0 {
            // The records are freed after the lock is released.
            let _old = std::mem::replace(&mut *lock(cache), Cache::new(bytes));
        }
    }

    pub(crate) fn cached_bytes(&self) -> usize {
        match &*self.0 {
            Backend::Memory(_) => 0,
            Backend::Files(_, cache) => lock(cache).bytes(),
        }
    }

    pub(crate) fn storage(&self) -> Option<&Storage> {
        match &*self.0 {
            Backend::Memory(_) => None,
            Backend::Files(storage, _) => Some(storage),
        }
    }

    /// Adds a record after all others.
    pub(crate) fn push(&self, record: &Record) -> Result<(), Error> {
        match &*self.0 {
            Backend::Memory(records) => drop(lock(records).insert(record.position(), record.clone())),
            Backend::Files(storage, _) => {
                let appended = storage
                    .segments
                    .append(stored(record.position()), record.block().clone());
                appended.map_err(|error| Error::StorageFailed(error.to_string()))?;
            }
        }
        Ok(())
    }

    /// Removes the record at a position.
    pub(crate) fn remove(&self, position: Position) {
        match &*self.0 {
            Backend::Memory(records) => drop(lock(records).remove(&position)),
            // This fails only if the engine has stopped. It makes no list then, and its owner ends the node.
            Backend::Files(storage, _) => drop(storage.segments.remove(stored(position))),
        }
    }

    /// True if the log is known to have no record at a position.
    pub(crate) fn lacks(&self, position: Position) -> bool {
        match &*self.0 {
            Backend::Memory(records) => !lock(records).contains_key(&position),
            Backend::Files(storage, _) => matches!(storage.segments.place(stored(position)), Ok(None)),
        }
    }

    /// The position at which about `bytes` of stored records from `from` on have ended. `None` if there are fewer.
    pub(crate) fn position_after(&self, from: Position, bytes: usize) -> Option<Position> {
        self.storage()?
            .segments
            .position_after(stored(from), bytes)
            .map(loaded)
    }

    /// The mean size of a record in the files. 0 if there are none.
    pub(crate) fn mean_stored_bytes(&self) -> usize {
        let usage = self
            .storage()
            .map(|storage| storage.segments.usage())
            .unwrap_or_default();
        usize::try_from(usage.live_bytes / usage.live_records.max(1) as u64).unwrap_or(0)
    }

    /// Looks up a record that the index names. No file is read.
    pub(crate) fn find(&self, position: Position) -> Result<Found, Error> {
        let (storage, cache) = match &*self.0 {
            Backend::Memory(records) => {
                return lock(records)
                    .get(&position)
                    .cloned()
                    .map(Found::Memory)
                    .ok_or_else(|| missing(position));
            }
            Backend::Files(storage, cache) => (storage, cache),
        };
        if let Some(record) = lock(cache).get(position) {
            return Ok(Found::Memory(record));
        }
        let handle = storage.handle(position)?;
        match handle.in_memory() {
            Some(_) => parse(handle.position(), handle.read()).map(Found::Memory),
            None => Ok(Found::File(handle)),
        }
    }

    /// Reads a record for a client, who may soon want it again.
    pub(crate) fn read(&self, found: Found) -> Result<Record, Error> {
        match found {
            Found::Memory(record) => Ok(record),
            Found::File(_) => Ok(self.keep(found.read()?)),
        }
    }

    /// Reads records that the index names, and shows them to `each` in the given order.
    pub(crate) fn read_many(
        &self,
        positions: impl Iterator<Item = Position>,
        caching: Caching,
        mut each: impl FnMut(Record),
    ) -> Result<(), Error> {
        if let (Backend::Files(storage, _), Caching::Bypass) = (&*self.0, caching) {
            let handles = positions.map(|position| storage.handle(position));
            for (position, block) in read_scattered(&handles.collect::<Result<Vec<_>, _>>()?) {
                each(parse(position, block)?);
            }
            return Ok(());
        }
        let all: Vec<Found> = positions
            .map(|position| self.find(position))
            .collect::<Result<_, _>>()?;
        let in_file = |found: &Found| match found {
            Found::File(handle) => Some(handle.clone()),
            Found::Memory(_) => None,
        };
        let handles = Vec::from_iter(all.iter().filter_map(in_file));
        let mut blocks = read_scattered(&handles);
        for found in all {
            each(match found {
                Found::Memory(record) => record,
                Found::File(_) => {
                    let (position, block) = blocks.next().expect("each handle has its record");
                    self.keep(parse(position, block)?)
                }
            });
        }
        Ok(())
    }

    fn keep(&self, record: Record) -> Record {
        if let Backend::Files(_, cache) = &*self.0 {
            lock(cache).insert(record.clone());
        }
        record
    }

    /// True if the records from this revision on are among the newest, which are in memory.
    pub(crate) fn is_recent(&self, revision: Revision) -> bool {
        self.storage().is_none_or(|storage| {
            let handle = storage.segments.place(stored(Position::start_of(revision)));
            // A repaired record is in memory too, and the next one may have to be fetched from another member.
            matches!(handle, Ok(Some(handle)) if handle.in_memory().is_some())
                && storage.segments.usage().damaged_records == 0
        })
    }

    /// The records from a position on, up to and including the revision `through`.
    pub(crate) fn between(&self, from: Position, through: Revision) -> Result<Records<'_>, Error> {
        match &*self.0 {
            Backend::Memory(records) => {
                let first = |from| Some(lock(records).range((from, Bound::Unbounded)).next()?.1.clone());
                let next = move |last: &Record| first(Bound::Excluded(last.position()));
                let all = std::iter::successors(first(Bound::Included(from)), next);
                Ok(Box::new(
                    all.take_while(move |record| record.revision() <= through)
                        .map(|record| (record.position(), Ok(record))),
                ))
            }
            Backend::Files(storage, _) => {
                let end = stored(Position::end_of(through));
                let all = storage.segments.from(stored(from)).map_err(unreadable)?;
                let wanted = all.take_while(move |(position, _)| *position <= end);
                Ok(Box::new(wanted.map(|(position, block)| {
                    (loaded(position), parse(position, block))
                })))
            }
        }
    }
}

/// Records in order of position.
pub(crate) type Records<'a> = Box<dyn Iterator<Item = (Position, Result<Record, Error>)> + 'a>;

impl Found {
    pub(crate) fn in_memory(&self) -> Option<&Record> {
        match self {
            Self::Memory(record) => Some(record),
            Self::File(_) => None,
        }
    }

    /// Reads the record. This may wait for a disk, and for another member if the record is damaged.
    pub(crate) fn read(&self) -> Result<Record, Error> {
        match self {
            Self::Memory(record) => Ok(record.clone()),
            Self::File(handle) => parse(handle.position(), handle.read()),
        }
    }
}

fn parse(position: quorate_segments::Position, block: Result<Bytes, ReadError>) -> Result<Record, Error> {
    let record = Record::parse(block.map_err(unreadable)?);
    let record = record.filter(|record| stored(record.position()) == position);
    record.ok_or_else(|| {
        Error::Unreadable(format!(
            "the record at position {position} is not a valid key-value record"
        ))
    })
}

/// The position as the engine counts it. No record has a negative revision.
pub(crate) fn stored(position: Position) -> quorate_segments::Position {
    quorate_segments::Position::new(position.main.0.max(0).cast_unsigned(), position.sub)
}

fn loaded(position: quorate_segments::Position) -> Position {
    Position {
        main: Revision(position.main.cast_signed()),
        sub: position.sub,
    }
}

fn missing(position: Position) -> Error {
    Error::Unreadable(format!("a record for revision {} is missing", position.main))
}

fn unreadable(error: impl fmt::Display) -> Error {
    Error::Unreadable(error.to_string())
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl fmt::Debug for Found {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Memory(record) => record.fmt(f),
            Self::File(handle) => write!(f, "the stored record at {}", handle.position()),
        }
    }
}
