//! The target of a restore, and how it compares with the restore points in a backup.
//!
//! A backup does not record a time for each log entry. Instead, members periodically record a [`Point`]: a log index,
//! its revision, and a time by which it had been applied. A restore by time stops at a point, with two guarantees:
//!
//! - It contains no write made after the target. [`Moment::includes`] checks this without any tolerance, because the
//!   operator may be restoring to just before a destructive write.
//! - It contains every write made more than [`PRECISION`] before the target. [`Moment::is_well_after`] detects when the
//!   backup cannot prove this. The exception is an open (not superseded) history last written by release 0.2.0, which
//!   uploads nothing while idle: its final state is assumed to be current at any later time.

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
    /// Returns `true` if `point` is at or before this target, so that all of its writes belong in the restored state.
    pub(crate) fn includes(self, point: &Point) -> bool {
        match self {
            Self::Latest => true,
            Self::Revision(revision) => point.revision <= revision,
            Self::Time(time) => point.time <= time,
        }
    }

    /// Returns `true` if this target is a time more than [`PRECISION`] after `until`. A state that is known to have
    /// been current only until then may lack writes that the restore must contain. Other targets promise nothing about
    /// time. The replay refuses such a state instead of returning it.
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
        if let Some(lineage) = self.lineage {
            write!(f, " in lineage {lineage}")?;
        }
        Ok(())
    }
}

/// A restore by time may miss writes made up to this long before the target.
///
/// Points are a quarter of a second apart, so some tolerance is unavoidable. One second also allows for scheduling
/// delays, which would otherwise cause restores to be refused.
pub(crate) const PRECISION: Duration = Duration::from_secs(1);
