//! Starts a member from a validated cluster file, and follows the file while the member runs.

use super::marker::Marker;
use super::{Applied, https};
use quorate::managed::{Managed, Wanted};
use quorate_ctl::cluster_file::ClusterFile;
use quorate_server::{ClusterState, Server, ServerConfig, ServerProcess, StartOptions};
use quorate_tls::{ClusterSecret, SecretFile};
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

/// Whether the process has become a member of the cluster.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(in crate::start) enum Phase {
    Starting,
    Joined,
}

/// Creates the process of a member whose member list is in a cluster file.
pub(in crate::start) fn open_process(
    applied: &Applied,
    mut config: ServerConfig,
    mut options: StartOptions,
) -> anyhow::Result<ServerProcess> {
    config.initial_cluster_state = applied.cluster_state(&config)?;
    applied.listeners.claim(&mut config);
    let settings = applied.file.settings.clone();
    options.client_hosts = settings.client_hosts;
    options.admin_certificate = settings.admin_certificate;

    let managed = member_list(applied)?;
    let is_first_start = applied.markers().existing().is_none();
    let process = ServerProcess::with_members(config, options, managed);
    // A plaintext answer is unauthenticated, so it must not be able to block later restarts.
    if is_first_start {
        process.check_peers_accept_tls()?;
    }
    Ok(process)
}

/// Opens the member list in the cluster file, which is validated again whenever it is reloaded.
pub(in crate::start) fn member_list(applied: &Applied) -> anyhow::Result<Managed> {
    let secret = SecretFile::open(&applied.path)?;
    let member = applied.clone();
    let extract = move |text: &str| {
        let wanted = member.reload(text, &secret.current());
        wanted.map_err(|error| crate::describe(&error))
    };
    Ok(Managed::from_file_with(&applied.name, &applied.path, extract)?)
}

/// Writes the marker before the member reports that it is ready. Any earlier, the bootstrap could still be abandoned,
/// and the marker would block the next attempt.
pub(in crate::start) fn record_join(applied: Option<&Applied>, process: &ServerProcess) {
    if let Some(applied) = applied {
        process.forbid_bootstrap();
        // `follow` logs a failure and retries, because a member must start on a full disk too.
        let _ = applied.update_marker();
    }
}

/// Follows the cluster file while `server` runs.
pub(in crate::start) async fn follow_server(applied: Option<&Applied>, server: &Server) -> Infallible {
    tokio::select! {
        () = server.ready() => follow(applied, Phase::Joined).await,
        never = follow(applied, Phase::Starting) => never,
    }
}

/// Keeps the marker current, and logs once that a change needs a restart.
pub(in crate::start) async fn follow(applied: Option<&Applied>, phase: Phase) -> Infallible {
    let Some(applied) = applied else {
        return std::future::pending().await;
    };
    let applied = Arc::new(applied.clone());
    let mut logged = Vec::new();
    loop {
        let applied = Arc::clone(&applied);
        // A disk that hangs blocks only this one task.
        let polled = tokio::task::spawn_blocking(move || applied.poll(phase));
        let warnings = polled.await.unwrap_or_default();
        for warning in warnings.iter().filter(|warning| !logged.contains(*warning)) {
            tracing::warn!("{warning}");
        }
        logged = warnings;
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

impl Applied {
    /// Returns the effective `--initial-cluster-state`.
    pub(super) fn cluster_state(&self, config: &ServerConfig) -> anyhow::Result<ClusterState> {
        let markers = self.markers();
        let may_bootstrap = config.initial_cluster_state == ClusterState::New;
        if may_bootstrap && markers.writable().is_none() {
            tracing::warn!(
                "this member can record only in its data directory that it has joined, because the directory of {} \
                 is read-only; once the cluster has formed, set --initial-cluster-state existing, so that it does \
                 not start empty if all data directories are lost",
                self.path.display()
            );
        }
        let has_data = config.data_dir.join(quorate::storage::identity::FILE).exists();
        if let Some(marker) = markers.existing() {
            if !has_data {
                tracing::warn!(
                    "data directory {} has no data, but this member has been part of the cluster; it will not \
                     bootstrap an empty cluster while {} exists",
                    config.data_dir.display(),
                    marker.display()
                );
            }
            return Ok(ClusterState::Existing);
        }
        if let Some(marker) = markers.of_unlisted_member(&self.file) {
            if !has_data {
                tracing::warn!(
                    "this member will not bootstrap an empty cluster while {} exists; if it was renamed, \
                     restart it with --data-dir set to its previous data directory",
                    marker.display()
                );
            }
            return Ok(ClusterState::Existing);
        }
        if may_bootstrap {
            markers.probe()?;
        }
        Ok(config.initial_cluster_state)
    }

    /// Returns the member list in a new version of the file. The list of an invalid, foreign or outdated file must not
    /// take effect, because it could remove current members.
    pub(super) fn reload(&self, text: &str, current: &ClusterSecret) -> anyhow::Result<Wanted> {
        let file = ClusterFile::parse(text.as_bytes())?;
        file.secret.check_follows(current)?;
        self.validate(&file)?;
        Ok(file.wanted().clone())
    }

    /// Updates the marker, and returns the current warnings.
    pub(super) fn poll(&self, phase: Phase) -> Vec<String> {
        let shown = self.path.display();
        let mut warnings = Vec::new();
        let has_joined = phase == Phase::Joined || self.markers().existing().is_some();
        if has_joined && let Err(error) = self.update_marker() {
            warnings.push(format!(
                "failed to record that this member has joined the cluster in {shown}: {}",
                error.root_cause()
            ));
        }

        // The restart check reports an invalid file.
        let file = ClusterFile::read(&self.path).ok();
        let Some(file) = file.filter(|file| self.validate(file).is_ok()) else {
            return warnings;
        };
        let mut changed = file.settings.changed_since(&self.file.settings);
        if file
            .member(&self.name)
            .is_some_and(|own| https(&own.host, own.peer_port) != self.peer_url)
        {
            changed.push("this member's address");
        }
        if !changed.is_empty() {
            warnings.push(format!(
                "restart this member to apply the changes in {shown}: {}",
                changed.join(", ")
            ));
        }
        warnings
    }

    fn update_marker(&self) -> anyhow::Result<()> {
        self.markers().update(|| {
            // This is the secret in use, which differs from the one on disk if the member is ignoring the file.
            Ok(Marker {
                stage: SecretFile::open(&self.path)?.current().stage(),
                peer_url: self.peer_url.clone(),
            })
        })
    }
}

const POLL_INTERVAL: Duration = Duration::from_secs(1);
