//! The steps of a recovery, which [`PlannedRecovery::execute`] and the `recover` commands share.
//!
//! ```text
//! survey ──> plan ──> confirm ──> restore a backup or file ──> survey and check again ──> execute
//! ```
//!
//! # Invariants
//!
//! - No member is changed before the last step.
//! - No member is stopped for a source that has not been restored.

use std::error::Error;
use std::hash::{BuildHasher, RandomState};
use std::mem::discriminant;
use std::ops::ControlFlow;
use std::path::Path;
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
    /// `None` if the survey must be repeated before the execution.
    surveyed_at: Option<Instant>,
    /// Becomes [`Survey::request`].
    request: Vec<String>,
    nonce: u64,
    /// The restored source, if that is not on a member.
    restored: Option<RestoreDirectory>,
    #[debug(skip)]
    application: Option<Application>,
}

/// The steps of [`PlannedRecovery::run`] that depend on the program.
#[doc(hidden)]
pub trait Steps {
    /// The error of a step.
    type Error: From<RecoveryError>;

    /// Restores the source of `rebuild` in `directory`, as the data of a new single-member cluster.
    fn restore(
        &mut self,
        rebuild: &Rebuild,
        directory: RestoreDirectory,
    ) -> impl Future<Output = Result<RestoreDirectory, Self::Error>>;

    /// True if the restored data would bring back credentials that were revoked during the restore.
    fn have_credentials_changed(&mut self, _: &Survey) -> impl Future<Output = bool> {
        std::future::ready(false)
    }

    /// Completes when the operator cancels the recovery.
    fn canceled(&self) -> impl Future<Output = ()> {
        std::future::pending()
    }

    /// Returns the options of the execution, which begins immediately afterward.
    fn options(&mut self, survey: &Survey) -> Result<ExecuteOptions, Self::Error>;
}

/// The steps that need an application's state machine.
pub(crate) struct Application {
    pub(crate) build: Builder,
    pub(crate) restore: Restorer,
}

/// Restores the source of a rebuild as the data directory of a new single-member cluster. It may block.
pub(crate) type Restorer =
    Arc<dyn Fn(&Rebuild, &Path) -> Result<(), Box<dyn Error + Send + Sync>> + Send + Sync>;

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
            surveyed_at: Some(Instant::now()),
            request: Vec::new(),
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
        options: ExecuteOptions,
        progress: impl FnMut(Progress<'_>) -> ControlFlow<()>,
    ) -> Result<Outcome, RecoveryError> {
        let data_dir = self.surveyor.member.data_dir.clone();
        // A failure only wastes space.
        let _ = blocking(move || RestoreDirectory::remove_abandoned(&data_dir)).await;
        self.expire_survey();
        let application = self.application.take();
        self.run(&mut ApplicationSteps { application, options }, progress)
            .await
    }

    /// Sets the arguments with which an operator can complete the recovery after an interruption.
    #[doc(hidden)]
    pub fn set_request(&mut self, request: Vec<String>) {
        self.request = request;
    }

    /// Makes [`Self::run`] take another survey in any case. Call it after waiting for a person.
    #[doc(hidden)]
    pub fn expire_survey(&mut self) {
        self.surveyed_at = None;
    }

    /// Restores the plan's source, unless a member has it or it has been restored already. [`Self::run`] does this too.
    ///
    /// # Errors
    /// Fails if the local data directory is not writable, or the restore fails.
    #[doc(hidden)]
    pub async fn restore<S: Steps>(&mut self, steps: &mut S) -> Result<(), S::Error> {
        let Some(rebuild) = external_rebuild(&self.plan).filter(|_| self.restored.is_none()) else {
            return Ok(());
        };
        let data_dir = self.surveyor.member.data_dir.clone();
        let nonce = self.nonce;
        let directory = blocking(move || {
            RestoreDirectory::create(&data_dir, nonce).map_err(|error| {
                let problem = format!(
                    "cannot write to {}; run this command as root or as the member's user, and check the free \
                     space: {error}",
                    data_dir.display()
                );
                RecoveryError::Restore(problem.into())
            })
        });
        self.restored = Some(steps.restore(rebuild, directory.await?).await?);
        Ok(())
    }

    /// Runs all steps that follow the confirmation.
    ///
    /// # Errors
    /// See [`Self::execute`].
    #[doc(hidden)]
    pub async fn run<S: Steps>(
        &mut self,
        steps: &mut S,
        progress: impl FnMut(Progress<'_>) -> ControlFlow<()>,
    ) -> Result<Outcome, S::Error> {
        for _ in 0..MAX_RESTORES {
            self.restore(steps).await?;
            if self.needs_check() {
                tokio::select! {
                    checked = self.check_again() => checked?,
                    () = steps.canceled() => return Err(RecoveryError::Canceled(Stage::Fencing).into()),
                }
            }
            // An administrator can revoke credentials until the members are fenced, so no slow step may follow this
            // check.
            if !steps.have_credentials_changed(&self.survey).await {
                let options = steps.options(&self.survey)?;
                return Ok(self.execute_checked(options, progress).await?);
            }
            self.restored = None;
        }
        Err(RecoveryError::CredentialsKeepChanging.into())
    }

    /// False if [`Self::check_again`] would gain nothing.
    fn needs_check(&self) -> bool {
        self.surveyed_at
            .is_none_or(|time| time.elapsed() > MAX_SURVEY_AGE)
    }

    /// Takes another survey. The execution contacts only the members that were reachable for its plan, and others may
    /// have returned since.
    async fn check_again(&mut self) -> Result<(), RecoveryError> {
        // A running cluster keeps extending its backup. That is irrelevant if the operator has selected one state, or
        // has abandoned that cluster.
        if self.plan.intent.seeks_newest() && self.survey.abandoned.is_empty() {
            self.surveyor.refresh_backup();
        }
        self.survey = self.surveyor.survey().await?;
        // This only avoids stopping members in vain. Once they have stopped, the coordinator compares their data with
        // the confirmed plan.
        let current = self.plan.revise(&self.survey).map_err(Aborted::NoPlan)?;
        let has_same_action = discriminant(&current.action) == discriminant(&self.plan.action);
        if !has_same_action || current.participants() != self.plan.participants() {
            return Err(Aborted::Changed.into());
        }
        Ok(())
    }

    async fn execute_checked(
        &mut self,
        options: ExecuteOptions,
        mut progress: impl FnMut(Progress<'_>) -> ControlFlow<()>,
    ) -> Result<Outcome, RecoveryError> {
        self.survey.request.clone_from(&self.request);
        let coordinator = Coordinator::new(&self.survey, self.plan.clone(), self.nonce);
        let member = &self.surveyor.member;
        member.require_restored(&coordinator)?;
        let restored = &mut self.restored;
        let on_progress = |state: Progress<'_>| {
            // This call precedes the stage's first instruction.
            if !matches!(state.stage, Stage::Fencing | Stage::TakingOver)
                && let Some(restored) = restored
            {
                restored.hand_over();
            }
            progress(state)
        };
        member
            .coordinate(
                &self.survey,
                coordinator,
                self.surveyor.own_backup.as_ref(),
                options,
                on_progress,
            )
            .await
    }
}

/// The steps of [`PlannedRecovery::execute`].
struct ApplicationSteps {
    application: Option<Application>,
    options: ExecuteOptions,
}

impl Steps for ApplicationSteps {
    type Error = RecoveryError;

    async fn restore(
        &mut self,
        rebuild: &Rebuild,
        directory: RestoreDirectory,
    ) -> Result<RestoreDirectory, RecoveryError> {
        let Some(application) = &self.application else {
            return Err(RecoveryError::NotRestored(rebuild.source.id.clone()));
        };
        let restore = Arc::clone(&application.restore);
        let rebuild = rebuild.clone();
        let restored = blocking(move || restore(&rebuild, directory.path()).map(|()| directory));
        restored.await.map_err(RecoveryError::Restore)
    }

    fn options(&mut self, _: &Survey) -> Result<ExecuteOptions, RecoveryError> {
        let mut options = self.options.clone();
        if let Some(application) = &self.application {
            options.builder.get_or_insert(Arc::clone(&application.build));
        }
        Ok(options)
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
        self.require_restored(&coordinator)?;
        self.coordinate(survey, coordinator, self.backup.as_ref(), options, progress)
            .await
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

const MAX_RESTORES: usize = 3;
/// A survey takes about this long if a member is unreachable, so repeating it sooner would gain nothing.
const MAX_SURVEY_AGE: Duration = Duration::from_secs(2);
