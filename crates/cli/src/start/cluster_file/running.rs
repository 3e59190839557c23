//! Starts a member from a validated cluster file, and follows the file while the member runs.

use super::{Applied, check_same_secret};
use crate::local_member::LocalMember;
use quorate::config::Start;
use quorate_operations::cluster_file::marker::Markers;
use quorate_operations::cluster_file::member_file::Phase;
use quorate_server::{ClusterState, Server, ServerConfig, ServerProcess, StartOptions};

/// Compares the secret with that of the peers. An answer may be unauthenticated, so it must not be able to block later
/// restarts.
pub(in crate::start) async fn check_first_start(
    applied: &Applied,
    member: &LocalMember,
) -> anyhow::Result<()> {
    if applied.member.markers().existing().is_some() {
        return Ok(());
    }
    check_same_secret(member, &applied.member.file).await
}

/// Creates the process of a member whose member list is in a cluster file.
pub(in crate::start) fn open_process(
    applied: &Applied,
    mut config: ServerConfig,
    mut options: StartOptions,
) -> anyhow::Result<ServerProcess> {
    config.initial_cluster_state = applied.cluster_state(&config)?;
    applied.listeners.claim(&mut config);
    let settings = applied.member.file.settings.clone();
    options.client_hosts = settings.client_hosts;
    if applied.issues_certificates() {
        options.admin_certificate = settings.admin_certificate;
    } else {
        options.external_tls_secret = Some(applied.member.file.secret.stage());
    }

    let managed = applied.member.member_list()?;
    let is_first_start = applied.member.markers().existing().is_none();
    let process = ServerProcess::with_members(config, options, managed);
    // A plaintext answer is unauthenticated, so it must not be able to block later restarts.
    if is_first_start && applied.issues_certificates() {
        process.check_peers_accept_tls()?;
    }
    Ok(process)
}

/// Writes the marker before the member reports that it is ready. Any earlier, the bootstrap could still be abandoned,
/// and the marker would block the next attempt.
pub(in crate::start) fn record_join(applied: Option<&Applied>, process: &ServerProcess) {
    if let Some(applied) = applied {
        process.forbid_bootstrap();
        // `follow` logs a failure and retries, because a member must start on a full disk too.
        let _ = applied.member.update_marker();
    }
}

/// Follows the cluster file while `server` runs.
pub(in crate::start) async fn follow_server(applied: Option<&Applied>, server: &Server) -> ! {
    tokio::select! {
        () = server.ready() => follow(applied, Phase::Joined).await,
        never = follow(applied, Phase::Starting) => never,
    }
}

/// Follows the cluster file, if the member has one.
pub(in crate::start) async fn follow(applied: Option<&Applied>, phase: Phase) -> ! {
    match applied {
        Some(applied) => applied.member.follow(phase).await,
        None => std::future::pending().await,
    }
}

impl Applied {
    /// Returns the effective `--initial-cluster-state`.
    pub(super) fn cluster_state(&self, config: &ServerConfig) -> anyhow::Result<ClusterState> {
        let configured = if config.initial_cluster_state == ClusterState::New {
            Start::Bootstrap
        } else {
            Start::Join
        };
        Ok(match self.member.effective_start(configured)? {
            Start::Bootstrap => ClusterState::New,
            Start::Join => ClusterState::Existing,
        })
    }
}

/// True if a member with a cluster file has never joined, and may bootstrap a new cluster.
pub(crate) fn awaits_bootstrap(member: &LocalMember) -> bool {
    let config = &member.config;
    let has_never_joined = |path| Markers::new(path, &config.name, &config.data_dir).has_never_joined(path);
    config.initial_cluster_state == ClusterState::New
        && member.cluster_file.as_deref().is_some_and(has_never_joined)
}
