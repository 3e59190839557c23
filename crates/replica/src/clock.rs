//! The clocks of this machine, read for [`LeaseClock`], and the cluster's time.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant, SystemTime};

pub use quorate_node::clock::{ClockReading, LeaseClock, Trust};

/// The latest result of the node's [`ClusterClock`](quorate_node::supervisor::ClusterClock), for other threads. It runs
/// on by the monotonic clock, so setting this machine's clock does not move it.
pub(crate) struct ClusterTime {
    started: Instant,
    /// The time at the moment `started`, in nanoseconds since 1970. `u64::MAX` until enough clocks are known.
    at_start: AtomicU64,
}

impl ClusterTime {
    pub(crate) fn new() -> Self {
        let (started, at_start) = (Instant::now(), AtomicU64::new(u64::MAX));
        Self { started, at_start }
    }

    /// The time since 1970.
    pub(crate) fn now(&self) -> Option<Duration> {
        let at_start = self.at_start.load(Ordering::Relaxed);
        (at_start != u64::MAX).then(|| Duration::from_nanos(at_start) + self.started.elapsed())
    }

    /// Records that it was `time` at the moment `at`.
    pub(crate) fn set(&self, time: Duration, at: Instant) {
        let at_start = time.saturating_sub(at.saturating_duration_since(self.started));
        let nanos = u64::try_from(at_start.as_nanos()).unwrap_or(u64::MAX);
        self.at_start.store(nanos, Ordering::Relaxed);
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
    let (seconds, nanos) = (
        u64::try_from(time.tv_sec).ok()?,
        u32::try_from(time.tv_nsec).ok()?,
    );
    Some(Duration::new(seconds, nanos))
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
