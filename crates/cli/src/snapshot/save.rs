//! `quorate snapshot save`: streams a member's state to a file.
//!
//! The bytes are written to `FILE.part`. They are read back, checked against the hash that came with them,
//! and synced to the disk before the file gets its name. So a file with that name is always a whole backup.
//!
//! With `--data-dir` the state is read from the directory of a member that does not run: see
//! [`super::offline`].

use super::{Output, Pipe, offline, show};
use anyhow::{Context, anyhow, bail, ensure};
use clap::{Arg, Args};
use futures::StreamExt;
use quorate_ctl::endpoint::{Target, reason, staggered};
use quorate_ctl::interrupt::RemovalOnSignal;
use quorate_ctl::{ClusterFlags, login, output};
use quorate_etcd_api::EtcdError;
use quorate_etcd_api::etcdserverpb::maintenance_client::MaintenanceClient;
use quorate_etcd_api::etcdserverpb::{SnapshotRequest, SnapshotResponse};
use quorate_operations::terminal::progress;
use quorate_server::{Backup, BackupStatus, HashCheck};
use serde_json::json;
use std::fs::{self, File, OpenOptions, TryLockError};
use std::io::{self, BufWriter, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::time::Duration;
use tonic::transport::{Channel, Endpoint};
use tonic::{Status, Streaming};

pub(super) const EXAMPLES: &str = "\
Examples:
  quorate snapshot save backup.db --endpoints 10.0.0.1:2379
  quorate snapshot save backup.db --data-dir /var/lib/quorate

With --data-dir, the snapshot is read from a stopped member's data directory,
which is not modified. This requires neither a running cluster nor credentials,
so you can use it to recover from quorum loss. If several members survive, use
the member with the most up-to-date Raft log. To compare their last log terms
and indexes, run `quorate snapshot status --data-dir DIR` on each member.";

/// The arguments of `quorate snapshot save`.
#[derive(Args)]
#[command(mut_args(with_own_endpoints))]
pub(super) struct Options {
    /// Path of the snapshot file to write, or - for standard output. An existing file is replaced only after the
    /// new snapshot is complete
    pub(super) file: PathBuf,
    #[command(flatten)]
    pub(super) offline: offline::Flags,
    #[command(flatten)]
    cluster: ClusterFlags,
    /// Output format
    #[arg(long, value_enum, default_value = "text")]
    pub(super) output: Output,
}

/// `--endpoints` as this command describes it. It may be called `--endpoint` here.
fn with_own_endpoints(arg: Arg) -> Arg {
    match arg.get_id() == "endpoints" {
        true => arg
            .alias("endpoint")
            .help("Comma-separated client endpoints. The snapshot is taken from the first to respond"),
        false => arg,
    }
}

/// Saves a backup.
///
/// # Errors
///
/// If no endpoint answers, what it sends is incomplete, or the file cannot be written.
pub(super) async fn run(options: Options) -> anyhow::Result<()> {
    if options.offline.data_dir.is_some() {
        return offline::save(options).await;
    }
    let set_up = |endpoint: Endpoint| endpoint.connect_timeout(CONNECT);
    let targets = options.cluster.targets(set_up)?;
    let (address, channel) = connect(&targets).await?;
    let token = options.cluster.login.log_in_or_say(channel.clone()).await?;
    let asked = MaintenanceClient::new(token.on(channel))
        .snapshot(SnapshotRequest {})
        .await;
    let stream = asked.map_err(|status| refused(&status, &address))?.into_inner();
    let status = download(stream, &options.file, &address).await?;
    status.map_or(Ok(()), |status| {
        output::print(&shown(&options, &status, &address))
    })
}

/// Writes what a member sends to a pipe, or to a file, whose summary it returns.
pub(crate) async fn download(
    stream: Streaming<SnapshotResponse>,
    to: &Path,
    address: &str,
) -> anyhow::Result<Option<BackupStatus>> {
    if let Some(mut pipe) = Pipe::at(to)? {
        return receive(stream, &mut |bytes| pipe.write(bytes), address)
            .await
            .map(|()| None);
    }
    let mut partial = TemporaryFile::begin(to)?;
    receive(stream, &mut |bytes| partial.write(bytes), address).await?;
    let finished = tokio::task::spawn_blocking(move || partial.finish());
    finished
        .await
        .context("the snapshot writer terminated unexpectedly")?
        .map(Some)
}

async fn connect(targets: &[Target]) -> anyhow::Result<(String, Channel)> {
    let mut failure = anyhow!("no endpoints specified; set --endpoints");
    let attempts = targets
        .iter()
        .map(async |target| (target.address(), target.connect_served(CONNECT).await));
    let mut attempts = staggered(attempts);
    while let Some((address, attempt)) = attempts.next().await {
        match attempt {
            Ok(channel) => return Ok((address, channel)),
            Err(error) => failure = error,
        }
    }
    Err(failure)
}

fn refused(status: &Status, address: &str) -> anyhow::Error {
    let refused = anyhow!("failed to fetch a snapshot from {address}: {}", reason(status));
    match status.message() == EtcdError::UserEmpty.message() {
        true => refused.context(login::HINT),
        false => refused,
    }
}

/// Passes the stream on to `write`.
async fn receive(
    mut stream: Streaming<SnapshotResponse>,
    write: &mut dyn FnMut(&[u8]) -> anyhow::Result<()>,
    address: &str,
) -> anyhow::Result<()> {
    let mut bar = None;
    let mut remaining = None;
    while let Some(piece) = stream
        .message()
        .await
        .map_err(|status| refused(&status, address))?
    {
        let bytes = piece.blob.len() as u64;
        bar.get_or_insert_with(|| progress(piece.remaining_bytes + bytes))
            .inc(bytes);
        remaining = Some(piece.remaining_bytes);
        write(&piece.blob)?;
    }
    if let Some(bar) = bar {
        bar.finish_and_clear();
    }
    match remaining {
        Some(0) => Ok(()),
        Some(bytes) => {
            bail!("the snapshot stream from {address} ended with {bytes} bytes missing; retry the command")
        }
        None => bail!("received no snapshot data from {address}; retry, or use another endpoint"),
    }
}

fn shown(options: &Options, status: &BackupStatus, address: &str) -> String {
    let file = options.file.display();
    match options.output {
        Output::Text => format!(
            "Saved snapshot {file} from {address} at revision {}: {}\n",
            status.revision,
            show::verified(status)
        ),
        Output::Json => {
            let mut value = json!(status);
            value["file"] = json!(file.to_string());
            value["endpoint"] = json!(address);
            format!("{value}\n")
        }
    }
}

/// A file that is being written under a temporary name. It is removed unless it is finished, also by Ctrl-C.
pub(crate) struct TemporaryFile {
    file: File,
    path: PathBuf,
    target: PathBuf,
    is_finished: bool,
    removal: Option<RemovalOnSignal>,
}

/// Whether `path` is a text file such as a cluster file or a private key. A snapshot is never valid text.
fn holds_secret(path: &Path) -> bool {
    const MAX_TEXT_BYTES: u64 = 1 << 20;
    let is_small_file = path
        .metadata()
        .is_ok_and(|file| file.is_file() && file.len() <= MAX_TEXT_BYTES);
    is_small_file && std::fs::read_to_string(path).is_ok_and(|text| quorate_tls::contains_key_material(&text))
}

impl TemporaryFile {
    /// Opens the temporary file, and empties it if an earlier attempt has left one.
    ///
    /// # Errors
    ///
    /// If it cannot be made, or another process writes it.
    pub(crate) fn begin(target: &Path) -> anyhow::Result<Self> {
        let mut name = target.as_os_str().to_os_string();
        name.push(".part");
        let path = PathBuf::from(name);
        ensure!(
            !target.is_dir(),
            "{} is a directory; specify a file path for the snapshot",
            target.display()
        );
        ensure!(
            !holds_secret(target),
            "{} contains a key or a cluster secret, which may be the only copy; choose another path for the snapshot",
            target.display()
        );
        let mut options = OpenOptions::new();
        // Only its owner may read it: there are hashes of passwords in it.
        options
            .read(true)
            .write(true)
            .create(true)
            .truncate(false)
            .mode(0o600);
        let file = options.open(&path).map_err(|error| {
            // These are the words of etcdctl.
            let path = path.display();
            let reason = error.to_string().to_lowercase();
            anyhow!(
                "could not open {path} (open {path}: {})",
                reason.split(" (os error").next().unwrap_or_default()
            )
        })?;
        match file.try_lock() {
            Ok(()) => {}
            Err(TryLockError::WouldBlock) => bail!("{} is being written by another process", path.display()),
            Err(TryLockError::Error(error)) => {
                return Err(error).with_context(|| format!("cannot lock {}", path.display()));
            }
        }
        let partial = Self {
            removal: Some(RemovalOnSignal::of(&path)),
            file,
            path,
            target: target.to_path_buf(),
            is_finished: false,
        };
        // Only the holder of the lock may empty it: another process might be writing it.
        let emptied = partial.file.set_len(0);
        emptied.with_context(|| partial.cannot_write())?;
        Ok(partial)
    }

    /// Leaves signals to a caller that has more to remove, and that drops this file then.
    pub(crate) fn unguarded(mut self) -> Self {
        self.removal.take();
        self
    }

    fn write(&mut self, bytes: &[u8]) -> anyhow::Result<()> {
        let written = self.file.write_all(bytes);
        written.with_context(|| self.cannot_write())
    }

    /// Writes the whole file with `fill`.
    ///
    /// # Errors
    ///
    /// If that fails.
    pub(crate) fn write_with(
        &mut self,
        fill: impl FnOnce(&mut BufWriter<&File>) -> io::Result<()>,
    ) -> anyhow::Result<()> {
        let mut out = BufWriter::with_capacity(BUFFER_BYTES, &self.file);
        let written = fill(&mut out).and_then(|()| out.flush());
        written.with_context(|| self.cannot_write())
    }

    /// Verifies it, makes it durable, and gives it its name.
    ///
    /// # Errors
    ///
    /// If it is not what was written, or cannot be made durable.
    pub(crate) fn finish(mut self) -> anyhow::Result<BackupStatus> {
        let status = Backup::open(&self.path, HashCheck::Required)?.status()?;
        self.file.sync_all().with_context(|| self.cannot_write())?;
        fs::rename(&self.path, &self.target).with_context(|| {
            format!(
                "cannot rename the completed snapshot to {}",
                self.target.display()
            )
        })?;
        self.is_finished = true;
        sync_parent(&self.target)
            .with_context(|| format!("cannot sync the parent directory of {}", self.target.display()))?;
        Ok(status)
    }

    fn cannot_write(&self) -> String {
        format!("cannot write {}", self.path.display())
    }
}

impl Drop for TemporaryFile {
    fn drop(&mut self) {
        if !self.is_finished {
            // If it cannot be removed, the next attempt overwrites it.
            let _ = fs::remove_file(&self.path);
        }
    }
}

fn sync_parent(file: &Path) -> io::Result<()> {
    match file.parent() {
        Some(parent) if !parent.as_os_str().is_empty() => File::open(parent)?.sync_all(),
        Some(_) | None => File::open(".")?.sync_all(),
    }
}

const CONNECT: Duration = Duration::from_secs(5);
const BUFFER_BYTES: usize = 1 << 20;
