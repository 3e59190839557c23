//! The result: a state, the troubles that explain it, and the figures of each member.

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use quorate_raft::{Index, NodeId};

use super::disk_space::DiskSpace;
use super::finding::{Effect, Finding};
use super::report::{BackupReport, Report};

/// The health of a cluster, as one of its members sees it.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Verdict {
    /// The member that has made the verdict.
    pub node: NodeId,
    /// The verdict in one word.
    pub state: State,
    /// All known troubles of all members, the gravest first.
    pub findings: Vec<Finding>,
    /// All members, this one included.
    pub members: BTreeMap<NodeId, MemberHealth>,
    /// The age of the oldest write that is not in the continuous backup, or zero if all are. `None` without such a backup,
    /// and while there is such a write and the member does not know the cluster's time.
    pub backup_lag: Option<Duration>,
}

/// The health of a cluster or of a member in one word.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum State {
    /// Writes go on, and there is no trouble.
    Well,
    /// No trouble is known, but a report is missing or some work has been waiting for long.
    Unknown,
    /// There is a trouble, and writes through this member go on.
    Degraded,
    /// Writes through this member fail.
    Failing,
}

/// The health of one member. Its figures are zero unless [`Self::has_report`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct MemberHealth {
    /// Its own state, whatever the troubles of the others are.
    pub state: State,
    /// True if a recent report of it is known.
    pub has_report: bool,
    /// The time since its start.
    pub uptime: Duration,
    /// The highest index that it has applied.
    pub applied_index: Index,
    /// The highest index that it knows to be in the continuous backup.
    pub archived_index: Index,
    #[doc(hidden)]
    pub backup: BackupReport,
    /// The age of its oldest unfinished disk operation.
    pub disk_wait: Duration,
    /// The time that a sync of its log usually takes at present.
    pub sync: Duration,
    /// The usage of its disk. `None` if its file system or its release does not report it.
    pub disk_space: Option<DiskSpace>,
    /// The age of its oldest uncommitted entry.
    pub commit_wait: Duration,
    /// The milliseconds by which its clock is ahead of this member's, less the time that its last report took. It is
    /// kept while the member is silent.
    pub clock_offset_millis: Option<i64>,
}

impl Verdict {
    /// The verdict of a member that has measured nothing yet.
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

    /// The verdict of a member that has one trouble, and knows nothing else.
    #[must_use]
    pub fn of(node: NodeId, finding: Finding) -> Self {
        let mut verdict = Self::unknown(node);
        verdict.findings.push(finding);
        verdict.conclude();
        verdict
    }

    /// True unless writes through this member are known to fail. This is the answer to a readiness probe.
    #[must_use]
    pub fn serves(&self) -> bool {
        self.state != State::Failing
    }

    /// The troubles that make writes through this member fail.
    pub fn obstacles(&self) -> impl Iterator<Item = &Finding> {
        self.findings.iter().filter(|finding| match finding.effect {
            Effect::Warning => false,
            Effect::NotServing | Effect::NotStoring => finding.member == Some(self.node),
            Effect::WritesStop => true,
        })
    }

    /// Sorts the findings, and derives all states from them. Without findings a state stays as it is.
    pub(super) fn conclude(&mut self) {
        self.findings
            .sort_by_key(|finding| (std::cmp::Reverse(finding.effect), finding.cause, finding.member));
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
    /// The name in metrics and JSON. It does not change between releases.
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
