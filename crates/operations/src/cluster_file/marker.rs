//! The file in which a member records that it has been part of the cluster. It contains no secret.
//!
//! It belongs beside the cluster file, where it survives a lost or unmounted data disk. If that directory is read-only,
//! it goes beside the data directory, and as a last resort into it. A marker in any of these locations counts.

use super::{ClusterFile, join_address};
use anyhow::Context;
use quorate_tls::SecretStage;
use rustix::fs::{Access, access};
use rustix::io::Errno;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::sync::Mutex;
use std::{fs, io};

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Marker {
    /// The latest stage of the secret that the member has used.
    pub(super) stage: SecretStage,
    pub(super) peer: PeerAddress,
}

/// The address at which the other members reach a member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PeerAddress {
    /// The host name or IP address, without brackets.
    pub host: String,
    /// The peer port.
    pub port: u16,
}

/// The locations of one member's marker.
#[derive(Clone)]
pub struct Markers {
    name: String,
    /// In order of preference.
    outside: [PathBuf; 2],
    in_data_dir: PathBuf,
}

/// Returns the preferred location. It has the member's name, so that several members can share a cluster file.
pub fn path(cluster_file: &Path, name: &str) -> PathBuf {
    let mut path = cluster_file.as_os_str().to_owned();
    path.push(format!(".{name}.state"));
    path.into()
}

impl Markers {
    pub fn new(cluster_file: &Path, name: &str, data_dir: &Path) -> Self {
        // This also removes a trailing slash or dot, after which the suffix would name a file inside the directory.
        let absolute = std::path::absolute(data_dir).unwrap_or_else(|_| data_dir.to_owned());
        let data_dir = absolute.components().as_path();
        Self {
            name: name.to_owned(),
            outside: [path(cluster_file, name), path(data_dir, name)],
            in_data_dir: data_dir.join(format!("{name}.state")),
        }
    }

    /// Refuses `file` if the member has used another cluster's secret, or a later one.
    pub fn check(&self, file: &ClusterFile) -> anyhow::Result<()> {
        for path in self.paths() {
            if let Some(marker) = Marker::read(path)?
                && let Err(problem) = file.secret.stage().check_not_before(&marker.stage)
            {
                anyhow::bail!(
                    "{problem} (to replace the secret of member {:?} deliberately, delete {})",
                    self.name,
                    path.display()
                );
            }
        }
        Ok(())
    }

    /// True if no marker shows that this member, under any name, has been part of the cluster in `file`.
    pub fn has_never_joined(&self, file: &Path) -> bool {
        let was_renamed = ClusterFile::read(file).is_ok_and(|file| self.of_unlisted_member(&file).is_some());
        matches!(self.peer_address(), Ok(None)) && !was_renamed
    }

    /// Returns the peer address that the member last used, or `None` if it has never joined.
    pub fn peer_address(&self) -> anyhow::Result<Option<PeerAddress>> {
        let marker = Marker::read(self.existing().unwrap_or(&self.outside[0]))?;
        Ok(marker.map(|marker| marker.peer))
    }

    fn paths(&self) -> impl Iterator<Item = &PathBuf> {
        self.outside.iter().chain([&self.in_data_dir])
    }

    /// Returns the marker that was written last.
    pub fn existing(&self) -> Option<&PathBuf> {
        let found = self
            .paths()
            .filter_map(|path| Some((path.metadata().ok()?.modified().ok(), path)));
        found.max().map(|(_, path)| path)
    }

    /// Returns a marker with the secret of `file`, whose member is no longer listed. It proves that the cluster exists,
    /// which matters after a rename: the new name has no marker, and has another default data directory.
    pub(super) fn of_unlisted_member(&self, file: &ClusterFile) -> Option<PathBuf> {
        let listed = Vec::from_iter(
            file.members()
                .iter()
                .map(|member| format!(".{}.state", member.name)),
        );
        let is_unlisted =
            |name: &str| name.ends_with(".state") && !listed.iter().any(|suffix| name.ends_with(suffix));
        let directories = self
            .outside
            .iter()
            .flat_map(|path| fs::read_dir(directory_of(path)));
        let paths = directories.flatten().flatten().map(|entry| entry.path());
        paths
            .filter(|path| is_unlisted(&path.to_string_lossy()) && path.is_file())
            .find(|path| matches!(Marker::read(path), Ok(Some(marker)) if marker.stage.id == file.secret.stage().id))
    }

    /// Returns the location to write to, or `None` if only the data directory is writable.
    pub(super) fn writable(&self) -> Option<&PathBuf> {
        self.outside.iter().find(|path| {
            let outcome = access(directory_of(path), Access::WRITE_OK);
            !matches!(outcome, Err(Errno::ROFS | Errno::ACCESS | Errno::PERM))
        })
    }

    /// Checks that there is space for the marker, before a cluster is bootstrapped.
    pub(super) fn probe(&self) -> anyhow::Result<()> {
        // A missing directory is created together with the data directory.
        let Some(path) = self.writable().filter(|path| directory_of(path).exists()) else {
            return Ok(());
        };
        let probe = tempfile::tempfile_in(directory_of(path)).and_then(|mut file| file.write_all(b"\n"));
        probe.with_context(|| {
            format!(
                "cannot create {}, which prevents an empty cluster after data loss (free space in its directory, \
                 or pass --initial-cluster-state existing if the cluster already exists)",
                path.display()
            )
        })
    }

    /// Records the marker that `current` returns. Calls take turns, so that two neither both create the file, nor
    /// write the stages of a rotation out of order.
    pub(super) fn update(&self, current: impl FnOnce() -> anyhow::Result<Marker>) -> anyhow::Result<()> {
        static WRITING: Mutex<()> = Mutex::new(());
        let _turn = WRITING.lock();
        let marker = current()?;
        let path = self.writable().unwrap_or(&self.in_data_dir);
        if Marker::read(path).is_ok_and(|found| found.as_ref() == Some(&marker)) {
            return Ok(());
        }
        Ok(quorate_tls::replace_private_file(path, marker.to_text())?)
    }
}

pub(super) fn directory_of(file: &Path) -> &Path {
    let parent = file.parent().filter(|parent| *parent != Path::new(""));
    parent.unwrap_or(Path::new("."))
}

impl Marker {
    /// Returns `None` only if the file does not exist. An unreadable marker must not permit an empty cluster.
    fn read(path: &Path) -> anyhow::Result<Option<Self>> {
        let shown = path.display();
        let bytes = match fs::read(path) {
            Err(error)
                if matches!(
                    error.kind(),
                    io::ErrorKind::NotFound | io::ErrorKind::NotADirectory
                ) =>
            {
                return Ok(None);
            }
            read => read.with_context(|| format!("cannot read {shown}"))?,
        };
        let marker = Self::parse(&String::from_utf8_lossy(&bytes)).with_context(|| {
            format!("{shown} is corrupt; delete it, and start the member once with --initial-cluster-state existing")
        })?;
        Ok(Some(marker))
    }

    fn parse(text: &str) -> Option<Self> {
        let value = |key: &str| {
            text.lines()
                .find_map(|line| line.strip_prefix(key)?.strip_prefix(" = "))
        };
        let (host, port) = quorate::split_address(value("peer-url")?.strip_prefix("https://")?)?;
        let peer = PeerAddress {
            host: Some(host.to_owned()).filter(|host| !host.is_empty())?,
            port,
        };
        Some(Self {
            stage: value("stage")?.parse().ok()?,
            peer,
        })
    }

    fn to_text(&self) -> String {
        format!(
            "{COMMENT}\nstage = {}\npeer-url = https://{}\n",
            self.stage,
            join_address(&self.peer.host, self.peer.port)
        )
    }
}

const COMMENT: &str = "# While this file exists, this Quorate member never bootstraps an empty cluster.";

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn golden_file_is_read_and_written_unchanged() {
        let golden = include_str!("../../tests/golden/cluster.conf.a.state");
        assert_eq!(Marker::parse(golden).unwrap().to_text(), golden);
    }
}
