//! `quorate snapshot save`: streams a member's state to a file.
//!
//! With `--data-dir` the state is read from the directory of a member that does not run: see
//! [`super::offline`].

use super::{Output, Pipe, TemporaryFile, offline, show};
use anyhow::{Context, anyhow, bail};
use clap::{Arg, Args};
use futures::StreamExt;
use quorate::backup::Freshness;
use quorate_ctl::endpoint::{Target, reason, staggered};
use quorate_ctl::login::AuthenticatedChannel;
use quorate_ctl::{ClusterFlags, login, snapshot_request};
use quorate_etcd_api::EtcdError;
use quorate_etcd_api::etcdserverpb::SnapshotResponse;
use quorate_operations::terminal::{output, progress};
use quorate_server::BackupStatus;
use serde_json::json;
use std::path::{Path, PathBuf};
use std::time::Duration;
use tonic::transport::{Channel, Endpoint};
use tonic::{Code, Status, Streaming};

pub(super) const EXAMPLES: &str = "\
Examples:
  quorate snapshot save backup.db --endpoints 10.0.0.1:2379
  quorate snapshot save backup.db --data-dir /var/lib/quorate

The snapshot includes every write that was acknowledged before the command
started, which requires a quorum. It replaces only an earlier snapshot of the
same cluster.

With --data-dir, the snapshot is read from a stopped member's data directory,
which is not modified. This requires neither a running cluster nor credentials,
so you can use it to recover from quorum loss. If several members survive, use
the member with the most up-to-date Raft log. To compare their last log terms
and indexes, run `quorate snapshot status --data-dir DIR` on each member.";

/// The arguments of `quorate snapshot save`.
#[derive(Args)]
#[command(mut_args(with_own_endpoints))]
pub(super) struct Options {
    /// Path of the snapshot file to write, or - for standard output
    pub(super) file: PathBuf,
    /// Save the data of a running member without asking a quorum. The snapshot may lack acknowledged writes, so it
    /// does not replace an existing file
    #[arg(long)]
    allow_stale: bool,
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
        true => arg.alias("endpoint").help(
            "Comma-separated client endpoints. The snapshot is taken from the first that can provide it",
        ),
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
    let freshness = if options.allow_stale {
        Freshness::MaybeStale
    } else {
        Freshness::Current
    };
    let (address, stream) = request_from_any(&targets, &options.cluster, freshness).await?;
    let status = download(stream, &options.file, &address, freshness).await?;
    status.map_or(Ok(()), |status| {
        output::print(&shown(&options, &status, &address))
    })
}

/// Writes what a member sends to a pipe, or to a file, whose summary it returns.
pub(crate) async fn download(
    stream: Streaming<SnapshotResponse>,
    to: &Path,
    address: &str,
    freshness: Freshness,
) -> anyhow::Result<Option<BackupStatus>> {
    if let Some(mut pipe) = Pipe::at(to)? {
        return receive(stream, &mut |bytes| pipe.write(bytes), address)
            .await
            .map(|()| None);
    }
    let target = to.to_owned();
    let mut partial = tokio::task::spawn_blocking(move || TemporaryFile::begin(&target, freshness))
        .await
        .context("the snapshot writer terminated unexpectedly")??;
    receive(stream, &mut |bytes| partial.write(bytes), address).await?;
    let finished = tokio::task::spawn_blocking(move || partial.finish());
    finished
        .await
        .context("the snapshot writer terminated unexpectedly")?
        .map(Some)
}

/// Asks the members in the order in which they respond, until one sends a snapshot.
async fn request_from_any(
    targets: &[Target],
    cluster: &ClusterFlags,
    freshness: Freshness,
) -> anyhow::Result<(String, Streaming<SnapshotResponse>)> {
    let mut remaining = Vec::from_iter(targets);
    let mut refusal = None;
    loop {
        let (address, channel) = match connect(&remaining).await {
            Ok(connected) => connected,
            // A member's refusal explains more than another member's absence.
            Err(error) => return Err(refusal.unwrap_or(error)),
        };
        let login = cluster.login.log_in(channel.clone()).await;
        let requested = match login {
            Ok(token) => request(token.on(channel), freshness).await,
            Err(status) if status.code() == Code::InvalidArgument => {
                // Another member would reject the password too, and count another failed login.
                return Err(anyhow!("{}", reason(&status)).context("cannot authenticate"));
            }
            Err(status) => Err(status),
        };
        match requested {
            Ok(stream) => return Ok((address, stream)),
            Err(status) => refusal = Some(refused(&status, &address)),
        }
        remaining.retain(|target| target.address() != address);
    }
}

async fn connect(targets: &[&Target]) -> anyhow::Result<(String, Channel)> {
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

async fn request(
    member: AuthenticatedChannel,
    freshness: Freshness,
) -> Result<Streaming<SnapshotResponse>, Status> {
    match freshness {
        Freshness::Current => snapshot_request::current(member).await,
        Freshness::MaybeStale => snapshot_request::maybe_stale(member).await,
    }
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

const CONNECT: Duration = Duration::from_secs(5);
