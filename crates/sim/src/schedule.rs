//! Virtual time, and the events scheduled in it.
//!
//! - Time moves only when the next event is taken from the [`Schedule`].
//! - Events of one moment happen in the order in which they were scheduled, so that a run has only one order.

use std::collections::BTreeMap;
use std::ops::Add;
use std::time::Duration;

/// A moment, in microseconds since the start of the run.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, derive_more::Display)]
#[display("{}.{:06}s", self.0 / 1_000_000, self.0 % 1_000_000)]
pub struct Time(pub u64);

impl Time {
    /// The start of a run.
    pub const START: Self = Self(0);

    /// The time since `earlier`; zero if that is not earlier.
    #[must_use]
    pub fn since(self, earlier: Self) -> Duration {
        Duration::from_micros(self.0.saturating_sub(earlier.0))
    }
}

impl Add<Duration> for Time {
    type Output = Self;

    fn add(self, span: Duration) -> Self {
        let micros =
            u64::try_from(span.as_micros()).expect("simulated spans are far below 2^64 microseconds");
        Self(self.0 + micros)
    }
}

/// The events to come, ordered by time and then by the order of scheduling.
#[derive(Debug)]
pub(crate) struct Schedule<T> {
    now: Time,
    scheduled: u64,
    /// The events by their time, then by the order in which they were scheduled.
    events: BTreeMap<(Time, u64), T>,
}

impl<T> Schedule<T> {
    /// An empty schedule.
    pub(crate) fn new() -> Self {
        Self {
            now: Time::START,
            scheduled: 0,
            events: BTreeMap::new(),
        }
    }

    /// The time of the event that was taken last.
    pub(crate) fn now(&self) -> Time {
        self.now
    }

    /// Schedules `what` for the time after `delay`.
    pub(crate) fn after(&mut self, delay: Duration, what: T) {
        self.scheduled += 1;
        self.events.insert((self.now + delay, self.scheduled), what);
    }

    /// Takes the next event, and moves time to it.
    pub(crate) fn next(&mut self) -> Option<T> {
        let ((at, _), what) = self.events.pop_first()?;
        self.now = at;
        Some(what)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn things_happen_by_time_and_then_in_the_order_of_scheduling() {
        let mut schedule = Schedule::new();
        schedule.after(Duration::from_micros(5), "later");
        schedule.after(Duration::from_micros(2), "first");
        schedule.after(Duration::from_micros(2), "second");
        assert_eq!(schedule.next(), Some("first"));
        assert_eq!(schedule.now(), Time(2));
        schedule.after(Duration::ZERO, "third");
        assert_eq!(schedule.next(), Some("second"));
        assert_eq!(schedule.next(), Some("third"));
        assert_eq!(schedule.next(), Some("later"));
        assert_eq!(schedule.now(), Time(5));
        assert_eq!(schedule.next(), None);
    }
}
