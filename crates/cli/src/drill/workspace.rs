//! The private directory of a drill, with the copy's cluster file and data.
//!
//! A drill holds a lock on its directory, by which the next one recognizes the leftovers of a drill that was killed.

use std::ffi::OsString;
use std::fs::{self, File};
use std::net::{Ipv4Addr, TcpListener};
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};

use anyhow::Context;
use quorate_operations::cluster_file::{ClusterFile, Settings};
use tempfile::TempDir;

/// A temporary directory, which is deleted on drop.
pub(super) struct Workspace {
    directory: TempDir,
    _lock: File,
    client_port: u16,
}

impl Workspace {
    /// Creates the directory, and a cluster file with the secret of `original` and one member on loopback.
    pub(super) fn create(original: &ClusterFile) -> anyhow::Result<Self> {
        let directory = tempfile::Builder::new()
            .prefix(PREFIX)
            .permissions(fs::Permissions::from_mode(0o700))
            .tempdir()
            .context("cannot create a temporary directory; set TMPDIR to a writable directory")?;
        let lock = File::open(directory.path())?;
        lock.lock()?;
        remove_abandoned(directory.path(), lock.metadata()?.uid());

        let workspace = Self {
            directory,
            _lock: lock,
            client_port: free_ports()?,
        };
        let members = format!("{NAME}=127.0.0.1:{}", workspace.client_port + 1).parse()?;
        let file = ClusterFile::new(Settings::default(), members, original.secret.clone());
        quorate_tls::create_private_file(&workspace.cluster_file(), &file.to_text())?;
        Ok(workspace)
    }

    /// The copy's cluster file, which also serves as its administrator's credentials.
    pub(super) fn cluster_file(&self) -> PathBuf {
        self.directory.path().join("drill.conf")
    }

    pub(super) fn data_dir(&self) -> PathBuf {
        self.directory.path().join("data")
    }

    pub(super) fn client_url(&self) -> String {
        format!("https://127.0.0.1:{}", self.client_port)
    }

    /// The arguments with which `quorate start` runs the copy.
    pub(super) fn start_arguments(&self) -> Vec<OsString> {
        let peer_url = format!("https://127.0.0.1:{}", self.client_port + 1);
        let flags: [(&str, OsString); 6] = [
            ("--cluster-file", self.cluster_file().into()),
            ("--name", NAME.into()),
            ("--data-dir", self.data_dir().into()),
            ("--listen-client-urls", self.client_url().into()),
            ("--listen-peer-urls", peer_url.into()),
            ("--log-level", "error".into()),
        ];
        flags
            .into_iter()
            .flat_map(|(flag, value)| [flag.into(), value])
            .collect()
    }

    /// Deletes the directory. Unlike a drop, this reports a failure.
    pub(super) fn remove(self) -> anyhow::Result<()> {
        let path = self.directory.path().to_owned();
        self.directory.close().with_context(|| {
            format!(
                "cannot delete {}, which has the cluster's data and secret",
                path.display()
            )
        })
    }
}

/// Deletes the directories beside `own` that killed drills of the user `owner` have left.
fn remove_abandoned(own: &Path, owner: u32) {
    let siblings = own.parent().and_then(|parent| fs::read_dir(parent).ok());
    for entry in siblings.into_iter().flatten().flatten() {
        let path = entry.path();
        let is_drill = entry.file_name().to_string_lossy().starts_with(PREFIX)
            && entry
                .metadata()
                .is_ok_and(|found| found.is_dir() && found.uid() == owner);
        // A drill takes its lock before it writes the cluster file.
        let is_abandoned =
            || path.join("drill.conf").exists() && File::open(&path).is_ok_and(|it| it.try_lock().is_ok());
        if is_drill && is_abandoned() {
            // A failure does not affect this drill.
            let _ = fs::remove_dir_all(&path);
        }
    }
}

/// Returns an unused client port. The peer port is the next one, which is unused too.
fn free_ports() -> anyhow::Result<u16> {
    for _ in 0..100 {
        let client = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).context("cannot listen on 127.0.0.1")?;
        let port = client.local_addr()?.port();
        if port
            .checked_add(1)
            .is_some_and(|peer| TcpListener::bind((Ipv4Addr::LOCALHOST, peer)).is_ok())
        {
            return Ok(port);
        }
    }
    anyhow::bail!("found no two consecutive unused ports on 127.0.0.1")
}

const PREFIX: &str = "quorate-drill-";
const NAME: &str = "drill";
