//! The steps of a recovery, which an application and `quorate recover` share.
//!
//! ```text
//! survey ──> plan ──> confirm ──> restore a backup or file ──> survey and check again ──> execute
//! ```
//!
//! # Invariants
//!
//! - No member is changed before the last step.
//! - No member is stopped for a source that has not been restored.
//! - No cluster is rebuilt while unreachable members are seen extending the backup. They are then only partitioned, and
//!   both clusters would accept writes.

use std::error::Error;
use std::hash::{BuildHasher, RandomState};
use std::mem::discriminant;
use std::ops::ControlFlow;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use super::{
    Aborted, Build, Builder, Coordinator, ExecuteOptions, Intent, LocalMember, Outcome, Plan, Progress,
    Rebuild, RecoveryError, RestoreDirectory, SourceId, Stage, Survey, Surveyor,
};
use crate::managed::blocking;

/// A recovery that has a plan, and has not changed anything. [`Managed::plan_recovery`] returns one.
///
/// Before you execute it, an operator must confirm that the members in [`Survey::unreachable`] are down, and accept
/// [`Plan::losses`].
///
/// [`Managed::plan_recovery`]: crate::managed::Managed::plan_recovery
#[derive(derive_more::Debug)]
pub struct PlannedRecovery {
    #[debug(skip)]
    surveyor: Surveyor,
    survey: Survey,
    plan: Plan,
    planned_at: Instant,
    nonce: u64,
    /// The restored source, if that is not on a member.
    restored: Option<RestoreDirectory>,
    #[debug(skip)]
    application: Option<Application>,
}

/// The steps that need an application's state machine.
pub(crate) struct Application {
    pub(crate) build: Builder,
    pub(crate) restore: Restorer,
}

/// Restores the source of a rebuild as the data directory of a new single-member cluster. It may block.
pub(crate) type Restorer =
    Arc<dyn Fn(&Rebuild, PathBuf) -> Result<(), Box<dyn Error + Send + Sync>> + Send + Sync>;

impl PlannedRecovery {
    /// Takes a survey, and plans an application's recovery.
    pub(crate) async fn of_application(
        member: LocalMember,
        application: Application,
        intent: &Intent,
    ) -> Result<Self, RecoveryError> {
        let mut surveyor = Surveyor::new(member);
        if let Intent::Keep(SourceId::Backup(lineage)) = intent {
            surveyor.requested_lineage = *lineage;
        }
        let survey = surveyor.survey().await?;
        let plan = super::plan(&survey, intent)?;
        Ok(Self {
            application: Some(application),
            ..Self::new(surveyor, survey, plan)
        })
    }

    /// Continues with a plan that the caller has made from the last survey of `surveyor`.
    #[doc(hidden)]
    #[must_use]
    pub fn new(surveyor: Surveyor, survey: Survey, plan: Plan) -> Self {
        Self {
            surveyor,
            survey,
            plan,
            planned_at: Instant::now(),
            nonce: RandomState::new().hash_one(()),
            restored: None,
            application: None,
        }
    }

    /// The state of the members and of the continuous backup.
    #[must_use]
    pub fn survey(&self) -> &Survey {
        &self.survey
    }

    /// What the recovery will do, and which writes it will lose.
    #[must_use]
    pub fn plan(&self) -> &Plan {
        &self.plan
    }

    /// Executes the plan. If it selects the continuous backup, this first restores that on the local member's disk.
    /// After that, `progress` is called several times per second, and cancels the recovery by returning `Break`.
    ///
    /// # Errors
    /// Fails without changing any member if the restore fails, if unreachable members turn out to be running, or if the
    /// plan no longer applies. For later errors, see [`LocalMember::execute`].
    pub async fn execute(
        mut self,
        mut options: ExecuteOptions,
        progress: impl FnMut(Progress<'_>) -> ControlFlow<()>,
    ) -> Result<Outcome, RecoveryError> {
        if let Some(application) = self.application.take() {
            options.builder.get_or_insert(application.build);
            self.restore(application.restore).await?;
        }
        self.check_again().await?;
        self.execute_checked(options, progress).await
    }

    /// Returns the rebuild if its source is not on a member, and has not been restored.
    #[doc(hidden)]
    #[must_use]
    pub fn pending_restore(&self) -> Option<&Rebuild> {
        external_rebuild(&self.plan).filter(|_| self.restored.is_none())
    }

    /// Creates the directory for the [pending restore](Self::pending_restore).
    ///
    /// # Errors
    /// Fails if the local data directory is not writable.
    #[doc(hidden)]
    pub fn create_restore_directory(&self) -> std::io::Result<RestoreDirectory> {
        RestoreDirectory::create(&self.surveyor.member.data_dir, self.nonce)
    }

    /// Accepts the completed restore, or discards an earlier one.
    #[doc(hidden)]
    pub fn set_restored(&mut self, restored: Option<RestoreDirectory>) {
        self.restored = restored;
    }

    /// Sets the arguments with which an operator can complete the recovery after an interruption.
    #[doc(hidden)]
    pub fn set_request(&mut self, request: Vec<String>) {
        self.survey.request = request;
    }

    /// False if [`Self::check_again`] would gain nothing.
    #[doc(hidden)]
    #[must_use]
    pub fn needs_check(&self) -> bool {
        must_watch_backup(&self.plan, &self.survey) || self.planned_at.elapsed() > MAX_SURVEY_AGE
    }

    /// Takes another survey. The execution contacts only the members that were reachable for its plan, and others may
    /// have returned since.
    ///
    /// # Errors
    /// Fails if unreachable members have extended the backup, or the plan no longer applies.
    #[doc(hidden)]
    pub async fn check_again(&mut self) -> Result<(), RecoveryError> {
        // A running cluster keeps extending its backup. That is irrelevant if the operator has selected one state, or
        // has abandoned that cluster.
        let is_watching = must_watch_backup(&self.plan, &self.survey);
        if is_watching {
            self.surveyor.watch_backup();
        } else if self.plan.intent.seeks_newest() && self.survey.abandoned.is_empty() {
            self.surveyor.refresh_backup();
        }
        let survey = self.surveyor.survey().await?;
        let earlier = std::mem::replace(&mut self.survey, survey);
        if is_watching {
            self.survey.check_backup_since(&earlier)?;
        }

        // This only avoids stopping members in vain. Once they have stopped, the coordinator compares their data with
        // the confirmed plan.
        let current = self.plan.revise(&self.survey).map_err(Aborted::NoPlan)?;
        let has_same_action = discriminant(&current.action) == discriminant(&self.plan.action);
        if !has_same_action || current.participants() != self.plan.participants() {
            return Err(Aborted::Changed.into());
        }
        Ok(())
    }

    /// The last step of [`Self::execute`], for a caller that has run the others.
    ///
    /// # Errors
    /// See [`LocalMember::execute`].
    #[doc(hidden)]
    pub async fn execute_checked(
        &mut self,
        options: ExecuteOptions,
        mut progress: impl FnMut(Progress<'_>) -> ControlFlow<()>,
    ) -> Result<Outcome, RecoveryError> {
        let coordinator = Coordinator::new(&self.survey, self.plan.clone(), self.nonce);
        let member = &self.surveyor.member;
        member.require_restored(&coordinator)?;
        let restored = &mut self.restored;
        let on_progress = |state: Progress<'_>| {
            // This call precedes the stage's first instruction.
            if state.stage != Stage::Fencing
                && let Some(restored) = restored
            {
                restored.hand_over();
            }
            progress(state)
        };
        member
            .coordinate(&self.survey, coordinator, options, on_progress)
            .await
    }

    async fn restore(&mut self, restore: Restorer) -> Result<(), RecoveryError> {
        let Some(rebuild) = self.pending_restore().cloned() else {
            return Ok(());
        };
        let data_dir = self.surveyor.member.data_dir.clone();
        let nonce = self.nonce;
        let restored = blocking(move || {
            // A failure only wastes space.
            let _ = RestoreDirectory::remove_abandoned(&data_dir);
            let directory = RestoreDirectory::create(&data_dir, nonce)?;
            restore(&rebuild, directory.path().to_owned())?;
            Ok(directory)
        });
        self.restored = Some(restored.await.map_err(RecoveryError::Restore)?);
        Ok(())
    }
}

impl LocalMember {
    /// Executes the plan that was made from `survey`. `progress` is called several times per second, and cancels the
    /// recovery by returning `Break`. Unlike [`PlannedRecovery::execute`], this cannot restore a backup.
    ///
    /// # Errors
    /// See [`RecoveryError`]. After an error, the members resume unless a new cluster may already exist. In that case,
    /// or if this future is dropped, they wait until another recovery is planned and executed.
    pub async fn execute(
        &self,
        survey: &Survey,
        coordinator: Coordinator,
        options: ExecuteOptions,
        progress: impl FnMut(Progress<'_>) -> ControlFlow<()>,
    ) -> Result<Outcome, RecoveryError> {
        // This is first, because the backup of a partitioned member is usually the newest source.
        if self.backup.is_some() && must_watch_backup(coordinator.plan(), survey) {
            let mut surveyor = Surveyor::new(self.clone());
            surveyor.abandoned.clone_from(&survey.abandoned);
            surveyor.watch_backup();
            surveyor.survey().await?.check_backup_since(survey)?;
        }
        self.require_restored(&coordinator)?;
        self.coordinate(survey, coordinator, options, progress).await
    }

    fn require_restored(&self, coordinator: &Coordinator) -> Result<(), RecoveryError> {
        let restored = self.data_dir.join(Build::directory(coordinator.attempt()));
        match external_rebuild(coordinator.plan()) {
            Some(rebuild) if !restored.is_dir() => Err(RecoveryError::NotRestored(rebuild.source.id.clone())),
            Some(_) | None => Ok(()),
        }
    }
}

/// Returns the plan's rebuild if no member has its source.
fn external_rebuild(plan: &Plan) -> Option<&Rebuild> {
    plan.rebuild()
        .filter(|rebuild| !matches!(rebuild.source.id, SourceId::Member(..)))
}

fn must_watch_backup(plan: &Plan, survey: &Survey) -> bool {
    plan.rebuild().is_some() && survey.must_watch_backup()
}

/// A survey takes about this long if a member is unreachable, so repeating it sooner would gain nothing.
const MAX_SURVEY_AGE: Duration = Duration::from_secs(2);
