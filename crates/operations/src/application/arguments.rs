//! The command line of an application.

use crate::cluster_file::FILE_NAME;
use crate::cluster_file::creation::NewCluster;
use crate::terminal::Output;
use crate::terminal::output::shell_word;
use crate::{backup, recover, status};
use clap::{Args, Parser, Subcommand, ValueEnum};
use std::path::{Path, PathBuf};

/// One of the ready-made commands.
///
/// Call [`Parser::parse`] if your binary has no other commands. Otherwise, add a variant with
/// `#[command(flatten)]` to your own [`Subcommand`] enum.
#[derive(Clone, Debug, Parser)]
#[command(about = None, long_about = None)]
pub struct Command {
    #[command(subcommand)]
    pub(super) action: Action,
}

/// The flags that select the member on this machine.
#[derive(Clone, Debug, Args)]
#[command(about = None, long_about = None)]
#[non_exhaustive]
pub struct MemberFlags {
    /// Name of the member on this machine
    #[arg(long)]
    pub name: String,
    /// Path to the cluster file
    #[arg(long, value_name = "FILE", default_value = FILE_NAME)]
    pub cluster_file: PathBuf,
    /// Data directory of the member. Defaults to NAME.PROGRAM in the working directory
    #[arg(long, value_name = "DIR")]
    pub data_dir: Option<PathBuf>,
    /// Accept data whose state has diverged. With start, this replaces the member's state with that of the majority
    #[arg(long)]
    pub reconcile: bool,
    /// Skip a command that no member can apply. Pass the ID from `status` or from the error message on all members
    #[arg(long, value_name = "ID")]
    pub skip_command: Vec<quorate::CommandId>,
}

#[derive(Clone, Debug, Subcommand)]
pub(super) enum Action {
    /// Run the member on this machine
    #[command(display_order = 0)]
    Start(StartFlags),
    #[command(flatten)]
    Operate(Operation),
}

#[derive(Clone, Debug, Args)]
pub(super) struct StartFlags {
    #[command(flatten)]
    pub(super) member: MemberFlags,
    /// With existing, this member never bootstraps an empty cluster. Use it on a replacement machine
    #[arg(long, value_enum, value_name = "STATE", default_value = "new")]
    pub(super) initial_cluster_state: ClusterState,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(super) enum ClusterState {
    New,
    Existing,
}

#[derive(Clone, Debug, Subcommand)]
pub(super) enum Operation {
    /// Create the cluster file of a new cluster
    Init {
        #[command(flatten)]
        cluster: NewCluster,
        /// Path of the file to create
        #[arg(long, value_name = "FILE", default_value = FILE_NAME)]
        cluster_file: PathBuf,
    },
    /// Show whether the cluster accepts writes, and the next step for each problem
    #[command(after_help = STATUS_HELP)]
    Status {
        #[command(flatten)]
        member: MemberFlags,
        #[command(flatten)]
        options: status::Options,
    },
    /// Recover from quorum loss, the loss of all data, or a faulty write
    #[command(after_help = RECOVER_HELP)]
    Recover {
        #[command(flatten)]
        member: MemberFlags,
        #[command(flatten)]
        options: Box<recover::Options>,
    },
    /// List or verify the continuous backup
    #[command(subcommand)]
    Backup(BackupAction),
    /// Save the state to a file
    #[command(subcommand)]
    Snapshot(SnapshotAction),
    /// Retry a failed migration, after you have fixed the data that made it fail
    RetryMigration {
        #[command(flatten)]
        member: MemberFlags,
    },
    /// Move the cluster time back, after you have corrected clocks that were ahead
    RewindTime {
        #[command(flatten)]
        member: MemberFlags,
    },
}

#[derive(Clone, Debug, Subcommand)]
pub(super) enum BackupAction {
    /// List the revision and time ranges that can be restored
    List(BackupFlags),
    /// Verify every object. Exits with code 1 if the backup is corrupt
    Verify {
        #[command(flatten)]
        backup: BackupFlags,
        #[command(flatten)]
        limits: backup::Limits,
    },
}

#[derive(Clone, Debug, Args)]
pub(super) struct BackupFlags {
    /// Path to the cluster file
    #[arg(long, value_name = "FILE", default_value = FILE_NAME)]
    pub(super) cluster_file: PathBuf,
    /// Output format
    #[arg(long, short = 'w', value_enum, default_value = "text")]
    pub(super) output: Output,
}

#[derive(Clone, Debug, Subcommand)]
pub(super) enum SnapshotAction {
    /// Save a snapshot file with every acknowledged write, which `recover --keep FILE` restores
    Save {
        /// Path of the file. The member's user must be able to write to its directory
        file: PathBuf,
        /// If the member is stopped, save its data although that may lack the cluster's latest writes
        #[arg(long)]
        allow_stale: bool,
        #[command(flatten)]
        member: MemberFlags,
    },
}

impl MemberFlags {
    /// Selects the member `name` in the file `cluster.conf`, with the default data directory.
    pub fn new(name: impl Into<String>) -> Self {
        Self {
            name: name.into(),
            cluster_file: FILE_NAME.into(),
            data_dir: None,
            reconcile: false,
            skip_command: Vec::new(),
        }
    }

    /// Returns the flags as they are repeated in suggested commands.
    pub(super) fn to_words(&self) -> Vec<String> {
        let flag = |name: &str, path: &Path| format!("{name} {}", shell_word(&path.to_string_lossy()));
        let mut words = vec![format!("--name {}", shell_word(&self.name))];
        if self.cluster_file != Path::new(FILE_NAME) {
            words.push(flag("--cluster-file", &self.cluster_file));
        }
        words.extend(self.data_dir.iter().map(|path| flag("--data-dir", path)));
        words.extend(self.reconcile.then(|| "--reconcile".to_owned()));
        words.extend(self.skip_command.iter().map(|id| format!("--skip-command {id}")));
        words
    }
}

// This lets another command line flatten the commands into its own.
impl Subcommand for Command {
    fn augment_subcommands(command: clap::Command) -> clap::Command {
        Action::augment_subcommands(command)
    }

    fn augment_subcommands_for_update(command: clap::Command) -> clap::Command {
        Action::augment_subcommands_for_update(command)
    }

    fn has_subcommand(name: &str) -> bool {
        Action::has_subcommand(name)
    }
}

const STATUS_HELP: &str = "\
Run this command on the machine of any member. It works without a quorum.

Exit codes:
  0  the cluster is healthy
  1  the status could not be determined
  2  the command line is invalid
  3  the cluster accepts writes, but has a problem
  4  the cluster does not accept writes
  5  split brain";

const RECOVER_HELP: &str = "\
Run this command on the machine of any member, as root or as the member's user.
It compares the members' data and the continuous backup, prints a plan, and asks
for confirmation. It keeps the old data, and can be rerun after an interruption.

First start all the members that you can. A revision is a Raft log index.

Exit codes:
  0  the recovery is complete, or --dry-run has printed a plan
  1  an error occurred, and nothing was changed
  2  the command line is invalid
  3  no recovery is needed
  4  a choice or a confirmation is needed, and nothing was changed
  5  the recovery was started but not completed; run the command that it prints";
