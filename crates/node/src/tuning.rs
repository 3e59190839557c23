//! The sizes and paces of a member's background work, with the arithmetic that connects them.
//!
//! Space that a compaction frees passes four stages. Each of them yields to the clients while the member is
//! [busy](LoadMeter), or while space is plentiful, and stops yielding before its backlog can fill the disk.
//!
//! | stage | done by | its pace |
//! |---|---|---|
//! | old versions leave the index | the server | [`RemovalPace`] |
//! | segments with garbage are rewritten | [`Maintenance`](crate::maintenance::Maintenance) | `rest_after_reclaiming` |
//! | snapshots let go of the old segments | the same | `garbage_worth_a_snapshot` |
//! | removed files return their blocks | [`OsDisk`](quorate_wal::OsDisk) | [`FREEING`] |
//!
//! No value here is part of a format or of the protocol, so members with different values work together.

use std::time::Duration;

use quorate_segments::{Load, Options, Usage};
use quorate_wal::FreeingPace;

// Sizes.

/// The default size of a file of the log.
pub const LOG_FILE_BYTES: u64 = 64 << 20;
/// The default size of a segment.
const SEGMENT_BYTES: u64 = Options::DEFAULT.segment_bytes;
/// The most disk space that the storage engine needs to go on: the records that wait, and one rewritten segment.
pub const SEGMENTS_UNDER_WAY: u64 = Options::DEFAULT.waiting_limit as u64 + SEGMENT_BYTES;
/// The most bytes of the log that wait for a continuous backup.
pub(crate) const HELD_LOG_BYTES: u64 = 256 << 20;
/// Disk space is scarce if less is free than this many files of the log and this many snapshots.
pub(crate) const SCARCE_BELOW: u64 = 4;

// A member gives up what it can spare before the engine runs out of space.
const _: () = assert!(SEGMENTS_UNDER_WAY < SCARCE_BELOW * LOG_FILE_BYTES);

// Load.

/// The steps of the maintenance of segments. The simulator draws other values, because its segments are tiny.
#[derive(Clone, Copy, Debug)]
pub struct Pace {
    /// The bytes of new records that one step writes.
    pub write_bytes: usize,
    /// The bytes that one step rewrites.
    pub reclaim_bytes: usize,
    /// The bytes that are checked for damage in each `check_every`.
    pub scrub_bytes: usize,
    /// The interval between two checks for damage and garbage.
    pub check_every: Duration,
    /// The number of records within one `check_every` that makes a member busy.
    pub busy_records: u64,
    /// The time for which a member stays busy after that.
    pub busy_for: Duration,
}

/// The pace of a member. A step takes about a millisecond, and the scrub checks 4 GB in about two hours.
pub const PACE: Pace = Pace {
    write_bytes: 256 << 10,
    reclaim_bytes: 512 << 10,
    scrub_bytes: 256 << 10,
    check_every: Duration::from_millis(500),
    busy_records: 100,
    busy_for: Duration::from_secs(2),
};
/// The time for which an append waits before it looks again whether the waiting records were written.
pub const HOLD_BACK: Duration = Duration::from_micros(500);

// A steady load must not look idle between two checks.
const _: () = assert!(PACE.busy_for.as_millis() >= 2 * PACE.check_every.as_millis());
// A segment exceeds its size by one step at most, which must be a small part of it.
const _: () = assert!((PACE.write_bytes + PACE.reclaim_bytes) as u64 <= SEGMENT_BYTES / 16);

/// Decides whether a member is busy or idle. All background work that yields to the clients goes by this one answer.
#[derive(Debug)]
pub struct LoadMeter {
    busy_until: Duration,
    /// The beginning of the present interval, and the number of records that were appended before it.
    interval: (Duration, u64),
}

impl LoadMeter {
    /// A member that has just started counts as busy: its clients are about to come back.
    pub(crate) fn new(now: Duration, pace: &Pace) -> Self {
        Self {
            busy_until: now + pace.busy_for,
            interval: (now, 0),
        }
    }

    /// The load, given the number of records appended so far. A few large ones that `filled_a_write` count as many.
    pub(crate) fn measure(
        &mut self,
        now: Duration,
        pace: &Pace,
        appended: u64,
        filled_a_write: bool,
    ) -> Load {
        let (began, before) = self.interval;
        if filled_a_write || appended >= before + pace.busy_records {
            self.busy_until = now + pace.busy_for;
        }
        if now >= began + pace.check_every {
            self.interval = (now, appended);
        }
        if now < self.busy_until {
            Load::Busy
        } else {
            Load::Idle
        }
    }
}

/// The time until the next multiple of `period`, once `elapsed` has passed. Timers that count from one start and wait
/// for this wake an idle member together.
#[must_use]
pub fn until_next_beat(elapsed: Duration, period: Duration) -> Duration {
    period - Duration::from_nanos_u128(elapsed.as_nanos() % period.as_nanos().max(1))
}

// Stage 1: old versions leave the index.

/// The number of versions that are examined for removal between two batches of commands.
pub const REMOVED_AT_ONCE: usize = 500;
/// The number of old versions that each written one pays for.
const EXAMINED_PER_WRITE: usize = 5;
const REMOVAL_PAUSE: Duration = Duration::from_millis(50);

// A pass through the index ends before the index has grown by a quarter.
const _: () = assert!(EXAMINED_PER_WRITE > 4);

/// Decides on the pauses between the steps of one removal of compacted history.
///
/// Each written version pays for examining a few old ones. So the removal costs every load the same small share, and
/// outruns it.
#[derive(Debug)]
pub struct RemovalPace {
    /// The count of written versions at the last step.
    written: usize,
    /// The versions that are to be examined before the next pause.
    owed: usize,
}

impl RemovalPace {
    /// Begins a removal, after `written` versions were written.
    #[must_use]
    pub fn new(written: usize) -> Self {
        Self { written, owed: 0 }
    }

    /// The pause after a step. There is none for an idle member, nor for one that uses three quarters of its
    /// `capacity`.
    pub fn pause(&mut self, load: Load, written: usize, bytes: u64, capacity: u64) -> Option<Duration> {
        let news = written.wrapping_sub(std::mem::replace(&mut self.written, written));
        self.owed = self
            .owed
            .saturating_add(news.saturating_mul(EXAMINED_PER_WRITE))
            .saturating_sub(REMOVED_AT_ONCE);
        let can_wait = self.owed < REMOVED_AT_ONCE && bytes < capacity - capacity / 4;
        (can_wait && load == Load::Busy).then_some(REMOVAL_PAUSE)
    }
}

// Stage 2: segments with garbage are rewritten.

/// An idle member rests this many times as long as it has worked, so it rewrites with a third of a core.
const IDLE_REST: f64 = 2.0;
/// Work that can wait rests this many times as long as urgent work. Rewriting then takes 0.25 % of a core.
const SLOWDOWN: f64 = 200.0;
/// The garbage that never makes rewriting urgent.
const SLACK_BYTES: u64 = 8 * SEGMENT_BYTES;
/// Small files have piled up if there are [`SLACK_SEGMENTS`] more than segments of this size would need.
const SMALL_SEGMENT: u64 = SEGMENT_BYTES / 4;
const SLACK_SEGMENTS: u64 = 128;

/// The pause after a step of rewriting that kept a core busy for `spent`.
///
/// A busy member rests [`SLOWDOWN`] times as long as an idle one until its files have twice the size of the live data.
/// The pause then shrinks, and is that of an idle member at three times the size, or if small files have piled up.
pub(crate) fn rest_after_reclaiming(spent: Duration, load: Load, usage: Usage) -> Duration {
    let has_many_files = usage.segments as u64 > usage.disk_bytes / SMALL_SEGMENT + SLACK_SEGMENTS;
    let excess = usage
        .disk_bytes
        .saturating_sub(2 * usage.live_bytes + SLACK_BYTES);
    let urgency = match load {
        Load::Busy if !has_many_files => (excess as f64 / usage.live_bytes.max(1) as f64).min(1.0),
        Load::Busy | Load::Idle => 1.0,
    };
    spent.mul_f64(IDLE_REST * SLOWDOWN.powf(1.0 - urgency))
}

// Stage 3: snapshots let go of the old segments.

/// The state of a disk's free space.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Space {
    Plentiful,
    /// The [`SpaceManager`](crate::storage::SpaceManager) has found it scarce.
    Scarce,
    /// The next snapshot and the next segment would take half of it.
    AlmostGone,
}

/// The bytes of rewritten segments for which it is worth writing a snapshot of `snapshot` bytes, so that they can be
/// removed. `segment` is the size of a segment, and `live` that of the live data.
pub(crate) fn garbage_worth_a_snapshot(
    load: Load,
    space: Space,
    snapshot: u64,
    segment: u64,
    live: u64,
) -> u64 {
    match (space, load) {
        (Space::AlmostGone, _) | (Space::Scarce, Load::Idle) => 1,
        (Space::Scarce, Load::Busy) => segment,
        // An idle member may write twice the bytes that it frees, but only to free at least 1/32 of a segment.
        (Space::Plentiful, Load::Idle) => (snapshot / 2).max(segment / 32),
        // A busy one writes a quarter of what it frees at most, and lets its files grow by a quarter meanwhile.
        (Space::Plentiful, Load::Busy) => (snapshot * 4).max(segment * 2).max(live / 4),
    }
}

// Stage 4: removed files return their blocks.

/// The pace at which a member's disk frees removed files.
pub const FREEING: FreeingPace = FreeingPace {
    step_bytes: SEGMENT_BYTES / 32,
    slowdown: SLOWDOWN,
    urgent_backlog: 32 * SEGMENT_BYTES,
    spare_bytes: 128 * SEGMENT_BYTES,
};

// Files are freed at once long before the member takes its space for scarce, even with the largest backlog.
const _: () = assert!(FREEING.spare_bytes > SCARCE_BELOW * LOG_FILE_BYTES + 2 * FREEING.urgent_backlog);

// Saving snapshots.

/// The approximate size of a chunk of a snapshot. Commands wait while one is encoded.
pub const CHUNK_BYTES: usize = 256 << 10;
/// The interval at which a member looks at its free space.
pub const CHECK_SPACE_EVERY: Duration = Duration::from_secs(1);
/// The interval at which a snapshot that did not fit looks for more space.
pub(crate) const SNAPSHOT_RETRY_EVERY: Duration = Duration::from_millis(500);
/// The time after which it is tried again even without more space, because the state may have become smaller.
pub const SNAPSHOT_RETRY_LATEST: Duration = Duration::from_secs(30);

const _: () = assert!(CHUNK_BYTES <= crate::codec::frame::FETCH_BYTES);

// Transfers and repairs.

/// The pause after the first broken stream of a transfer. It doubles with each further one.
pub(crate) const FIRST_TRANSFER_PAUSE: Duration = Duration::from_millis(10);
/// The number of broken streams after which a transfer has failed. The core decides when to begin the next one.
pub(crate) const MOST_BROKEN_STREAMS: u32 = 6;
/// The interval at which a receiver gives up transfers that nobody resumes.
pub const EXPIRE_TRANSFERS_EVERY: Duration = Duration::from_secs(60);
/// The pause between two rounds of requests for a snapshot.
pub const SNAPSHOT_SEARCH_PAUSE: Duration = Duration::from_millis(200);
/// The time in which all members together must have sent the copy of a record.
pub const COPY_TIMEOUT: Duration = Duration::from_secs(10);
/// The time for which one member may be silent when it is asked for a copy.
pub const COPY_SILENCE: Duration = Duration::from_secs(3);
/// The time in which a member that lacks a record may still apply it.
pub(crate) const COPY_LAG: Duration = Duration::from_secs(1);
/// The pause after the first round of requests for a copy. It doubles up to [`COPY_LAG`].
pub(crate) const FIRST_COPY_PAUSE: Duration = Duration::from_millis(100);
/// The pause after records were repaired. With answers of 4 MiB, repairs take at most 80 MiB a second.
pub(crate) const REPAIR_PAUSE: Duration = Duration::from_millis(50);
/// The longest pause between two searches for records that no member has sent.
pub(crate) const LONGEST_REPAIR_PAUSE: Duration = Duration::from_secs(30);

// A sender comes back long before its receiver gives the transfer up.
const _: () =
    assert!(FIRST_TRANSFER_PAUSE.as_millis() << MOST_BROKEN_STREAMS < EXPIRE_TRANSFERS_EVERY.as_millis());
// In a cluster of five, two silent members leave time to ask one that lags.
const _: () = assert!(2 * COPY_SILENCE.as_millis() + COPY_LAG.as_millis() < COPY_TIMEOUT.as_millis());

/// The indexes that a cluster skips when it is restored from a backup. It is more than the old cluster can have
/// committed after the backup: 115 days at 100,000 a second.
pub const RESTORE_GAP: u64 = 1_000_000_000_000;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_member_is_busy_during_a_steady_load_and_idle_during_a_trickle() {
        let (mut meter, mut appended) = (LoadMeter::new(Duration::ZERO, &PACE), 0);
        let mut times = (0..).map(|tick| Duration::from_millis(100) * tick);
        let mut ten_seconds = |records_a_tick: u64| {
            Vec::from_iter(times.by_ref().take(100).map(|now| {
                appended += records_a_tick;
                meter.measure(now, &PACE, appended, false)
            }))
        };
        assert!(!ten_seconds(30).contains(&Load::Idle));
        assert!(!ten_seconds(3)[30..].contains(&Load::Busy));
        assert!(!ten_seconds(30)[10..].contains(&Load::Idle));
    }

    /// The versions that are examined in 10 s, in steps of 1 ms, while clients write `rate` versions a millisecond.
    fn examined(load: Load, rate: usize, used_percent: u64) -> usize {
        let (mut pace, mut now, mut steps) = (RemovalPace::new(0), 0, 0);
        while now < 10_000 {
            (now, steps) = (now + 1, steps + 1);
            let pause = pace.pause(load, now * rate, used_percent, 100);
            now += usize::try_from(pause.unwrap_or_default().as_millis()).unwrap();
        }
        steps * REMOVED_AT_ONCE
    }

    #[test]
    fn removal_outruns_the_writes_and_yields_only_while_busy_with_space_left() {
        let unhindered = examined(Load::Idle, 0, 50);
        for rate in [1, 5, 30, 90] {
            assert!((4 * rate * 10_000..unhindered).contains(&examined(Load::Busy, rate, 50)));
        }
        assert_eq!(examined(Load::Busy, 1, 80), unhindered);
    }
}
