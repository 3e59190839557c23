//! Decides which health warnings (*findings*) a member reports about the backup. Nothing here changes any state.
//!
//! The *lag* is the age of the oldest write that cannot be restored yet. A *base* is a full backup, a *lineage* is one
//! cluster's history in the backup, and the *head* is the end of its uploaded log. The *verdict* is this member's view
//! of cluster health, including the findings of its peers.
//!
//! [`LeaderState`] exists only on a leader. It holds the current failure of each of three tasks: *ship* uploads the
//! log, *check* verifies that a restore would reach the head, and *work* uploads bases and deletes expired history.
//!
//! Invariants:
//!
//! - Backup problems are only warnings. A bucket outage must not make a working cluster appear unavailable.
//! - A member reports at most one finding for each [`Cause`].
//! - A leader reports its most serious error immediately if it needs an operator, and otherwise only if it persists. A
//!   lag warning includes that error in either case.
//! - Excessive lag is reported even without an error, because a request may hang or the leader may have no backup URL.

use std::time::{Duration, SystemTime};

use quorate_node::health::{Cause, Effect, Finding, Span, Verdict};
use quorate_raft::NodeId;

use super::{Failure, LeaderState, Tracker};
use crate::check::Check;
use crate::error::ArchiveError;
use crate::objects::distance;

/// The reason for a member's [`Cause::BackupBehind`] or [`Cause::RolledBack`] finding.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum BackupProblem {
    /// This follower cannot find the backup at its own path. The leader may still be writing it.
    NotVisible(ArchiveError),
    /// One of the leader's tasks is failing, but no write is overdue yet.
    Failing(ArchiveError),
    /// Writes are overdue. Contains the leader's error, if there is one.
    Lagging(Option<ArchiveError>),
}

/// Everything that a member reports at one health tick.
pub(super) struct Warnings {
    pub(super) findings: Vec<Finding>,
    pub(super) problem: Option<BackupProblem>,
}

/// A problem with its message.
struct Diagnosis {
    problem: BackupProblem,
    detail: String,
}

impl Tracker {
    pub(super) fn warnings(
        &self,
        verdict: &Verdict,
        leader: Option<NodeId>,
        lag: Duration,
        now: SystemTime,
    ) -> Warnings {
        let diagnosis = match &self.leading {
            // Lag takes precedence, because it tells how much data is at risk. Its message includes any error.
            Some(leading) if is_overdue(verdict, lag) => Some(leading.diagnose_lag(lag, &self.url)),
            Some(leading) => leading.diagnose_failure(now),
            None => self.diagnose_follower(verdict, leader, lag),
        };

        let warning = |cause, detail: String| Finding::new(verdict.node, cause, Effect::Warning, detail);
        let mut findings = Vec::new();
        let mut problem = None;
        if self.is_rolled_back(now) {
            // The advice for a backup that is behind would say that clients are not affected.
            let detail = format!(
                "was rolled back: the backup at {} has acknowledged writes that this cluster does not have",
                self.url
            );
            findings.push(warning(Cause::RolledBack, detail));
            problem = Some(BackupProblem::Lagging(Some(ArchiveError::Diverged)));
        } else if let Some(diagnosis) = diagnosis {
            findings.push(warning(Cause::BackupBehind, diagnosis.detail));
            problem = Some(diagnosis.problem);
        }
        if let Some(detail) = self.describe_gap(now) {
            findings.push(warning(Cause::BackupGap, detail));
        }
        if let Some(detail) = self.describe_shared_location() {
            findings.push(warning(Cause::BackupShared, detail));
        }
        // Differing settings pause expiry, which only the leader runs. That finding also has the cause `BackupBehind`,
        // and a failing backup is more urgent.
        if self.leading.is_some() && problem.is_none() {
            findings.extend(self.agreement.finding(verdict.node));
        }
        Warnings { findings, problem }
    }

    /// True on a leader whose backup has committed entries that its own log lacks.
    fn is_rolled_back(&self, now: SystemTime) -> bool {
        let Some(leading) = self.leading.as_ref().filter(|leading| leading.head.is_none()) else {
            return false;
        };
        // A log that is only shorter proves nothing at first, because a deposed leader also lacks entries.
        let is_still_refused = leading.ship_failure.as_ref().is_some_and(|failure| {
            failure.error == ArchiveError::Diverged && distance(now, failure.since) >= WARN_AFTER
        });
        self.diverged.is_some() || is_still_refused
    }

    fn diagnose_follower(
        &self,
        verdict: &Verdict,
        leader: Option<NodeId>,
        lag: Duration,
    ) -> Option<Diagnosis> {
        // This follower's backup directory is empty or unreadable. That causes no lag until it becomes leader, and no
        // other member can detect it.
        if let Some(error) = &self.access_error {
            return Some(Diagnosis {
                problem: BackupProblem::NotVisible(error.clone()),
                detail: format!("cannot access the backup: {error}"),
            });
        }

        // Without a leader, the lag is a symptom of that outage, and the advice below would mislead.
        let leader = leader?;
        // The leader knows the actual cause, so a follower reports only a lag that the leader does not.
        let is_reported_by_leader = verdict
            .findings
            .iter()
            .filter(|finding| finding.member == Some(leader))
            .any(|finding| matches!(finding.cause, Cause::BackupBehind | Cause::RolledBack));
        if !is_overdue(verdict, lag) || lag < FOLLOWER_WARN_AFTER || is_reported_by_leader {
            return None;
        }
        Some(Diagnosis {
            problem: BackupProblem::Lagging(None),
            detail: describe_lag(
                lag,
                "check that the leader has the same backup settings as this member",
            ),
        })
    }

    fn describe_gap(&self, now: SystemTime) -> Option<String> {
        // `gap_seen_at` is when this member last found that a previously restorable backup had no usable base. A new
        // base does not clear it, so without the limit the warning would last until a restart.
        if distance(now, self.gap_seen_at?) >= GAP_SHOWN_FOR {
            return None;
        }
        let url = &self.url;
        Some(format!(
            "detected a gap in the backup at {url}: some revisions cannot be restored"
        ))
    }

    /// With two open lineages, a restore of the latest state is ambiguous. Only an operator can choose between them.
    fn describe_shared_location(&self) -> Option<String> {
        let check = self.leading.as_ref()?.check.as_ref()?;
        let own = check.lineage.0;
        // A rival is another open lineage: one that no successor has closed, so its cluster may still be writing.
        let other = check.rival()?.0;
        let url = &self.url;
        Some(format!(
            "shares the backup location {url} with another cluster: this cluster writes \
             backup lineage (timeline) {own}, and the other cluster wrote lineage {other}"
        ))
    }
}

impl LeaderState {
    /// Explains why writes are overdue.
    fn diagnose_lag(&self, lag: Duration, url: &str) -> Diagnosis {
        let error = self.most_serious_failure().map(|failure| failure.error.clone());
        // The first check starts as soon as there is a head, and has no result while it is downloading.
        // `Check::is_verifying` means that objects remain to be read. The branches below only choose the message.
        let is_verifying = self.head.is_some() && self.check.as_ref().is_none_or(Check::is_verifying);

        let explanation = if let Some(error) = &error {
            error.to_string()
        } else if is_verifying {
            format!("the existing backup at {url} is still being verified")
        } else if self.has_base() {
            format!("uploads to {url} are too slow")
        } else {
            format!("a full backup is still being written to {url}")
        };
        Diagnosis {
            problem: BackupProblem::Lagging(error),
            detail: describe_lag(lag, &explanation),
        }
    }

    /// Reports an error while no write is overdue. Lag alone would not reveal failing expiry, or an idle cluster's
    /// unreachable bucket.
    fn diagnose_failure(&self, now: SystemTime) -> Option<Diagnosis> {
        let Failure { error, since } = self.most_serious_failure()?;
        // Occasional request failures are normal for object storage, and must not trigger alerts. `is_lasting` marks
        // errors that need an operator, such as a wrong encryption key.
        let may_be_transient = !error.is_lasting() && distance(now, *since) < WARN_AFTER;
        if may_be_transient {
            return None;
        }

        // Without a base, any failure keeps new writes from becoming restorable.
        let action = if self.ship_failure.is_some() || !self.has_base() {
            "write the backup"
        } else if self.check_failure.is_some() {
            "check the backup"
        } else {
            "create a full backup or delete expired backups"
        };
        Some(Diagnosis {
            problem: BackupProblem::Failing(error.clone()),
            detail: format!("cannot {action}: {error}"),
        })
    }

    /// Each task depends on the one before it (log upload, check, base upload or expiry), so the first failure is the
    /// most likely root cause.
    fn most_serious_failure(&self) -> Option<&Failure> {
        let by_priority = [&self.ship_failure, &self.check_failure, &self.work_failure];
        by_priority.into_iter().flatten().next()
    }
}

fn is_overdue(verdict: &Verdict, lag: Duration) -> bool {
    // After a restart, the lag comes from saved state. Those writes may have been uploaded while the member was down.
    let own = verdict.members.get(&verdict.node);
    let is_past_startup = own.is_some_and(|own| own.uptime >= WARN_AFTER);
    lag >= WARN_AFTER && is_past_startup
}

fn describe_lag(lag: Duration, explanation: &str) -> String {
    let lag = Span(lag);
    format!("reports that writes from the last {lag} have not been backed up: {explanation}")
}

/// How long lag or a transient error is tolerated: twice the 5 seconds that an upload may lag during a failover.
pub(super) const WARN_AFTER: Duration = Duration::from_secs(10);
/// Longer than [`WARN_AFTER`], so that the leader's finding arrives first.
const FOLLOWER_WARN_AFTER: Duration = Duration::from_secs(15);
/// Long enough to trigger an alert. The gap remains until it expires, but an operator cannot repair it.
const GAP_SHOWN_FOR: Duration = Duration::from_secs(3600);
