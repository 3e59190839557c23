//! Decides when a member records its settings, and turns recorded settings back into a configuration.
//!
//! A start that is rejected because of its flags records nothing, so it cannot replace correct settings. The exception
//! is a lone member whose directory has no data, which needs its settings for `quorate recover`.

use super::Options;
use crate::local_member::LocalMember;
use crate::settings_file::{self, Settings};
use quorate_server::{ConfigError, Server, ServerConfig, ServerProcess, StartError, StartOptions};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

/// Records the settings once the member is waiting to join. By then it has checked and locked its directory.
pub(super) async fn while_waiting(settings: &Settings, data_dir: &Path, member: &ServerProcess) -> ! {
    let started = Instant::now();
    while member.waiting().is_none() {
        // A wait usually begins immediately, whereas opening a large directory takes minutes.
        let pause = (started.elapsed() / 10).clamp(SHORTEST_PAUSE, LONGEST_PAUSE);
        tokio::time::sleep(pause).await;
    }
    settings.record(data_dir);
    std::future::pending().await
}

/// Records the settings if the member has started, or needs `quorate recover` before it can start.
pub(super) fn after_start(settings: &Settings, data_dir: &Path, started: &Result<Server, StartError>) {
    match started {
        Ok(_) => settings.record(data_dir),
        // A failed start modifies no file in a corrupt directory, which may be the last copy of the data.
        Err(StartError::Damaged { .. }) if data_dir.join(settings_file::FILE).exists() => {}
        Err(
            StartError::Damaged { .. }
            | StartError::DataLost { .. }
            | StartError::Join(_)
            | StartError::Refused { .. }
            | StartError::RestoreConflict(_),
        ) => settings.record_if_vacant(data_dir),
        Err(_) => {}
    }
}

/// Checks the configuration. A lone member that has lost its data fails this check until `quorate recover` has run, so
/// its settings are recorded.
pub(super) fn check_config(settings: &Settings, config: &ServerConfig) -> Result<(), ConfigError> {
    let checked = config.check();
    // A missing directory is more likely a wrong path or a volume that is not mounted.
    if matches!(checked, Err(ConfigError::NobodyToJoin(_))) && config.data_dir.is_dir() {
        settings.record_if_vacant(&config.data_dir);
    }
    checked.map(drop)
}

impl Options {
    /// Returns the data directory, if one is set.
    pub(crate) fn data_dir(&self) -> Option<PathBuf> {
        self.member.data_dir.clone()
    }

    /// Describes the member that has these settings and uses `data_dir`.
    pub(crate) fn into_local_member(mut self, data_dir: PathBuf) -> anyhow::Result<LocalMember> {
        self.member.data_dir = Some(data_dir);
        let mut options = StartOptions::default();
        options.peer_client_pair = self.security.peer_client_pair()?;
        options.backup = self.backup.location()?;
        options.allow_plaintext = self.cluster.allow_plaintext;
        Ok(LocalMember {
            options,
            members_file: self.cluster.members_file.clone(),
            cluster_file: self.cluster.cluster_file.clone(),
            settings: self.settings.clone(),
            config: self.into_config()?,
            service_error: None,
        })
    }
}

const LONGEST_PAUSE: Duration = Duration::from_secs(1);
const SHORTEST_PAUSE: Duration = Duration::from_millis(10);
