//! Health is progress: whether writes go on, and if not, which member is in the way and why.
//!
//! Each member measures how long its work has been waiting, and tells all others in a [`Report`]. A [`Monitor`]
//! makes the [`Verdict`] from its own measurements and the reports that it receives.
//!
//! A *finding* describes one problem (a "trouble"). The verdict is one member's view of the whole cluster's health.
//!
//! - A member knows its own troubles best, so it names them itself. The others only add what it cannot know: that
//!   it is silent, that a link is cut, that its clock is wrong.
//! - Nothing is a trouble before it has lasted for the monitor's timeout. After half of that the verdict is no
//!   longer [`State::Well`].
//! - A member whose own process was suspended does not count that time as silence of its peers.
//! - No rule of safety depends on a report. A wrong one can only make a verdict wrong, move the leadership, or raise
//!   or clear a space alarm.
//!
//! # The contract
//!
//! 1. Tell [`DiskWaits`] when each disk operation begins and ends. When [`DiskWaits::next_probe`] has come, probe
//!    the disk, so that a disk that hangs is found while nobody writes.
//! 2. Give each report that arrives to [`Monitor::receive`].
//! 3. Every [`TICK`], call [`Monitor::tick`] and send [`Monitor::report`] to each member for which [`ReportPace`] finds
//!    it due.
//! 4. If there is a [`Monitor::successor`] then, transfer the leadership to it.
//! 5. Keep a [`SpaceGauge`] up to date for the samples, and pass [`space_alarm::members_without_space`] to the driver
//!    whenever it changes.
//!
//! All times are durations since any one moment, by a clock that nobody sets.

mod disk_space;
mod disk_waits;
mod entry_checksums;
mod finding;
mod journal;
mod lag;
mod links;
mod losses;
mod monitor;
mod own;
mod redundancy;
mod report;
mod report_pace;
pub mod space_alarm;
mod stale_leader;
mod stores;
#[cfg(test)]
mod tests;
mod tolerance;
mod verdict;

use std::time::Duration;

pub use disk_space::{DiskSpace, Size, SpaceGauge, SpaceNeeds};
pub use disk_waits::{DiskFigures, DiskWaits, Operation, Started};
pub use entry_checksums::EntryChecksums;
pub use finding::{Cause, Effect, Finding, Span};
pub use journal::{Change, Journal};
pub use monitor::{Connection, Monitor, Sample};
pub use report::{BackupReport, Hearing, Report};
pub use report_pace::{ReportChanges, ReportGeneration, ReportPace};
pub(crate) use stale_leader::DIFFERS_FROM_MEMBERSHIP;
pub use stores::import_finding;
pub use verdict::{MemberHealth, State, Verdict};

/// The interval between two verdicts, and the shortest between two reports.
pub const TICK: Duration = Duration::from_millis(250);

/// How to start a recovery, for messages that both the server and library applications log.
pub const RUN_RECOVERY: &str = "run `quorate recover` (in a library application, use `quorate::recovery`)";
