//! `quorate snapshot restore`: the data directory of a member of a new cluster, made out of a backup.

use super::{Output, later_changes};
use crate::member::{certificate_flags, guessed_client_url};
use crate::start;
use anyhow::Context;
use clap::Args;
use quorate_ctl::list::{List, list};
use quorate_operations::terminal::interruptible;
use quorate_operations::terminal::output::{self, shell_word};
use quorate_server::{AccessRule, Bump, HashCheck, InitialCluster, Restore, Restored, ServerConfig, Url};
use serde_json::json;
use std::path::PathBuf;

const EXAMPLES: &str = "\
Examples:
  quorate snapshot restore backup.db --data-dir /var/lib/quorate
  quorate snapshot restore backup.db --name a --data-dir /var/lib/quorate \\
    --initial-advertise-peer-urls http://10.0.0.1:2380 \\
    --initial-cluster a=http://10.0.0.1:2380,b=http://10.0.0.2:2380,c=http://10.0.0.3:2380

The revision is raised and the history is compacted, so that watching clients
reload their keys. If the cluster has a continuous backup, its newest users and
certificates replace those in the snapshot.

Restore each member on its own machine from the same snapshot file. All flags
must be identical on every member, except for --name,
--initial-advertise-peer-urls and --data-dir. A restore creates a new cluster,
which members of the old cluster cannot join.

In a managed cluster (--cluster-file or --members-file), restore only one member
and omit --initial-cluster. The other members join the restored member
automatically.";

/// The arguments of `quorate snapshot restore`.
#[derive(Args)]
#[command(after_help = EXAMPLES)]
pub(crate) struct Options {
    /// Path to a Quorate or etcd snapshot file, or - for standard input
    file: PathBuf,
    #[command(flatten)]
    member: NewMember,
    #[command(flatten)]
    later_changes: later_changes::Flags,
    /// Accept a snapshot whose integrity hash is missing or incorrect, such as the member/snap/db file of an etcd
    /// member that was shut down cleanly
    #[arg(long)]
    skip_hash_check: bool,
    /// Ignored, and accepted only for compatibility with etcdctl. The WAL is always stored in the data directory
    #[arg(long, value_name = "DIR")]
    wal_dir: Option<PathBuf>,
    /// Ignored, and accepted only for compatibility with etcdutl
    #[arg(long, value_name = "BYTES", hide = true)]
    initial_memory_map_size: Option<u64>,
    /// Output format
    #[arg(long, value_enum, default_value = "text")]
    output: Output,
}

/// The flags that describe the member and its new cluster.
#[derive(Args)]
pub(crate) struct NewMember {
    /// Name of the restored member
    #[arg(long, value_name = "NAME", default_value = "default")]
    name: String,
    /// Data directory to restore to. It can be a mount point or a symbolic link, but must not already contain a
    /// data store [default: NAME.quorate]
    #[arg(long, value_name = "DIR")]
    data_dir: Option<PathBuf>,
    /// Members of the restored cluster, as comma-separated NAME=PEER_URL pairs [default: only this member]
    #[arg(long, value_name = "MEMBERS")]
    initial_cluster: Option<InitialCluster>,
    /// Peer URLs of the restored member to advertise to the rest of the cluster
    #[arg(
        long,
        value_name = "URLS",
        value_parser = list::<Url>,
        default_value = "http://localhost:2380",
        overrides_with = "initial_advertise_peer_urls"
    )]
    initial_advertise_peer_urls: List<Url>,
    /// Names of the members in --initial-cluster that are witnesses. A witness votes but stores no key-value data
    #[arg(
        long,
        value_name = "NAMES",
        value_parser = list::<String>,
        default_value = "",
        hide_default_value = true,
        overrides_with = "initial_witnesses"
    )]
    initial_witnesses: List<String>,
    /// Token that distinguishes clusters restored from the same backup with the same members
    #[arg(long, value_name = "TOKEN", default_value = "etcd-cluster")]
    initial_cluster_token: String,
    /// Increase the revision by this amount, and mark the earlier revisions as compacted. With 0, the revision and the
    /// history are kept, which is safe only if no client has seen a later write [default: at least one billion; a
    /// single member advances to the number of microseconds since 2026]
    #[arg(long, value_name = "COUNT")]
    bump_revision: Option<u64>,
    /// Compact the history even with --bump-revision 0. Any other restore does so without this flag
    #[arg(long)]
    mark_compacted: bool,
}

/// Restores a backup.
///
/// # Errors
///
/// If the flags make no sense, the backup cannot be used, or the directory holds data or cannot be made.
pub(crate) async fn run(options: Options) -> anyhow::Result<()> {
    let output = options.output;
    let bump = options.member.bump();
    let search = options.later_changes.search();
    if options.wal_dir.is_some() {
        output::print_error("--wal-dir has no effect: the WAL is always stored in the data directory");
    }
    let restore = options.into_restore();
    let member = restore.member.clone();
    let checking = tokio::task::spawn_blocking(move || restore.check());
    let mut checked = checking
        .await
        .context("snapshot verification terminated unexpectedly")??;
    if let Some(warning) = checked.warning() {
        output::print_error(warning);
    }
    let restored = interruptible(move |stop| {
        let later = search.run(&checked, stop)?;
        if let Some(access) = later.access {
            checked.set_access(AccessRule::new(move |_restored| access.clone()));
        }
        if bump == Bump::BeyondClients {
            checked.bump_beyond_clients(later.highest_revision);
        }
        Ok(checked.write(stop)?)
    })
    .await?;
    output::print(&shown(&restored, &member, output))
}

impl Options {
    fn into_restore(self) -> Restore {
        Restore {
            file: self.file,
            check: match self.skip_hash_check {
                true => HashCheck::Skipped,
                false => HashCheck::Required,
            },
            bump_revision: self.member.bump_revision.unwrap_or_default(),
            mark_compacted: self.member.compacts(),
            member: self.member.into_config(),
        }
    }
}

impl NewMember {
    pub(crate) fn bump(&self) -> Bump {
        self.bump_revision
            .map_or(Bump::BeyondClients, |revisions| Bump::By {
                revisions,
                mark_compacted: self.compacts(),
            })
    }

    /// Without a compaction, a resumed watch would skip the raised revisions and never learn of the restore.
    fn compacts(&self) -> bool {
        self.mark_compacted || self.bump_revision.is_some_and(|revisions| revisions > 0)
    }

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
        1 => "1 key was restored without a lease because its lease is missing from the backup.\n".to_owned(),
        count => {
            format!(
                "{count} keys were restored without a lease because their leases are missing from the \
                 backup.\n"
            )
        }
    };
    let noun = if restored.keys == 1 { "key" } else { "keys" };
    format!(
        "Restored member {:?} of new cluster {:016x} to data directory {directory}: {} {noun} at \
         revision {}.\n{orphans}\n{}",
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
        "  quorate start --name {} --data-dir {} --listen-peer-urls {} --listen-client-urls {}{}",
        shell_word(&member.name),
        shell_word(&member.data_dir.to_string_lossy()),
        shell_word(&start::join(&member.initial_advertise_peer_urls)),
        shell_word(&clients),
        certificate_flags(peer_url, &clients)
    );
    match member.initial_cluster.iter().count() {
        1 => format!("Start the member with:\n\n{start}\n"),
        // A member that has lost its directory finds out from the others, if it is told where they are.
        count => format!(
            "Restore all {count} members from the same backup before starting them. Start this member with \
             the following command, and keep --initial-cluster for later restarts:\n\n{start} \
             --initial-cluster {}\n",
            shell_word(&member.initial_cluster.to_string())
        ),
    }
}
