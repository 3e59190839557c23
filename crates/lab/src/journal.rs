//! The records of a run: an exact trace with its hash, and notes in plain words.

use std::collections::VecDeque;
use std::fmt::{Arguments, Write};

use crate::Millis;

/// One event, told for a person.
#[derive(Clone, Debug)]
pub struct Note {
    /// The number of the note, from 1.
    pub number: u64,
    /// The time of the event.
    pub time: Millis,
    /// The topic: `command`, `election`, `log`, `refusal`, `client`, `fault` or `violation`.
    pub topic: &'static str,
    /// The sentences.
    pub text: String,
}

#[derive(Default)]
pub(crate) struct Journal {
    /// The virtual clock.
    pub(crate) now: Millis,
    /// A hash of all lines of the trace.
    pub(crate) hash: u64,
    /// The lines of the trace that the run has not taken yet.
    pub(crate) fresh: String,
    /// The latest notes.
    pub(crate) notes: VecDeque<Note>,
}

impl Journal {
    pub(crate) fn trace(&mut self, line: Arguments<'_>) {
        let start = self.fresh.len();
        _ = writeln!(self.fresh, "{} {line}", self.now);
        self.hash = hash(self.hash, &self.fresh.as_bytes()[start..]);
    }

    /// Adds a note, unless a node only repeats itself. Notes are no part of the hash.
    pub(crate) fn note(&mut self, topic: &'static str, text: String) {
        let latest = self.notes.iter().rev().take(6);
        if topic == "election"
            && latest
                .take_while(|note| note.topic == topic)
                .any(|note| note.text == text)
        {
            return;
        }
        let number = self.notes.back().map_or(1, |note| note.number + 1);
        if self.notes.len() == KEPT_NOTES {
            self.notes.pop_front();
        }
        self.notes.push_back(Note {
            number,
            time: self.now,
            topic,
            text,
        });
    }
}

/// Continues a hash by the steps of FNV-1a.
pub(crate) fn hash(start: u64, bytes: &[u8]) -> u64 {
    bytes.iter().fold(start, |hash, byte| {
        (hash ^ u64::from(*byte)).wrapping_mul(0x100_0000_01b3)
    })
}

const KEPT_NOTES: usize = 50;
