//! Runs an application's commands.

use super::arguments::{BackupAction, BackupFlags, ClusterState, Operation, SnapshotAction, StartFlags};
use super::requests::{self, Job, saved};
use super::{Application, BoxError, Member, MemberFlags, init};
use crate::cluster_file::{ClusterFile, join_address};
use crate::privileges::{self, Owner};
use crate::recover::Program;
use crate::status::{Deadline, Local};
use crate::terminal::{output, show_warnings};
use crate::{backup, recover, status};
use anyhow::{Context, ensure};
use quorate::archive::ArchiveConfig;
use quorate::backup::{Destination, Entries, Freshness};
use quorate::config::Start;
use quorate::storage::identity;
use quorate::{Machine, Replica};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

pub(super) async fn start<M: Machine>(
    application: &Application<M>,
    flags: &StartFlags,
    serve: impl AsyncFnMut(Replica<M>, &Member<M>) -> Result<(), BoxError>,
) -> anyhow::Result<ExitCode> {
    let mut member = application.member(&flags.member)?;
    if flags.initial_cluster_state == ClusterState::Existing {
        member.config.start = Start::Join;
        // `status` cannot see this flag. Without the marker, it would advise waiting for a bootstrap.
        if let Err(error) = member.file.update_marker() {
            tracing::warn!("failed to record that the cluster exists: {error:#}");
        }
    }
    member.serve(serve).await?;
    Ok(ExitCode::SUCCESS)
}

/// Runs a command on its own runtime. The application's may have only one thread, and would wait at exit for a thread
/// that is stuck on a disk.
pub(super) async fn run<M: Machine>(
    application: Application<M>,
    operation: Operation,
) -> anyhow::Result<ExitCode> {
    let finished = tokio::task::spawn_blocking(move || {
        let runtime = tokio::runtime::Runtime::new().context("cannot start the asynchronous runtime")?;
        let result = runtime.block_on(operate(&application, operation));
        runtime.shutdown_background();
        result
    });
    finished.await.context("the command terminated unexpectedly")?
}

async fn operate<M: Machine>(application: &Application<M>, operation: Operation) -> anyhow::Result<ExitCode> {
    let find = |flags: &MemberFlags| find_member(application, flags);
    match operation {
        Operation::Init {
            cluster,
            cluster_file,
        } => init::run(&application.name, &cluster, &cluster_file)?,
        Operation::Status { member, options } => return show_status(&find(&member)?, &options).await,
        Operation::Recover { member, mut options } => {
            options.invocation.program.clone_from(&application.name);
            options.invocation.member_flags = member.to_words();
            return Ok(recover::run(*options, find(&member)).await);
        }
        Operation::Backup(BackupAction::List(flags)) => {
            backup::list(&open_backup(application, &flags)?, flags.output).await?
        }
        Operation::Backup(BackupAction::Verify { backup, limits }) => {
            backup::verify(&open_backup(application, &backup)?, &limits, backup.output).await?;
        }
        Operation::Snapshot(SnapshotAction::Save {
            file,
            allow_stale,
            member,
        }) => {
            let required = if allow_stale {
                Freshness::MaybeStale
            } else {
                Freshness::Current
            };
            save_snapshot(&find(&member)?, &file, required).await?;
        }
        Operation::RetryMigration { member } => run_job(&find(&member)?, Job::RetryMigration).await?,
        Operation::RewindTime { member } => run_job(&find(&member)?, Job::RewindTime).await?,
    }
    Ok(ExitCode::SUCCESS)
}

/// Describes the member, and makes root act as its user, so that the member can use the files that a command creates.
fn find_member<M: Machine>(application: &Application<M>, flags: &MemberFlags) -> anyhow::Result<Member<M>> {
    let member = application.member(flags)?;
    let data_dir = &member.config.data_dir;
    // A mistyped path would look like a lost disk, and a recovery would leave the real data behind.
    let metadata = data_dir.metadata().with_context(|| {
        format!(
            "cannot use the data directory {}; pass the same --data-dir as to `start`, or start the member first",
            data_dir.display()
        )
    })?;
    // The directory may be a mount point that belongs to root, whereas the member has created these files. Their
    // metadata is read without following a link.
    let mut created = [identity::FILE, LOCK_FILE].into_iter();
    let metadata = created
        .find_map(|name| data_dir.join(name).symlink_metadata().ok())
        .unwrap_or(metadata);
    privileges::act_as(Owner {
        user: metadata.uid(),
        group: metadata.gid(),
    })?;
    Ok(member)
}

async fn show_status<M: Machine>(member: &Member<M>, options: &status::Options) -> anyhow::Result<ExitCode> {
    let local = Local {
        client: member.local_member(),
        description: member.description(),
        restart_error: None,
        awaits_bootstrap: member.file.markers().has_never_joined(&member.file.path),
        settings: serde_json::Value::Null,
    };
    let mut evidence = status::examine(local, &mut Deadline::start(), async |_, _| {}).await?;
    evidence.selected_by = "--name";
    evidence.invocation = member.invocation.clone();
    status::print(evidence, options)
}

fn open_backup<M: Machine>(
    application: &Application<M>,
    flags: &BackupFlags,
) -> anyhow::Result<ArchiveConfig> {
    show_warnings();
    let path = &flags.cluster_file;
    let config = application.config(&ClusterFile::read(path)?, path, PathBuf::new())?;
    config.archive.with_context(|| {
        format!(
            "the cluster has no continuous backup; set backup-url in {}, and restart the members",
            path.display()
        )
    })
}

async fn save_snapshot<M: Machine>(
    member: &Member<M>,
    file: &Path,
    required: Freshness,
) -> anyhow::Result<()> {
    ensure!(
        !member.is_listed_as_witness(),
        "a witness stores no data; run this command on another member's machine"
    );
    // The member's process has another working directory.
    let file = std::path::absolute(file)?;
    Destination::check_outside(&file, &member.config.data_dir)?;
    if quorate::storage::is_locked(&member.config.data_dir) {
        return run_job(member, Job::SaveSnapshot(file)).await;
    }
    ensure!(
        required == Freshness::MaybeStale,
        "member {:?} is stopped, so its data may lack the cluster's latest writes; run this command on a running \
         member, or pass --allow-stale",
        member.name()
    );
    // The entries after the recorded commit index may be acknowledged writes.
    let backup = member
        .config
        .machine::<0, M>(member.machine.create())
        .backup_with(Entries::All, &file)?;
    output::print(&format!(
        "{}\nThe member is stopped, so the snapshot may lack the cluster's latest writes.\n",
        saved(&file, &backup)
    ))
}

async fn run_job<M: Machine>(member: &Member<M>, job: Job) -> anyhow::Result<()> {
    let address = join_address(&member.file.peer.host, member.file.peer.port);
    let message = requests::run(&member.local_member(), &address, job).await?;
    output::print(&format!("{message}\n"))
}

/// A member that is waiting with an empty data directory has only this file.
const LOCK_FILE: &str = "LOCK";
