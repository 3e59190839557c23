//! `follow`: the flags and output of a live migration without proxies (`docs/internals/design/migration.md`).

use super::follow_snapshots::with_snapshots;
use crate::failure::{Failure, code};
use crate::flags::Global;
use crate::print::{Format, Printer};
use crate::{Program, connector, list, output};
use chrono::DateTime;
use clap::builder::{PossibleValuesParser, TypedValueParser};
use clap::{Args, Subcommand};
use quorate_kv::follow::{Pairing, Phase, Side};
use quorate_replicator::proxyless::{self, operator, relay};
use quorate_replicator::{Error, SnapshotStore, unix_time};
use serde_json::json;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::rc::Rc;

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
        /// Exit code to use if the replica has diverged or needs compacted history, so that a service manager can
        /// avoid restarting the replicator
        #[arg(long, value_name = "CODE", env = "QUORATE_DIVERGED_EXIT_CODE", default_value_t = code::ERROR, value_parser = clap::value_parser!(u8).range(1..))]
        diverged_exit_code: u8,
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
        with_snapshots::<P, _>(async |snapshots| self.execute(flags, printer, snapshots).await).await
    }

    async fn execute(
        self,
        flags: &Global,
        printer: Printer,
        snapshots: Rc<dyn SnapshotStore>,
    ) -> Result<(), Failure> {
        let login = flags.credentials()?;
        let new = || connector::of_global(Side::New, flags, login.clone());
        let pair = |old: Old| {
            let old = connector::of_global(Side::Old, &old.over(flags.clone()), login.clone())?;
            Ok::<_, Failure>(proxyless::pair(old, new()?, log).with_snapshots(snapshots))
        };
        let outcome = match self {
            Follow::Run {
                old,
                reverse,
                diverged_exit_code,
            } => {
                let source = if reverse { Side::New } else { Side::Old };
                let outcome = proxyless::run(&pair(old)?, source).await;
                if let Err(Error::Diverged(reason) | Error::HistoryCompacted(reason)) = outcome {
                    return Err(Failure::with(diverged_exit_code, reason));
                }
                outcome
            }
            Follow::Status => return print_status(&operator::status(&new()?).await?, printer),
            Follow::Compare(old) => operator::compare(&pair(old)?).await,
            Follow::Relay { old, listen } => relay::run(&pair(old)?, listen).await,
            Follow::Switch { old, to } => operator::switch(&pair(old)?, to).await,
            Follow::End { old, keep, force } if force => proxyless::force_end(&pair(old)?, keep).await,
            Follow::End { old, keep, .. } => operator::end(&pair(old)?, keep).await,
        };
        Ok(output::print(&format!("{}\n", outcome?))?)
    }
}

impl Old {
    fn over(self, mut flags: Global) -> Global {
        flags.endpoints = list::urls(&self.old);
        flags.discovery_srv.clear();
        // A credentials file is valid for one cluster only.
        flags.credentials = None;
        flags.cacert = self.old_cacert.or(flags.cacert);
        flags.cert = self.old_cert.or(flags.cert);
        flags.key = self.old_key.or(flags.key);
        flags
    }
}

fn side() -> impl TypedValueParser<Value = Side> {
    PossibleValuesParser::new(["old", "new"]).map(|name| if name == "old" { Side::Old } else { Side::New })
}

fn print_status(now: &Pairing, printer: Printer) -> Result<(), Failure> {
    let source = now.source();
    let replica = source.other();
    let lag = now.lag();
    let is_switching = now.phase() != Phase::Following;
    let mut lines = vec![match is_switching {
        true => format!(
            "A cutover is in progress, so client requests may be delayed. The {source} cluster is the \
             replication source."
        ),
        false if !now.problems.is_empty() => {
            format!("The {source} cluster accepts writes. Replication lag is unknown.")
        }
        false => {
            format!("The {source} cluster accepts writes. The {replica} cluster lags by {lag} revisions.")
        }
    }];
    if let (Some(since), revision) = (now.equal_since.map(date), now.equal_revision) {
        lines.push(format!(
            "The data in both clusters has matched since {since} (verified up to revision {revision})."
        ));
        lines.push(format!(
            "The last full comparison of all keys was at {}.",
            date(now.compared_at)
        ));
    }
    lines.extend(now.problems.iter().map(|error| format!("Problem: {error}")));
    let json = json!({
        "source": source.to_string(),
        "switching": is_switching,
        "lag": lag,
        "equalSince": now.equal_since,
        "equalRevision": now.equal_revision,
        "comparedAt": now.compared_at,
        "problems": now.problems,
    });
    let text = if printer.format == Format::Json {
        json.to_string()
    } else {
        lines.join("\n")
    };
    output::print(&format!("{text}\n"))?;
    match now.problems.is_empty() && now.equal_since.is_some() {
        true => Ok(()),
        false => Err(Failure::Silent(code::ERROR)),
    }
}

fn log(text: &str) {
    output::print_to_stderr(&format!("{} {text}", date(unix_time())));
}

fn date(unix_time: i64) -> String {
    format!("{:?}", DateTime::from_timestamp(unix_time, 0).unwrap_or_default())
}

impl From<Error> for Failure {
    fn from(error: Error) -> Failure {
        Failure::error(error.to_string())
    }
}
