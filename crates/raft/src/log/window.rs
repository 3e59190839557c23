//! The newest entries of a log, in memory.
//!
//! - The entries have no gap, so an index gives the position of its entry.
//! - A running sum of weights is kept beside them. So each entry is weighed once, however often it is read.

use std::collections::VecDeque;
use std::fmt;
use std::ops::Range;

use crate::entry::{Entry, Payload, command_weight, weight_of};
use crate::types::Index;

/// Consecutive entries, oldest first.
#[derive(Clone, Default)]
pub(super) struct Window {
    entries: VecDeque<Entry>,
    /// For each entry, the weight of all entries before it, including those that have left the window.
    offsets: VecDeque<u64>,
    /// The offset of the next entry.
    end: u64,
    /// All entries from this index on are commands.
    commands_from: Index,
}

/// Consecutive entries and the sum of their weights.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct EntryBatch {
    pub(crate) entries: Vec<Entry>,
    pub(crate) bytes: u64,
}

impl From<Vec<Entry>> for EntryBatch {
    fn from(entries: Vec<Entry>) -> Self {
        let bytes = weight_of(&entries);
        Self { entries, bytes }
    }
}

impl Window {
    /// The weight of all entries.
    pub(super) fn bytes(&self) -> u64 {
        self.end - self.offset(0)
    }

    pub(super) fn iter(&self) -> impl ExactSizeIterator<Item = &Entry> {
        self.entries.iter()
    }

    /// The entries from `from` on.
    pub(super) fn since(&self, from: Index) -> impl Iterator<Item = &Entry> {
        self.entries.range(self.count_before(from)..)
    }

    /// True if all entries from `from` on are known to be commands.
    pub(super) fn has_only_commands(&self, from: Index) -> bool {
        from >= self.commands_from
    }

    /// Adds entries that follow the last one.
    pub(super) fn extend(&mut self, entries: impl IntoIterator<Item = Entry>) {
        self.entries.extend(entries);
        let mut end = self.end;
        for_each_slice(&self.entries, self.offsets.len()..self.entries.len(), |part| {
            self.offsets.extend(part.iter().map(|entry| {
                let offset = end;
                end += if let Payload::Command(command) = &entry.payload {
                    command_weight(command)
                } else {
                    #[cold]
                    fn rare() {}
                    rare();
                    self.commands_from = entry.id.index.next();
                    entry.weight()
                };
                offset
            }));
        });
        self.end = end;
    }

    /// The entries from `from` to `to`, but only the first ones that fit into `max_bytes`, and at least one.
    /// `None` if the first is not here.
    pub(super) fn read(&self, from: Index, to: Index, max_bytes: u64) -> Option<EntryBatch> {
        let first = self.entries.front()?.id.index;
        let start = usize::try_from(from.0.checked_sub(first.0)?).ok()?;
        let mut end = self.count_before(to.next());
        if start >= end {
            return None;
        }
        let offset = self.offset(start);
        let mut bytes = self.offset(end) - offset;
        if bytes > max_bytes {
            // Of the entries that begin within the limit, the last one ends beyond it.
            let begun = self.offsets.partition_point(|at| *at <= offset + max_bytes);
            end = (begun - 1).max(start + 1);
            bytes = self.offset(end) - offset;
        }
        let mut entries = Vec::with_capacity(end - start);
        if self.has_only_commands(from) {
            for_each_slice(&self.entries, start..end, |part| {
                clone_commands(part, &mut entries)
            });
        } else {
            entries.extend(self.entries.range(start..end).cloned());
        }
        Some(EntryBatch { entries, bytes })
    }

    /// Drops the oldest entries while all take more than `budget` bytes, but none after `up_to`.
    #[inline]
    pub(super) fn evict(&mut self, budget: u64, up_to: Index) {
        if self.bytes() > budget {
            let beyond = self.offsets.iter().take(self.count_before(up_to.next()));
            self.drop_oldest(beyond.take_while(|at| self.end - **at > budget).count());
        }
    }

    /// Drops the entries up to `index`.
    pub(super) fn compact(&mut self, index: Index) {
        self.drop_oldest(self.count_before(index.next()));
    }

    /// Drops the entries from `from` on.
    pub(super) fn truncate(&mut self, from: Index) {
        let kept = self.count_before(from);
        self.end = self.offset(kept);
        self.entries.truncate(kept);
        self.offsets.truncate(kept);
    }

    /// Checks what is kept beside the entries. Costs a pass over them.
    pub(super) fn check(&self) {
        assert_eq!(
            self.offsets.len(),
            self.entries.len(),
            "log: the entry cache has different numbers of offsets and entries"
        );
        let mut end = self.offset(0);
        for (entry, offset) in self.entries.iter().zip(&self.offsets) {
            assert_eq!(
                *offset, end,
                "log: cached entry {} has an incorrect byte offset",
                entry.id
            );
            end += entry.weight();
        }
        let mut commands = self.since(self.commands_from);
        assert!(
            commands.all(|entry| matches!(entry.payload, Payload::Command(_))),
            "log: expected only command entries in the entry cache from index {}",
            self.commands_from
        );
        assert_eq!(
            self.end, end,
            "log: the end offset of the entry cache does not match the sizes of the cached entries"
        );
    }

    fn drop_oldest(&mut self, count: usize) {
        self.entries.drain(..count);
        self.offsets.drain(..count);
    }

    fn count_before(&self, index: Index) -> usize {
        let first = self.entries.front().map_or(index, |entry| entry.id.index);
        let count = usize::try_from(index.0.saturating_sub(first.0)).unwrap_or(usize::MAX);
        count.min(self.entries.len())
    }

    fn offset(&self, position: usize) -> u64 {
        self.offsets.get(position).copied().unwrap_or(self.end)
    }
}

/// Shows the entries alone. The other fields depend on earlier entries, and the model checker tells states apart
/// by this text.
impl fmt::Debug for Window {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.entries.fmt(f)
    }
}

/// Visits `range` as one or two slices: a loop over a slice is faster than one over the ring.
#[inline]
fn for_each_slice(ring: &VecDeque<Entry>, range: Range<usize>, mut visit: impl FnMut(&[Entry])) {
    let (front, back) = ring.as_slices();
    let half = front.len();
    if range.start < half {
        visit(&front[range.start..range.end.min(half)]);
    }
    if range.end > half {
        visit(&back[range.start.saturating_sub(half)..range.end - half]);
    }
}

/// Equals `out.extend_from_slice(entries)` for entries that are all commands, in about half the time.
///
/// The derived `clone` stores an entry word by word and moves it on with wider loads, which stall until those
/// stores are done. A loop for one variant, with `slice(..)` for `clone()`, is compiled to loads of single words.
/// Even an argument in the panic message undoes that, so measure each change with `benches/peers`.
#[inline(never)]
fn clone_commands(entries: &[Entry], out: &mut Vec<Entry>) {
    out.extend(entries.iter().map(|entry| {
        let Payload::Command(command) = &entry.payload else {
            unreachable!("log: found a non-command entry in a cached range marked as commands only")
        };
        let command = command.slice(..);
        Entry {
            id: entry.id,
            payload: Payload::Command(command),
        }
    }));
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::types::{EntryId, Term};

    fn read_plainly(plain: &[Entry], from: Index, to: Index, max_bytes: u64) -> Option<EntryBatch> {
        let mut entries = plain[plain.iter().position(|entry| entry.id.index == from)?..].to_vec();
        entries.retain(|entry| entry.id.index <= to);
        while entries.len() > 1 && weight_of(&entries) > max_bytes {
            entries.pop();
        }
        (!entries.is_empty()).then(|| entries.into())
    }

    proptest! {
        #[test]
        fn a_window_equals_a_plain_list(
            steps in prop::collection::vec((0..8, 0..8_u64, 0..8_u64, 0..90_u64, 0..4_usize), 1..60),
        ) {
            let (mut window, mut plain) = (Window::default(), Vec::<Entry>::new());
            for (step, a, b, bytes, size) in steps {
                let next = plain.last().map_or(5, |entry| entry.id.index.0 + 1);
                let near = |n| Index(plain.first().map_or(next, |entry| entry.id.index.0) + n - 2);
                let (from, to) = (near(a), near(2 * b));
                let entry = |index| Entry {
                    id: EntryId::new(Index(index), Term(1)),
                    payload: if size == 0 { Payload::Noop } else { Payload::Command(vec![0; size].into()) },
                };
                match step {
                    0 => {
                        window.truncate(to);
                        plain.retain(|entry| entry.id.index < to);
                    }
                    1 => {
                        window.compact(from);
                        plain.retain(|entry| entry.id.index > from);
                    }
                    2 => {
                        window.evict(bytes, to);
                        while weight_of(&plain) > bytes && plain[0].id.index <= to {
                            plain.remove(0);
                        }
                    }
                    _ => {
                        window.extend((next..next + a).map(entry));
                        plain.extend((next..next + a).map(entry));
                    }
                }
                window.check();
                prop_assert!(window.iter().eq(&plain));
                prop_assert_eq!(window.bytes(), weight_of(&plain));
                prop_assert_eq!(window.read(from, to, bytes), read_plainly(&plain, from, to, bytes));
            }
        }
    }
}
