//! Restore points, which relate log indexes to revisions and times, and the time conversions for storing them.
//!
//! A restore to a given time stops at the last point at or before that time.
//!
//! Invariants:
//!
//! - A point's time is an upper bound for its writes, and so is rounded up. Rounding down could make a restore include
//!   a write from just after its target. `Point::new` first truncates to microseconds, so the bound can be too early
//!   by less than one microsecond, which is far below the error of the members' clocks.
//! - Times are whole milliseconds, as stored in the backup, so a point is equal to itself after being read back.
//! - Times are clamped to the years 1970 to 9999. A wrong clock or a forged object cannot cause a panic in time
//!   arithmetic or formatting.
//! - Points are ordered by index first, because clocks can go backwards.

use std::time::{Duration, SystemTime};

use quorate_raft::Index;

/// A restore point: a Raft log index with the corresponding revision and timestamp.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, derive_more::Display)]
#[non_exhaustive]
#[display("revision {} ({})", self.revision, self.rfc3339())]
pub struct Point {
    /// The index of the last Raft log entry included in this restore point.
    pub index: Index,
    /// The revision at this restore point. For a custom state machine, the revision equals the log index.
    pub revision: u64,
    /// A time by which a member had applied the entry, according to the clocks of a majority of the voting members.
    pub time: SystemTime,
    /// Set if the point is *vague*: the entries since the previous point may be much older than `time`, for example
    /// because the member was lagging. The value is their earliest possible time, in milliseconds since 1970.
    /// Without it, a restore to a time in between would silently omit writes that had already been acknowledged.
    pub(crate) vague_since: Option<u64>,
}

impl Point {
    /// Creates a restore point. `since_1970` is the time since the Unix epoch, and is truncated to whole
    /// microseconds and then rounded up to whole milliseconds.
    #[must_use]
    pub fn new(index: Index, revision: u64, since_1970: Duration) -> Self {
        let millis = u64::try_from(since_1970.as_micros().div_ceil(1000));
        Self::at(index, revision, millis.unwrap_or(u64::MAX))
    }

    /// Creates a point that is not vague, from milliseconds since the Unix epoch.
    pub(crate) fn at(index: Index, revision: u64, millis: u64) -> Self {
        Self {
            index,
            revision,
            time: time_at(millis),
            vague_since: None,
        }
    }

    /// Whether both points record the same state at the same time. `vague_since` is ignored, because release 0.2.0
    /// drops that field when it repeats the last point of a chunk that a later release wrote.
    pub(crate) fn is_same_observation(&self, other: &Self) -> bool {
        self.index == other.index && self.revision == other.revision && self.time == other.time
    }

    pub(crate) fn millis(&self) -> u64 {
        millis_of(self.time)
    }

    /// Formats the timestamp as RFC 3339 in UTC, for example `2026-01-31T12:00:00.250Z`.
    #[must_use]
    pub fn rfc3339(&self) -> String {
        rfc3339(self.time)
    }
}

/// Converts milliseconds since the Unix epoch to a time that can be formatted.
pub(crate) fn time_at(millis: u64) -> SystemTime {
    SystemTime::UNIX_EPOCH + Duration::from_millis(millis.min(LAST_MILLISECOND))
}

/// Converts a time to milliseconds since the Unix epoch. Earlier times become zero.
pub(crate) fn millis_of(time: SystemTime) -> u64 {
    let since = time.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
    u64::try_from(since.as_millis()).unwrap_or(u64::MAX)
}

/// Formats `time` as RFC 3339 in UTC, for example `2026-01-31T12:00:00.250Z`.
#[must_use]
pub fn rfc3339(time: SystemTime) -> String {
    let clamped = time_at(millis_of(time));
    humantime::format_rfc3339_millis(clamped).to_string()
}

/// The absolute difference of two times, so that a clock that was set back neither delays work nor hides lag.
pub(crate) fn distance(now: SystemTime, then: SystemTime) -> Duration {
    now.duration_since(then).unwrap_or_else(|early| early.duration())
}

/// The end of the year 9999. Later times cannot be printed.
const LAST_MILLISECOND: u64 = 253_402_300_799_999;
