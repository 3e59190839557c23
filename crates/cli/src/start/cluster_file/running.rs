//! Checks the cluster file before a member starts, and follows it while the member runs.

use super::marker::{self, Marker, check_cluster_file};
use super::{Applied, check_shared_settings, https};
use crate::settings_file::Settings;
use anyhow::{Context, ensure};
use quorate::managed::{Managed, Wanted};
use quorate_ctl::cluster_file::ClusterFile;
use quorate_ctl::output::shell_word;
use quorate_server::{ClusterState, Server, ServerConfig, ServerProcess, StartOptions};
use quorate_tls::{ClusterSecret, SecretFile};
use std::convert::Infallible;
use std::io::Write;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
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
    config.initial_cluster_state = applied
        .check_start(&config)
        .with_context(|| format!("cannot use cluster file {}", applied.path.display()))?;
    let settings = applied.file.settings.clone();
    options.client_hosts = settings.client_hosts;
    options.admin_certificate = settings.admin_certificate;

    let secret = SecretFile::open(&applied.path)?;
    let extract = move |text: &str| members_in(text, &secret.current()).map_err(|error| error.to_string());
    let managed = Managed::from_file_with(&config.name, &applied.path, extract)?;
    let is_first_start = !marker::path(&applied.path, &config.name).exists();
    let process = ServerProcess::with_members(config, options, managed);
    // A plaintext answer is unauthenticated, so it must not be able to block later restarts.
    if is_first_start {
        process.check_peers_accept_tls()?;
    }
    Ok(process)
}

/// The member list of a foreign or outdated file must not take effect, because it would remove current members.
pub(super) fn members_in(text: &str, current: &ClusterSecret) -> anyhow::Result<Wanted> {
    let file = ClusterFile::parse(text.as_bytes())?;
    file.secret.check_follows(current)?;
    Ok(file.wanted().clone())
}

/// Writes the marker before the member reports that it is ready. Any earlier, the bootstrap could still be abandoned,
/// and the marker would block the next attempt.
pub(in crate::start) fn record_join(applied: Option<&Applied>, name: &str, process: &ServerProcess) {
    if let Some(applied) = applied {
        process.forbid_bootstrap();
        // `follow` logs a failure and retries, because a member must start on a full disk too.
        let _ = applied.update_marker(name);
    }
}

/// Follows the cluster file while `server` runs.
pub(in crate::start) async fn follow_server(
    applied: Option<&Applied>,
    name: &str,
    server: &Server,
) -> Infallible {
    tokio::select! {
        () = server.ready() => follow(applied, name, Phase::Joined).await,
        never = follow(applied, name, Phase::Starting) => never,
    }
}

/// Keeps the marker current, and logs each problem with the cluster file once.
pub(in crate::start) async fn follow(applied: Option<&Applied>, name: &str, phase: Phase) -> Infallible {
    let Some(applied) = applied else {
        return std::future::pending().await;
    };
    let applied = Arc::new(applied.clone());
    let mut logged = Vec::new();
    loop {
        let applied = Arc::clone(&applied);
        let name = name.to_owned();
        // A disk that hangs blocks only this one task.
        let polled = tokio::task::spawn_blocking(move || applied.poll(&name, phase));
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
    pub(super) fn check_start(&self, config: &ServerConfig) -> anyhow::Result<ClusterState> {
        check_private(&self.path)?;
        let directory = self.path.parent().filter(|parent| *parent != Path::new(""));
        let directory = directory.unwrap_or(Path::new(".")).canonicalize()?;
        let is_in_data_dir = config
            .data_dir
            .canonicalize()
            .is_ok_and(|data| directory.starts_with(data));
        ensure!(
            !is_in_data_dir,
            "it is inside the data directory {}, so it would be lost together with the data; move it elsewhere",
            config.data_dir.display()
        );

        check_cluster_file(&self.path, &self.file, &config.name)?;
        // If --cluster-file has changed, the marker is still beside the previous path.
        if let Ok(Some((recorded, _))) = Settings::read(&config.data_dir)
            && let Some(previous) = recorded.cluster_file()
            && marker::path(previous, &config.name).exists()
        {
            check_cluster_file(previous, &self.file, &config.name)?;
        }

        let marker = marker::path(&self.path, &config.name);
        if marker.exists() {
            if !config.data_dir.join(quorate::storage::identity::FILE).exists() {
                tracing::warn!(
                    "data directory {} has no data, but this member has been part of the cluster; it will not \
                     bootstrap an empty cluster while {} exists",
                    config.data_dir.display(),
                    marker.display()
                );
            }
            return Ok(ClusterState::Existing);
        }
        if config.initial_cluster_state == ClusterState::New {
            let probe = tempfile::tempfile_in(&directory).and_then(|mut file| file.write_all(b"\n"));
            probe.with_context(|| {
                format!(
                    "cannot create {}, which prevents an empty cluster after data loss (make its directory \
                     writable, or pass --initial-cluster-state existing if the cluster already exists)",
                    marker.display()
                )
            })?;
        }
        Ok(config.initial_cluster_state)
    }

    /// Updates the marker, and returns the current warnings.
    pub(super) fn poll(&self, name: &str, phase: Phase) -> Vec<String> {
        let shown = self.path.display();
        let mut warnings = Vec::new();
        let has_joined = phase == Phase::Joined || marker::path(&self.path, name).exists();
        if has_joined && let Err(error) = self.update_marker(name) {
            warnings.push(format!(
                "failed to record this member's state beside {shown}: {}",
                error.root_cause()
            ));
        }

        // The reload of the member list reports a file that is invalid, foreign or outdated.
        let Ok(file) = ClusterFile::read(&self.path) else {
            return warnings;
        };
        if file
            .secret
            .stage()
            .check_not_before(&self.file.secret.stage())
            .is_err()
        {
            return warnings;
        }
        if let Err(error) = check_private(&self.path).and_then(|()| check_shared_settings(&file.settings)) {
            warnings.push(format!(
                "this member will not be able to restart with {shown}: {error:#}"
            ));
            return warnings;
        }

        let mut changed = file.settings.changed_since(&self.file.settings);
        if file
            .member(name)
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

    fn update_marker(&self, name: &str) -> anyhow::Result<()> {
        // This is the secret in use, which differs from the one on disk if the member is ignoring the file.
        let marker = Marker {
            stage: SecretFile::open(&self.path)?.current().stage(),
            peer_url: self.peer_url.clone(),
        };
        let path = marker::path(&self.path, name);
        if Marker::read(&path).is_ok_and(|found| found.as_ref() == Some(&marker)) {
            return Ok(());
        }
        marker.write(&path)
    }
}

/// Group access is allowed, so that root can own a file that the service reads.
fn check_private(path: &Path) -> anyhow::Result<()> {
    let mode = path.metadata()?.mode() & 0o777;
    ensure!(
        mode & 0o006 == 0,
        "it contains the cluster secret, but other users can access it (mode {mode:04o}); run `chmod o= {}`",
        shell_word(&path.to_string_lossy())
    );
    Ok(())
}

const POLL_INTERVAL: Duration = Duration::from_secs(1);
