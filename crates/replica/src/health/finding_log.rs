//! Selects the health findings to log, and separates normal startup conditions from warnings.

use std::time::Duration;

use quorate_node::health::{Cause, Change, Journal, State, Verdict};

use crate::startup::Severity;

/// Tracks which findings have been logged.
#[derive(Default)]
pub(super) struct FindingLog {
    warnings: Journal,
    /// A separate journal, so that a finding logged during startup does not suppress a later warning.
    startup: Journal,
    was_healthy: bool,
}

impl FindingLog {
    /// Returns the findings that have appeared or were resolved, each with the severity of the finding.
    pub(super) fn changes(&mut self, verdict: &Verdict, uptime: Duration) -> Vec<(Severity, Change)> {
        let is_starting = !self.was_healthy && Severity::after(uptime) == Severity::Info;
        self.was_healthy |= verdict.state == State::Well;
        let mut changes = Vec::new();
        let mut problems = verdict.clone();
        if is_starting {
            let mut expected = verdict.clone();
            expected
                .findings
                .retain(|finding| STARTUP_CAUSES.contains(&finding.cause));
            problems
                .findings
                .retain(|finding| !STARTUP_CAUSES.contains(&finding.cause));
            for change in self.startup.changes(&expected, uptime) {
                changes.push((Severity::Info, change));
            }
        }
        for change in self.warnings.changes(&problems, uptime) {
            changes.push((Severity::Warning, change));
        }
        changes
    }
}

/// The findings that result from members starting at different times.
const STARTUP_CAUSES: [Cause; 7] = [
    Cause::AwaitingImport,
    Cause::Down,
    Cause::Silent,
    Cause::LinkCut,
    Cause::Behind,
    Cause::NoLeader,
    Cause::NoMajority,
];

#[cfg(test)]
mod tests {
    use quorate_node::health::{Effect, Finding};
    use quorate_raft::NodeId;

    use super::*;
    use crate::startup::GRACE_PERIOD;

    fn finding(cause: Cause) -> Finding {
        Finding::new(NodeId(2), cause, Effect::NotStoring, cause.name().to_owned())
    }

    fn verdict(cause: Cause) -> Verdict {
        Verdict::of(NodeId(1), finding(cause))
    }

    #[test]
    fn startup_finding_becomes_a_warning_after_the_grace_period() {
        for cause in [Cause::Down, Cause::NoLeader, Cause::NoMajority] {
            let mut log = FindingLog::default();
            let began = |severity| vec![(severity, Change::Began(finding(cause)))];
            assert_eq!(
                log.changes(&verdict(cause), Duration::ZERO),
                began(Severity::Info)
            );
            assert!(log.changes(&verdict(cause), GRACE_PERIOD / 2).is_empty());
            assert_eq!(
                log.changes(&verdict(cause), GRACE_PERIOD),
                began(Severity::Warning)
            );
        }
    }

    #[test]
    fn grace_period_ends_when_the_cluster_becomes_healthy() {
        let mut log = FindingLog::default();
        let mut healthy = Verdict::unknown(NodeId(1));
        healthy.state = State::Well;
        log.changes(&verdict(Cause::Down), Duration::ZERO);
        assert_eq!(
            log.changes(&healthy, Duration::from_secs(1)),
            [(Severity::Info, Change::Ended(finding(Cause::Down)))]
        );
        assert_eq!(
            log.changes(&verdict(Cause::Down), Duration::from_secs(2)),
            [(Severity::Warning, Change::Began(finding(Cause::Down)))]
        );
    }

    #[test]
    fn disk_failure_has_no_grace_period() {
        assert_eq!(
            FindingLog::default().changes(&verdict(Cause::DiskFailed), Duration::ZERO),
            [(Severity::Warning, Change::Began(finding(Cause::DiskFailed)))]
        );
    }
}
