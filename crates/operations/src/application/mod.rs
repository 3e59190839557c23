//! An application's members and commands.

mod arguments;
mod commands;
mod init;
mod member;
mod recovery;
mod requests;

pub use arguments::{Command, MemberFlags};
pub use member::Member;

use crate::Invocation;
use crate::cluster_file::ClusterFile;
use crate::terminal::describe;
use crate::terminal::output;
use anyhow::Context;
use arguments::Action;
use quorate::archive::ArchiveConfig;
use quorate::{Config, Machine, Replica, StartError, Stopped};
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::Arc;

/// An application that replicates the state machine `M`.
pub struct Application<M> {
    name: String,
    machine: Factory<M>,
    configure: Arc<dyn Fn(Config) -> Config + Send + Sync>,
}

/// Creates the state machine. With the bare trait object, the compiler cannot prove that a member's future is `Send`.
struct Factory<M>(Arc<dyn Fn() -> M + Send + Sync>);

/// The error of an application's own code.
pub type BoxError = Box<dyn std::error::Error + Send + Sync>;

/// The reason why a member does not start, or has stopped.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// The cluster file is unreadable or invalid, or this member must not use it. Contains the error message.
    #[error("{0}")]
    ClusterFile(String),
    /// An import was refused, because this member has already been part of the cluster.
    #[error(
        "this member has already been part of the cluster, so an import would replace newer data; start the member \
         to let it rejoin, or use the `recover` command if all data is lost"
    )]
    HasJoined,
    /// The node could not be started.
    #[error(transparent)]
    Start(#[from] StartError),
    /// The node has stopped for a reason that needs an operator.
    #[error(transparent)]
    Stopped(#[from] Stopped),
    /// The application's `serve` function has failed, and the node was shut down.
    #[error(transparent)]
    Serve(BoxError),
}

impl<M: Machine> Application<M> {
    /// Describes an application. `machine` must return the state machine in its initial state.
    ///
    /// `name` is the name of the binary, which appears in the commands that messages suggest. It is also the
    /// [cluster name](Config::cluster_name) that remote clients must specify.
    pub fn new(name: impl Into<String>, machine: impl Fn() -> M + Send + Sync + 'static) -> Self {
        Self {
            name: name.into(),
            machine: Factory(Arc::new(machine)),
            configure: Arc::new(|config| config),
        }
    }

    /// Adjusts the settings that follow from the cluster file, for example the timeouts or the listen address.
    #[must_use]
    pub fn configure(mut self, configure: impl Fn(Config) -> Config + Send + Sync + 'static) -> Self {
        let earlier = self.configure;
        self.configure = Arc::new(move |config| configure(earlier(config)));
        self
    }

    /// Reads the cluster file, and describes the member on this machine. Changes nothing.
    ///
    /// # Errors
    /// Fails if the file is unreadable or invalid, or does not list the member.
    pub fn member(&self, flags: &MemberFlags) -> Result<Member<M>, Error> {
        Member::open(self, flags).map_err(Error::of_cluster_file)
    }

    /// Returns the settings that follow from the cluster file at `path`, which also has the backup's key.
    fn config(&self, file: &ClusterFile, path: &Path, data_dir: PathBuf) -> anyhow::Result<Config> {
        anyhow::ensure!(
            file.external_tls().is_none(),
            "{} sets client-tls and peer-tls, which only the Quorate server supports; use a file from `{} init`",
            path.display(),
            self.name
        );
        let mut config = Config::new(0)
            .cluster_name(&self.name)
            .data_dir(data_dir)
            .cluster_secret(path);
        if let Some(url) = &file.settings.backup_url {
            let archive = ArchiveConfig::new(url)
                .with_context(|| format!("invalid backup-url in {}", path.display()))?;
            config = config.archive(archive.key_file(path));
        }
        Ok((self.configure)(config))
    }

    /// Runs a command, prints its result or error, and returns the exit code for `main`.
    ///
    /// Only `start` calls `serve`, as described for [`Member::serve`]. Return from `main` afterward, because a command
    /// may have installed signal handlers, or have switched from root to the owner of the data directory.
    pub async fn run(
        &self,
        command: Command,
        serve: impl AsyncFnMut(Replica<M>, &Member<M>) -> Result<(), BoxError>,
    ) -> ExitCode {
        let result = match command.action {
            Action::Start(flags) => commands::start(self, &flags, serve).await,
            Action::Operate(operation) => commands::run(self.clone(), operation).await,
        };
        result.unwrap_or_else(|error| {
            let invocation = Invocation {
                program: self.name.clone(),
                member_flags: Vec::new(),
            };
            output::print_to_stderr(&invocation.reword(&format!("{}: {}", self.name, describe(&error))));
            ExitCode::FAILURE
        })
    }
}

impl<M> Clone for Application<M> {
    fn clone(&self) -> Self {
        Self {
            name: self.name.clone(),
            machine: self.machine.clone(),
            configure: Arc::clone(&self.configure),
        }
    }
}

impl<M> Factory<M> {
    fn create(&self) -> M {
        (self.0)()
    }
}

impl<M> Clone for Factory<M> {
    fn clone(&self) -> Self {
        Self(Arc::clone(&self.0))
    }
}

impl Error {
    fn of_cluster_file(error: anyhow::Error) -> Self {
        Self::ClusterFile(describe(&error))
    }
}
