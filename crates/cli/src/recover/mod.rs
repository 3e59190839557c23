//! `quorate recover`: parses the flags, prints each step of a [`PlannedRecovery`], and asks for confirmation.
//!
//! A point-in-time recovery restores before it asks, because only a replay shows whether the target can be reached, and
//! at which revision.

mod access;
mod ending;
mod intent;
mod interruption;
mod json;
mod options;
mod prepare;
mod revisions;
mod show;
mod show_progress;
mod sources;

pub(crate) use ending::next_commands;
pub(crate) use options::Options;

use crate::snapshot::Output;
use access::Access;
use anyhow::{Context, anyhow};
use ending::{Ending, Kind};
use futures::FutureExt;
use futures::future::{BoxFuture, Shared};
use interruption::Interruption;
use json::Record;
use quorate::archive::Point;
use quorate::recovery::{
    self, Activity, ExecuteOptions, Intent, PlanError, PlannedRecovery, Progress, RecoveryError,
    RestoreDirectory, SourceId,
};
use quorate_ctl::{interrupt, output};
use quorate_server::{AccessRule, ServerConfig, cluster_builder};
use show::MemberSetup;
use show_progress::ProgressLines;
use sources::Sources;
use std::io::{self, IsTerminal};
use std::ops::ControlFlow;
use std::process::ExitCode;
use tokio::task::block_in_place;

/// Runs the command, and reports its result.
pub(crate) async fn run(options: Options) -> ExitCode {
    let mut record = Record::default();
    let (Ok(ending) | Err(ending)) = recover(&options, &mut record).await;
    if options.output == Output::Json {
        let _ = output::print(&format!("{}\n", record.finish(&ending)));
    }
    if matches!(ending.kind, Kind::Failed | Kind::Unfinished) {
        output::print_to_stderr(&format!("quorate: {ending}"));
    } else {
        say(&options, &format!("\n{ending}"));
    }
    if matches!(ending.kind, Kind::Failed)
        && options.may_name_path()
        && let Some(note) = crate::privileges::reading_limit()
    {
        output::print_to_stderr(&note);
    }
    ExitCode::from(ending.kind.exit_code())
}

async fn recover(options: &Options, record: &mut Record) -> Result<Ending, Ending> {
    let member = options.local.find()?;
    let data_dir = &member.config.data_dir;
    crate::backup::show_warnings();
    if !options.dry_run {
        // A failure only wastes space.
        let _ = RestoreDirectory::remove_abandoned(data_dir);
    }

    let (mut sources, mut surveyor) = Sources::open(&member, options)?;
    say(
        options,
        &format!(
            "Examining the cluster from {member}, selected by {}...",
            options.local.selected_by()
        ),
    );
    let mut survey = surveyor.survey().await.map_err(sources::with_advice)?;
    let intent = intent::of(options, &survey, data_dir)?;
    if let Intent::Keep(SourceId::Path(name)) = &intent {
        sources.add_path(name, &mut surveyor)?;
        survey = surveyor.survey().await.map_err(sources::with_advice)?;
    }

    survey.request = options.resumable_arguments(&intent);
    let mut planned = if options.start_over {
        recovery::start_over(&survey, &intent)
    } else {
        recovery::plan(&survey, &intent)
    };
    let is_repeated = planned.as_ref().is_ok_and(|plan| plan.intent != intent);
    // The same duration may be meant for a new incident, and a repair would then look like a successful rollback.
    if is_repeated && options.duration().is_some() && !survey.has_unfinished_rebuild() {
        planned = Err(PlanError::AlreadyDone);
    }
    let shown = block_in_place(|| revisions::for_display(&survey, data_dir));
    record.set_survey(&shown);
    say(options, &show::survey(&shown, planned.as_ref().ok()));
    let plan = planned.map_err(|error| Ending::without_plan(&error, &survey, options))?;
    let options = if is_repeated {
        say(options, REPEATED);
        &options.for_repair()
    } else {
        options
    };
    let planned = PlannedRecovery::new(surveyor, survey, plan);
    let session = Session {
        access: Access::collect(planned.plan(), planned.survey(), &sources, &member, options).await,
        shown_access: Vec::new(),
        planned,
        options,
        record,
        setup: MemberSetup {
            is_migrating: member.settings.is_migrating(),
            owns_examined_backup: sources.examines_own_backup,
        },
        member: member.config,
        sources,
        interrupted: interrupt::catch().boxed().shared(),
    };
    session.run().await
}

/// The dialog with the operator about a recovery that has a plan.
struct Session<'a> {
    options: &'a Options,
    record: &'a mut Record,
    member: ServerConfig,
    setup: MemberSetup,
    sources: Sources,
    planned: PlannedRecovery,
    access: Option<Access>,
    /// The notes about credentials that were printed last.
    shown_access: Vec<String>,
    /// Completes at the first Ctrl-C or termination signal.
    interrupted: Shared<BoxFuture<'static, i32>>,
}

impl Session<'_> {
    async fn run(mut self) -> Result<Ending, Ending> {
        let mut target = None;
        if self.planned.plan().intent.is_point_in_time() {
            let survey = self.planned.survey();
            let is_unfinished = survey.reports.values().any(|report| report.fence.is_some());
            if is_unfinished && self.options.duration().is_some() && !self.options.start_over {
                return Err(Ending::moved_target(survey, self.options));
            }
            let point = self.restore().await?;
            target = Some(point.map_or_else(|| self.options.goal().to_string(), |point| point.to_string()));
            self.record.set_target(self.options.goal(), point);
        }
        let plan = self.planned.plan();
        let survey = self.planned.survey();
        self.record.set_plan(plan, survey, self.setup);
        say(
            self.options,
            &show::plan(plan, survey, self.setup, target.as_deref()),
        );
        self.show_access();
        if self.options.dry_run {
            let ending = Ending::new(Kind::Planned, "This was a dry run, so nothing was changed.");
            return Ok(ending.suggest("To execute the plan", self.options.repeated_with("")));
        }

        self.confirm().await?;
        for _ in 0..MAX_RESTORES {
            self.restore().await?;
            self.show_access();
            if !self.options.yes || self.planned.needs_check() {
                self.check_again().await?;
            }
            // An administrator can revoke certificates until the members are fenced, so no slow step may follow
            // this check.
            if !self.has_access_changed().await {
                self.show_access();
                return self.execute().await;
            }
            self.planned.set_restored(None);
        }
        Err(anyhow!(ACCESS_KEEPS_CHANGING).into())
    }

    async fn has_access_changed(&mut self) -> bool {
        match &mut self.access {
            Some(access) => access.refresh(self.planned.survey(), &self.sources).await,
            None => false,
        }
    }

    async fn confirm(&self) -> Result<(), Ending> {
        let options = self.options;
        let can_ask = !options.yes && io::stdin().is_terminal();
        let survey = self.planned.survey();
        if !can_ask && show::may_miss_backup(self.planned.plan(), survey) {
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

    /// Restores the plan's source, unless a member has it or it has been restored already. Returns the point that was
    /// restored from a continuous backup, if its time is known.
    async fn restore(&mut self) -> anyhow::Result<Option<Point>> {
        let Some(rebuild) = self.planned.pending_restore() else {
            return Ok(None);
        };
        let target = (self.planned.plan().intent.is_point_in_time()).then(|| self.options.goal());
        let source = target.map_or_else(|| show::label(&rebuild.source.id), |goal| goal.to_string());
        say(
            self.options,
            &format!("\nRestoring {source} to a temporary directory..."),
        );
        let access = self
            .access
            .as_ref()
            .map_or_else(AccessRule::restored, Access::rule);
        let restoring = async {
            let directory = self.planned.create_restore_directory().with_context(|| {
                format!(
                    "cannot write to {}; run this command as root or as the member's user, and check the \
                     free space",
                    self.member.data_dir.display()
                )
            })?;
            prepare::restore(&self.sources, rebuild, target, &self.member, directory, access).await
        };
        let (restored, point) = restoring
            .await
            .with_context(|| format!("cannot restore from {}", show::label(&rebuild.source.id)))?;
        self.planned.set_restored(Some(restored));
        Ok(point)
    }

    fn show_access(&mut self) {
        let notes = self.access.as_ref().map(Access::notes).unwrap_or_default();
        self.record.set_credentials(&notes);
        if !notes.is_empty() && notes != self.shown_access {
            let section = show::section("Credentials", notes.clone());
            say(self.options, &format!("\n{}", section.trim_start()));
            self.shown_access = notes;
        }
    }

    async fn check_again(&mut self) -> Result<(), Ending> {
        let checked = tokio::select! {
            checked = self.planned.check_again() => checked,
            _ = self.interrupted.clone() => return Err(anyhow!("the recovery was canceled").into()),
        };
        match checked {
            Ok(()) => Ok(()),
            Err(RecoveryError::NoPlan(error)) => {
                Err(Ending::without_plan(&error, self.planned.survey(), self.options))
            }
            Err(error) => Err(sources::with_advice(error).into()),
        }
    }

    async fn execute(mut self) -> Result<Ending, Ending> {
        let options = self.options;
        let survey = self.planned.survey();
        let own = survey.reports.get(&survey.local);
        if own.is_some_and(|own| own.activity == Activity::Stopped) {
            // This process answers on the member's peer port.
            self.member
                .create_peer_certificate()
                .context("cannot create the peer certificate")?;
        }
        let request = options.resumable_arguments(&self.planned.plan().intent);
        self.planned.set_request(request);
        let mut execution = ExecuteOptions::default();
        execution.build_context = self
            .access
            .as_ref()
            .map(Access::build_context)
            .unwrap_or_default();
        execution.builder = Some(cluster_builder(self.member.clone()));

        say(options, "");
        let mut lines = ProgressLines::new();
        let mut last_progress = None;
        let on_progress = |progress: Progress<'_>| {
            last_progress = Some((progress.stage, progress.plan.clone()));
            for line in lines.update(progress) {
                say(options, &line);
            }
            match self.interrupted.clone().now_or_never() {
                Some(_) => ControlFlow::Break(()),
                None => ControlFlow::Continue(()),
            }
        };
        let result = self.planned.execute_checked(execution, on_progress).await;
        let survey = self.planned.survey();
        let outcome = match (result, last_progress) {
            (Ok(outcome), _) => outcome,
            (Err(error), None) => return Err(Ending::not_started(error, options)),
            (Err(error), Some((stage, plan))) => {
                let interruption = Interruption {
                    error,
                    stage,
                    plan,
                    survey: survey.clone(),
                };
                return Err(interruption.explain(&self.sources.client, options).await);
            }
        };

        self.record.set_outcome(&outcome, survey, self.setup);
        Ok(Ending::new(
            Kind::Recovered,
            show_progress::outcome(&outcome, survey, &self.member.data_dir),
        ))
    }
}

/// Prints text for the operator. A closed pipe must not abort a recovery, so errors are ignored.
fn say(options: &Options, text: &str) {
    match options.output {
        Output::Text => drop(output::print(&format!("{text}\n"))),
        Output::Json => output::print_to_stderr(text),
    }
}

const MAX_RESTORES: usize = 3;
const ACCESS_KEEPS_CHANGING: &str = "the cluster's users or roles changed during every restore; stop the client that \
    changes them and try again, or pass --restore-credentials, which also restores revoked access";
const REPEATED: &str = "
The same command has already created this cluster, so the plan only completes that recovery.
To discard the writes since then, add --start-over.";
