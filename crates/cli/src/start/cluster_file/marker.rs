//! The file beside the cluster file in which a member records that it has been part of the cluster.
//!
//! It is outside the data directory so that it survives a lost or unmounted disk. Each member has its own, so several
//! members can share a cluster file. It contains no secret.

use anyhow::Context;
use quorate_ctl::cluster_file::ClusterFile;
use quorate_server::{ClusterState, ServerConfig, Url};
use quorate_tls::SecretStage;
use std::path::{Path, PathBuf};
use std::{fs, io};

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Marker {
    /// The latest stage of the secret that the member has used.
    pub(super) stage: SecretStage,
    pub(super) peer_url: Url,
}

/// Refuses `file` if the member `name` has used another cluster's secret, or a later one, from `cluster_file`.
pub(crate) fn check_cluster_file(cluster_file: &Path, file: &ClusterFile, name: &str) -> anyhow::Result<()> {
    let path = path(cluster_file, name);
    if let Some(marker) = Marker::read(&path)?
        && let Err(problem) = file.secret.stage().check_not_before(&marker.stage)
    {
        anyhow::bail!(
            "{problem} (to replace the secret of member {name:?} deliberately, delete {})",
            path.display()
        );
    }
    Ok(())
}

/// True if a member with a cluster file has never joined, and may bootstrap a new cluster.
pub(crate) fn awaits_bootstrap(config: &ServerConfig) -> bool {
    let has_never_joined = config
        .cluster_secret()
        .is_some_and(|file| matches!(Marker::read(&path(file, &config.name)), Ok(None)));
    has_never_joined && config.initial_cluster_state == ClusterState::New
}

/// Returns the peer URL that the member `name` last used, or `None` if it has never joined.
pub(crate) fn recorded_peer_url(cluster_file: &Path, name: &str) -> anyhow::Result<Option<Url>> {
    Ok(Marker::read(&path(cluster_file, name))?.map(|marker| marker.peer_url))
}

pub(super) fn path(cluster_file: &Path, name: &str) -> PathBuf {
    let mut path = cluster_file.as_os_str().to_owned();
    path.push(format!(".{name}.state"));
    path.into()
}

impl Marker {
    /// Returns `None` only if the file does not exist. An unreadable marker must not permit an empty cluster.
    pub(super) fn read(path: &Path) -> anyhow::Result<Option<Self>> {
        let shown = path.display();
        let bytes = match fs::read(path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            read => read.with_context(|| format!("cannot read {shown}"))?,
        };
        let marker = Self::parse(&String::from_utf8_lossy(&bytes)).with_context(|| {
            format!("{shown} is corrupt; delete it, and start the member once with --initial-cluster-state existing")
        })?;
        Ok(Some(marker))
    }

    pub(super) fn write(&self, path: &Path) -> anyhow::Result<()> {
        Ok(quorate_tls::replace_private_file(path, &self.to_text())?)
    }

    fn parse(text: &str) -> Option<Self> {
        let value = |key: &str| {
            text.lines()
                .find_map(|line| line.strip_prefix(key)?.strip_prefix(" = "))
        };
        Some(Self {
            stage: value("stage")?.parse().ok()?,
            peer_url: value("peer-url")?.parse().ok()?,
        })
    }

    fn to_text(&self) -> String {
        format!(
            "{COMMENT}\nstage = {}\npeer-url = {}\n",
            self.stage, self.peer_url
        )
    }
}

const COMMENT: &str = "# While this file exists, this Quorate member never bootstraps an empty cluster.";

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn golden_file_is_read_and_written_unchanged() {
        let golden = include_str!("../../../tests/golden/cluster.conf.a.state");
        assert_eq!(Marker::parse(golden).unwrap().to_text(), golden);
    }
}
