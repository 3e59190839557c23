//! Commands that wait for their time, in microseconds since 1970.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

#[derive(Clone, Debug, Default)]
pub(super) struct Timers {
    by_name: BTreeMap<String, (u64, Bytes)>,
    by_time: BTreeSet<(u64, String)>,
    /// The changes of the current attempt, in order.
    undo_log: Option<Vec<Previous>>,
}

/// The value of a timer before a change.
#[derive(Clone, Debug)]
struct Previous {
    name: String,
    timer: Option<(u64, Bytes)>,
}

impl Timers {
    pub(super) fn set(&mut self, name: String, due: u64, command: Bytes) {
        self.remove(&name);
        self.by_time.insert((due, name.clone()));
        self.by_name.insert(name, (due, command));
    }

    pub(super) fn remove(&mut self, name: &str) -> Option<Bytes> {
        if let Some(log) = &mut self.undo_log {
            log.push(Previous {
                name: name.to_owned(),
                timer: self.by_name.get(name).cloned(),
            });
        }
        let (name, (due, command)) = self.by_name.remove_entry(name)?;
        self.by_time.remove(&(due, name));
        Some(command)
    }

    /// Records the following changes, until they are kept or undone.
    #[inline]
    pub(super) fn begin_attempt(&mut self) {
        self.undo_log = Some(Vec::new());
    }

    #[inline]
    pub(super) fn keep_attempt(&mut self) {
        self.undo_log = None;
    }

    pub(super) fn undo_attempt(&mut self) {
        for Previous { name, timer } in self.undo_log.take().into_iter().flatten().rev() {
            match timer {
                Some((due, command)) => self.set(name, due, command),
                None => drop(self.remove(&name)),
            }
        }
    }

    pub(super) fn next_due(&self) -> Option<u64> {
        self.by_time.first().map(|(due, _)| *due)
    }

    /// The names of the timers that are due at `now`, the earliest first.
    pub(super) fn due(&self, now: u64) -> Vec<String> {
        let due = self.by_time.iter().take_while(|(due, _)| *due <= now);
        due.map(|(_, name)| name.clone()).collect()
    }

    /// Removes a timer, unless it was cancelled or postponed since [`Self::due`] named it.
    pub(super) fn take_if_due(&mut self, name: &str, now: u64) -> Option<Bytes> {
        self.by_name.get(name).filter(|(due, _)| *due <= now)?;
        self.remove(name)
    }

    /// Makes all timers due that much earlier.
    pub(super) fn rewind(&mut self, by: u64) {
        for (name, (due, command)) in std::mem::take(self).by_name {
            self.set(name, due.saturating_sub(by), command);
        }
    }

    /// The times and names. The bytes of a command may differ between members, by the order of a hash map.
    pub(super) fn schedule(&self) -> &BTreeSet<(u64, String)> {
        &self.by_time
    }

    pub(super) fn all(&self) -> impl Iterator<Item = (&String, &(u64, Bytes))> {
        self.by_name.iter()
    }
}
