//! The `recover` command of the server and of applications: parses the flags, prints each step of a
//! [`PlannedRecovery`], and asks for confirmation. A [`Program`] supplies the steps that need the state machine.

mod ending;
mod intent;
mod interruption;
mod json;
mod options;
mod prepare;
mod program;
mod revisions;
mod session;
mod show;
mod show_progress;
mod sources;

pub(crate) use ending::next_commands;
pub use options::Options;
pub use program::{DataKind, Program, Restorer};
pub use show::{label, names};
pub use sources::{BackupLocation, LocalCopy, Sources};

use crate::terminal::{Output, output, show_warnings};
use ending::{Ending, Kind};
use json::Record;
use quorate::recovery::{self, Intent, PlanError, PlannedRecovery, RestoreDirectory, SourceId};
use session::Session;
use std::process::ExitCode;
use tokio::task::block_in_place;

/// Runs the command on a multi-threaded runtime, and reports its result. `program` is an error if the local member was
/// not found.
pub async fn run(options: Options, program: anyhow::Result<impl Program>) -> ExitCode {
    let mut record = Record::default();
    let (Ok(ending) | Err(ending)) = match program {
        Ok(program) => recover(&options, program, &mut record).await,
        Err(error) => Err(error.into()),
    };
    let invocation = &options.invocation;
    if options.output == Output::Json {
        let _ = output::print(&invocation.reword(&format!("{}\n", record.finish(&ending))));
    }
    if matches!(ending.kind, Kind::Failed | Kind::Unfinished) {
        output::print_to_stderr(&invocation.reword(&format!("{}: {ending}", invocation.program)));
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

async fn recover(
    options: &Options,
    mut program: impl Program,
    record: &mut Record,
) -> Result<Ending, Ending> {
    let data_dir = &program.local_member().data_dir;
    show_warnings();
    if !options.dry_run {
        // A failure only wastes space.
        let _ = RestoreDirectory::remove_abandoned(data_dir);
    }

    let (mut sources, mut surveyor) = Sources::open(&program, options)?;
    say(
        options,
        &format!("Examining the cluster from {}...", program.description()),
    );
    let failed = |error| Ending::failed(sources::with_advice(error), options);
    let mut survey = surveyor.survey().await.map_err(failed)?;
    let intent = intent::of(options, &survey, data_dir)?;
    if let Intent::Keep(SourceId::Path(name)) = &intent {
        sources.add_path(name, &mut surveyor, &program)?;
        survey = surveyor.survey().await.map_err(failed)?;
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
    let shown = block_in_place(|| revisions::for_display(&survey, data_dir, &program));
    record.set_survey(&shown);
    say(options, &show::survey(&shown, planned.as_ref().ok()));
    let plan = planned.map_err(|error| Ending::without_plan(&error, &survey, options))?;
    let options = if is_repeated {
        say(options, REPEATED);
        &options.for_repair()
    } else {
        options
    };
    program.read_credentials(&plan, &survey, &sources).await;
    let planned = PlannedRecovery::new(surveyor, survey, plan);
    Session::new(options, record, program, sources).run(planned).await
}

/// Prints text for the operator. A closed pipe must not abort a recovery, so errors are ignored.
fn say(options: &Options, text: &str) {
    let text = &options.invocation.reword(text);
    match options.output {
        Output::Text => drop(output::print(&format!("{text}\n"))),
        Output::Json => output::print_to_stderr(text),
    }
}

const REPEATED: &str = "
The same command has already created this cluster, so the plan only completes that recovery.
To discard the writes since then, add --start-over.";
