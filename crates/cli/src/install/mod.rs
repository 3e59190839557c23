//! `quorate install`: installs or updates the cluster file of the packaged systemd service, and starts the service.
//!
//! [`plan`] validates the request and decides what must change, [`environment`] edits the service's variables, and
//! [`host`] reads and changes the machine.
//!
//! - Nothing changes until the plan has been validated.
//! - A member that needs a restart is stopped before its files are replaced. A running member therefore has the
//!   installed settings, and repeating an interrupted command completes it.
//! - The secret of another cluster, or a newer secret, is never overwritten.
//! - The data directory is never modified.

mod environment;
mod host;
mod plaintext_clients;
mod plan;
mod quorum;

use crate::local_member::service;
use anyhow::{Context, bail, ensure};
use clap::Args;
use host::{Host, StagedFile, Unit};
use plan::Plan;
use quorate_operations::terminal::output;
use std::path::PathBuf;
use std::time::{Duration, Instant};

const EXAMPLES: &str = "\
Examples:
  sudo quorate install cluster.conf
  sudo quorate install cluster.conf --name a --allow-plaintext

The command requires the service of the Debian package. It copies the file to
/etc/quorate/cluster.conf and updates /etc/default/quorate, where it keeps
replaced settings as comments.

Run it again whenever the cluster file changes. It restarts the member only if
the change requires it, so update one machine at a time.";

/// The arguments of `quorate install`.
#[derive(Args)]
#[command(after_help = EXAMPLES)]
pub(crate) struct Options {
    /// Path to the cluster file from `quorate init`
    file: PathBuf,
    /// Name of this machine's member [default: its current name, or the member whose address is local]
    #[arg(long, value_name = "NAME")]
    name: Option<String>,
    /// Also accept plaintext connections, while an existing cluster moves to TLS. To finish the move, repeat the
    /// command without this flag
    #[arg(long)]
    allow_plaintext: bool,
    /// Never bootstrap an empty cluster. Use this on new machines before `quorate recover`
    #[arg(long)]
    existing: bool,
    /// Install even if that may cost the quorum, lock out clients, or leave URL variables that override a new address.
    /// With --allow-plaintext, open a member that already uses TLS
    #[arg(long)]
    force: bool,
    /// Only check the file and the service's settings, as for a member without data. Used by quorate-migrate-host
    #[arg(long, hide = true)]
    check: bool,
}

/// Installs the cluster file.
///
/// # Errors
/// Fails if the file does not fit this machine, or if the member does not start.
pub(crate) fn run(options: &Options) -> anyhow::Result<()> {
    let validate = || {
        let bytes = host::read_source(&options.file)?;
        let mut host = Host::read()?;
        if options.check {
            host.has_data = false;
            host.is_ready = false;
        }
        let plan = Plan::new(options, &bytes, &host)?;
        host::check(&plan)?;
        crate::block_on(crate::start::check_same_secret(&plan.member, &plan.file))?;
        if plan.needs_tls_clients {
            crate::block_on(plaintext_clients::check(&plan, &host))?;
        }
        if plan.needs_restart && host.is_ready && !options.force {
            crate::block_on(quorum::check(&plan, &host))?;
        }
        anyhow::Ok((bytes, host, plan))
    };
    let (bytes, host, plan) = validate().context("nothing was installed")?;
    if options.check {
        return Ok(());
    }

    // Writing both files first keeps a full disk from leaving the member stopped.
    let cluster_file = StagedFile::cluster_file(&bytes)?;
    let variables = StagedFile::environment(&plan.environment.text)?;
    host::systemctl(&["enable"])?;
    if plan.needs_restart {
        host::systemctl(&["stop"])?;
    }
    cluster_file.commit()?;
    variables.commit()?;
    // The first member only becomes ready after the command has been run on other machines.
    host::systemctl(&["start", "--no-block"])?;

    say(&format!("Installed {CLUSTER_FILE} for member {:?}.", plan.name))?;
    if !plan.environment.replaced.is_empty() {
        let names = plan.environment.replaced.join(", ");
        say(&format!("Replaced these settings in {}: {names}.", service::FILE))?;
    }
    if !plan.environment.changed.is_empty() {
        say(&format!(
            "Changed settings: {}.",
            plan.environment.changed.join(", ")
        ))?;
    }
    let config = &plan.member.config;
    say(&format!(
        "The member listens for clients on {} and for peers on {}.",
        crate::start::join(&config.listen_client_urls),
        crate::start::join(&config.listen_peer_urls)
    ))?;
    for name in &plan.removed {
        say(&format!("This file removes member {name:?} from the cluster."))?;
    }
    if plan.needs_restart {
        say(&await_start(&host, &plan)?)?;
    } else {
        say("The running member reloads the file without a restart.")?;
    }
    if options.allow_plaintext {
        say(
            "Plaintext is still allowed. Once all members and clients use TLS, repeat this command without \
             --allow-plaintext.",
        )?;
    }
    say("Check the cluster with `sudo quorate status`.")
}

/// Waits until the member is ready or has reported what it is waiting for, and describes its state.
fn await_start(before: &Host, plan: &Plan) -> anyhow::Result<String> {
    let started = Instant::now();
    loop {
        let unit = Unit::read()?;
        if unit.has_leader() || unit.is_ready() && !before.has_leader {
            return Ok(format!("Started the service. {}.", unit.status()));
        }
        if unit.has_failed() {
            bail!("the member failed to start, and systemd keeps retrying; {SEE_LOG}");
        }

        // In a rolling restart, success tells the operator that the next member can be stopped. That also applies
        // to a repeated command, which finds a member that has run but is not ready.
        let may_wait = !before.is_ready && !before.has_run && started.elapsed() >= JOIN_PATIENCE;
        if may_wait && unit.is_waiting() {
            return Ok(format!(
                "Started the service. The member is not ready yet: {}",
                unit.status()
            ));
        }
        // A new machine with the same name can replace this member while it restarts.
        let may_be_replaced = plan.has_new_address() && started.elapsed() >= JOIN_PATIENCE;
        if may_be_replaced && crate::block_on(async { Ok(quorum::is_served(plan).await) })? {
            return Ok("Started the service. The member is serving at its new address.".to_owned());
        }
        ensure!(
            started.elapsed() < START_TIMEOUT,
            "the member is not ready after {START_TIMEOUT:?}, so do not restart other members yet, but start any \
             that are stopped; {SEE_LOG}"
        );
        std::thread::sleep(POLL_INTERVAL);
    }
}

fn say(line: &str) -> anyhow::Result<()> {
    output::print(&format!("{line}\n"))
}

/// The cluster file of the packaged service.
pub(crate) const CLUSTER_FILE: &str = "/etc/quorate/cluster.conf";
const SEE_LOG: &str = "run `journalctl --unit quorate --lines 20` to see why";
const JOIN_PATIENCE: Duration = Duration::from_secs(5);
const START_TIMEOUT: Duration = Duration::from_secs(120);
/// Well below the unit's `RestartSec`, during which a failure is visible.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
