//! The clocks of a simulated machine.
//!
//! - Its timer's ticks may come late, early, or many at once.
//! - The clock for leases drifts within the bound and does nothing else. The time of day can be set. The monotonic
//!   clock stands still while the machine is suspended. The production code must notice that the three disagree.

use std::time::Duration;

use quorate_node::clock::ClockReading;

use crate::profile::NodeProfile;
use crate::rng::Rng;
use crate::schedule::Time;

/// The rates of a machine's clocks, and everything that has changed them.
#[derive(Clone, Debug)]
pub(crate) struct Clock {
    /// The time between two ticks, by this machine's own rate.
    tick: Duration,
    /// The time between two ticks of a machine without drift.
    nominal: Duration,
    /// Until this moment the ticks come fast and slow in turn.
    pub(crate) strobe_until: Time,
    /// The total time for which the machine was suspended.
    suspended: Duration,
    /// The difference between the time of day and the clock that counts from the boot on.
    day: Duration,
}

/// The direction in which the time of day is set.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Direction {
    Forward,
    Back,
}

impl Clock {
    /// A clock whose rate differs from any other's by at most the profile's drift.
    pub(crate) fn new(profile: &NodeProfile, rng: &mut Rng) -> Self {
        let slower =
            u32::try_from(rng.between(0, u64::from(profile.drift))).expect("a part of what was a u32");
        Self {
            // Between half the drift too fast and half the drift too slow.
            tick: profile.tick - profile.tick * (profile.drift / 2) / 1_000_000
                + profile.tick * slower / 1_000_000,
            nominal: profile.tick,
            strobe_until: Time::START,
            suspended: Duration::ZERO,
            day: FIRST_DAY,
        }
    }

    /// The time to the next tick.
    pub(crate) fn next_tick(&self, now: Time, rng: &mut Rng) -> Duration {
        if now >= self.strobe_until {
            self.tick
        } else if rng.coin() {
            self.tick / STROBE
        } else {
            self.tick * STROBE
        }
    }

    /// The readings of all three clocks at `now`.
    pub(crate) fn reading(&self, now: Time) -> ClockReading {
        let boot = scaled(now.since(Time::START), self.nominal, self.tick);
        ClockReading {
            monotonic: boot.saturating_sub(self.suspended),
            boot,
            real: boot + self.day,
        }
    }

    /// The true time at which the clock for leases, which shows `reading` at `now`, will show `until`.
    pub(crate) fn true_time(&self, now: Time, reading: ClockReading, until: Duration) -> Time {
        let left = scaled(until.saturating_sub(reading.boot), self.tick, self.nominal);
        // Readings are rounded down, so the clock may reach its next microsecond at any time.
        now + left.saturating_sub(ROUNDING)
    }

    /// Suspends the machine for `lasts`, by true time.
    pub(crate) fn suspend(&mut self, lasts: Duration) {
        self.suspended += lasts;
    }

    /// Sets the time of day forward or back.
    pub(crate) fn set(&mut self, by: Duration, direction: Direction) {
        self.day = match direction {
            Direction::Forward => self.day + by,
            Direction::Back => self.day.saturating_sub(by),
        };
    }
}

/// `duration` times `dividend` by `divisor`, rounded down to a microsecond.
fn scaled(duration: Duration, dividend: Duration, divisor: Duration) -> Duration {
    let micros = duration.as_micros() * dividend.as_micros() / divisor.as_micros();
    Duration::from_micros(u64::try_from(micros).expect("a run is short"))
}

/// The factor by which a flickering clock is too fast, then too slow.
const STROBE: u32 = 4;
/// The time of day at the start of a run: far more than it is ever set back.
pub(crate) const FIRST_DAY: Duration = Duration::from_secs(1_000_000);
const ROUNDING: Duration = Duration::from_micros(2);

#[cfg(test)]
mod tests {
    use super::*;
    use crate::profile::{Options, Profile};
    use crate::rng::Stream;

    /// No two machines that a profile allows are further apart than its leases allow for.
    #[test]
    fn clocks_keep_within_the_bound_of_the_leases() {
        let mut checked = 0;
        for seed in 0..400 {
            let profile = Profile::draw(seed, &Options::default()).node;
            let Some(bound) = profile.leases else { continue };
            checked += 1;
            let hour = |node| {
                let clock = Clock::new(&profile, &mut Rng::new(seed, Stream::Process(node)));
                clock.reading(Time(3_600_000_000)).boot.as_micros()
            };
            let hours: Vec<u128> = (1..=5).map(hour).collect();
            let (slow, fast) = (hours.iter().min(), hours.iter().max());
            let (slow, fast) = (slow.copied().unwrap_or(0), fast.copied().unwrap_or(0));
            assert!(
                fast * 1_000_000 <= slow * (1_000_000 + u128::from(bound.0)) + 1_000_000,
                "seed {seed}: {slow} to {fast}, bound {bound:?}"
            );
        }
        assert!(checked > 100, "leases were drawn {checked} times");
    }
}
