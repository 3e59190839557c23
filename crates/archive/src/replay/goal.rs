//! The target of a restore.

use std::fmt;
use std::time::{Duration, SystemTime};

use crate::objects::{Point, rfc3339};

/// The target of a restore.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Goal {
    /// The revision or time to restore to.
    pub moment: Moment,
    /// The backup lineage (timeline) to restore from. Required if more than one lineage contains `moment`.
    pub lineage: Option<u64>,
}

/// The revision or time to restore to in a point-in-time recovery.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum Moment {
    /// The most recent state in the backup.
    #[default]
    Latest,
    /// The state at the given revision. For a custom state machine, the revision is a Raft log index.
    Revision(u64),
    /// The state at the given time. It excludes all later writes, and includes all writes made more than one second
    /// earlier.
    Time(SystemTime),
}

impl From<Moment> for Goal {
    fn from(moment: Moment) -> Self {
        Self {
            moment,
            lineage: None,
        }
    }
}

impl Moment {
    /// True if the point is this moment, or before it.
    pub(crate) fn includes(self, point: &Point) -> bool {
        match self {
            Self::Latest => true,
            Self::Revision(revision) => point.revision <= revision,
            Self::Time(time) => point.time <= time,
        }
    }

    /// True if this moment is a time more than `PRECISION` after `until`.
    pub(crate) fn is_well_after(self, until: SystemTime) -> bool {
        matches!(self, Self::Time(time) if time > until + PRECISION)
    }
}

impl fmt::Display for Goal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.moment {
            Moment::Latest => write!(f, "a restorable state")?,
            Moment::Revision(revision) => write!(f, "revision {revision}")?,
            Moment::Time(time) => write!(f, "the state at {}", rfc3339(time))?,
        }
        self.lineage
            .map_or(Ok(()), |lineage| write!(f, " in lineage {lineage}"))
    }
}

/// A restore to a given time may miss writes made up to this long before that time.
pub(crate) const PRECISION: Duration = Duration::from_secs(1);
