//! Replacing damaged records by those of other members, and the hooks through which an engine reaches its owner.
//!
//! A record at a position is the same on all members. A copy travels with its position and a checksum.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};

use bytes::Bytes;
use quorate_wal::locks::Mutex;

use crate::error::{Damage, SegmentsError};
use crate::layout::{Packing, RECORD_HEADER, encode_plain, split_record};
use crate::position::Position;
use crate::segments::Segments;
use crate::state::State;
use crate::store::Store;

/// Callbacks implemented by the application that runs the storage engine. The engine holds no locks while calling
/// them.
pub trait Owner: Send + Sync {
    /// Called when enough records are buffered to run [`Background::write`](crate::Background::write). Must not
    /// block.
    fn wake(&self) {}

    /// Applies backpressure by briefly blocking a caller of [`Segments::append`] when the write buffer is full.
    /// Return `false` if waiting would not help, for example because the disk is full. The engine then accepts the
    /// record despite the limit.
    fn hold_back(&self) -> bool {
        false
    }

    /// Requests intact copies of corrupt records from other members (see [`Segments::copies`]) and adds the
    /// responses to `wanted`. May block for a bounded time.
    fn fetch(&self, _wanted: &mut Wanted) {}
}

/// A repair request: the positions of corrupt records, and the intact copies received so far.
#[derive(Clone, Debug)]
pub struct Wanted {
    first: Position,
    records: BTreeMap<Position, Option<Bytes>>,
}

impl Wanted {
    /// Returns the positions for which no copy has been received, in ascending order.
    pub fn missing(&self) -> Vec<Position> {
        let missing = self.records.iter().filter(|(_, copy)| copy.is_none());
        missing.map(|(position, _)| *position).collect()
    }

    /// Adds the records in a member's response, ignoring any that are corrupt or were not requested. Returns `true`
    /// once the first requested record has been received, at which point no more members need to be contacted.
    pub fn add(&mut self, copies: &[Bytes]) -> bool {
        for (position, header, stored) in copies.iter().filter_map(|copy| split_record(copy)) {
            let body = &stored[RECORD_HEADER..];
            let is_plain = header.packing == Packing::Plain && header.length as usize == body.len();
            if let Some(slot) = self.records.get_mut(&position).filter(|_| is_plain) {
                *slot = Some(Bytes::copy_from_slice(body));
            }
        }
        self.records[&self.first].is_some()
    }
}

/// The way from a damaged file to the present engine and its owner.
#[derive(Default)]
pub(crate) struct Repairer {
    pub(crate) owner: Mutex<Option<Arc<dyn Owner>>>,
    pub(crate) current: Mutex<Weak<Mutex<State>>>,
    pub(crate) repaired: AtomicU64,
    /// The most memory for repaired records that are in no segment yet.
    limit: usize,
    /// The position from which [`Store::repair`] goes on.
    next: Mutex<Position>,
    notices: Mutex<Vec<String>>,
    /// The number of reads that have got no copy of a damaged record.
    misses: AtomicU64,
    /// The records that were asked for in vain, as far as there is room for them.
    lost: Mutex<BTreeSet<Position>>,
    /// Those of them that have no line in the log yet. They get one only if they are still damaged by then.
    untold: Mutex<Vec<Damage>>,
    /// The records that were received as lost, each with the number of its file, until the engine has that file.
    expected: Mutex<BTreeMap<Position, u64>>,
}

impl Repairer {
    pub(crate) fn new(limit: usize) -> Repairer {
        Repairer {
            limit,
            ..Repairer::default()
        }
    }

    pub(crate) fn owner(&self) -> Option<Arc<dyn Owner>> {
        self.owner.lock().clone()
    }

    pub(crate) fn current(&self) -> Option<Arc<Mutex<State>>> {
        self.current.lock().upgrade()
    }

    pub(crate) fn notice(&self, text: String) {
        let mut notices = self.notices.lock();
        if notices.len() < MAX_NOTICES && !notices.contains(&text) {
            notices.push(text);
        }
    }

    /// Finds a record that a reader could not get from its file.
    pub(crate) fn recover(&self, damage: &Damage) -> Option<Bytes> {
        let (owner, state) = (self.owner()?, self.current()?);
        // The reader's handle may be older than a repair.
        let handle = state.lock().handle(damage.position);
        if let Some(record) = handle.and_then(|handle| handle.read_here().ok()) {
            return Some(record);
        }
        state.lock().note_damage(damage.position);
        let copy = self
            .fetch(&*owner, &state, damage)
            .records
            .remove(&damage.position)?;
        self.misses
            .fetch_add(u64::from(copy.is_none()), Ordering::Relaxed);
        copy
    }

    /// Remembers records that were written to the file `number` as lost, so that their repair need not wait until
    /// somebody reads them.
    pub(crate) fn expect_damage(&self, number: u64, positions: Vec<Position>) {
        let mut expected = self.expected.lock();
        let room = MAX_LOST.saturating_sub(expected.len());
        expected.extend(
            positions
                .into_iter()
                .take(room)
                .map(|position| (position, number)),
        );
    }

    fn note_expected(&self, state: &mut State) {
        self.expected.lock().retain(|position, number| {
            let has_file = state
                .segment_of(*position)
                .is_some_and(|at| state.segments[at].file.number == *number);
            if has_file {
                state.note_damage(*position);
            }
            !has_file
        });
    }

    /// Fetches a record and the damaged ones after it, and repairs those that arrive.
    fn fetch(&self, owner: &dyn Owner, state: &Mutex<State>, damage: &Damage) -> Wanted {
        let first = damage.position;
        let others = state.lock().damages(first, MAX_WANTED - 1);
        let positions = others.iter().map(|damage| damage.position).chain([first]);
        let mut wanted = Wanted {
            first,
            records: positions.map(|position| (position, None)).collect(),
        };
        owner.fetch(&mut wanted);
        for (position, copy) in &wanted.records {
            if let Some(copy) = copy {
                // A record for which there is no memory stays damaged, and is fetched again.
                let _ = self.repair(state, *position, copy.clone());
            }
        }
        let mut lost = self.lost.lock();
        if wanted.records[&first].is_some() {
            self.notice(format!(
                "{damage}: fetched an intact copy of the record from another member; check the disk for \
                 errors"
            ));
        } else if lost.len() < MAX_LOST && !lost.contains(&first) {
            self.untold.lock().push(damage.clone());
        }
        for (position, copy) in &wanted.records {
            match copy {
                Some(_) => drop(lost.remove(position)),
                None if lost.len() < MAX_LOST => drop(lost.insert(*position)),
                None => {}
            }
        }
        drop(lost);
        wanted
    }

    pub(crate) fn repair(
        &self,
        state: &Mutex<State>,
        position: Position,
        record: Bytes,
    ) -> Result<bool, SegmentsError> {
        let mut state = state.lock();
        let is_new = !state.repairs.contains_key(&position);
        let found = state.repair(position, record, self.limit)?;
        self.repaired
            .fetch_add(u64::from(found && is_new), Ordering::Relaxed);
        Ok(found)
    }
}

impl Store {
    /// Fetches replacements for a batch of known corrupt records through [`Owner::fetch`]. Returns `true` if at
    /// least one record was repaired.
    pub fn repair(&self) -> bool {
        let repairer = &self.directory.repairer;
        let Some((owner, state)) = repairer.owner().zip(repairer.current()) else {
            return false;
        };
        repairer.note_expected(&mut state.lock());
        let next = std::mem::take(&mut *repairer.next.lock());
        let damage = [next, Position::START]
            .into_iter()
            .find_map(|from| state.lock().damages(from, 1).pop());
        let Some(damage) = damage else { return false };
        let before = repairer.repaired.load(Ordering::Relaxed);
        let wanted = repairer.fetch(&*owner, &state, &damage);
        let is_repaired = repairer.repaired.load(Ordering::Relaxed) > before;
        // Records that nobody has must not keep those after them waiting.
        let passed = wanted.records.keys().next_back().filter(|_| !is_repaired);
        *repairer.next.lock() = passed.unwrap_or(&damage.position).next().unwrap_or_default();
        is_repaired
    }

    /// Returns the number of reads that found a corrupt record and could not obtain an intact copy.
    pub fn misses(&self) -> u64 {
        self.directory.repairer.misses.load(Ordering::Relaxed)
    }

    /// Queues a log message to be returned by [`Self::notices`].
    pub fn notice(&self, line: String) {
        self.directory.repairer.notice(line);
    }

    /// Drains the queued messages for the application to log. Each message identifies a corrupt file and the action
    /// taken.
    pub fn notices(&self) -> Vec<String> {
        let repairer = &self.directory.repairer;
        let untold = std::mem::take(&mut *repairer.untold.lock());
        for damage in untold {
            if repairer
                .current()
                .is_some_and(|state| is_damaged(&state.lock(), damage.position))
            {
                repairer.notice(format!(
                    "{damage}, and no other member has provided an intact copy. Requests that read this \
                     record will fail until it is repaired. Start any members that are down so that the \
                     automatic repair can fetch their copy. If no member has the record, the value is \
                     lost: write the value again, from a backup if necessary"
                ));
            }
        }
        std::mem::take(&mut repairer.notices.lock())
    }
}

impl Segments {
    /// Returns the positions of up to 1,024 corrupt records that could not be fetched from any other member, in
    /// ascending order.
    pub fn lost(&self) -> Vec<Position> {
        let mut lost = self.directory.repairer.lost.lock();
        let state = self.state.lock();
        lost.retain(|position| is_damaged(&state, *position));
        lost.iter().copied().collect()
    }

    /// Returns approximately `budget` bytes of records in response to another member's repair request ([`Wanted`]).
    /// Removed records are included if they are still on disk. Records that are corrupt locally are omitted,
    /// without fetching them from other members.
    pub fn copies(&self, positions: &[Position], budget: usize) -> Vec<Bytes> {
        let (mut copies, mut bytes) = (Vec::new(), 0);
        for position in positions.iter().take(MAX_WANTED) {
            let handle = self.state.lock().handle_even_if_removed(*position);
            if let Some(record) = handle.and_then(|handle| handle.read_here().ok()) {
                let mut copy = Vec::new();
                encode_plain(*position, &record, &mut copy);
                bytes += copy.len();
                copies.push(copy.into());
                if bytes >= budget {
                    break;
                }
            }
        }
        copies
    }
}

/// True if the record is known to be damaged, and is neither repaired nor removed.
fn is_damaged(state: &State, position: Position) -> bool {
    state
        .damages(position, 1)
        .first()
        .is_some_and(|next| next.position == position)
}

/// The most records that are asked for at once.
const MAX_WANTED: usize = 1024;
/// The most lost records that are remembered. The others count as damaged all the same.
const MAX_LOST: usize = 1024;
/// Further lines are dropped until the owner has taken these.
const MAX_NOTICES: usize = 16;
