//! The size limits and intervals of a continuous backup, and the rule for when a new full backup is due.
//!
//! A backup consists of *bases* (full backups) and numbered *log chunks* of committed entries. A restore loads one
//! base and replays the chunks after it. An idle cluster writes *heartbeats*, which are chunks without entries.
//!
//! *Expiry* deletes history that is older than the retention period. It is [`Expiry::Paused`] while any member's backup
//! settings (URL, retention, key or auto-restore) differ from the leader's, for a day after a member's settings become
//! unknown, and while no majority is known to agree. Otherwise it is [`Expiry::Allowed`]. Witnesses do not count.
//!
//! Invariants:
//!
//! - A leader looks for a takeover's claim at least twice within the objection window, so one slow request does not
//!   make a running cluster look stopped.
//! - The schedule of bases affects only cost and restore time. History expires only up to a base that is older than
//!   the retention period, so a late base delays deletion and loses nothing.

use std::time::{Duration, SystemTime};

use crate::agreement::Expiry;
use crate::head::Head;
use crate::names::BaseName;
use crate::objects::distance;

/// The size limits and intervals of a continuous backup.
#[derive(Clone, Copy, Debug)]
pub struct Policy {
    /// How far back point-in-time recovery must be possible.
    pub retention: Duration,
    /// The uncompressed size at which a log chunk or a part of a full backup is complete.
    pub object_bytes: u64,
    /// A full backup is due when the entries since the previous one reach this size, and twice that backup's size.
    pub base_after_bytes: u64,
    /// The interval between expiry runs, and the maximum interval between checks of the bucket.
    pub check_every: Duration,
    /// The interval between an idle cluster's heartbeats.
    pub heartbeat_every: Duration,
}

impl Policy {
    /// Returns the default policy for a retention period.
    #[must_use]
    pub fn with_retention(retention: Duration) -> Self {
        Self {
            retention,
            // Each object is built in memory, and a failed request uploads all of it again.
            object_bytes: 4 << 20,
            // Keeps a small but busy cluster from taking full backups continuously.
            base_after_bytes: 256 << 20,
            // The intervals shrink with a short retention period, so that each occurs several times within it.
            check_every: Duration::from_secs(3600).min(retention / 2),
            heartbeat_every: (retention / 10).clamp(MIN_HEARTBEAT_INTERVAL, MAX_HEARTBEAT_INTERVAL),
        }
    }

    /// The time within which a running cluster writes its next log chunk. Each chunk records this value.
    pub(crate) fn lease(&self) -> Duration {
        self.heartbeat_every + self.heartbeat_every.min(ELECTION_ALLOWANCE)
    }

    /// Decides whether a new base should follow `base`, given that the uploaded log ends at `head`. `head.last` and
    /// `base.point.index` are the last entries in the log and in the base. `base.log` and `head.next` are the start and
    /// end of the log to replay, each as a chunk number (`object`) and a byte offset.
    pub(crate) fn is_base_outdated(
        &self,
        base: BaseName,
        base_bytes: u64,
        head: &Head,
        expiry: Expiry,
        now: SystemTime,
    ) -> bool {
        // Old history cannot expire until a newer base exists. Without new entries, that base would be a duplicate. The
        // distance is absolute, so a base that a wrong clock dated far in the future is replaced too.
        let is_old = distance(now, base.point.time) >= self.base_every(expiry);
        let has_new_entries = head.last > base.point.index;

        // Bounds the log that a restore replays. The factor keeps a large state from dominating the upload volume.
        let log_bytes = head.next.bytes.saturating_sub(base.log.bytes);
        let is_log_large = log_bytes >= self.base_after_bytes.max(base_bytes.saturating_mul(2));

        // Every check lists these chunks, and a restore reads them. Heartbeats alone would add them without bound.
        let chunks = head.next.object.saturating_sub(base.log.object);
        let has_many_chunks = chunks >= CHUNKS_PER_BASE.max(base_bytes / BASE_BYTES_PER_CHUNK);

        (is_old && has_new_entries) || is_log_large || has_many_chunks
    }

    /// The age at which a base is outdated. A busy cluster keeps about this much history beyond the retention period.
    fn base_every(&self, expiry: Expiry) -> Duration {
        match expiry {
            // With only daily bases, a retention period of an hour would keep up to a day of additional history.
            Expiry::Allowed => DAY.min(self.retention / 2),
            // The members may disagree because this member's retention period is too short by mistake. Using it would
            // fill the bucket with bases that cannot expire.
            Expiry::Paused => DAY,
        }
    }
}

/// How often an idle leader, or a member without a leader, looks for a takeover.
pub(crate) const WATCH_EVERY: Duration = Duration::from_secs(2);

/// How long a takeover waits for a running owner to answer its claim.
pub(crate) const OBJECTION_WINDOW: Duration = Duration::from_secs(5);
/// The same for an automatic restore. No operator has confirmed that the owner is lost, so it outlasts an election.
pub(crate) const UNATTENDED_OBJECTION_WINDOW: Duration = Duration::from_secs(15);

/// Equal to a busy cluster's upload interval, so that an idle cluster never writes more often.
const MIN_HEARTBEAT_INTERVAL: Duration = Duration::from_secs(2);
/// Keeps an idle cluster below two uploads per minute, which cost about ten times as much as reads.
pub(crate) const MAX_HEARTBEAT_INTERVAL: Duration = Duration::from_secs(40);
/// How long a leader election may delay a heartbeat.
const ELECTION_ALLOWANCE: Duration = Duration::from_secs(10);
/// The number of log chunks after which a small base is outdated: about two busy hours, or two days of heartbeats.
const CHUNKS_PER_BASE: u64 = 4096;
/// A base above 32 MiB costs more to replace, so it is allowed one log chunk for each multiple of this size.
const BASE_BYTES_PER_CHUNK: u64 = 8 << 10;
const DAY: Duration = Duration::from_secs(86_400);
