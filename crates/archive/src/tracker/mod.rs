//! Decides which writes a member reports as *safe* (restorable from the backup). It performs no I/O.
//!
//! The result determines the reported backup lag and how much of its log a follower retains. Reporting a write as safe
//! too early would hide possible data loss, and allow the compaction of entries that the next leader must upload.
//!
//! The *head* is the end of the uploaded log. A *base* is a full backup. A [`Check`] determines whether a restore from
//! a base would reach the head. The [`Timeline`] stores the safe index and the times of the writes after it.
//!
//! Invariants:
//!
//! - On a leader, a write becomes safe only when it is uploaded and a check covers it.
//! - A follower takes the safe index only from the leader, and not if the leader reports a different backup URL.
//! - A leader lowers its safe index when it finds that the backup has lost data.
//! - Results from an earlier term are ignored.
//!
//! See `docs/internals/design/backup.md`.

mod warnings;

use std::time::{Duration, SystemTime};

use quorate_node::codec::Incarnation;
use quorate_node::health::{BackupReport, Finding, Verdict};
use quorate_node::storage::archived::url_checksum;
use quorate_raft::{EntryId, Index, NodeId, Status, Term};

pub use self::warnings::BackupProblem;
use self::warnings::WARN_AFTER;
use crate::agreement::{Agreement, BackupSettings};
use crate::check::Check;
use crate::error::ArchiveError;
use crate::head::Head;
use crate::log_prefix::LogPrefix;
use crate::names::Lineage;
use crate::shipper::Shipper;
use crate::timeline::Timeline;
use crate::verifier::VerifiedBackup;

/// One member's view of the backup.
#[derive(Debug)]
pub(crate) struct Tracker {
    pub(crate) timeline: Timeline,
    /// True if the recovery that created the cluster could not reach this location, and so has not taken it over.
    pub(crate) was_takeover_pending: bool,
    /// The lineage that proves a rollback: its entries differ from this cluster's committed ones. Every member stores
    /// it until a leader can write the backup again, which needs an operator's decision.
    pub(crate) diverged: Option<Lineage>,
    /// The data directory ID that every leader lists in its log chunks, even after that member has left. It always
    /// originates from a head, so it cannot make this cluster related to another one.
    pub(crate) shared_directory: Option<Incarnation>,
    pub(crate) log_prefix: LogPrefix,
    /// Why this member, as a follower, cannot access the backup directory.
    pub(crate) access_error: Option<ArchiveError>,
    /// The problem reported at the last tick.
    pub(crate) problem: Option<BackupProblem>,
    /// The other members' backup settings.
    pub(crate) agreement: Agreement,
    /// Identifies the objects that the current or previous leader verified, to avoid a download after failover.
    pub(crate) verified: Option<VerifiedBackup>,
    /// The end of the local log when it was first seen to contain an entry of its latest term.
    term_start: EntryId,
    url: String,
    leading: Option<LeaderState>,
    /// When this member last found that a previously restorable backup had no usable base.
    gap_seen_at: Option<SystemTime>,
}

/// The state that is valid only for one term of leadership.
#[derive(Debug)]
struct LeaderState {
    term: Term,
    head: Option<Head>,
    check: Option<Check>,
    // Each task has its own failure, so that the success of one does not hide the error of another.
    ship_failure: Option<Failure>,
    check_failure: Option<Failure>,
    work_failure: Option<Failure>,
}

#[derive(Debug)]
struct Failure {
    error: ArchiveError,
    /// When the task started failing, possibly with a different error.
    since: SystemTime,
}

/// A step that a leader has performed, with the resulting state.
#[derive(Clone, Debug)]
pub(crate) enum Task {
    /// Uploading the log.
    Ship(Option<Head>),
    /// Checking the bucket.
    Check(Option<Check>),
    /// Uploading a base or deleting expired history.
    Work(Option<Check>),
}

impl Tracker {
    pub(crate) fn new(url: String, settings: BackupSettings, timeline: Timeline) -> Self {
        Self {
            timeline,
            was_takeover_pending: false,
            diverged: None,
            shared_directory: None,
            log_prefix: LogPrefix::default(),
            access_error: None,
            problem: None,
            agreement: Agreement::new(url_checksum(&url), settings),
            verified: None,
            term_start: EntryId::ZERO,
            url,
            leading: None,
            gap_seen_at: None,
        }
    }

    /// True if the leader must complete a recovery's takeover. That is never needed a second time.
    pub(crate) fn has_pending_takeover(&self) -> bool {
        self.was_takeover_pending && !self.timeline.had_backup()
    }

    /// Sets the term in which this member leads, or `None` if it does not lead.
    pub(crate) fn lead(&mut self, term: Option<Term>) {
        // This is called at every upload step. Resetting the state within a term would discard the head each time.
        if self.term() != term {
            self.leading = term.map(LeaderState::new);
        }
    }

    /// An index above everything that earlier leaders committed. Early in a term, the commit index may be lower.
    /// Returns `None` until the local log has an entry of the current term.
    pub(crate) fn term_start_index(&mut self, status: &Status) -> Option<Index> {
        // The index is fixed once per term. Under load, the applied index might never reach the moving end of the log.
        // Until this index is applied, a leader uploads nothing, and any member marks its restore times as imprecise.
        if self.term_start.term != status.last.term {
            self.term_start = status.last;
        }
        (self.term_start.term == status.term).then_some(self.term_start.index)
    }

    /// The term in which this member leads.
    pub(crate) fn term(&self) -> Option<Term> {
        self.leading.as_ref().map(|leading| leading.term)
    }

    /// The leader's head. If this is `None`, the shipper must discard its own copy and read the bucket again.
    pub(crate) fn head(&self) -> Option<Head> {
        self.leading.as_ref()?.head
    }

    /// The index after which this member should retain its log, so that it can continue the backup without a gap.
    pub(crate) fn needs_after(&self) -> Index {
        // A member without a head knows only the safe index. `Shipper::needs_after` keeps a few more entries, by which
        // a new leader recognizes the uploaded log as its own.
        let shipped = self.head().map_or(self.timeline.safe(), |head| head.last);
        Shipper::needs_after(shipped)
    }

    /// The index after which entries are about to be uploaded, unless uploads have stalled.
    pub(crate) fn uploading_after(&self, now: SystemTime) -> Option<Index> {
        let shipped = self.head().map_or(self.timeline.safe(), |head| head.last);
        (self.timeline.lag(now) < WARN_AFTER).then_some(shipped)
    }

    /// Whether pending writes are likely to become safe shortly. A shutdown waits for them only in that case, so that
    /// a broken or lagging backup does not delay it.
    pub(crate) fn is_shipping(&self, now: SystemTime) -> bool {
        let Some(leading) = &self.leading else {
            return false;
        };
        let is_keeping_up = self.timeline.lag(now) < WARN_AFTER && leading.ship_failure.is_none();
        // An uploaded log is useful only with a base. If there is none yet, the leader is about to find or upload one,
        // unless those tasks are failing.
        let expects_base = leading.check_failure.is_none() && leading.work_failure.is_none();
        is_keeping_up && (leading.has_base() || expects_base)
    }

    /// Records the outcome of a step that started in `term`, and updates the safe index.
    pub(crate) fn record(&mut self, term: Term, task: Task, error: Option<ArchiveError>, now: SystemTime) {
        // A slow request can outlast its term, and other leaders may have changed the bucket since.
        let Some(leading) = self.leading.as_mut().filter(|leading| leading.term == term) else {
            return;
        };

        // The location is empty or belongs to another cluster. No check would notice, because checks need a head.
        let is_backup_gone = matches!(
            error,
            Some(ArchiveError::Vanished | ArchiveError::OtherCluster(_))
        );
        if is_backup_gone {
            // Lowers the safe index to zero.
            self.timeline.note_limit(None);
        }
        leading.record(task, error, now);
        // A known ID is kept, so that expiry still recognizes this cluster's earlier lineages.
        if let Some(head) = leading.head {
            self.shared_directory = self.shared_directory.or(head.writer);
            self.diverged = None;
        }

        // Without a check result, nothing shows that writes have become safe or were lost.
        let Some(check) = &leading.check else {
            return;
        };
        self.verified = check.verified;
        // `covers` requires a verified base and log of the head's history, and a check that included the head or is
        // under 20 seconds old. A check that is merely old or unfinished leaves the safe index unchanged.
        if let Some(head) = leading.head
            && check.covers(&head, now)
        {
            self.timeline.note_safe(head.last, now);
        } else if check.base.is_none() {
            // No base is usable. `limit` is the last state known to be restorable, if any. Later writes are no longer
            // safe, even if they were before.
            self.timeline.note_limit(check.limit);
            // A cluster that is still uploading its first base has lost nothing.
            self.gap_seen_at = self.timeline.had_backup().then_some(now);
        }
    }

    /// The backup section of the health report that this member sends to its peers.
    pub(crate) fn report(&self, now: SystemTime) -> BackupReport {
        BackupReport {
            url_checksum: Some(url_checksum(&self.url)),
            lag: self.timeline.lag(now),
            has_pending_takeover: self.has_pending_takeover(),
            retention_seconds: Some(self.agreement.own.retention_seconds),
            key: self.agreement.own.key,
            auto_restore: self.agreement.own.auto_restore,
            verified_objects: self.verified.map_or(0, |verified| verified.log_objects),
            verified_digest: self.verified.map(|verified| verified.digest),
            had_backup: self.timeline.had_backup(),
            shared_directory: self.shared_directory,
            diverged_lineage: self.diverged.map(|lineage| lineage.0),
            wanted_checksums: self.log_prefix.wanted,
            checksums: self.log_prefix.answer,
        }
    }

    /// Reads the peers' health reports from `verdict`, adds the backup lag to it, and returns this member's warnings.
    pub(crate) fn tick(
        &mut self,
        verdict: &mut Verdict,
        leader: Option<NodeId>,
        now: SystemTime,
    ) -> Vec<Finding> {
        let reported_lag = self.merge_reports(verdict, leader, now);
        let lag = reported_lag.max(self.timeline.lag(now));
        verdict.backup_lag = Some(lag);

        let warnings = self.warnings(verdict, leader, lag, now);
        self.problem = warnings.problem;
        warnings.findings
    }

    /// Adopts what the peers know about the backup, and returns the highest lag that an up-to-date peer reports.
    fn merge_reports(&mut self, verdict: &Verdict, leader: Option<NodeId>, now: SystemTime) -> Duration {
        let own_url = url_checksum(&self.url);
        let mut lag = Duration::ZERO;
        for (node, member) in &verdict.members {
            // Progress at another location does not apply to this one.
            let has_other_url = member.backup.url_checksum != Some(own_url);
            // `verdict.node` is this member. Its own earlier report could raise a safe index that it has just lowered.
            if *node == verdict.node || has_other_url {
                continue;
            }

            // A member that joined after the recovery may become leader before the location is reachable.
            self.was_takeover_pending |= member.backup.has_pending_takeover;
            // The leader reports a safe index of zero while the backup volume is unmounted. A member that joins then
            // would otherwise mistake the empty mount point for a new location, and write to its own disk.
            if member.backup.had_backup {
                self.timeline.note_had_backup(now);
            }

            // A follower's value may be outdated, so it is used only if there is no other. A member that is still
            // uploading keeps its own, which may be all that relates its next chunk to the previous one.
            let is_leader = leader == Some(*node);
            let follows_peer = is_leader && self.leading.is_none();
            if follows_peer || self.shared_directory.is_none() {
                self.shared_directory = member.backup.shared_directory.or(self.shared_directory);
            }

            // A leader takes the evidence from any member, and followers take it only from the leader. A follower's
            // outdated copy therefore ends at a leader that has a head.
            let diverged = member.backup.diverged_lineage.map(Lineage);
            if self
                .leading
                .as_ref()
                .is_some_and(|leading| leading.head.is_none())
            {
                self.diverged = self.diverged.max(diverged);
            } else if follows_peer && (diverged.is_some() || member.archived_index > self.timeline.safe()) {
                self.diverged = diverged;
            }

            // Only the leader checks the bucket. A follower may still report an index that is no longer safe.
            if is_leader {
                // `archived_index` is the peer's safe index, or zero without a recent report. `note_safe` never lowers
                // the local one, so after a loss a follower relies on the lag that the leader reports.
                self.timeline.note_safe(member.archived_index, now);
                self.verified = member.backup.verified_digest.map(|digest| VerifiedBackup {
                    log_objects: member.backup.verified_objects,
                    digest,
                });
            }

            // If this member is new or was down, it applied the oldest pending write late and underestimates the lag.
            // A follower with a different safe index is measuring the age of a different write.
            if is_leader || member.archived_index == self.timeline.safe() {
                lag = lag.max(member.backup.lag);
            }
        }
        lag
    }
}

impl LeaderState {
    fn new(term: Term) -> Self {
        Self {
            term,
            head: None,
            check: None,
            ship_failure: None,
            check_failure: None,
            work_failure: None,
        }
    }

    fn has_base(&self) -> bool {
        self.check.as_ref().is_some_and(|check| check.base.is_some())
    }

    fn record(&mut self, task: Task, error: Option<ArchiveError>, now: SystemTime) {
        let failure = match task {
            Task::Ship(head) => {
                self.head = head;
                &mut self.ship_failure
            }
            Task::Check(check) => {
                // A check ends with neither a result nor an error if the bucket contradicts the head.
                let is_head_outdated = check.is_none() && error.is_none();
                // Dropping it makes the shipper find the end of the log again, instead of appending after a gap.
                if is_head_outdated {
                    self.head = None;
                }
                self.check = check;
                &mut self.check_failure
            }
            Task::Work(check) => {
                self.check = check;
                &mut self.work_failure
            }
        };

        // If each retry reset the time, a recurring error would never last long enough to be reported.
        let since = failure.as_ref().map_or(now, |failure| failure.since);
        *failure = error.map(|error| Failure { error, since });
    }
}
