//! Runs an application's member from a cluster file.

use super::{Application, BoxError, Error, Factory, MemberFlags, requests};
use crate::Invocation;
use crate::cluster_file::member_file::{MemberFile, Phase};
use crate::cluster_file::{ClusterFile, client_port, join_address};
use anyhow::Context;
use quorate::config::Start;
use quorate::managed::Managed;
use quorate::members::MemberKind;
use quorate::raft::Index;
use quorate::{Config, Machine, Replica, Stopped};
use std::pin::pin;
use std::sync::Arc;

/// The member on this machine, whether or not it is running. [`Application::member`] returns one.
pub struct Member<M> {
    pub(super) machine: Factory<M>,
    pub(super) managed: Managed,
    pub(super) config: Config,
    pub(super) file: MemberFile,
    pub(super) invocation: Invocation,
}

impl<M: Machine> Member<M> {
    pub(super) fn open(application: &Application<M>, flags: &MemberFlags) -> anyhow::Result<Self> {
        let path = &flags.cluster_file;
        let contents = ClusterFile::read(path)?;
        let default_dir = || format!("{}.{}", flags.name, application.name).into();
        let data_dir = flags.data_dir.clone().unwrap_or_else(default_dir);
        let data_dir = std::path::absolute(data_dir).context("invalid data directory")?;

        let mut config = application.config(&contents, path, data_dir)?;
        config.reconciles |= flags.reconcile;
        config.skipped_commands.extend(&flags.skip_command);
        let file = MemberFile::new(path, contents, &flags.name, &config.data_dir)?;
        // The member list cannot supply the address of a member that is being removed.
        config
            .listen
            .get_or_insert_with(|| join_address(&file.peer.host, file.peer.port));
        file.validate(&file.file)
            .with_context(|| format!("cannot use cluster file {}", path.display()))?;

        Ok(Self {
            machine: application.machine.clone(),
            managed: file.member_list()?,
            config,
            file,
            invocation: Invocation {
                program: application.name.clone(),
                member_flags: flags.to_words(),
            },
        })
    }

    /// Returns the member's name.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.file.name
    }

    /// Returns the address for the application's clients, as `HOST:PORT`. Its port is the peer port minus one.
    #[must_use]
    pub fn client_address(&self) -> String {
        join_address(&self.file.peer.host, client_port(self.file.peer.port))
    }

    /// Returns the settings of the member's nodes. Their IDs and peers are assigned later.
    #[must_use]
    pub fn config(&self) -> &Config {
        &self.config
    }

    /// Returns the reason why the member has no node yet, and how to resolve it, or `None` if nothing blocks its start.
    #[must_use]
    pub fn waiting(&self) -> Option<Arc<str>> {
        self.managed.waiting()
    }

    /// Initializes a new cluster with the contents of `machine`, under the rules of [`Managed::bootstrap`]. Blocks.
    ///
    /// # Errors
    /// Returns the errors of [`Managed::bootstrap`]. Also fails if the member has already been part of the cluster.
    pub fn import(&self, machine: M) -> Result<(), Error> {
        if !self.file.markers().has_never_joined(&self.file.path) {
            return Err(Error::HasJoined);
        }
        Ok(self.managed.bootstrap(self.config.machine::<0, M>(machine))?)
    }

    /// Runs the member until SIGTERM or SIGINT, and then shuts it down gracefully.
    ///
    /// A member gets a new node when it rejoins the cluster, for example after a recovery. `serve` is called for each
    /// node, except on a witness. On a new member, the first call waits until the node has a leader. `serve` may return
    /// as soon as it has opened its ports, or keep running, in which case its future is dropped when the node stops.
    ///
    /// # Errors
    /// Fails if a node cannot start, if it stops for a reason that needs an operator, or if `serve` fails.
    pub async fn serve(
        &self,
        serve: impl AsyncFnMut(Replica<M>, &Self) -> Result<(), BoxError>,
    ) -> Result<(), Error> {
        self.serve_until(quorate::termination(), serve).await
    }

    /// Like [`Self::serve`], but installs no signal handlers, and shuts the member down when `termination` completes.
    ///
    /// # Errors
    /// Returns the same errors as [`Self::serve`].
    pub async fn serve_until(
        &self,
        termination: impl Future<Output = ()>,
        mut serve: impl AsyncFnMut(Replica<M>, &Self) -> Result<(), BoxError>,
    ) -> Result<(), Error> {
        let mut config = self.config.clone();
        config.start = self
            .file
            .effective_start(config.start)
            .map_err(Error::of_cluster_file)?;
        let mut termination = pin!(termination);
        loop {
            let machine = self.machine.clone();
            let node = tokio::select! {
                biased;
                () = &mut termination => return Ok(()),
                node = self.managed.start(&config, move || machine.create()) => node?,
                never = self.file.follow(Phase::Starting) => never,
            };

            let mut is_terminating = false;
            let shutdown = async {
                (&mut termination).await;
                is_terminating = true;
                node.shutdown_for_exit().await
            };
            let stopped = tokio::select! {
                // A stopped node also makes `serve` fail, which must not hide the reason.
                biased;
                stopped = node.closed() => stopped,
                stopped = shutdown => stopped,
                never = requests::answer(&node) => never,
                never = self.follow_node(&node, &mut config.start) => never,
                error = self.serve_node(&node, &mut serve) => {
                    node.shutdown().await;
                    return Err(Error::Serve(error));
                }
            };
            if stopped != Stopped::Shutdown && !self.managed.comes_back(&stopped) {
                return Err(stopped.into());
            }
            if stopped == Stopped::Shutdown || is_terminating {
                return Ok(());
            }
        }
    }

    pub(super) fn is_listed_as_witness(&self) -> bool {
        let wanted = self.managed.wanted();
        wanted
            .named(self.name())
            .is_some_and(|own| own.kind == MemberKind::Witness)
    }

    /// Completes only if `serve` fails while the node is running.
    async fn serve_node(
        &self,
        node: &Replica<M>,
        serve: &mut impl AsyncFnMut(Replica<M>, &Self) -> Result<(), BoxError>,
    ) -> BoxError {
        // The list may have changed since the node joined, but a joining node does not know its own kind yet.
        let status = node.watch_status().borrow().clone();
        let is_witness = if status.configuration.is_member(status.id) {
            status.configuration.kind(status.id) == MemberKind::Witness
        } else {
            self.is_listed_as_witness()
        };
        if !is_witness {
            self.record_first_join(node).await;
            if let Err(error) = serve(node.clone(), self).await
                && node.failure().is_none()
            {
                return error;
            }
        }
        std::future::pending().await
    }

    /// Writes the marker before the member can acknowledge its first write. If all disks were lost in between, nothing
    /// would keep the members from bootstrapping an empty cluster.
    async fn record_first_join(&self, node: &Replica<M>) {
        if self.file.markers().existing().is_some() {
            return;
        }
        wait_until_joined(node).await;
        let file = self.file.clone();
        // `follow` logs a failure and retries, because a member must start on a full disk too.
        let _ = tokio::task::spawn_blocking(move || file.update_marker()).await;
    }

    /// Follows the cluster file, and forbids later bootstraps once the node has joined. Any earlier, the bootstrap
    /// could still be abandoned, and the next attempt would be blocked.
    async fn follow_node(&self, node: &Replica<M>, start: &mut Start) -> ! {
        tokio::select! {
            () = wait_until_joined(node) => {}
            never = self.file.follow(Phase::Starting) => return never,
        }
        *start = Start::Join;
        self.file.follow(Phase::Joined).await
    }
}

/// Waits until the node has a leader or committed entries. Never completes if the node stops first.
async fn wait_until_joined<M: Machine>(node: &Replica<M>) {
    let mut status = node.watch_status();
    let joined = status.wait_for(|status| status.leader.is_some() || status.commit_index > Index::ZERO);
    let has_stopped = joined.await.is_err();
    if has_stopped {
        std::future::pending().await
    }
}
