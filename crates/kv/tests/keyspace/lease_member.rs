//! A keyspace and its lease clock, as a server drives them.

use std::time::Duration;

use bytes::Bytes;
use quorate_kv::{Keyspace, LeaseClock, LeaseId, LogEntry, WindowCheckpoint};

use crate::support::{restore, snapshot};

pub(crate) struct Member {
    pub(crate) keyspace: Keyspace,
    pub(crate) clock: LeaseClock,
    pub(crate) applied: usize,
    /// False if the member reads the log as release 0.2.1 does.
    pub(crate) knows_windows: bool,
    new_clock: fn() -> LeaseClock,
}

impl Member {
    /// Starts a member whose lease time does not wait for checkpoints.
    pub(crate) fn start(keyspace: Keyspace, applied: usize, now: Duration) -> Self {
        Self::with_clock(LeaseClock::new, keyspace, applied, now)
    }

    /// Starts an empty member with the clock that a server uses.
    pub(crate) fn tied_to_log(now: Duration) -> Self {
        Self::with_clock(LeaseClock::tied_to_log, Keyspace::new(), 0, now)
    }

    pub(crate) fn from_snapshot_of(other: &mut Self, now: Duration) -> Self {
        let keyspace = restore(snapshot(&mut other.keyspace, 1 << 20)).unwrap();
        Self::with_clock(other.new_clock, keyspace, other.applied, now)
    }

    pub(crate) fn apply(&mut self, log: &[Bytes], now: Duration) {
        for bytes in &log[self.applied..] {
            self.apply_next(bytes, now);
        }
    }

    /// As [`Self::apply`], but corrects the deadlines after each entry, as a query at that moment would.
    pub(crate) fn apply_and_catch_up(&mut self, log: &[Bytes], now: Duration) {
        for bytes in &log[self.applied..] {
            self.apply_next(bytes, now);
            self.clock.catch_up(&self.keyspace);
        }
    }

    pub(crate) fn checkpoint(&self, now: Duration) -> Option<Bytes> {
        Some(LogEntry::Checkpoint(self.clock.checkpoint(now)?).encode())
    }

    pub(crate) fn left(&mut self, id: LeaseId, now: Duration) -> Option<Duration> {
        self.clock.catch_up(&self.keyspace);
        self.clock.remaining(id, now)
    }

    fn with_clock(new_clock: fn() -> LeaseClock, keyspace: Keyspace, applied: usize, now: Duration) -> Self {
        let mut clock = new_clock();
        clock.restore(&keyspace, now);
        clock.resume(now);
        Self {
            keyspace,
            clock,
            applied,
            knows_windows: true,
            new_clock,
        }
    }

    fn apply_next(&mut self, bytes: &Bytes, now: Duration) {
        self.applied += 1;
        let index = self.applied as u64;
        if self.knows_windows
            && let Some(entry) = WindowCheckpoint::decode(bytes).unwrap()
        {
            let events = self.keyspace.apply_window_checkpoint(index, &entry).leases;
            self.clock.observe_window_checkpoint(&self.keyspace, &events, now);
            return;
        }
        match LogEntry::decode(bytes.clone()).unwrap() {
            LogEntry::Proposal(proposal) => {
                let events = self.keyspace.apply(proposal).leases;
                events.iter().for_each(|event| self.clock.observe(event, now));
            }
            LogEntry::Checkpoint(checkpoint) => {
                self.keyspace.apply_checkpoint(index, checkpoint);
                self.clock.observe_checkpoint(&self.keyspace, now);
            }
            LogEntry::Expiries(_) => unreachable!("the tests replay such entries"),
        }
    }
}
