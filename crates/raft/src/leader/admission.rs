//! Limits on what a leader accepts: the bytes of uncommitted entries, and each forward at most once.

use std::collections::VecDeque;

use crate::types::{Index, Session};

/// The size of the entries that are not committed yet, which [`crate::Limits`] bounds.
#[derive(Clone, Debug, Default)]
pub(crate) struct Uncommitted {
    batches: VecDeque<(Index, u64)>,
    bytes: u64,
}

impl Uncommitted {
    pub(crate) fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Counts consecutive entries from `first` on.
    pub(crate) fn extend(&mut self, first: Index, weights: impl Iterator<Item = u64> + Clone) {
        self.bytes += weights.clone().sum::<u64>();
        self.batches.extend(
            weights
                .enumerate()
                .map(move |(n, bytes)| (Index(first.0 + n as u64), bytes)),
        );
    }

    pub(crate) fn free_to(&mut self, index: Index) {
        let freed = self.batches.partition_point(|(last, _)| *last <= index);
        if freed > 0 {
            self.bytes -= self.batches.range(..freed).map(|(_, bytes)| bytes).sum::<u64>();
            self.batches.drain(..freed);
        }
    }

    pub(crate) fn check(&self) {
        let bytes: u64 = self.batches.iter().map(|(_, bytes)| bytes).sum();
        assert_eq!(
            bytes, self.bytes,
            "leader: uncommitted byte counter does not match the total size of the uncommitted entries"
        );
    }
}

/// The forwards that were taken from one follower, so that none is taken twice.
#[derive(Clone, Debug)]
pub(crate) struct AcceptedForwards {
    session: Session,
    last_seq: u64,
    /// The follower's earlier sessions, the last [`REMEMBERED_SESSIONS`] of this leadership.
    retired: VecDeque<Session>,
}

impl AcceptedForwards {
    pub(crate) fn new(session: Session) -> Self {
        Self {
            session,
            last_seq: 0,
            retired: VecDeque::new(),
        }
    }

    /// Returns true if the forward is new, and takes it. A forward of an earlier session is not new, nor one
    /// with a lower number than the latest.
    pub(crate) fn take(&mut self, session: Session, seq: u64) -> bool {
        if session != self.session {
            // A delayed message from before the follower's last restart may have been taken at that time.
            if self.retired.contains(&session) {
                return false;
            }
            self.retired
                .push_back(std::mem::replace(&mut self.session, session));
            if self.retired.len() > REMEMBERED_SESSIONS {
                self.retired.pop_front();
            }
            self.last_seq = 0;
        }
        // Forwards are taken in order only: once a later one is, the follower knows that an earlier one never
        // will be.
        let new = seq > self.last_seq;
        self.last_seq = self.last_seq.max(seq);
        new
    }
}

/// No message is delayed for longer than its sender takes to restart this many times.
const REMEMBERED_SESSIONS: usize = 64;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_forward_is_taken_once_whatever_life_it_is_of() {
        let mut forwards = AcceptedForwards::new(Session(1));
        assert!(forwards.take(Session(1), 1));
        assert!(!forwards.take(Session(1), 1), "a repeated one");
        assert!(forwards.take(Session(2), 1), "the next life counts anew");
        assert!(!forwards.take(Session(1), 2), "one of a life that has ended");
        assert!(!forwards.take(Session(2), 1));
        assert!(forwards.take(Session(2), 5));
    }

    #[test]
    fn a_peer_that_is_ever_new_costs_bounded_memory() {
        let mut forwards = AcceptedForwards::new(Session(0));
        for session in 1..1000 {
            assert!(forwards.take(Session(session), 1));
        }
        assert_eq!(forwards.retired.len(), REMEMBERED_SESSIONS);
    }
}
