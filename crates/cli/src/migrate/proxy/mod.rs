//! `quorate migrate proxy`: takes over an etcd member's client addresses.
//!
//! Only the first start needs Quorate, etcd and credentials. Once the proxy has its state, a failure of any of them is
//! logged and retried while it keeps forwarding.

mod addresses;
mod discovery;
mod leases;
mod polling;
mod registration;
mod succession;

use crate::{logging, process};
use anyhow::Context;
use clap::Args;
use quorate_ctl::{ClusterFlags, connector};
use quorate_migration::Side;
use quorate_migration::directive::Route;
use quorate_operations::terminal::output;
use quorate_proxy::state::{State, StateFile};
use quorate_proxy::{Server, control};
use quorate_replicator::{Cluster, Error};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

#[derive(Args)]
pub(crate) struct Options {
    /// Comma-separated list of all addresses on which etcd served clients before it moved, such as 10.0.0.1:2379,127.0.0.1:2379
    #[arg(long, value_name = "LIST", env = "QUORATE_PROXY_LISTEN", required = true)]
    listen: Vec<String>,
    /// Private loopback URL to which etcd moves, such as `https://127.0.0.1:2389`
    #[arg(long, value_name = "URL", env = "QUORATE_PROXY_ETCD")]
    etcd: String,
    /// Directory for the proxy's state. It must persist across restarts, and be separate from Quorate's data directory
    #[arg(long, value_name = "DIR", env = "QUORATE_PROXY_DATA_DIR")]
    data_dir: PathBuf,
    /// Stable address at which other machines reach only this proxy [default: from etcd's advertised client URLs]
    #[arg(long, value_name = "HOST:PORT", env = "QUORATE_PROXY_ADVERTISE_ADDRESS")]
    advertise_address: Option<String>,
    /// Register with a recreated Quorate cluster, provided that all proxies forward to etcd
    #[arg(long, env = "QUORATE_PROXY_PAIR_AGAIN")]
    pair_again: bool,
    /// Register, or recover lost state, even if no other proxy answers. After a rollback, this can cause split brain
    #[arg(long, env = "QUORATE_PROXY_ASSUME_NO_FORCED_ROLLBACK")]
    assume_no_forced_rollback: bool,
    /// Print where this proxy sends its clients (etcd, quorate or none), and exit
    #[arg(long, hide = true)]
    print_route: bool,
    /// Minimum severity of log messages
    #[arg(long, value_enum, env = "QUORATE_PROXY_LOG_LEVEL", default_value = "info")]
    log_level: logging::Level,
    /// Log format. Logs are written to standard error
    #[arg(long, value_enum, env = "QUORATE_PROXY_LOG_FORMAT", default_value = "console")]
    log_format: logging::Format,
    #[command(flatten)]
    cluster: ClusterFlags,
}

pub(super) async fn run(options: Options) -> anyhow::Result<()> {
    if options.print_route {
        return print_route(&options).await;
    }
    logging::start(options.log_level, options.log_format)?;
    process::settle();
    let stop = crate::start::stop_signal()?;
    tokio::select! {
        outcome = Box::pin(serve(&options)) => outcome.map(|never| never),
        () = stop => {
            tracing::info!("stopping; if etcd has moved, clients cannot use its original addresses until another process serves them");
            Ok(())
        }
    }
}

/// Asks the other proxies too, because this one may have been abandoned during a rollback.
async fn print_route(options: &Options) -> anyhow::Result<()> {
    let state = State::read(&options.data_dir)?.context("this proxy has not registered")?;
    let reports = control::exchange_all(&state.peers(), &state.key, None).await;
    output::print(
        match state.directive.at_startup(&reports).route(&state.identity) {
            Route::To(Side::Old) => "etcd\n",
            Route::To(Side::New) => "quorate\n",
            Route::Paused | Route::Unregistered => "none\n",
        },
    )
}

async fn serve(options: &Options) -> anyhow::Result<!> {
    let config = addresses::configure(options).await?;
    let advertised = options.advertised()?;
    let (file, stored) = StateFile::open(&options.data_dir)?;
    let state = match stored {
        Some(state) => state,
        None => {
            let state = registration::first_state(options, &config).await?;
            file.store(&state)?;
            state
        }
    };
    let address = &state.identity.address;
    tracing::info!(
        "registered as the proxy of etcd member {:?} at {address}; when all members have moved behind their proxies, run `quorate migrate check`",
        state.identity.name
    );
    if advertised.is_some_and(|it| it != *address) {
        tracing::warn!(
            "keeping the registered address {address}; to change --advertise-address, stop this proxy and abandon it first"
        );
    }

    let server = Server::new(config, file, state);
    polling::read_before_start(options, &server).await;
    tokio::select! {
        // Clients are accepted on the worker threads, so the requests on this thread cannot delay them.
        outcome = tokio::spawn(Arc::clone(&server).run()) => outcome.context("the proxy failed"),
        never = polling::run(options, &server) => Ok(never),
        never = leases::run(options, &server) => Ok(never),
    }
}

impl Options {
    fn advertised(&self) -> anyhow::Result<Option<String>> {
        let given = self
            .advertise_address
            .as_deref()
            .map(str::trim)
            .filter(|it| !it.is_empty());
        given
            .map(addresses::host_and_port)
            .transpose()
            .context("invalid --advertise-address")
    }

    /// Returns a client for Quorate. It reads the certificates, but does not connect.
    fn quorate(&self) -> anyhow::Result<Cluster> {
        connector::cluster(Side::New, &self.cluster)
    }

    /// Returns the client from which those of etcd's members are derived, so that they share one login.
    fn etcd(&self) -> anyhow::Result<Cluster> {
        connector::cluster(Side::Old, &self.cluster.at(std::slice::from_ref(&self.etcd)))
    }
}

/// Checking a password is expensive for a server, so a rejected one is retried less often.
fn retry_interval(error: &anyhow::Error) -> Duration {
    if matches!(error.downcast_ref(), Some(Error::Login { .. })) {
        LOGIN_RETRY_INTERVAL
    } else {
        RETRY_INTERVAL
    }
}

const LOGIN_RETRY_INTERVAL: Duration = Duration::from_secs(5);
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
