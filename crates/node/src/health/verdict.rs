//! The result: a state, the troubles that explain it, and the figures of each member.

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use quorate_raft::{Configuration, Index, NodeId};

use super::disk_space::DiskSpace;
use super::finding::{Effect, Finding};
use super::report::{BackupReport, Report};
use crate::codec::standby::is_standby;

/// The health status of a cluster from the perspective of one member.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Verdict {
    /// The local member, which computed this status.
    pub node: NodeId,
    /// The overall health state.
    pub state: State,
    /// The findings for all members, most severe first.
    pub findings: Vec<Finding>,
    /// The health of each member, including the local member.
    pub members: BTreeMap<NodeId, MemberHealth>,
    /// The age of the oldest write that has not reached the continuous backup, or zero if the backup is up to date.
    /// `None` if no continuous backup is configured, or if writes are pending and the member has not determined the
    /// cluster time.
    pub backup_lag: Option<Duration>,
}

/// The overall health state of a cluster or a member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum State {
    /// Healthy: writes succeed and no problems have been detected.
    Well,
    /// No problems have been detected, but a member's health report is missing or an operation is taking unusually
    /// long.
    Unknown,
    /// A problem has been detected, but writes through this member still succeed.
    Degraded,
    /// Writes through this member fail.
    Failing,
}

/// The health state and measurements of one member. The measurements are zero if [`Self::has_report`] is false.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct MemberHealth {
    /// The member's own health state, which ignores findings about other members.
    pub state: State,
    /// Whether a recent health report from the member is available.
    pub has_report: bool,
    /// The time since the member started.
    pub uptime: Duration,
    /// The highest log index that the member has applied.
    pub applied_index: Index,
    /// The highest log index in the continuous backup, as reported by the member.
    pub archived_index: Index,
    #[doc(hidden)]
    pub backup: BackupReport,
    /// The age of the member's oldest pending disk operation.
    pub disk_wait: Duration,
    /// The member's typical WAL sync latency, based on recent syncs.
    pub sync: Duration,
    /// The member's disk usage. `None` if the member's file system or Quorate release does not report disk usage.
    pub disk_space: Option<DiskSpace>,
    /// The age of the member's oldest uncommitted log entry.
    pub commit_wait: Duration,
    /// How far the member's clock is ahead of the local clock, in milliseconds, minus the network delay of its last
    /// health report. The last value is retained while the member is unreachable.
    pub clock_offset_millis: Option<i64>,
}

impl Verdict {
    /// Creates a status with the state [`State::Unknown`], for a member that has no measurements yet.
    #[must_use]
    pub fn unknown(node: NodeId) -> Self {
        Self {
            node,
            state: State::Unknown,
            findings: Vec::new(),
            members: BTreeMap::new(),
            backup_lag: None,
        }
    }

    /// Creates a status that contains a single finding and no member measurements.
    #[must_use]
    pub fn of(node: NodeId, finding: Finding) -> Self {
        let mut verdict = Self::unknown(node);
        verdict.findings.push(finding);
        verdict.conclude();
        verdict
    }

    /// Returns true unless writes through this member are known to fail. Use this method to implement a readiness
    /// probe.
    #[must_use]
    pub fn serves(&self) -> bool {
        self.state != State::Failing
    }

    /// Returns the findings that cause writes through this member to fail.
    pub fn obstacles(&self) -> impl Iterator<Item = &Finding> {
        self.findings.iter().filter(|finding| match finding.effect {
            Effect::Warning => false,
            Effect::NotServing | Effect::NotStoring => finding.member == Some(self.node),
            Effect::WritesStop => true,
        })
    }

    /// Sorts the findings, and derives all states from them. Without findings a state stays as it is.
    pub(super) fn conclude(&mut self) {
        self.sort_findings();
        for (node, member) in &mut self.members {
            let gravest = self.findings.iter().find(|finding| finding.member == Some(*node));
            member.state = match gravest.map(|finding| finding.effect) {
                None => member.state,
                Some(Effect::Warning) => State::Degraded,
                Some(_) => State::Failing,
            };
        }
        if self.obstacles().next().is_some() {
            self.state = State::Failing;
        } else if !self.findings.is_empty() {
            self.state = State::Degraded;
        }
    }

    /// No quorum depends on a standby, so its failure is only a warning to the other members. Its state stays as it is.
    pub(super) fn downgrade_standby_findings(&mut self, members: &Configuration) {
        for finding in &mut self.findings {
            let is_other_standby = finding
                .member
                .is_some_and(|node| node != self.node && is_standby(members, node));
            if is_other_standby && finding.effect < Effect::WritesStop {
                finding.effect = Effect::Warning;
            }
        }
        self.sort_findings();
    }

    fn sort_findings(&mut self) {
        self.findings
            .sort_by_key(|finding| (std::cmp::Reverse(finding.effect), finding.cause, finding.member));
    }
}

impl MemberHealth {
    /// The figures of a report, and the state of a member without findings.
    pub(super) fn of(report: Option<&Report>, clock_offset_millis: Option<i64>) -> Self {
        let none = Report::default();
        let figures = report.unwrap_or(&none);
        Self {
            state: match report.is_none() || figures.is_in_doubt {
                true => State::Unknown,
                false => State::Well,
            },
            has_report: report.is_some(),
            uptime: figures.uptime,
            applied_index: figures.applied_index,
            archived_index: figures.archived_index,
            backup: figures.backup,
            disk_wait: figures.disk_wait,
            sync: figures.sync,
            disk_space: figures.disk_space,
            commit_wait: figures.commit_wait,
            clock_offset_millis,
        }
    }
}

impl State {
    /// Returns the name used in metrics and JSON output. The name is stable across releases.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Well => "well",
            Self::Unknown => "unknown",
            Self::Degraded => "degraded",
            Self::Failing => "failing",
        }
    }
}

impl fmt::Display for Verdict {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.state.name())?;
        let separators = std::iter::once(": ").chain(std::iter::repeat("; "));
        let mut findings = separators.zip(&self.findings);
        findings.try_for_each(|(separator, finding)| write!(f, "{separator}{finding}"))
    }
}
