//! Examines everything that a cluster could be recovered from: its members, its continuous backup, and other copies.
//!
//! # Invariants
//!
//! - Nothing here changes a member or the backup.
//! - A configured backup is always in a survey, either as a source or as unreachable. A plan cannot omit it silently.

use std::collections::BTreeSet;
use std::pin::Pin;
use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::{Activity, LocalMember, RETRY_PAUSE, RecoveryError, Source, SourceId, Survey, Unreachable};
use crate::archive::Catalog;
use crate::managed::blocking;

/// Takes the surveys of one recovery. It reads the backup only once, unless it is told to read it again.
#[doc(hidden)]
pub struct Surveyor {
    /// The member on whose behalf the surveys are taken.
    pub member: LocalMember,
    /// The unreachable members that the operator has decided to leave behind, even though they may be running.
    pub abandoned: BTreeSet<String>,
    /// The backup lineage that the operator has asked for, even if it is superseded.
    pub requested_lineage: Option<u64>,
    /// How long to wait for the backup.
    pub backup_timeout: Duration,
    /// Runs each read of the backup, for example with other permissions.
    pub with_backup_access: fn(&mut (dyn FnMut() + Send)),
    /// Adds evidence about unreachable members, such as the state of their client ports.
    pub probe: Option<Probe>,
    /// The sources that are neither a member nor a lineage of the backup.
    pub copies: Vec<Source>,
    lineages: Option<Lineages>,
    /// The time at which the backup was last examined.
    examined_at: Instant,
    /// The wait before it is examined again.
    backup_pause: Duration,
    /// True if the last survey has reached all members, and none of them belongs to a cluster in the backup.
    is_written_elsewhere: bool,
}

/// See [`Surveyor::probe`].
#[doc(hidden)]
pub type Probe = Box<dyn Fn(Survey) -> Pin<Box<dyn Future<Output = Survey> + Send>> + Send + Sync>;

/// The result of reading a backup location.
#[derive(Clone)]
pub(crate) enum Lineages {
    #[cfg_attr(
        not(feature = "archive"),
        expect(dead_code, reason = "no backup can be configured")
    )]
    Read(Catalog),
    #[cfg_attr(
        not(feature = "archive"),
        expect(dead_code, reason = "no backup can be configured")
    )]
    Unreachable(String),
}

impl Surveyor {
    /// Creates a surveyor of the member's cluster and of [`LocalMember::backup`].
    #[must_use]
    pub fn new(member: LocalMember) -> Self {
        Self {
            member,
            abandoned: BTreeSet::new(),
            requested_lineage: None,
            backup_timeout: BACKUP_TIMEOUT,
            with_backup_access: |read| read(),
            probe: None,
            copies: Vec::new(),
            lineages: None,
            examined_at: Instant::now(),
            backup_pause: Duration::ZERO,
            is_written_elsewhere: false,
        }
    }

    /// Takes a survey for a plan.
    ///
    /// # Errors
    /// See [`LocalMember::survey_for_plan`].
    pub async fn survey(&mut self) -> Result<Survey, RecoveryError> {
        let mut survey = self.survey_once().await?;
        if survey.backup_ahead().is_some() {
            // The members may have written those entries since they reported. The backup is not read again.
            survey = self.survey_once().await?;
            survey.was_backup_read_first = true;
        }
        Ok(survey)
    }

    /// Makes the next survey examine the backup again, unless that would only repeat a timeout.
    pub(super) fn refresh_backup(&mut self) {
        // In a drill, the original cluster keeps extending its backup, so no plan would ever stay valid.
        if !self.is_written_elsewhere {
            self.lineages
                .take_if(|lineages| matches!(lineages, Lineages::Read(_)));
        }
    }

    /// Like [`Self::refresh_backup`], but first gives a running cluster the time to extend the backup.
    pub(super) fn watch_backup(&mut self) {
        self.backup_pause = WATCH_TIME.saturating_sub(self.examined_at.elapsed());
        self.refresh_backup();
    }

    async fn survey_once(&mut self) -> Result<Survey, RecoveryError> {
        if self.lineages.is_none() {
            self.examined_at = Instant::now();
        }
        let (mut survey, lineages) = tokio::try_join!(self.survey_members(), self.survey_backup())?;
        survey.abandoned.clone_from(&self.abandoned);
        survey.requested_lineage = self.requested_lineage;
        self.lineages = lineages;
        match &self.lineages {
            None => {}
            Some(Lineages::Read(catalog)) => {
                survey.external = catalog.sources_for(&survey);
                self.is_written_elsewhere = is_written_elsewhere(&survey);
            }
            Some(Lineages::Unreachable(reason)) => survey.unreachable.push(Unreachable {
                id: SourceId::Backup(None),
                reason: reason.clone(),
            }),
        }
        survey.external.extend(self.copies.iter().cloned());
        Ok(survey)
    }

    async fn survey_members(&self) -> Result<Survey, RecoveryError> {
        let started = Instant::now();
        let mut survey = self.member.survey_settled_members().await?;
        while has_leader_without_quorum(&survey) && started.elapsed() < LEADER_TIMEOUT {
            sleep(RETRY_PAUSE).await;
            survey = self.member.survey_settled_members().await?;
        }
        Ok(match &self.probe {
            Some(probe) => probe(survey).await,
            None => survey,
        })
    }

    async fn survey_backup(&self) -> Result<Option<Lineages>, RecoveryError> {
        let Some(backup) = self.member.backup.clone().filter(|_| self.lineages.is_none()) else {
            return Ok(self.lineages.clone());
        };
        sleep(self.backup_pause).await;
        let with_access = self.with_backup_access;
        let requested = self.requested_lineage;
        let timeout = self.backup_timeout;
        blocking(move || {
            let mut result = None;
            with_access(&mut || result = Some(backup.read_lineages(requested, timeout)));
            result.expect("the function runs the read").map(Some)
        })
        .await
    }
}

/// A member believes in a lost leader until its election timeout, and the cluster would look healthy until then.
fn has_leader_without_quorum(survey: &Survey) -> bool {
    let serving = survey
        .reports
        .values()
        .filter(|report| report.activity == Activity::Serving);
    let memberships = Vec::from_iter(serving.filter_map(|report| report.current()?.membership.as_ref()));
    let is_serving = |voter| memberships.iter().any(|(node, _)| *node == voter);
    memberships
        .iter()
        .any(|(_, members)| !members.has_quorum(is_serving))
}

fn is_written_elsewhere(survey: &Survey) -> bool {
    let is_writer = |cluster| {
        survey
            .external
            .iter()
            .any(|lineage| lineage.data.cluster() == Some(cluster))
    };
    let has_reached_all = survey.peers.keys().all(|name| survey.reports.contains_key(name));
    let mut clusters = survey.reports.values().filter_map(|report| report.cluster());
    has_reached_all && !clusters.any(is_writer)
}

/// A recovery is rare and can lose writes, so it waits longer for the backup than a start does.
const BACKUP_TIMEOUT: Duration = Duration::from_secs(15);
/// Several default election timeouts. A leader that outlasts it has a quorum that this machine cannot reach.
const LEADER_TIMEOUT: Duration = Duration::from_secs(6);
/// Several uploads of a busy cluster. Waiting for the heartbeat of an idle one would delay a failover too much.
const WATCH_TIME: Duration = Duration::from_secs(3);
