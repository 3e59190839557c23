//! The cluster file as one member uses it: the checks before a start, the reloads, and the [marker](super::marker).
//!
//! # Invariants
//!
//! - The member list of an invalid, foreign or outdated file never takes effect.
//! - A member that has been part of the cluster never bootstraps an empty one.

use super::ClusterFile;
use super::FIRST_MEMBERS;
use super::creation::check_backup_url;
use super::marker::{Marker, Markers, PeerAddress, directory_of};
use crate::terminal::describe;
use crate::terminal::output::shell_word;
use anyhow::{anyhow, ensure};
use quorate::config::Start;
use quorate::managed::{Managed, Wanted};
use quorate_tls::{ClusterSecret, SecretFile};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

/// The cluster file as it was when a member's settings were derived from it.
#[derive(Clone)]
pub struct MemberFile {
    pub path: PathBuf,
    pub file: ClusterFile,
    pub name: String,
    pub data_dir: PathBuf,
    pub peer: PeerAddress,
    /// The program's own checks of each version of the file.
    pub check: fn(&MemberFile, &ClusterFile) -> anyhow::Result<()>,
}

/// Whether the process has become a member of the cluster.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Phase {
    Starting,
    Joined,
}

impl MemberFile {
    /// Finds the member `name` in `file`, which was read from `path`. Writes nothing.
    pub fn new(path: &Path, file: ClusterFile, name: &str, data_dir: &Path) -> anyhow::Result<Self> {
        let peer = match listed_address(&file, name) {
            Some(peer) => peer,
            // A member that is being removed must be able to restart, because its removal may need its vote.
            None => Markers::new(path, name, data_dir)
                .peer_address()?
                .ok_or_else(|| unknown_name(&file, name))?,
        };
        Ok(Self {
            path: path.to_owned(),
            file,
            name: name.to_owned(),
            data_dir: data_dir.to_owned(),
            peer,
            check: |_, _| Ok(()),
        })
    }

    pub fn markers(&self) -> Markers {
        Markers::new(&self.path, &self.name, &self.data_dir)
    }

    /// Checks that this member may use `file`, which was read from the path of its cluster file. Writes nothing.
    pub fn validate(&self, file: &ClusterFile) -> anyhow::Result<()> {
        check_backup_url(&file.settings)?;
        check_private(&self.path)?;

        let directory = directory_of(&self.path).canonicalize()?;
        let data_dir = self.data_dir.canonicalize();
        ensure!(
            !data_dir.is_ok_and(|data_dir| directory.starts_with(data_dir)),
            "it is inside the data directory {}, so it would be lost together with the data; move it elsewhere",
            self.data_dir.display()
        );
        self.markers().check(file)?;
        (self.check)(self, file)
    }

    /// Opens the member list, which is validated again whenever it is reloaded.
    pub fn member_list(&self) -> anyhow::Result<Managed> {
        let secret = SecretFile::open(&self.path)?;
        let member = self.clone();
        let extract = move |text: &str| {
            let wanted = member.reload(text, &secret.current());
            wanted.map_err(|error| describe(&error))
        };
        Ok(Managed::from_file_with(&self.name, &self.path, extract)?)
    }

    /// Keeps the marker current, and logs once that a change needs a restart.
    pub async fn follow(&self, phase: Phase) -> ! {
        let member = Arc::new(self.clone());
        let mut logged = Vec::new();
        loop {
            let member = Arc::clone(&member);
            // A disk that hangs blocks only this one task.
            let polled = tokio::task::spawn_blocking(move || member.poll(phase));
            let warnings = polled.await.unwrap_or_default();
            for warning in warnings.iter().filter(|warning| !logged.contains(*warning)) {
                tracing::warn!("{warning}");
            }
            logged = warnings;
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Returns what the member may do with an empty data directory, given what `--initial-cluster-state` allows.
    pub fn effective_start(&self, configured: Start) -> anyhow::Result<Start> {
        let markers = self.markers();
        let may_bootstrap = configured == Start::Bootstrap;
        if may_bootstrap && markers.writable().is_none() {
            tracing::warn!(
                "this member can record only in its data directory that it has joined, because the directory of {} \
                 is read-only; once the cluster has formed, set --initial-cluster-state existing, so that it does \
                 not start empty if all data directories are lost",
                self.path.display()
            );
        }
        let has_data = self.data_dir.join(quorate::storage::identity::FILE).exists();
        if let Some(marker) = markers.existing() {
            if !has_data {
                tracing::warn!(
                    "data directory {} has no data, but this member has been part of the cluster; it will not \
                     bootstrap an empty cluster while {} exists",
                    self.data_dir.display(),
                    marker.display()
                );
            }
            return Ok(Start::Join);
        }
        if let Some(marker) = markers.of_unlisted_member(&self.file) {
            if !has_data {
                tracing::warn!(
                    "this member will not bootstrap an empty cluster while {} exists; if it was renamed, \
                     restart it with --data-dir set to its previous data directory",
                    marker.display()
                );
            }
            return Ok(Start::Join);
        }
        if may_bootstrap && !has_data && self.file.has_only_new_addresses() {
            tracing::warn!(
                "this member will not bootstrap an empty cluster, because all addresses in {} have changed since it \
                 was created; to move the cluster, give its members the same file. If no cluster has ever used this \
                 file, delete its line `{FIRST_MEMBERS}`",
                self.path.display()
            );
            return Ok(Start::Join);
        }
        if may_bootstrap {
            markers.probe()?;
        }
        Ok(configured)
    }

    /// Returns the member list in a new version of the file. The list of an invalid, foreign or outdated file must not
    /// take effect, because it could remove current members.
    pub fn reload(&self, text: &str, current: &ClusterSecret) -> anyhow::Result<Wanted> {
        let file = ClusterFile::parse(text.as_bytes())?;
        file.secret.check_follows(current)?;
        self.validate(&file)?;
        Ok(file.wanted().clone())
    }

    /// Updates the marker, and returns the current warnings.
    pub fn poll(&self, phase: Phase) -> Vec<String> {
        let shown = self.path.display();
        let mut warnings = Vec::new();
        let has_joined = phase == Phase::Joined || self.markers().existing().is_some();
        if has_joined && let Err(error) = self.update_marker() {
            warnings.push(format!(
                "failed to record that this member has joined the cluster in {shown}: {}",
                error.root_cause()
            ));
        }

        // The reload of the member list reports an invalid file.
        let file = ClusterFile::read(&self.path).ok();
        let Some(file) = file.filter(|file| self.validate(file).is_ok()) else {
            return warnings;
        };
        let mut changed = file.settings.changed_since(&self.file.settings);
        if listed_address(&file, &self.name).is_some_and(|listed| listed != self.peer) {
            changed.push("this member's address");
        }
        if file.external_tls() != self.file.external_tls() {
            changed.push("the TLS settings");
        }
        if !changed.is_empty() {
            warnings.push(format!(
                "restart this member to apply the changes in {shown}: {}",
                changed.join(", ")
            ));
        }
        warnings
    }

    /// Records that the member has been part of the cluster.
    pub fn update_marker(&self) -> anyhow::Result<()> {
        self.markers().update(|| {
            // This is the secret in use, which differs from the one on disk if the member is ignoring the file.
            Ok(Marker {
                stage: SecretFile::open(&self.path)?.current().stage(),
                peer: self.peer.clone(),
            })
        })
    }
}

/// Returns the error for a name that is not in the file.
pub fn unknown_name(file: &ClusterFile, name: &str) -> anyhow::Error {
    let listed = Vec::from_iter(file.members().into_iter().map(|member| member.name));
    anyhow!("member {name:?} is not in the cluster file; set --name to one of {listed:?}, or add the member")
}

fn listed_address(file: &ClusterFile, name: &str) -> Option<PeerAddress> {
    let member = file.member(name)?;
    Some(PeerAddress {
        host: member.host,
        port: member.peer_port,
    })
}

/// Group access is allowed, so that root can own a file that the service reads.
fn check_private(path: &Path) -> anyhow::Result<()> {
    let mode = path.metadata()?.mode() & 0o777;
    ensure!(
        mode & 0o006 == 0,
        "it contains the cluster secret, but other users can access it (mode {mode:04o}); run `chmod o= {}`, or \
         mount it with mode 0440",
        shell_word(&path.to_string_lossy())
    );
    Ok(())
}

const POLL_INTERVAL: Duration = Duration::from_secs(1);
