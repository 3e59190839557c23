//! `quorate snapshot restore`: the data directory of a member of a new cluster, made out of a backup.

use super::Output;
use crate::member::{certificate_flags, guessed_client_url};
use crate::start;
use anyhow::Context;
use clap::Args;
use quorate_ctl::list::{List, list};
use quorate_ctl::{interrupt, output};
use quorate_server::{HashCheck, InitialCluster, Restore, Restored, ServerConfig, Url};
use serde_json::json;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};

const EXAMPLES: &str = "\
Examples:
  quorate snapshot restore backup.db --data-dir /var/lib/quorate
  quorate snapshot restore backup.db --name a --data-dir /var/lib/quorate \\
    --initial-advertise-peer-urls http://10.0.0.1:2380 \\
    --initial-cluster a=http://10.0.0.1:2380,b=http://10.0.0.2:2380,c=http://10.0.0.3:2380

Restore each member on its own machine, from the same file. Use the same flags for all, except for
--name, --initial-advertise-peer-urls and --data-dir. The result is a new cluster, which members of
the old cluster cannot join. In a managed cluster, restore only one member, without
--initial-cluster: the others join it.";

/// The arguments of `quorate snapshot restore`.
#[derive(Args)]
#[command(after_help = EXAMPLES)]
pub(crate) struct Options {
    /// The backup, of Quorate or etcd, or - for the standard input
    file: PathBuf,
    #[command(flatten)]
    member: NewMember,
    /// Make a cluster that refuses writes and waits for `quorate ctl follow run`
    #[arg(long, conflicts_with = "bump_revision")]
    follow: bool,
    /// Accept a file with a wrong hash or none, such as member/snap/db of an etcd that was shut down cleanly
    #[arg(long)]
    skip_hash_check: bool,
    /// Accepted for compatibility with etcdctl, without effect: the log is in the data directory
    #[arg(long, value_name = "DIR")]
    wal_dir: Option<PathBuf>,
    /// Accepted for compatibility with etcdutl, without effect
    #[arg(long, value_name = "BYTES", hide = true)]
    initial_memory_map_size: Option<u64>,
    /// Format of the result
    #[arg(long, value_enum, default_value = "text")]
    output: Output,
}

/// The flags that describe the member and its new cluster.
#[derive(Args)]
pub(crate) struct NewMember {
    /// Name of the member
    #[arg(long, value_name = "NAME", default_value = "default")]
    name: String,
    /// Data directory; it must hold no other data store, and may be a mount point or a link [default: NAME.quorate]
    #[arg(long, value_name = "DIR")]
    data_dir: Option<PathBuf>,
    /// All members, as name=URL,name=URL [default: this member alone]
    #[arg(long, value_name = "MEMBERS")]
    initial_cluster: Option<InitialCluster>,
    /// URLs at which the other members reach this one
    #[arg(
        long,
        value_name = "URLS",
        value_parser = list::<Url>,
        default_value = "http://localhost:2380",
        overrides_with = "initial_advertise_peer_urls"
    )]
    initial_advertise_peer_urls: List<Url>,
    /// Names of the witnesses: members that vote, but keep no data
    #[arg(
        long,
        value_name = "NAMES",
        value_parser = list::<String>,
        default_value = "",
        hide_default_value = true,
        overrides_with = "initial_witnesses"
    )]
    initial_witnesses: List<String>,
    /// Distinguishes clusters that are restored from the same backup with the same members
    #[arg(long, value_name = "TOKEN", default_value = "etcd-cluster")]
    initial_cluster_token: String,
    /// Raise the revision by this number, so that clients do not see it go backward
    #[arg(long, value_name = "COUNT", default_value_t = 0)]
    pub(crate) bump_revision: u64,
    /// Mark all revisions before the raised one as compacted, so that watchers read the keys again
    #[arg(long, requires = "bump_revision")]
    pub(crate) mark_compacted: bool,
}

/// Restores a backup.
///
/// # Errors
///
/// If the flags make no sense, the backup cannot be used, or the directory holds data or cannot be made.
pub(crate) async fn run(options: Options) -> anyhow::Result<()> {
    let (output, follows) = (options.output, options.follow);
    if options.wal_dir.is_some() {
        output::print_error("--wal-dir has no effect: the log is in the data directory");
    }
    let restore = options.into_restore();
    let member = restore.member.clone();
    let checking = tokio::task::spawn_blocking(move || restore.check());
    let mut checked = checking.await.context("cannot wait for the backup")??;
    if follows {
        checked.close();
    }
    if let Some(warning) = checked.warning() {
        output::print_error(warning);
    }
    let restored = interruptible(move |stop| Ok(checked.write(stop)?)).await?;
    output::print(&shown(&restored, &member, output))?;
    if follows {
        output::print_error(
            "this is a read-only copy: give it a free client port, then start `quorate ctl follow run`",
        );
    }
    Ok(())
}

/// Runs a restore, which gives up once its flag is set. A signal ends the process only after what was written has been
/// removed.
pub(crate) async fn interruptible<T: Send + 'static>(
    restore: impl FnOnce(&AtomicBool) -> anyhow::Result<T> + Send + 'static,
) -> anyhow::Result<T> {
    static STOP: AtomicBool = AtomicBool::new(false);
    let caught = interrupt::catch();
    let mut writing = tokio::task::spawn_blocking(move || restore(&STOP));
    let code = tokio::select! {
        written = &mut writing => return written.context("cannot wait for the restore")?,
        code = caught => code,
    };
    STOP.store(true, Ordering::Relaxed);
    tokio::spawn(async {
        tokio::time::sleep(std::time::Duration::from_secs(2)).await;
        output::print_error("the restore stops after its present step, and a second signal ends it at once");
    });
    tokio::select! {
        // It may have been too late to stop it.
        written = writing => if let Ok(Ok(restored)) = written {
            return Ok(restored);
        },
        // A second signal does not wait for a disk that hangs.
        _ = interrupt::catch() => {}
    }
    output::print_with_timeout(|| output::print_error("interrupted: nothing was restored"));
    std::process::exit(code)
}

impl Options {
    fn into_restore(self) -> Restore {
        Restore {
            file: self.file,
            check: match self.skip_hash_check {
                true => HashCheck::Skipped,
                false => HashCheck::Required,
            },
            bump_revision: self.member.bump_revision,
            mark_compacted: self.member.mark_compacted,
            member: self.member.into_config(),
        }
    }
}

impl NewMember {
    pub(crate) fn into_config(self) -> ServerConfig {
        let data_dir = self
            .data_dir
            .unwrap_or_else(|| PathBuf::from(format!("{}.quorate", self.name)));
        let alone = || start::alone(&self.name, &self.initial_advertise_peer_urls);
        ServerConfig {
            initial_cluster: self.initial_cluster.unwrap_or_else(alone),
            initial_cluster_token: self.initial_cluster_token,
            initial_advertise_peer_urls: self.initial_advertise_peer_urls,
            initial_witnesses: self.initial_witnesses.into_iter().collect(),
            ..ServerConfig::new(self.name, data_dir)
        }
    }
}

/// The text about a restored member.
pub(crate) fn shown(restored: &Restored, member: &ServerConfig, output: Output) -> String {
    let identity = &restored.identity;
    let directory = member.data_dir.display();
    if output == Output::Json {
        let value = json!({
            "dataDir": directory.to_string(),
            "clusterId": format!("{:016x}", identity.cluster_id),
            "memberId": format!("{:016x}", identity.member_id),
            "revision": restored.revision,
            "keys": restored.keys,
            "keysWithoutTheirLease": restored.orphans,
        });
        return format!("{value}\n");
    }
    let orphans = match restored.orphans {
        0 => String::new(),
        count => {
            format!("{count} keys named a lease that the backup does not have: they are kept without one.\n")
        }
    };
    format!(
        "{directory} is member {} of the new cluster {:016x}: {} keys at revision {}.\n{orphans}\n{}",
        member.name,
        identity.cluster_id,
        restored.keys,
        restored.revision,
        next(member)
    )
}

/// The text that says how to start the restored member.
fn next(member: &ServerConfig) -> String {
    // There is one: the flag has a default.
    let peer_url = &member.initial_advertise_peer_urls[0];
    let clients = guessed_client_url(peer_url).to_string();
    let start = format!(
        "  quorate start --name {} --data-dir {} --listen-peer-urls {} --listen-client-urls {clients}{}",
        member.name,
        member.data_dir.display(),
        start::join(&member.initial_advertise_peer_urls),
        certificate_flags(peer_url, &clients)
    );
    match member.initial_cluster.iter().count() {
        1 => format!("Start it:\n\n{start}\n"),
        // A member that has lost its directory finds out from the others, if it is told where they are.
        count => format!(
            "Restore all {count} members from this very backup; then start each, and keep --initial-cluster for later starts:\n\n{start} --initial-cluster {}\n",
            member.initial_cluster
        ),
    }
}
