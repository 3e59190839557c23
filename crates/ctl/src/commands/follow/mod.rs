//! `follow`: keeps two clusters equal, revision by revision, and switches clients between them (ADR 0072).
//!
//! The *old* cluster is an etcd or a Quorate, and the *new* one is a Quorate. Clients write to the *source*, and the
//! *target* is its copy. A switch exchanges source and target.
//!
//! - All state is the new cluster's [`quorate_kv::follow::Pairing`]. No process keeps a file, and any may die.
//! - One follower acts at a time. `switch` only asks it, and takes its place if it is gone.
//! - One cluster is closed to clients before the other is opened.
//!
//! Reading order: `follower` has the phases and `jobs` their work, by `replay`, `compare`, `users` and `fence`.

mod cluster;
mod compare;
mod etcd;
mod events;
mod fence;
mod follower;
mod jobs;
mod leases;
mod operator;
mod pair;
mod problem;
mod relay;
mod relay_lease;
mod replay;
mod revision;
mod users;

use crate::failure::Failure;
use crate::flags::Global;
use crate::print::Printer;
use crate::{Program, list};
use clap::builder::{PossibleValuesParser, TypedValueParser};
use clap::{Args, Subcommand};
use cluster::Cluster;
use follower::Follower;
use pair::Pair;
use quorate_kv::follow::Side;
use std::net::SocketAddr;
use std::path::PathBuf;

/// The subcommands of `follow`.
#[derive(Subcommand)]
pub(crate) enum Follow {
    /// Run the migration replicator, which continuously copies changes from the writable cluster to the other
    /// cluster and verifies the copy
    #[command(
        after_help = "Example:\n  quorate ctl follow run --old 10.0.0.1:2379 --endpoints 10.0.0.1:2479"
    )]
    Run {
        #[command(flatten)]
        old: Old,
        /// Start by replicating from the new cluster (--endpoints) to the old cluster (--old), which must have
        /// been restored from a snapshot of the new cluster
        #[arg(long)]
        reverse: bool,
    },
    /// Show the migration's writable cluster, replication lag and verification status; exit with code 1 if
    /// replication has an error or the copy has not been verified
    #[command(after_help = "Example:\n  quorate ctl follow status -w json")]
    Status,
    /// Verify a migration by comparing all keys in the old and new clusters at the same revision
    #[command(after_help = "Example:\n  quorate ctl follow compare --old 10.0.0.1:2379")]
    Compare(Old),
    /// Run a TCP proxy that forwards client connections to whichever cluster of the migration currently accepts
    /// writes
    #[command(after_help = "Example:\n  quorate ctl follow relay --listen 10.0.0.1:2579 --old 10.0.0.1:2379")]
    Relay {
        #[command(flatten)]
        old: Old,
        /// Address on which the relay accepts client connections
        #[arg(long, value_name = "IP:PORT")]
        listen: SocketAddr,
    },
    /// Cut over or roll back a migration: make the cluster given by --to writable and reverse the direction of
    /// replication
    #[command(after_help = "Example:\n  quorate ctl follow switch --to new --old 10.0.0.1:2379")]
    Switch {
        #[command(flatten)]
        old: Old,
        /// Cluster that accepts writes after the switch: new for a cutover, or old for a rollback
        #[arg(long, value_name = "CLUSTER", value_parser = side())]
        to: Side,
    },
    /// End the migration and stop replication; the cluster given by --keep stays writable, and the other cluster
    /// stays fenced against client writes
    #[command(after_help = "Example:\n  quorate ctl follow end --keep new --old 10.0.0.1:2379")]
    End {
        #[command(flatten)]
        old: Old,
        /// Cluster that remains in service after the migration ends
        #[arg(long, value_name = "CLUSTER", value_parser = side())]
        keep: Side,
        /// Make the cluster given by --keep writable even if it is missing recent writes; use only when the other
        /// cluster has failed, because unreplicated writes are lost
        #[arg(long)]
        force: bool,
    },
}

/// The flags that reach the old cluster. Both clusters have the same users, so they share the login.
#[derive(Args)]
pub(crate) struct Old {
    /// Comma-separated client endpoints of the old cluster, which you are migrating from; --endpoints specifies
    /// the new Quorate cluster
    #[arg(long, value_name = "LIST", required = true)]
    old: Vec<String>,
    /// CA bundle for verifying the old cluster's server certificates [default: same as --cacert]
    #[arg(long, value_name = "FILE")]
    old_cacert: Option<PathBuf>,
    /// TLS client certificate for connecting to the old cluster [default: same as --cert]
    #[arg(long, value_name = "FILE", requires = "old_key")]
    old_cert: Option<PathBuf>,
    /// Private key for the client certificate given by --old-cert
    #[arg(long, value_name = "FILE", requires = "old_cert")]
    old_key: Option<PathBuf>,
}

impl Follow {
    pub(super) async fn run<P: Program>(self, flags: &Global, printer: Printer) -> Result<(), Failure> {
        let login = flags.credentials()?;
        let new = || Cluster::new(Side::New, flags.clone(), login.clone());
        let pair = |old: Old| {
            let old = Cluster::new(Side::Old, old.over(flags.clone()), login.clone())?;
            Ok::<_, Failure>(Pair {
                old,
                new: new()?,
                hashes: |stream| Box::pin(P::password_hashes(stream)),
            })
        };
        let outcome = match self {
            Follow::Run { old, reverse } => {
                let source = if reverse { Side::New } else { Side::Old };
                Follower::new(&pair(old)?).run(source).await
            }
            Follow::Status => return operator::status(&new()?, printer).await,
            Follow::Compare(old) => operator::compare(&pair(old)?).await,
            Follow::Relay { old, listen } => relay::run(&pair(old)?, listen).await,
            Follow::Switch { old, to } => operator::switch(&pair(old)?, to).await,
            Follow::End { old, keep, force } if force => operator::force(&pair(old)?, keep).await,
            Follow::End { old, keep, .. } => operator::end(&pair(old)?, keep).await,
        };
        Ok(crate::output::print(&format!("{}\n", outcome?))?)
    }
}

impl Old {
    fn over(self, mut flags: Global) -> Global {
        flags.endpoints = list::urls(&self.old);
        flags.discovery_srv.clear();
        flags.cacert = self.old_cacert.or(flags.cacert);
        flags.cert = self.old_cert.or(flags.cert);
        flags.key = self.old_key.or(flags.key);
        flags
    }
}

fn side() -> impl TypedValueParser<Value = Side> {
    PossibleValuesParser::new(["old", "new"]).map(|name| if name == "old" { Side::Old } else { Side::New })
}
