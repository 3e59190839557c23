//! The size limits and intervals of a continuous backup.

use std::time::Duration;

use crate::agreement::Expiry;

/// The sizes and times of an archive.
#[derive(Clone, Copy, Debug)]
pub struct Policy {
    /// The time for which every moment can be restored.
    pub retention: Duration,
    /// The size at which an object ends, before it is compressed.
    pub object_bytes: u64,
    /// A base is due once the entries since the last one have this many bytes, and twice as many as that base.
    pub base_after_bytes: u64,
    /// The interval at which an idle cluster checks the bucket, and any cluster deletes what has expired.
    pub check_every: Duration,
    /// The interval at which an idle cluster writes a heartbeat: a log object without entries.
    pub beat_every: Duration,
}

impl Policy {
    /// The usual policy for a retention.
    #[must_use]
    pub fn keeping(retention: Duration) -> Self {
        Self {
            retention,
            object_bytes: 4 << 20,
            base_after_bytes: 256 << 20,
            check_every: Duration::from_secs(3600).min(retention / 2),
            beat_every: (retention / 10).clamp(Duration::from_secs(2), MAX_HEARTBEAT_INTERVAL),
        }
    }

    /// The time within which a living cluster writes its next object. It leaves room for an election.
    pub(crate) fn lease(&self) -> Duration {
        self.beat_every + self.beat_every.min(Duration::from_secs(10))
    }

    /// The age at which a base is replaced. The oldest data is this much older than the retention at most.
    pub(crate) fn base_every(&self, expiry: Expiry) -> Duration {
        match expiry {
            Expiry::Allowed => DAY.min(self.retention / 2),
            // A retention that is too short by mistake must not fill the bucket with bases that cannot expire.
            Expiry::Paused => DAY,
        }
    }
}

pub(crate) const MAX_HEARTBEAT_INTERVAL: Duration = Duration::from_secs(40);
const DAY: Duration = Duration::from_secs(86_400);
