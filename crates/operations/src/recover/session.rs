//! The dialog with the operator about a recovery that has a plan. [`PlannedRecovery::run`] orders its steps.
//!
//! A point-in-time recovery restores before it asks, because only a replay shows whether the target can be reached, and
//! at which revision.

use super::DataKind;
use super::ending::{Ending, Kind};
use super::interruption::Interruption;
use super::json::Record;
use super::show;
use super::show_progress::{self, ProgressLines};
use super::{Options, Program, Sources, prepare, say, sources};
use crate::terminal::{interrupt, output};
use anyhow::Context;
use futures::FutureExt;
use futures::future::{BoxFuture, Shared};
use quorate::archive::{Goal, Point};
use quorate::recovery::{
    ExecuteOptions, PlannedRecovery, Progress, Rebuild, RecoveryError, RestoreDirectory, Steps, Survey,
};
use std::io::{self, IsTerminal};
use std::ops::ControlFlow;

pub(super) struct Session<'a, P> {
    options: &'a Options,
    record: &'a mut Record,
    program: P,
    sources: Sources,
    data_kind: DataKind,
    /// The target of a point-in-time recovery.
    target: Option<Goal>,
    /// The point that was last restored from a continuous backup, if its time is known.
    restored_point: Option<Point>,
    /// The notes about credentials that were printed last.
    shown_notes: Vec<String>,
    /// True once all checks have passed.
    is_executing: bool,
    /// Completes at the first Ctrl-C or termination signal.
    interrupted: Shared<BoxFuture<'static, i32>>,
}

impl<'a, P: Program> Session<'a, P> {
    pub(super) fn new(options: &'a Options, record: &'a mut Record, program: P, sources: Sources) -> Self {
        let data_kind = program.data_kind();
        Self {
            options,
            record,
            program,
            sources,
            data_kind,
            target: None,
            restored_point: None,
            shown_notes: Vec::new(),
            is_executing: false,
            interrupted: interrupt::catch().boxed().shared(),
        }
    }

    pub(super) async fn run(mut self, mut planned: PlannedRecovery) -> Result<Ending, Ending> {
        let options = self.options;
        let mut target = None;
        if planned.plan().intent.is_point_in_time() {
            target = Some(self.resolve_target(&mut planned).await?);
        }
        let plan = planned.plan();
        let survey = planned.survey();
        self.record.set_plan(plan, survey, self.data_kind);
        say(
            options,
            &show::plan(plan, survey, self.data_kind, target.as_deref()),
        );
        self.show_credentials();
        if options.dry_run {
            let ending = Ending::new(Kind::Planned, "This was a dry run, so nothing was changed.");
            return Ok(ending.suggest("To execute the plan", options.repeated_with("")));
        }

        self.confirm(&planned).await?;
        if !options.yes {
            planned.expire_survey();
        }
        planned.set_request(options.resumable_arguments(&planned.plan().intent));
        self.execute(planned).await
    }

    /// Restores the target of a point-in-time recovery, and describes the point that this has reached.
    async fn resolve_target(&mut self, planned: &mut PlannedRecovery) -> Result<String, Ending> {
        let options = self.options;
        let survey = planned.survey();
        let is_unfinished = survey.reports.values().any(|report| report.fence.is_some());
        if is_unfinished && options.duration().is_some() && !options.start_over {
            return Err(Ending::moved_target(survey, options));
        }
        let goal = options.goal();
        self.target = Some(goal);
        planned.restore(self).await?;
        self.record.set_target(goal, self.restored_point);
        Ok(self
            .restored_point
            .map_or_else(|| goal.to_string(), |point| point.to_string()))
    }

    async fn confirm(&self, planned: &PlannedRecovery) -> Result<(), Ending> {
        let options = self.options;
        let can_ask = !options.yes && io::stdin().is_terminal();
        let survey = planned.survey();
        if !can_ask && show::may_miss_backup(planned.plan(), survey) {
            return Err(Ending::without_backup(survey, options));
        }
        if options.yes {
            return Ok(());
        }
        let unconfirmed = Ending::new(
            Kind::Unconfirmed,
            "The plan was not confirmed, so nothing was changed.",
        );
        if !can_ask {
            return Err(unconfirmed.suggest("To execute it", options.repeated_with("--yes")));
        }

        output::print_to_stderr("\nExecute this plan? [y/N]");
        let (sender, receiver) = tokio::sync::oneshot::channel();
        // The runtime would wait for one of its own threads at exit, and this read cannot be canceled.
        std::thread::spawn(move || sender.send(io::stdin().lines().next().and_then(Result::ok)));
        let answer = tokio::select! {
            line = receiver => line.ok().flatten().unwrap_or_default(),
            _ = self.interrupted.clone() => String::new(),
        };
        match answer.trim().to_lowercase().as_str() {
            "y" | "yes" => Ok(()),
            _ => Err(unconfirmed),
        }
    }

    fn show_credentials(&mut self) {
        let notes = self.program.credential_notes();
        self.record.set_credentials(&notes);
        if !notes.is_empty() && notes != self.shown_notes {
            let section = show::section("Credentials", notes.clone());
            say(self.options, &format!("\n{}", section.trim_start()));
            self.shown_notes = notes;
        }
    }

    async fn execute(mut self, mut planned: PlannedRecovery) -> Result<Ending, Ending> {
        let options = self.options;
        let interrupted = self.interrupted.clone();
        let mut lines = None;
        let mut last_progress = None;
        let on_progress = |progress: Progress<'_>| {
            last_progress = Some((progress.stage, progress.plan.clone()));
            for line in lines.get_or_insert_with(ProgressLines::new).update(progress) {
                say(options, &line);
            }
            match interrupted.clone().now_or_never() {
                Some(_) => ControlFlow::Break(()),
                None => ControlFlow::Continue(()),
            }
        };
        let result = planned.run(&mut self, on_progress).await;

        let survey = planned.survey();
        let error = match result {
            Ok(outcome) => {
                self.record.set_outcome(&outcome, survey, self.data_kind);
                let text = show_progress::outcome(&outcome, survey, &self.sources.client.data_dir);
                return Ok(Ending::new(Kind::Recovered, text));
            }
            Err(Failure::Program(error)) => return Err(error.into()),
            Err(Failure::Procedure(error)) => error,
        };
        Err(match (error, last_progress) {
            (error, Some((stage, plan))) => {
                let interruption = Interruption {
                    error,
                    stage,
                    plan,
                    survey: survey.clone(),
                };
                interruption.explain(&self.sources.client, options).await
            }
            (error, None) if self.is_executing => Ending::not_started(error, options),
            (RecoveryError::NoPlan(error), None) => Ending::without_plan(&error, survey, options),
            (error, None) => Ending::failed(sources::with_advice(error), options),
        })
    }
}

impl<P: Program> Steps for Session<'_, P> {
    type Error = Failure;

    async fn restore(
        &mut self,
        rebuild: &Rebuild,
        directory: RestoreDirectory,
    ) -> Result<RestoreDirectory, Failure> {
        let label = show::label(&rebuild.source.id);
        let source = self.target.map_or_else(|| label.clone(), |goal| goal.to_string());
        say(
            self.options,
            &format!("\nRestoring {source} to a temporary directory..."),
        );

        let restoring = async {
            let into = directory.path().to_owned();
            let restorer = self.program.restorer(&into, rebuild.highest_revision)?;
            prepare::restore(&self.sources, rebuild, self.target, restorer, directory).await
        };
        let (directory, point) = restoring
            .await
            .with_context(|| format!("cannot restore from {label}"))?;
        self.restored_point = point;
        // The notes belong below the plan, which a point-in-time recovery has not printed yet.
        if self.target.is_none() {
            self.show_credentials();
        }
        Ok(directory)
    }

    async fn have_credentials_changed(&mut self, survey: &Survey) -> bool {
        self.program.refresh_credentials(survey, &self.sources).await
    }

    async fn canceled(&self) {
        self.interrupted.clone().await;
    }

    fn options(&mut self, survey: &Survey) -> Result<ExecuteOptions, Failure> {
        self.show_credentials();
        let options = self.program.execute_options(survey)?;
        say(self.options, "");
        self.is_executing = true;
        Ok(options)
    }
}

/// The origin of an error in [`PlannedRecovery::run`].
#[derive(Debug, thiserror::Error)]
pub(super) enum Failure {
    #[error(transparent)]
    Procedure(#[from] RecoveryError),
    #[error(transparent)]
    Program(#[from] anyhow::Error),
}

impl From<Failure> for Ending {
    fn from(failure: Failure) -> Self {
        anyhow::Error::from(failure).into()
    }
}
