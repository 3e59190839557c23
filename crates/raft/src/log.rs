//! One node's log, with the indexes up to which it is on the disk, committed, handed out and applied.
//!
//! - `base <= snapshot <= commit <= last`, and `applied <= handed <= commit`.
//! - The first entry of each term is remembered. That gives the term of every entry after `base` without
//!   reading the disk.
//! - Only a window of recent entries is in memory. Entries leave it at the earliest when they are on the
//!   disk. A slow state machine may get them from the disk later.
//! - `durable` never counts an entry that an unfinished write is about to replace (docs/internals/scenarios.md
//!   S19).
//!
//! The log neither sends nor decides anything. The roles do.

mod window;

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;

use crate::entry::{Entry, LogSlice, Payload};
use crate::io::{ConfigError, Stored};
use crate::members::configuration::Configuration;
use crate::snapshot::SnapshotMeta;
use crate::types::{EntryId, Index, Term, WriteSeq};

pub(crate) use window::EntryBatch;
use window::Window;

/// One node's log.
#[derive(Clone, Debug)]
pub(crate) struct Log {
    /// The last compacted entry: the one before the first that the log has.
    base: EntryId,
    last: EntryId,
    /// The first entry of each term, in order.
    terms: VecDeque<EntryId>,
    /// The newest entries, without a gap up to `last`. Older ones are on the disk only.
    window: Window,
    /// The newest snapshot, of this node or received from a leader.
    snapshot: SnapshotMeta,
    /// The configurations after the snapshot, each with the index of its entry, in order.
    configurations: VecDeque<(Index, Arc<Configuration>)>,
    commit: Index,
    /// The last entry that was handed out to be applied, or is in a snapshot.
    handed: Index,
    /// The last entry that was reported as applied.
    applied: Index,
    /// The last entry that is on this node's disk.
    durable: Index,
    /// The first entry that is in no write yet.
    next_write: Index,
    /// The writes under way, in order, each with the index up to which the log is on the disk once it is
    /// done.
    writing: VecDeque<(WriteSeq, Index)>,
    /// A snapshot that replaces the log and is in no write yet.
    unwritten_reset: Option<SnapshotMeta>,
}

/// The result of merging a leader's entries into the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Splice {
    /// The log equals the leader's up to `match_index`. Entries from `truncated` on were removed.
    Done {
        match_index: Index,
        truncated: Option<Index>,
    },
    /// The entries contradict committed ones, so their sender breaks Raft's rules.
    ContradictsCommitted,
}

impl Log {
    /// A log that starts from the disk. Entries up to `committed` are committed, as far as the log has them.
    pub(crate) fn new(stored: Stored, committed: Index) -> Result<Self, ConfigError> {
        check_stored(&stored)?;
        let snapshot_index = stored.snapshot.id.index;
        Ok(Self {
            base: stored.base,
            last: stored.last,
            terms: stored.terms.into(),
            window: Window::default(),
            snapshot: stored.snapshot,
            configurations: stored.configurations.into(),
            // A snapshot has committed entries only, and the disk may have lost the end of the log.
            commit: committed.clamp(snapshot_index, stored.last.index),
            // The state machine starts from the snapshot, so everything after it is applied again.
            handed: snapshot_index,
            applied: snapshot_index,
            durable: stored.last.index,
            next_write: stored.last.index.next(),
            writing: VecDeque::new(),
            unwritten_reset: None,
        })
    }

    pub(crate) fn base(&self) -> EntryId {
        self.base
    }

    pub(crate) fn last(&self) -> EntryId {
        self.last
    }

    pub(crate) fn window_bytes(&self) -> u64 {
        self.window.bytes()
    }

    pub(crate) fn commit_index(&self) -> Index {
        self.commit
    }

    pub(crate) fn applied_index(&self) -> Index {
        self.applied
    }

    pub(crate) fn handed_index(&self) -> Index {
        self.handed
    }

    pub(crate) fn durable_index(&self) -> Index {
        self.durable
    }

    pub(crate) fn snapshot(&self) -> &SnapshotMeta {
        &self.snapshot
    }

    /// The current members: those of the latest configuration in the log, committed or not (thesis §4.1).
    pub(crate) fn configuration(&self) -> &Arc<Configuration> {
        self.configurations
            .back()
            .map_or(&self.snapshot.configuration, |(_, configuration)| configuration)
    }

    /// The index of the entry or snapshot with the current configuration.
    pub(crate) fn configuration_index(&self) -> Index {
        self.configurations
            .back()
            .map_or(self.snapshot.id.index, |(index, _)| *index)
    }

    /// The committed configurations after `index`.
    pub(crate) fn committed_since(&self, index: Index) -> impl Iterator<Item = &Arc<Configuration>> {
        let newer = self
            .configurations
            .iter()
            .filter(move |(at, _)| *at > index && *at <= self.commit);
        newer.map(|(_, configuration)| configuration)
    }

    /// The configurations that may still count: the last committed one and all after it.
    pub(crate) fn live_configurations(&self) -> impl Iterator<Item = &Arc<Configuration>> {
        let committed = self
            .configurations
            .partition_point(|(index, _)| *index <= self.commit);
        let before = committed
            .checked_sub(1)
            .and_then(|last| self.configurations.get(last))
            .map_or(&self.snapshot.configuration, |(_, configuration)| configuration);
        let after = self.configurations.range(committed..);
        std::iter::once(before).chain(after.map(|(_, configuration)| configuration))
    }

    /// The term of the entry at `index`; `None` if the log does not have it. The entry just before the log
    /// counts too.
    pub(crate) fn term_at(&self, index: Index) -> Option<Term> {
        if index == self.base.index {
            return Some(self.base.term);
        }
        if index < self.base.index || index > self.last.index {
            return None;
        }
        // Most calls are about the newest entries.
        if let Some(newest) = self.terms.back().filter(|first| first.index <= index) {
            return Some(newest.term);
        }
        let runs_begun = self.terms.partition_point(|first| first.index <= index);
        self.terms.get(runs_begun.checked_sub(1)?).map(|first| first.term)
    }

    pub(crate) fn contains(&self, id: EntryId) -> bool {
        self.term_at(id.index) == Some(id.term)
    }

    /// True if the log has another entry at the index of `id`.
    pub(crate) fn conflicts(&self, id: EntryId) -> bool {
        self.term_at(id.index).is_some_and(|term| term != id.term)
    }

    /// The index of the first entry of `slice`, `prev` included, that differs from the committed entry at its
    /// index. The sender then lacks a committed entry, which Raft rules out for a leader (§3.6.3).
    pub(crate) fn first_contradiction(&self, slice: &LogSlice) -> Option<Index> {
        let entries = slice.entries().iter().map(|entry| entry.id);
        std::iter::once(slice.prev())
            .chain(entries)
            .take_while(|id| id.index <= self.commit)
            .find(|id| self.contradicts_committed(*id))
            .map(|id| id.index)
    }

    /// True if another entry than `id` is committed at its index. Of compacted entries only the highest term
    /// is known, so some differences are not noticed.
    pub(crate) fn contradicts_committed(&self, id: EntryId) -> bool {
        id.index <= self.commit
            && match self.term_at(id.index) {
                Some(term) => term != id.term,
                None => id.term > self.base.term,
            }
    }

    /// The last entry that was handed out to be written; `None` while a snapshot waits to replace the log.
    pub(crate) fn given_out(&self) -> Option<Index> {
        self.unwritten_reset.is_none().then(|| self.next_write.prev())
    }

    /// The last entry with neither a higher term nor a higher index than `id`. Both count here, unlike in the
    /// order of [`EntryId`]. If this log lacks `id`, it agrees with one that has it up to there at most.
    pub(crate) fn last_id_not_after(&self, id: EntryId) -> EntryId {
        let mut end = self.last.index.min(id.index);
        for first in self.terms.iter().rev() {
            if first.index > end {
                continue;
            }
            if first.term <= id.term {
                return EntryId::new(end, first.term);
            }
            end = first.index.prev();
        }
        self.base
    }

    /// Appends an entry of this leader.
    pub(crate) fn append(&mut self, term: Term, payload: Payload) -> EntryId {
        let id = EntryId::new(self.last.index.next(), term);
        self.extend(vec![Entry { id, payload }]);
        id
    }

    /// Appends commands of this leader.
    pub(crate) fn append_commands(&mut self, term: Term, commands: impl ExactSizeIterator<Item = Bytes>) {
        if commands.len() == 0 {
            return;
        }
        let first = self.last.index.next();
        let id = move |n: usize| EntryId::new(Index(first.0 + n as u64), term);
        self.note_appended(id(0), id(commands.len() - 1));
        self.window
            .extend(commands.enumerate().map(move |(n, command)| Entry {
                id: id(n),
                payload: Payload::Command(command),
            }));
    }

    /// Merges a leader's entries, after the check that `prev` is in this log (thesis §3.5).
    pub(crate) fn splice(&mut self, slice: LogSlice) -> Splice {
        let match_index = slice.last().index;
        let mut truncated = None;
        let mut entries = slice.into_entries();
        let mut known = 0;
        for entry in &entries {
            // A compacted entry was committed, so the leader has the same one.
            if entry.id.index <= self.base.index || self.contains(entry.id) {
                known += 1;
                continue;
            }
            if entry.id.index <= self.commit {
                return Splice::ContradictsCommitted;
            }
            if entry.id.index <= self.last.index {
                // Only a conflict removes entries: a late message must not undo a newer one (paper §5.3).
                truncated = Some(entry.id.index);
                self.truncate(entry.id.index);
            }
            // The log ends before this entry, so all the others are new too.
            break;
        }
        if known > 0 {
            entries.drain(..known);
        }
        self.extend(entries);
        Splice::Done {
            match_index,
            truncated,
        }
    }

    /// Replaces the log with a leader's snapshot (paper, figure 13, rule 7).
    pub(crate) fn reset(&mut self, meta: SnapshotMeta) {
        assert!(
            meta.id.index > self.commit,
            "cannot install snapshot {}: the snapshot index must be greater than commit index {}",
            meta.id,
            self.commit
        );
        self.base = meta.id;
        self.last = meta.id;
        self.terms.clear();
        self.window = Window::default();
        self.configurations.clear();
        self.commit = meta.id.index;
        // `applied` follows once the state machine has taken the snapshot over.
        self.handed = meta.id.index;
        self.next_write = meta.id.index.next();
        // Unfinished writes are about the old log, and nothing of the new one is on the disk yet.
        self.forget_writes_from(Index::ZERO);
        self.unwritten_reset = Some(meta.clone());
        self.snapshot = meta;
    }

    /// Raises the commit index, but not beyond the log. Returns true if it grew.
    pub(crate) fn commit_to(&mut self, index: Index) -> bool {
        let index = index.min(self.last.index);
        let grows = index > self.commit;
        if grows {
            self.commit = index;
        }
        grows
    }

    /// The entries from `from` to `to`, but only the first ones that fit into `max_bytes`, and at least one.
    /// `None` if the first is not in memory.
    pub(crate) fn window_entries(&self, from: Index, to: Index, max_bytes: u64) -> Option<EntryBatch> {
        self.window.read(from, to, max_bytes)
    }

    pub(crate) fn has_unwritten(&self) -> bool {
        self.unwritten_reset.is_some() || self.next_write <= self.last.index
    }

    /// Takes everything that no write has yet, for the write `seq`.
    pub(crate) fn take_unwritten(&mut self, seq: WriteSeq) -> (Option<SnapshotMeta>, Vec<Entry>) {
        // Unwritten entries never leave the window, so there are none only if the write is about something
        // else.
        let batch = self
            .window_entries(self.next_write, self.last.index, u64::MAX)
            .unwrap_or_default();
        self.next_write = self.last.index.next();
        self.writing.push_back((seq, self.last.index));
        (self.unwritten_reset.take(), batch.entries)
    }

    /// The disk has finished all writes up to `seq`.
    pub(crate) fn on_persisted(&mut self, seq: WriteSeq) {
        while let Some((_, last)) = self.writing.pop_front_if(|(written, _)| *written <= seq) {
            self.durable = self.durable.max(last);
        }
    }

    /// Notes that entries up to `index` were handed out to be applied.
    pub(crate) fn hand_out(&mut self, index: Index) {
        self.handed = index;
    }

    pub(crate) fn on_applied(&mut self, index: Index) {
        assert!(
            index <= self.handed,
            "entry {index} was reported as applied, but the last entry passed to the state machine is {}",
            self.handed
        );
        self.applied = self.applied.max(index);
    }

    /// Drops entries from memory, oldest first, while they take more than `budget` bytes and are on the disk.
    pub(crate) fn evict(&mut self, budget: u64) {
        self.window.evict(budget, self.durable);
    }

    /// Notes a snapshot of this node's own state machine. Returns false if it is no newer than the last one.
    pub(crate) fn on_snapshot_saved(&mut self, meta: SnapshotMeta) -> bool {
        // A leader's snapshot may have replaced the log since this one was begun.
        if meta.id.index <= self.snapshot.id.index || !self.contains(meta.id) || meta.id.index > self.applied
        {
            return false;
        }
        self.configurations.retain(|(index, _)| *index > meta.id.index);
        self.snapshot = meta;
        true
    }

    /// Forgets the entries up to `index`, as far as the snapshot covers them. Returns the new `base` if it
    /// has changed.
    pub(crate) fn compact(&mut self, index: Index) -> Option<EntryId> {
        let index = index.min(self.snapshot.id.index).min(self.durable);
        if index <= self.base.index {
            return None;
        }
        self.base = EntryId::new(index, self.term_at(index)?);
        self.drop_terms_up_to(index);
        self.window.compact(index);
        Some(self.base)
    }

    /// Checks what is always true of a log. Costs a pass over the entries in memory.
    pub(crate) fn check(&self) {
        let Self {
            base,
            last,
            commit,
            handed,
            applied,
            durable,
            ..
        } = self;
        let snapshot = self.snapshot.id;
        assert!(
            base.index <= snapshot.index,
            "log: last compacted entry {base} is beyond snapshot {snapshot}"
        );
        assert!(
            snapshot.index <= *commit,
            "log: snapshot {snapshot} is beyond commit index {commit}"
        );
        assert!(
            *commit <= last.index,
            "log: commit index {commit} is beyond the last entry {last}"
        );
        assert!(
            handed <= commit,
            "log: entry {handed} was passed to the state machine, but the commit index is only {commit}"
        );
        assert!(
            applied <= handed,
            "log: applied index {applied} is beyond the last entry passed to the state machine ({handed})"
        );
        assert!(
            *durable <= last.index,
            "log: durable index {durable} is beyond the last entry {last}"
        );
        self.window.check();
        if let Some(first) = self.window.iter().next() {
            let ends = first.id.index.0 + self.window.iter().len() as u64 - 1;
            assert_eq!(
                Index(ends),
                last.index,
                "log: the entry cache does not end at the last log index"
            );
            assert!(
                first.id.index > base.index,
                "log: the entry cache contains compacted entries"
            );
        }
        for entry in self.window.iter() {
            assert_eq!(
                Some(entry.id.term),
                self.term_at(entry.id.index),
                "log: cached entry {} does not match the term recorded for its index",
                entry.id
            );
        }
    }

    /// Appends entries that follow each other, as those of a [`LogSlice`] do.
    fn extend(&mut self, entries: Vec<Entry>) {
        let (Some(first), Some(last)) = (entries.first(), entries.last()) else {
            return;
        };
        self.note_appended(first.id, last.id);
        if first.id.term < last.id.term {
            let runs = entries.chunk_by(|a, b| a.id.term == b.id.term);
            self.terms.extend(runs.skip(1).map(|run| run[0].id));
        }
        let from = first.id.index;
        self.window.extend(entries);
        if self.window.has_only_commands(from) {
            return;
        }
        for entry in self.window.since(from) {
            if let Payload::Configuration(configuration) = &entry.payload {
                self.configurations
                    .push_back((entry.id.index, Arc::clone(configuration)));
            }
        }
    }

    /// Moves the end of the log over the entries from `first` to `last`, and remembers the term of `first`.
    fn note_appended(&mut self, first: EntryId, last: EntryId) {
        assert!(
            first.index == self.last.index.next() && first.term >= self.last.term,
            "cannot append entry {first} after entry {}: the log consistency check was skipped (paper §5.3)",
            self.last
        );
        if self.terms.back().is_none_or(|run| run.term < first.term) {
            self.terms.push_back(first);
        }
        self.last = last;
    }

    fn truncate(&mut self, from: Index) {
        assert!(
            from > self.commit,
            "cannot truncate the log at index {from}: entries up to index {} are committed",
            self.commit
        );
        self.window.truncate(from);
        while self.terms.back().is_some_and(|first| first.index >= from) {
            self.terms.pop_back();
        }
        while self
            .configurations
            .back()
            .is_some_and(|(index, _)| *index >= from)
        {
            self.configurations.pop_back();
        }
        let index = from.prev();
        let term = self.terms.back().map_or(self.base.term, |first| first.term);
        self.last = EntryId::new(index, term);
        // Whatever replaces entries that were written must be written too.
        self.next_write = self.next_write.min(from);
        self.forget_writes_from(from);
    }

    /// Entries from `from` on are replaced, so unfinished writes of the old ones no longer count.
    fn forget_writes_from(&mut self, from: Index) {
        for (_, last) in &mut self.writing {
            *last = (*last).min(from.prev());
        }
        self.durable = self.durable.min(from.prev());
    }

    fn drop_terms_up_to(&mut self, index: Index) {
        // The run that continues after `index` is still needed, so only runs that end before it are dropped.
        while self
            .terms
            .get(1)
            .is_some_and(|second| second.index <= index.next())
        {
            self.terms.pop_front();
        }
        if self.last.index <= index {
            self.terms.clear();
        } else if let Some(first) = self.terms.front_mut() {
            first.index = first.index.max(index.next());
        }
    }
}

fn check_stored(stored: &Stored) -> Result<(), ConfigError> {
    let inconsistent = |what: String| Err(ConfigError::Inconsistent(what));
    let (base, snapshot, last) = (stored.base, stored.snapshot.id, stored.last);
    if base.index > snapshot.index {
        return inconsistent(format!(
            "the log is compacted through entry {base}, but the snapshot only covers entries up to {snapshot}"
        ));
    }
    if last.index < snapshot.index {
        return inconsistent(format!(
            "the log ends at entry {last}, but the snapshot covers entries up to {snapshot}"
        ));
    }
    let mut before = base;
    for first in &stored.terms {
        // Only the first run may continue the term of `base`, whose own beginning was compacted.
        let starts_right = before == base && first.index == base.index.next() && first.term >= base.term;
        let goes_on = before != base && first.index > before.index && first.term > before.term;
        if !(starts_right || goes_on) || first.index > last.index {
            return inconsistent(format!(
                "invalid term boundary at entry {first} (previous boundary {before}, last entry {last})"
            ));
        }
        before = *first;
    }
    if before.term != last.term {
        return inconsistent(format!(
            "the last entry {last} is not in the last recorded term, which starts at entry {before}"
        ));
    }
    if stored.hard_state.term < last.term {
        return inconsistent(format!(
            "the persisted term {} is lower than the term of the last entry {last}",
            stored.hard_state.term
        ));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use proptest::prelude::*;

    use super::*;
    use crate::types::NodeId;

    fn empty() -> Log {
        Log::new(
            Stored::new(Configuration::new([NodeId(1)], []).unwrap()),
            Index::ZERO,
        )
        .unwrap()
    }

    fn entry(index: u64, term: u64) -> Entry {
        let payload = Payload::Command(Bytes::from(format!("{index}@{term}")));
        Entry {
            id: EntryId::new(Index(index), Term(term)),
            payload,
        }
    }

    fn log_of(terms: &[u64]) -> Log {
        let mut log = empty();
        for (n, term) in terms.iter().enumerate() {
            log.extend(vec![entry(n as u64 + 1, *term)]);
        }
        log
    }

    fn slice_after(prev: EntryId, terms: &[u64]) -> LogSlice {
        let entries = terms
            .iter()
            .zip(prev.index.0 + 1..)
            .map(|(term, index)| entry(index, *term))
            .collect();
        LogSlice::new(prev, entries).unwrap()
    }

    #[test]
    fn one_append_brings_several_terms_and_a_configuration_among_commands() {
        let mut log = log_of(&[1, 1]);
        let mut entries = slice_after(EntryId::ZERO, &[1, 1, 1, 2, 2, 4, 4]).into_entries();
        entries[4].payload = Payload::Configuration(Arc::clone(log.configuration()));
        log.splice(LogSlice::new(EntryId::ZERO, entries.clone()).unwrap());
        log.check();
        assert_eq!(log.configuration_index(), Index(5));
        assert_eq!(log.take_unwritten(WriteSeq(1)).1, entries);
    }

    #[test]
    fn a_late_append_does_not_truncate_what_matches() {
        let mut log = log_of(&[1, 1, 1]);
        let done = log.splice(slice_after(EntryId::ZERO, &[1]));
        assert_eq!(
            done,
            Splice::Done {
                match_index: Index(1),
                truncated: None
            }
        );
        assert_eq!(log.last(), EntryId::new(Index(3), Term(1)));
    }

    #[test]
    fn a_completion_of_a_replaced_write_makes_nothing_durable() {
        // Entry 2 of term 1 is being written when one of term 2 replaces it. The first write finishes while
        // the disk may already hold the replacement.
        let mut log = log_of(&[1, 1]);
        log.take_unwritten(WriteSeq(1));
        log.splice(slice_after(EntryId::new(Index(1), Term(1)), &[2]));
        log.take_unwritten(WriteSeq(2));
        log.on_persisted(WriteSeq(1));
        assert_eq!(log.durable_index(), Index(1));
        log.on_persisted(WriteSeq(2));
        assert_eq!(log.durable_index(), Index(2));
    }

    #[test]
    fn a_snapshot_with_another_entry_at_its_index_replaces_the_whole_log() {
        let mut log = log_of(&[1, 1, 1]);
        let configuration = Arc::clone(log.configuration());
        let id = EntryId::new(Index(2), Term(2));
        log.reset(SnapshotMeta { id, configuration });
        log.check();
        assert_eq!(
            (log.base(), log.last(), log.durable_index()),
            (id, id, Index::ZERO)
        );
        assert_eq!(log.term_at(Index(3)), None);
    }

    #[test]
    fn entries_that_contradict_committed_ones_are_refused() {
        let mut log = log_of(&[1, 1]);
        log.commit_to(Index(2));
        assert_eq!(
            log.splice(slice_after(EntryId::ZERO, &[2])),
            Splice::ContradictsCommitted
        );
        assert_eq!(log.last(), EntryId::new(Index(2), Term(1)));
    }

    #[test]
    fn a_log_that_lacks_what_is_committed_is_told_by_any_entry_that_differs() {
        let mut log = log_of(&[1, 1, 2, 2, 3]);
        log.take_unwritten(WriteSeq(1));
        log.on_persisted(WriteSeq(1));
        log.commit_to(Index(4));
        let after = |index, term| EntryId::new(Index(index), Term(term));
        let first = |log: &Log, prev, terms: &[u64]| log.first_contradiction(&slice_after(prev, terms));
        assert_eq!(
            first(&log, after(2, 1), &[2, 2, 4]),
            None,
            "entry 5 is not committed"
        );
        assert_eq!(first(&log, after(2, 1), &[2, 4]), Some(Index(4)));
        assert_eq!(first(&log, after(3, 3), &[]), Some(Index(3)));
        log.hand_out(Index(4));
        log.on_applied(Index(4));
        let configuration = Arc::clone(log.configuration());
        let id = after(4, 2);
        log.on_snapshot_saved(SnapshotMeta { id, configuration });
        log.compact(Index(4));
        assert_eq!(first(&log, after(1, 1), &[1, 2]), None);
        assert_eq!(first(&log, after(1, 1), &[4]), Some(Index(2)), "terms never fall");
    }

    #[test]
    fn what_was_known_to_be_committed_is_taken_as_far_as_the_log_has_it() {
        let mut stored = Stored::new(Configuration::new([NodeId(1)], []).unwrap());
        stored.last = EntryId::new(Index(5), Term(1));
        stored.terms = vec![EntryId::new(Index(1), Term(1))];
        stored.hard_state.term = Term(1);
        for (known, commit) in [(0, 0), (3, 3), (5, 5), (9, 5)] {
            let log = Log::new(stored.clone(), Index(known)).unwrap();
            log.check();
            assert_eq!(log.commit_index(), Index(commit));
        }
    }

    proptest! {
        #[test]
        fn terms_and_hints_equal_those_of_a_plain_list(
            steps in prop::collection::vec(0..2_u64, 1..30), compact in 0..30_u64, cut in 1..31_u64, at in 0..40_u64, term in 0..20_u64,
        ) {
            let terms: Vec<u64> = steps.iter().scan(1, |term, step| { *term += step; Some(*term) }).collect();
            let mut log = log_of(&terms);
            log.take_unwritten(WriteSeq(1));
            log.on_persisted(WriteSeq(1));
            let compact = compact.min(cut - 1).min(terms.len() as u64 - 1);
            log.commit_to(Index(compact));
            log.hand_out(Index(compact));
            log.on_applied(Index(compact));
            if let Some(term) = log.term_at(Index(compact)) {
                let meta = SnapshotMeta { id: EntryId::new(Index(compact), term), configuration: Arc::clone(log.configuration()) };
                log.on_snapshot_saved(meta);
                log.compact(Index(compact));
            }
            let cut = cut.clamp(compact + 1, terms.len() as u64);
            log.truncate(Index(cut));
            log.check();
            let mut plain: Vec<EntryId> = vec![log.base()];
            plain.extend((compact + 1..cut).map(|i| EntryId::new(Index(i), Term(terms[usize::try_from(i).unwrap() - 1]))));
            for id in &plain {
                prop_assert_eq!(log.term_at(id.index), Some(id.term));
            }
            prop_assert_eq!(log.last(), *plain.last().unwrap());
            prop_assert_eq!(log.term_at(Index(cut)), None);
            let limit = EntryId::new(Index(at), Term(term));
            let naive = plain.iter().rev().find(|id| id.index <= limit.index && id.term <= limit.term);
            prop_assert_eq!(log.last_id_not_after(limit), naive.copied().unwrap_or(log.base()));
        }
    }
}
