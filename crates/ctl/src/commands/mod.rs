//! `quorate ctl`: the commands, each in a file of its own.

mod auth;
mod check;
mod datascale;
mod elect;
mod endpoint;
mod kv;
mod lease;
mod lock;
mod maintenance;
#[cfg(test)]
mod mangled;
mod member;
mod mirror;
mod process_tree;
mod queue;
mod role;
mod snapshot;
mod txn;
mod undo;
mod usage;
mod watch;

pub use member::member_name;
pub use snapshot::StatusOutput;
pub use undo::{BackupQuery, Target as UndoTarget};

use quorate_operations::terminal::output;

use crate::connection::Client;
use crate::failure::Failure;
use crate::flags::Global;
use crate::{Program, args, completion, help};
use clap::{Args, Subcommand};
use std::ffi::OsString;

/// The arguments of `quorate ctl`.
#[derive(Args)]
#[command(
    infer_subcommands = true,
    after_help = "Examples:\n  quorate ctl put hello world\n  quorate ctl get --prefix config/\n  quorate ctl endpoint status --cluster -w table\n\nEach global option can also be set with an environment variable, such as ETCDCTL_ENDPOINTS for --endpoints."
)]
pub struct Options<P: Program> {
    #[command(flatten)]
    global: Global,
    #[command(subcommand)]
    command: Command<P>,
}

#[derive(Subcommand)]
enum Command<P: Program> {
    /// Write a key-value pair
    #[command(
        after_help = "Examples:\n  quorate ctl put hello world\n  quorate ctl put config < config.json"
    )]
    Put(kv::Put),
    /// Read a key or a range of keys
    #[command(
        after_help = "Examples:\n  quorate ctl get hello\n  quorate ctl get --prefix config/ --keys-only"
    )]
    Get(kv::Get),
    /// Delete a key or a range of keys
    #[command(after_help = "Examples:\n  quorate ctl del hello\n  quorate ctl del --prefix config/")]
    Del(kv::Del),
    /// Run a transaction from standard input: comparisons, success requests and failure requests, each section
    /// ending with an empty line
    // Without the alias, `t` would be the beginning of `top` too.
    #[command(
        alias = "t",
        after_help = "Example:\n  printf 'mod(\"a\") = \"0\"\\n\\nput a first\\n\\nget a\\n\\n' | quorate ctl txn"
    )]
    Txn(txn::Txn),
    /// Restore keys to their state at an earlier revision or time, after previewing the changes
    #[command(
        after_help = "Examples:\n  quorate ctl undo --prefix config/ --to 5m\n  quorate ctl undo hello --to 1200 --dry-run\n  quorate ctl undo --namespace shop --to 3h --from s3://bucket/prefix"
    )]
    Undo(undo::Undo),
    /// Compact the key history, discarding revisions older than the given revision
    #[command(
        visible_alias = "compact",
        after_help = "Example:\n  quorate ctl compaction 1000"
    )]
    Compaction(kv::Compaction),
    /// Watch a key or a range of keys for changes
    #[command(
        after_help = "Examples:\n  quorate ctl watch --prefix config/\n  quorate ctl watch --prefix config/ -- sh -c 'echo $ETCD_WATCH_KEY'\n  quorate ctl watch -i"
    )]
    Watch(watch::Watch),
    /// Grant, renew, inspect and revoke leases
    #[command(subcommand, after_help = "Example:\n  quorate ctl lease grant 60")]
    Lease(lease::Lease),
    /// Acquire a distributed lock and hold it until interrupted, or until the given command exits
    #[command(
        after_help = "Examples:\n  quorate ctl lock backup\n  quorate ctl lock backup -- ./backup.sh --all"
    )]
    Lock(lock::Lock),
    /// Campaign in a named leader election and hold leadership until interrupted, or observe the election
    #[command(after_help = "Examples:\n  quorate ctl elect primary host-a\n  quorate ctl elect -l primary")]
    Elect(elect::Elect),
    /// Manage cluster membership
    #[command(subcommand, after_help = "Example:\n  quorate ctl member list -w table")]
    Member(member::Members),
    /// Show the health, status or key-value hash of each endpoint
    #[command(after_help = "Example:\n  quorate ctl endpoint status --cluster -w table")]
    Endpoint(endpoint::Endpoints),
    /// Show the busiest clients and key prefixes, slow and failed requests, and memory and disk usage
    #[command(
        after_help = "Examples:\n  quorate ctl top\n  quorate ctl top --last 5m -w json\n  quorate ctl top --events"
    )]
    Top(usage::Top),
    /// Show key counts and storage usage by key prefix, for both current values and history
    #[command(after_help = "Examples:\n  quorate ctl du\n  quorate ctl du /registry/ -w json")]
    Du(usage::Du),
    /// List and disarm alarms
    #[command(subcommand, after_help = "Example:\n  quorate ctl alarm list")]
    Alarm(maintenance::Alarms),
    /// Defragment the storage of etcd members; Quorate members do not need defragmentation
    #[command(after_help = "Example:\n  quorate ctl defrag --cluster")]
    Defrag(maintenance::Defrag),
    /// Transfer Raft leadership to another member
    #[command(after_help = "Example:\n  quorate ctl move-leader 91716de20897e7a2")]
    MoveLeader(maintenance::MoveLeader),
    /// Downgrade an etcd cluster to an earlier version; Quorate clusters do not support the Downgrade API
    #[command(subcommand, after_help = "Example:\n  quorate ctl downgrade validate 3.4")]
    Downgrade(maintenance::Downgrade),
    /// Enable or disable authentication, or show its status
    #[command(subcommand, after_help = "Example:\n  quorate ctl auth status")]
    Auth(auth::Auth),
    /// Manage users
    // Without the alias, `u` would be the beginning of `undo` too.
    #[command(
        subcommand,
        alias = "u",
        after_help = "Example:\n  quorate ctl user add alice"
    )]
    User(auth::User),
    /// Manage roles and their permissions
    #[command(subcommand, after_help = "Example:\n  quorate ctl role add reader")]
    Role(role::Roles),
    /// Test the cluster's write performance or memory usage
    #[command(subcommand, after_help = "Example:\n  quorate ctl check perf")]
    Check(check::Check),
    /// Save, verify and restore snapshots
    #[command(subcommand, after_help = "Example:\n  quorate ctl snapshot save backup.db")]
    Snapshot(snapshot::Snapshot<P>),
    /// Continuously mirror keys to a destination cluster
    #[command(after_help = "Example:\n  quorate ctl make-mirror 10.1.0.1:2379 --prefix config/")]
    MakeMirror(mirror::MakeMirror),
    /// List the global options, which every command accepts
    #[command(after_help = "Example:\n  quorate ctl options")]
    Options(args::Ignored),
    /// Show help for a command
    #[command(after_help = "Example:\n  quorate ctl help lease grant")]
    Help {
        /// Command to show help for, such as `lease grant`
        #[arg(value_name = "COMMAND")]
        words: Vec<OsString>,
    },
    /// Generate a shell completion script
    #[command(after_help = "Example:\n  source <(quorate ctl completion bash)")]
    Completion(completion::Options),
    /// Print the client version and the etcd API version
    #[command(after_help = "Example:\n  quorate ctl version")]
    Version(args::Ignored),
}

impl<P: Program> Options<P> {
    pub(crate) async fn run(self) -> Result<(), Failure> {
        let mut flags = self.global;
        flags.discover().await?;
        let flags = &flags;
        let printer = flags.printer()?;
        let client = || Client::new(flags);
        match self.command {
            Command::Put(put) => put.run(&client()?, printer).await,
            Command::Get(get) => get.run(&client()?, printer).await,
            Command::Del(del) => del.run(&client()?, printer).await,
            Command::Txn(txn) => txn.run(&client()?, printer).await,
            Command::Undo(undo) => undo.run::<P>(&client()?, printer).await,
            Command::Compaction(compaction) => compaction.run(&client()?).await,
            Command::Watch(watch) => watch.run(&client()?, printer).await,
            Command::Lease(lease) => lease.run(&client()?, printer).await,
            Command::Lock(lock) => lock.run(&client()?, printer).await,
            Command::Elect(elect) => elect.run(&client()?, printer).await,
            Command::Member(member) => member.run(&client()?, printer).await,
            Command::Endpoint(endpoints) => endpoints.run(flags, printer).await,
            Command::Top(top) => top.run(&client()?.reporting_outage(), printer).await,
            Command::Du(du) => du.run(&client()?.reporting_outage(), printer).await,
            Command::Alarm(alarm) => alarm.run(&client()?, printer).await,
            Command::Defrag(defrag) => defrag.run(&client()?).await,
            Command::MoveLeader(move_leader) => move_leader.run(&client()?).await,
            Command::Downgrade(downgrade) => downgrade.run(&client()?, printer).await,
            Command::Auth(auth) => auth.run(flags, &client()?, printer).await,
            Command::User(user) => user.run(&client()?, printer).await,
            Command::Role(role) => role.run(&client()?, printer).await,
            Command::Check(check) => check.run(flags, &client()?).await,
            Command::Snapshot(snapshot) => snapshot.run(flags, printer).await,
            Command::MakeMirror(mirror) => mirror.run(flags, &client()?).await,
            Command::Options(_) => Ok(output::print(&help::options(P::definition()))?),
            Command::Help { words } => Ok(output::print(&help::of(P::definition(), &words)?)?),
            Command::Completion(options) => Ok(completion::run(&options, P::definition())?),
            Command::Version(_) => Ok(output::print(&version::<P>())?),
        }
    }
}

/// The text of `version`.
fn version<P: Program>() -> String {
    let (program, version) = P::name_and_version();
    format!("{program} version: {version}\nAPI version: 3.5\n")
}
