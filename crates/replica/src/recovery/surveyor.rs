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
use crate::archive::ArchiveConfig;
use crate::managed::blocking;

/// Takes the surveys of one recovery. It reads the backup only once, unless it is told to read it again.
#[doc(hidden)]
pub struct Surveyor {
    /// The member on whose behalf the surveys are taken.
    pub member: LocalMember,
    /// The backup location in the member's settings, which a rebuild takes over. [`LocalMember::backup`] is the one
    /// that is examined, which may be another one or none.
    pub own_backup: Option<ArchiveConfig>,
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
    Read(Vec<Source>),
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
            own_backup: member.backup.clone(),
            member,
            abandoned: BTreeSet::new(),
            requested_lineage: None,
            backup_timeout: BACKUP_TIMEOUT,
            with_backup_access: |read| read(),
            probe: None,
            copies: Vec::new(),
            lineages: None,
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
        // The owner of another location keeps extending it, so no plan would ever stay valid.
        if !self.reads_other_backup() {
            self.lineages
                .take_if(|lineages| matches!(lineages, Lineages::Read(_)));
        }
    }

    fn reads_other_backup(&self) -> bool {
        let url = |backup: &Option<ArchiveConfig>| backup.as_ref().map(ArchiveConfig::url);
        self.member.backup.is_some() && url(&self.member.backup) != url(&self.own_backup)
    }

    async fn survey_once(&mut self) -> Result<Survey, RecoveryError> {
        let (mut survey, lineages) = tokio::try_join!(self.survey_members(), self.survey_backup())?;
        survey.abandoned.clone_from(&self.abandoned);
        survey.requested_lineage = self.requested_lineage;
        self.lineages = lineages;
        match &self.lineages {
            None => {}
            Some(Lineages::Read(sources)) => survey.external.clone_from(sources),
            Some(Lineages::Unreachable(reason)) => survey.unreachable.push(Unreachable {
                id: SourceId::Backup(None),
                reason: reason.clone(),
            }),
        }
        survey.external.extend(self.copies.iter().cloned());
        survey.reads_other_backup = self.reads_other_backup();
        if let Some(own) = &self.own_backup {
            survey.set_own_backup(&own.url());
        }
        self.member.survey_unlisted(&mut survey).await?;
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

/// A recovery is rare and can lose writes, so it waits longer for the backup than a start does.
const BACKUP_TIMEOUT: Duration = Duration::from_secs(15);
/// Several default election timeouts. A leader that outlasts it has a quorum that this machine cannot reach.
const LEADER_TIMEOUT: Duration = Duration::from_secs(6);
