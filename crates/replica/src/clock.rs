//! The clocks of this machine, read for [`LeaseClock`], and the cluster's time.
//!
//! If the clocks disagree on the time that has passed, as after a suspend, a leader gives up its lease. The cluster's
//! time is separate from leases: commands are stamped with it.

use std::time::{Duration, Instant, SystemTime};

use parking_lot::Mutex;
pub use quorate_node::clock::{ClockReading, LeaseClock, Trust};

/// The latest result of the node's [`ClusterClock`](quorate_node::cluster_clock::ClusterClock), for other threads. It
/// runs on by the monotonic clock, so setting this machine's clock does not move it.
#[derive(Default)]
pub(crate) struct ClusterTime(Mutex<Option<(Duration, Instant)>>);

impl ClusterTime {
    /// The time since 1970. `None` until enough clocks are known.
    pub(crate) fn now(&self) -> Option<Duration> {
        self.0.lock().map(|(time, at)| time + at.elapsed())
    }

    /// Records the time and the moment at which it was read, if it is known.
    pub(crate) fn set(&self, reading: Option<(Duration, Instant)>) {
        *self.0.lock() = reading;
    }
}

/// Reads the clocks of this machine. `since` is the origin of the monotonic clock.
pub(crate) fn read_clocks(since: Instant) -> ClockReading {
    let monotonic = since.elapsed();
    let real = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH);
    ClockReading {
        monotonic,
        // Where there is no such clock, only the real-time clock shows that the machine was suspended.
        boot: boot_time().unwrap_or(monotonic),
        // Only a clock that was never set shows a time before 1970. Setting it will be noticed.
        real: real.unwrap_or_default(),
    }
}

#[cfg(any(target_os = "linux", target_os = "android"))]
fn boot_time() -> Option<Duration> {
    let time = rustix::time::clock_gettime(rustix::time::ClockId::Boottime);
    Duration::try_from(time).ok()
}

#[cfg(not(any(target_os = "linux", target_os = "android")))]
fn boot_time() -> Option<Duration> {
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn this_machine_has_clocks_that_agree() {
        let since = Instant::now();
        let mut clock = LeaseClock::default();
        let (first, _) = clock.read(read_clocks(since));
        std::thread::sleep(Duration::from_millis(2));
        let (second, _) = clock.read(read_clocks(since));
        assert!(second >= first.after(2_000), "{first} {second}");
    }
}
