//! The size of the next batch of requests, and the time to wait for it (ADR 0035).
//!
//! A batch costs every member some wake-ups and a sync, whatever its size. Callers that were answered together come
//! back one by one, so a busy node waits for as many as it has had lately.
//! Callers that are independent of each other do not come back, so the node stops waiting when that leaves it mostly idle.

use std::time::{Duration, Instant};

/// An estimate of the load of a node.
pub(super) struct Batching {
    /// The estimated number of concurrent callers: a decaying maximum of the requests in flight.
    callers: usize,
    /// The last moment at which requests were under way and none waited.
    since: Instant,
    /// The moment at which the last batch was taken.
    taken_at: Instant,
    /// The last moment at which requests were under way.
    busy_at: Instant,
}

/// The batch to wait for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct BatchTarget {
    pub(super) requests: usize,
    /// The deadline after which the loop takes the waiting requests, however few they are.
    pub(super) until: Instant,
}

/// The numbers of requests at the beginning of a turn of the loop.
#[derive(Clone, Copy)]
pub(super) struct Turn {
    /// The requests of earlier turns that the core has not resolved yet.
    pub(super) under_way: usize,
    pub(super) taken: usize,
    /// The requests that stay in the inbox.
    pub(super) left: usize,
}

impl Batching {
    pub(super) fn new(now: Instant) -> Self {
        Self {
            callers: 0,
            since: now,
            taken_at: now,
            busy_at: now,
        }
    }

    /// The next batch, or `None` if no request should wait.
    pub(super) fn next(&self) -> Option<BatchTarget> {
        (self.callers >= BUSY).then(|| {
            let wait = WAIT_PER_CALLER * u32::try_from(self.callers).unwrap_or(u32::MAX);
            BatchTarget {
                requests: self.callers.min(LARGE_BATCH).max(self.callers / 2),
                until: self.since + wait.min(LONGEST_WAIT),
            }
        })
    }

    /// Adapts the estimate to a turn of the loop.
    pub(super) fn note(&mut self, turn: Turn, now: Instant) {
        if turn.taken > 0 {
            self.callers = self.estimate(turn, now);
            self.taken_at = now;
        }
        if turn.under_way + turn.taken > 0 {
            self.busy_at = now;
            if turn.left == 0 {
                self.since = now;
            }
        }
    }

    fn estimate(&self, turn: Turn, now: Instant) -> usize {
        let (busy, idle) = (self.busy_at - self.taken_at, now - self.busy_at);
        // A long wait collects many requests at any steady rate. They must not justify the next wait.
        if turn.under_way == 0 && idle > busy * 2 {
            return turn.taken / 2;
        }
        let fell_short = self.next().is_some_and(|target| turn.taken < target.requests);
        let kept = if fell_short {
            self.callers / 2
        } else {
            self.callers * 15 / 16
        };
        kept.max(turn.under_way + turn.taken)
    }
}

/// With fewer callers, a request never waits.
const BUSY: usize = 8;
/// A larger batch saves little. More callers are split in two, and one half is prepared while the other is replicated.
const LARGE_BATCH: usize = 64;
const WAIT_PER_CALLER: Duration = Duration::from_micros(100);
const LONGEST_WAIT: Duration = Duration::from_millis(3);

#[cfg(test)]
mod tests {
    use super::*;

    const IDLE: Turn = Turn {
        under_way: 0,
        taken: 0,
        left: 0,
    };

    /// A node that has taken batches of these sizes, each after the one before was answered.
    fn after(batches: &[usize], now: Instant) -> Batching {
        let mut batching = Batching::new(now);
        for &taken in batches {
            batching.note(Turn { taken, ..IDLE }, now);
        }
        batching
    }

    fn size_after(batches: &[usize]) -> Option<usize> {
        after(batches, Instant::now()).next().map(|batch| batch.requests)
    }

    #[test]
    fn few_callers_never_wait_and_many_make_two_batches() {
        assert_eq!(size_after(&[7; 100]), None);
        assert_eq!(size_after(&[30, 30]), Some(30));
        assert_eq!(size_after(&[1000]), Some(500));
    }

    #[test]
    fn a_lone_caller_soon_stops_waiting_for_those_that_have_left() {
        assert_eq!(size_after(&[100, 1]), Some(50));
        assert_eq!(size_after(&[100, 1, 1, 1, 1]), None);
    }

    #[test]
    fn a_wait_that_leaves_the_node_mostly_idle_halves_the_batch() {
        let start = Instant::now();
        let at = |micros| start + Duration::from_micros(micros);
        for (answered, requests) in [(300, 15), (1500, 30)] {
            let mut batching = after(&[30], start);
            batching.note(
                Turn {
                    under_way: 30,
                    ..IDLE
                },
                at(answered),
            );
            batching.note(Turn { taken: 30, ..IDLE }, at(3000));
            assert_eq!(batching.next().unwrap().requests, requests);
        }
    }

    #[test]
    fn the_wait_begins_anew_only_while_requests_are_under_way_and_none_waits() {
        let start = Instant::now();
        let later = start + Duration::from_millis(1);
        let busy = Turn { under_way: 5, ..IDLE };
        for (turn, since) in [(IDLE, start), (Turn { left: 1, ..busy }, start), (busy, later)] {
            let mut batching = after(&[1000], start);
            batching.note(turn, later);
            assert_eq!(batching.next().unwrap().until, since + LONGEST_WAIT);
        }
    }
}
