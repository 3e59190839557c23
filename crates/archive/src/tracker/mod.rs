//! Tracks which writes are *safe* (restorable from the backup), the backup's lag, and the health warnings about it.
//!
//! - Only a leader finds out that a write is safe: it is shipped, and a recent [`Check`] has found all that a restore
//!   needs before it. The others learn that from its reports of health, if they have the same URL.
//! - A write that was safe stops being so when a check no longer finds what it needs.
//! - An error is reported at once if it needs an operator, and otherwise only if it persists.

mod warnings;

use std::time::{Duration, SystemTime};

use quorate_node::health::{BackupReport, Cause, Effect, Finding, Span, Verdict};
use quorate_node::storage::predecessor::Predecessor;
use quorate_raft::{EntryId, Index, NodeId, Status, Term};

use crate::agreement::{Agreement, BackupSettings};
use crate::check::Check;
use crate::error::ArchiveError;
use crate::head::Head;
use crate::objects::distance;
use crate::shipper::Shipper;
use crate::timeline::Timeline;
use crate::verifier::VerifiedBackup;

/// One member's knowledge of the backup.
#[derive(Debug)]
pub(crate) struct Tracker {
    /// The writes that are not safe.
    pub(crate) timeline: Timeline,
    /// The cluster whose place this one may take. Members that have joined it learn that from the reports.
    pub(crate) predecessor: Option<Predecessor>,
    /// The reason why this member, as a follower, does not find the backup at its path.
    pub(crate) access_error: Option<ArchiveError>,
    /// The problem that the last tick reported.
    pub(crate) problem: Option<BackupProblem>,
    /// The other members' settings.
    pub(crate) agreement: Agreement,
    /// The objects that the current or the previous leader has verified.
    pub(crate) verified: Option<VerifiedBackup>,
    /// An early entry of the present term. A new leader ships nothing until it has applied this entry.
    inherited: EntryId,
    url: String,
    leading: Option<LeaderState>,
    /// The last time at which this member has found that the backup lacks a part of the history.
    gap: Option<SystemTime>,
}

/// The reason for a member's [`Cause::BackupBehind`] finding.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum BackupProblem {
    /// This follower cannot find the backup at its own path. The leader may still be writing it.
    NotVisible(ArchiveError),
    /// One of the leader's tasks is failing, but no write is overdue yet.
    Failing(ArchiveError),
    /// Writes are overdue. Contains the leader's error, if there is one.
    Lagging(Option<ArchiveError>),
}

/// The work of a member as the leader of a term.
#[derive(Debug)]
struct LeaderState {
    term: Term,
    head: Option<Head>,
    check: Option<Check>,
    /// The error of each [`Task`], and the time since which that task has been failing.
    errors: [Option<(ArchiveError, SystemTime)>; 3],
}

/// The kinds of a leader's steps. Each fails and recovers by itself.
#[derive(Clone, Debug)]
pub(crate) enum Task {
    /// A step of the shipper, with its head afterwards.
    Ship(Option<Head>),
    /// A check by the `BaseManager`, with its latest check result afterwards.
    Check(Option<Check>),
    /// An upload or expiry step of the `BaseManager`, with its latest check result afterwards.
    Work(Option<Check>),
}

impl Tracker {
    /// The tracker of a member that does not lead.
    pub(crate) fn new(
        url: String,
        settings: BackupSettings,
        timeline: Timeline,
        predecessor: Option<Predecessor>,
    ) -> Self {
        Self {
            timeline,
            predecessor,
            access_error: None,
            problem: None,
            agreement: Agreement::new(Self::url_checksum(&url), settings),
            verified: None,
            inherited: EntryId::ZERO,
            url,
            leading: None,
            gap: None,
        }
    }

    /// The number by which members tell whether they have the same URL.
    pub(crate) fn url_checksum(url: &str) -> u32 {
        crc32c::crc32c(url.trim_end_matches('/').as_bytes())
    }

    /// Begins the work as the leader of a term, or ends it.
    pub(crate) fn lead(&mut self, term: Option<Term>) {
        if self.term() != term {
            self.leading = term.map(|term| LeaderState {
                term,
                head: None,
                check: None,
                errors: Default::default(),
            });
        }
    }

    /// An index that covers all that earlier leaders have committed. The commit index does not, early in a term.
    pub(crate) fn term_start_index(&mut self, status: &Status) -> Option<Index> {
        if self.inherited.term != status.last.term {
            self.inherited = status.last;
        }
        (self.inherited.term == status.term).then_some(self.inherited.index)
    }

    /// The term in which this member leads.
    pub(crate) fn term(&self) -> Option<Term> {
        self.leading.as_ref().map(|leading| leading.term)
    }

    /// The end of the lineage that this member writes. The shipper must forget its own if this is `None`.
    pub(crate) fn head(&self) -> Option<Head> {
        self.leading.as_ref()?.head
    }

    /// The index after which this member should keep its log.
    pub(crate) fn needs_after(&self) -> Index {
        Shipper::needs_after(self.head().map_or(self.timeline.safe(), |head| head.last))
    }

    /// True if this member can be expected to make more writes safe within moments.
    pub(crate) fn is_shipping(&self, now: SystemTime) -> bool {
        let leading = self
            .leading
            .as_ref()
            .filter(|_| self.timeline.lag(now) < WARN_AFTER);
        leading.is_some_and(|leading| {
            let has_base = leading.check.as_ref().is_some_and(|check| check.base.is_some());
            leading.errors[SHIP].is_none() && (has_base || leading.errors.iter().all(Option::is_none))
        })
    }

    /// Records the outcome of a step in `term`, unless that is over.
    pub(crate) fn record(&mut self, term: Term, task: Task, error: Option<ArchiveError>, now: SystemTime) {
        let Some(leading) = self.leading.as_mut().filter(|leading| leading.term == term) else {
            return;
        };
        if matches!(
            error,
            Some(ArchiveError::Vanished | ArchiveError::OtherCluster(_))
        ) {
            self.timeline.note_limit(None);
        }
        let number = match task {
            Task::Ship(head) => {
                leading.head = head;
                SHIP
            }
            Task::Check(check) => {
                // A check that ends without a result has found the head outdated.
                leading.head.take_if(|_| check.is_none() && error.is_none());
                leading.check = check;
                CHECK
            }
            Task::Work(check) => {
                leading.check = check;
                WORK
            }
        };
        let since = leading.errors[number].take().map_or(now, |(_, since)| since);
        leading.errors[number] = error.map(|error| (error, since));
        if let Some(check) = &leading.check {
            self.verified = check.verified;
        }
        match (&leading.check, leading.head) {
            (Some(check), Some(head)) if check.covers(&head, now) => self.timeline.note_safe(head.last, now),
            (Some(check), _) if check.base.is_none() => {
                self.timeline.note_limit(check.limit);
                self.gap = self.timeline.had_backup().then_some(now);
            }
            _ => {}
        }
    }

    /// What this member tells the others.
    pub(crate) fn report(&self, now: SystemTime) -> BackupReport {
        BackupReport {
            place: Some(Self::url_checksum(&self.url)),
            lag: self.timeline.lag(now),
            predecessor: self.predecessor,
            retention_seconds: Some(self.agreement.own.retention_seconds),
            key: self.agreement.own.key,
            auto_restore: self.agreement.own.auto_restore,
            verified_objects: self.verified.map_or(0, |it| it.log_objects),
            verified_digest: self.verified.map(|it| it.digest),
        }
    }

    /// Takes what the members report, adds the lag to their verdict, and returns this member's findings.
    pub(crate) fn tick(
        &mut self,
        verdict: &mut Verdict,
        leader: Option<NodeId>,
        now: SystemTime,
    ) -> Vec<Finding> {
        let (place, mut lag) = (Self::url_checksum(&self.url), Duration::ZERO);
        let others = verdict.members.iter().filter(|(node, _)| **node != verdict.node);
        for (node, member) in others.filter(|(_, it)| it.backup.place.is_none_or(|its| its == place)) {
            self.predecessor = self.predecessor.or(member.backup.predecessor);
            if leader == Some(*node) {
                self.timeline.note_safe(member.archived_index, now);
                self.verified = member.backup.verified_digest.map(|digest| VerifiedBackup {
                    log_objects: member.backup.verified_objects,
                    digest,
                });
            }
            // A member that is new, or that was down, has not seen the oldest of the writes.
            if leader == Some(*node) || member.archived_index == self.timeline.safe() {
                lag = lag.max(member.backup.lag);
            }
        }
        lag = lag.max(self.timeline.lag(now));
        verdict.backup_lag = Some(lag);

        let (problem, behind) = self.backup_behind(verdict, leader, lag, now).unzip();
        self.problem = problem;
        let url = &self.url;
        let gap = self.gap.filter(|at| distance(now, *at) < GAP_SHOWN_FOR);
        let rivals = self.leading.as_ref().and_then(|it| it.check.as_ref());
        let rivals = rivals.and_then(|check| Some((check.lineage.0, check.rival?.0)));
        let details = [
            (Cause::BackupBehind, behind),
            (
                Cause::BackupGap,
                gap.map(|_| {
                    format!("detected a gap in the backup at {url}: some revisions cannot be restored")
                }),
            ),
            (
                Cause::BackupShared,
                rivals.map(|(own, other)| {
                    format!(
                        "shares the backup location {url} with another cluster: this cluster writes \
                         backup lineage (timeline) {own}, and the other cluster wrote lineage {other}"
                    )
                }),
            ),
        ];
        let finding = |(cause, detail): (_, Option<String>)| {
            Some(Finding::new(verdict.node, cause, Effect::Warning, detail?))
        };
        let mut findings = Vec::from_iter(details.into_iter().filter_map(finding));
        // A member has one finding for each cause, and a failing backup is the more urgent one.
        if self.leading.is_some() && findings.iter().all(|it| it.cause != Cause::BackupBehind) {
            findings.extend(self.agreement.finding(verdict.node));
        }
        findings
    }
}

/// Indexes into `LeaderState::errors`, the most serious first.
const SHIP: usize = 0;
const CHECK: usize = 1;
const WORK: usize = 2;
/// A lag or an error that lasts this long becomes a health warning.
const WARN_AFTER: Duration = Duration::from_secs(10);
/// Long enough for an alert. The gap itself stays until it expires.
const GAP_SHOWN_FOR: Duration = Duration::from_secs(3600);
