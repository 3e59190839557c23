//! `quorate migrate`: moves the clients of a running etcd cluster to Quorate, and back.
//!
//! - A command only stores a request and watches its outcome. The replicator in Quorate's leader does the work, so
//!   interrupting a cutover or an ordinary rollback leaves no client paused.
//! - Every command can be repeated. It succeeds if the requested state has already been reached.
//! - Only an irreversible or lossy action asks for confirmation.

mod check;
mod confirmations;
mod etcd_settings;
mod finish;
mod forced_rollback;
mod help;
mod proxy;
mod recovered;
mod request;
mod session;
mod switch;
mod without_proxies;

use anyhow::{anyhow, ensure};
use clap::builder::NonEmptyStringValueParser;
use clap::{Args, Subcommand};
use quorate_ctl::ClusterFlags;
use quorate_migration::Side;
use quorate_operations::terminal::{Output, output};
use quorate_replicator::preflight::{Request, name_clusters};
use std::io::{self, IsTerminal};
use std::path::PathBuf;
use std::process::ExitCode;

/// The arguments of `quorate migrate`.
#[derive(Args)]
#[command(after_help = help::OVERVIEW)]
pub(crate) struct Options {
    #[command(subcommand)]
    action: Action,
}

#[derive(Subcommand)]
enum Action {
    /// Take over an etcd member's client addresses, and forward its clients to the cluster that accepts writes
    #[command(after_help = help::PROXY)]
    Proxy(Box<proxy::Options>),
    /// Print the settings of a running etcd. Used by quorate-migrate-host
    #[command(hide = true, after_help = help::ETCD_SETTINGS)]
    EtcdSettings(etcd_settings::Options),
    /// List everything that would prevent a cutover or rollback, without changing anything
    ///
    /// While etcd serves the clients, this checks a cutover: the members, data, alarms and quotas of both clusters, the
    /// proxies and any client that bypasses them, the TLS settings, the request limits, use of the v2 API, and whether
    /// etcd can keep up afterward. While Quorate serves them, it checks a rollback and estimates its duration.
    #[command(after_help = help::CHECK)]
    Check {
        /// Output format
        #[arg(long, short = 'w', alias = "write-out", value_enum, default_value = "text")]
        output: Output,
        #[command(flatten)]
        flags: Flags,
    },
    /// Move the clients from etcd to Quorate
    ///
    /// After the preflight check, the proxies pause the clients until Quorate has etcd's last write, and then forward
    /// them to Quorate. Writes are replicated to etcd from then on, so that you can roll back. If the cutover is aborted,
    /// the clients stay with etcd.
    #[command(after_help = help::CUTOVER)]
    Cutover {
        /// Proceed even if etcd is unreachable. In that case, its unreplicated writes are lost and the migration ends
        #[arg(long)]
        force: bool,
        #[command(flatten)]
        consent: Consent,
        #[command(flatten)]
        flags: Flags,
    },
    /// Move the clients from Quorate back to etcd
    ///
    /// If etcd lags, writes are throttled until it has caught up. The proxies then pause the clients until etcd has the
    /// last write. Quorate becomes the replica again, so you can repeat the cutover later. Run `quorate migrate check` to
    /// see the estimated duration without starting a rollback.
    #[command(after_help = help::ROLLBACK)]
    Rollback {
        /// Roll back without Quorate, from the machine of a proxy. Unreplicated writes are lost and the migration ends
        #[arg(long, requires = "data_dir")]
        force: bool,
        /// Data directory of the proxy on this machine, for --force
        #[arg(long, value_name = "DIR", requires = "force")]
        data_dir: Option<PathBuf>,
        #[command(flatten)]
        consent: Consent,
        #[command(flatten)]
        flags: Flags,
    },
    /// End the migration, and keep the cluster that currently serves the clients
    ///
    /// This keeps Quorate after a cutover, and etcd before a cutover or after a rollback. Replication stops permanently,
    /// so no further cutover or rollback is possible. The command refuses if the other cluster has writes that the kept
    /// one lacks. After a recovery, it only checks which cluster the proxies use.
    #[command(after_help = help::FINISH)]
    Finish {
        #[command(flatten)]
        choice: finish::Choice,
        #[command(flatten)]
        consent: Consent,
        #[command(flatten)]
        flags: Flags,
    },
}

#[derive(Args)]
struct Flags {
    /// Comma-separated etcd members to proceed without. Each member and its proxy must be down, not merely partitioned
    #[arg(long, value_name = "NAMES", value_delimiter = ',', value_parser = NonEmptyStringValueParser::new())]
    abandon: Vec<String>,
    #[command(flatten, next_help_heading = "Connection")]
    cluster: ClusterFlags,
}

#[derive(Args)]
struct Consent {
    /// Do not ask for confirmation
    #[arg(long, short)]
    yes: bool,
}

/// A failure that has its own exit code.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Failure {
    #[error("the preflight check failed, and nothing was changed; fix the errors, and run the command again")]
    Preflight,
    #[error("the outcome is unknown: {}; check `quorate status`, and run the command again", name_clusters(.0))]
    Unknown(String),
    #[error(
        "the change is committed, but the proxies of members {0:?} have not confirmed it, so their clients may be \
         paused; start those proxies or check their logs, and run the command again"
    )]
    Unconfirmed(Vec<String>),
}

/// Runs a command.
///
/// # Errors
///
/// Fails with a [`Failure`] if the exit code is not 1.
pub(crate) async fn run(options: Options) -> anyhow::Result<()> {
    dispatch(options.action).await.map_err(with_cluster_names)
}

async fn dispatch(action: Action) -> anyhow::Result<()> {
    match action {
        Action::Proxy(options) => proxy::run(*options).await,
        Action::EtcdSettings(options) => etcd_settings::run(&options),
        Action::Check { output, flags } => check::run(&flags, output).await,
        Action::Cutover {
            force,
            consent,
            flags,
        } => {
            let request = Request {
                is_forced: force,
                ..flags.request(Side::New)
            };
            switch::run(&flags.cluster, &request, &consent).await
        }
        Action::Rollback {
            data_dir,
            consent,
            flags,
            ..
        } => match data_dir {
            Some(directory) => {
                let confirm = |question: &str| consent.ask(question);
                forced_rollback::run(&flags.cluster, &directory, &flags.abandon, confirm).await
            }
            None => switch::run(&flags.cluster, &flags.request(Side::Old), &consent).await,
        },
        Action::Finish {
            choice,
            consent,
            flags,
        } => finish::run(&flags, &choice, &consent).await,
    }
}

impl Flags {
    fn request(&self, to: Side) -> Request {
        Request {
            to,
            is_forced: false,
            abandoned: self.abandon.clone(),
        }
    }
}

impl Consent {
    /// Fails unless the operator agrees.
    fn ask(&self, question: &str) -> anyhow::Result<()> {
        if self.yes {
            return Ok(());
        }
        ensure!(
            io::stdin().is_terminal(),
            "this action needs confirmation, so nothing was changed; pass --yes to proceed"
        );
        output::print_to_stderr(&format!("{question} [y/N]"));
        let mut answer = String::new();
        io::stdin().read_line(&mut answer)?;
        let is_confirmed = matches!(answer.trim().to_lowercase().as_str(), "y" | "yes");
        ensure!(
            is_confirmed,
            "the action was not confirmed, so nothing was changed"
        );
        Ok(())
    }
}

impl Failure {
    pub(crate) fn exit_code(&self) -> ExitCode {
        ExitCode::from(match self {
            Failure::Preflight => 3,
            Failure::Unknown(_) => 4,
            Failure::Unconfirmed(_) => 5,
        })
    }
}

/// Returns the name of the operation that makes `to` the source.
fn operation_name(to: Side) -> &'static str {
    match to {
        Side::New => "cutover",
        Side::Old => "rollback",
    }
}

/// A [`Failure`] already names the clusters, so it keeps its type and exit code.
fn with_cluster_names(error: anyhow::Error) -> anyhow::Error {
    let message = format!("{error:#}");
    let named = name_clusters(&message);
    if named == message { error } else { anyhow!(named) }
}

fn revisions(count: i64) -> String {
    match count {
        1 => "1 revision".to_owned(),
        _ => format!("{count} revisions"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_name_the_clusters_and_keep_their_exit_code() {
        let error = with_cluster_names(anyhow!("the old cluster is down"));
        assert_eq!(error.to_string(), "etcd is down");

        let error = with_cluster_names(Failure::Unknown("the new cluster is down".to_owned()).into());
        assert!(error.is::<Failure>());
        assert!(error.to_string().contains("Quorate is down"));
    }

    #[test]
    fn one_revision_is_singular() {
        assert_eq!([0, 1].map(revisions), ["0 revisions", "1 revision"]);
    }
}
