//! The clock for leases. It continues while the machine is suspended, and is compared with the machine's other
//! clocks.
//!
//! - It never goes back, and does not follow a clock that somebody sets.
//! - It is in doubt if the machine's clocks disagree about the time that passed: then one of them stood still, or
//!   was set.
//!
//! Left out: reading clocks. Their readings are an input ([`ClockReading`]).

use std::time::Duration;

use quorate_raft::Moment;

/// The clocks of a machine at one moment. Each counts from an origin of its own.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ClockReading {
    /// Never set. Stands still while the machine is suspended.
    pub monotonic: Duration,
    /// Never set. Continues while the machine is suspended, if the system has such a clock; otherwise equal to
    /// `monotonic`.
    pub boot: Duration,
    /// The time of day, which people and time servers set.
    pub real: Duration,
}

/// The result of comparing the clocks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Trust {
    /// All clocks agree about the time that passed.
    Steady,
    /// The clocks disagree: one of them may have stood still. A leader then gives up its lease.
    InDoubt,
}

/// The clock of one node.
#[derive(Clone, Debug, Default)]
pub struct LeaseClock {
    /// The microseconds by which `boot` and `real` are ahead of `monotonic`, taken when the clocks last began to
    /// agree.
    ahead: Option<(i128, i128)>,
}

impl LeaseClock {
    /// The time that the clock shows, and whether it can be trusted to have run since the last reading.
    pub fn read(&mut self, reading: ClockReading) -> (Moment, Trust) {
        // Leases also expire while the machine is suspended, so the clock must not stand still then.
        let moment = Moment(micros(reading.boot));
        let ahead = (
            difference(reading.boot, reading.monotonic),
            difference(reading.real, reading.monotonic),
        );
        // Compared with the moment when they began to agree, not with the last reading: many small steps must not
        // go unnoticed.
        let before = *self.ahead.get_or_insert(ahead);
        let agrees = |a: i128, b: i128| a.abs_diff(b) <= TOLERANCE.as_micros();
        if agrees(ahead.0, before.0) && agrees(ahead.1, before.1) {
            return (moment, Trust::Steady);
        }
        // The clocks are compared anew from here on, so that one jump is reported once.
        self.ahead = Some(ahead);
        (moment, Trust::InDoubt)
    }
}

pub(crate) fn micros(duration: Duration) -> u64 {
    u64::try_from(duration.as_micros()).unwrap_or(u64::MAX)
}

/// The difference between two times in microseconds.
fn difference(a: Duration, b: Duration) -> i128 {
    i128::from(micros(a)) - i128::from(micros(b))
}

/// The difference that clocks may show because they are read one after the other.
const TOLERANCE: Duration = Duration::from_millis(10);

#[cfg(test)]
mod tests {
    use super::*;

    fn at(monotonic: u64, boot: u64, real: u64) -> ClockReading {
        let [monotonic, boot, real] = [monotonic, boot, real].map(Duration::from_millis);
        ClockReading {
            monotonic,
            boot,
            real,
        }
    }

    #[test]
    fn clocks_that_go_on_together_are_trusted() {
        let mut clock = LeaseClock::default();
        assert_eq!(clock.read(at(5, 100, 9_000)), (Moment(100_000), Trust::Steady));
        assert_eq!(clock.read(at(15, 110, 9_011)), (Moment(110_000), Trust::Steady));
        assert_eq!(clock.read(at(9_015, 9_110, 18_010)).1, Trust::Steady);
    }

    #[test]
    fn a_suspended_machine_is_noticed_once_and_its_time_counts() {
        let mut clock = LeaseClock::default();
        clock.read(at(5, 100, 9_000));
        let after = clock.read(at(6, 5_101, 14_001));
        assert_eq!(after, (Moment(5_101_000), Trust::InDoubt));
        assert_eq!(clock.read(at(7, 5_102, 14_002)).1, Trust::Steady);
    }

    #[test]
    fn a_time_of_day_that_is_set_is_noticed_and_not_followed() {
        let mut clock = LeaseClock::default();
        clock.read(at(5, 100, 9_000));
        assert_eq!(clock.read(at(6, 101, 2_000)), (Moment(101_000), Trust::InDoubt));
        assert_eq!(
            clock.read(at(7, 102, 2_021)),
            (Moment(102_000), Trust::InDoubt),
            "forward too"
        );
    }

    #[test]
    fn many_small_steps_are_noticed_in_the_end() {
        let mut clock = LeaseClock::default();
        let trusts: Vec<Trust> = (0..8)
            .map(|step| clock.read(at(100 + step, 100 + 4 * step, 100 + 4 * step)).1)
            .collect();
        assert_eq!(trusts.iter().filter(|trust| **trust == Trust::InDoubt).count(), 1);
    }
}
