//! Reports that a running member could not restart, because one of its files has changed.
//!
//! It has no rules of its own: it repeats the steps of `quorate start` that come before a port or the data is opened.

use super::Options;
use crate::logging;
use anyhow::Context;
use quorate_server::{Server, ServerConfig, ServerProcess, Url};
use std::net::{IpAddr, UdpSocket};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::thread;
use std::time::{Duration, Instant};
use tokio::sync::watch;
use tracing::dispatcher::{self, Dispatch};

/// The reason why the member could not restart, if there is one.
type Problem = Option<String>;

/// The files that a start needs, apart from those that the server watches itself.
pub(super) struct Files {
    /// The files with settings. If there is none, the settings cannot change.
    settings: Vec<PathBuf>,
    logs: Vec<logging::Output>,
}

pub(super) fn files(options: &Options) -> Files {
    // The member list is the cluster file, if there is one.
    let settings = [
        &options.member.config_file,
        &options.cluster.members_file,
        &options.backup.backup_key_file,
    ];
    let mut settings = Vec::from_iter(settings.into_iter().flatten().cloned());
    // A pipe can be read only once.
    if !settings.iter().all(|file| file.is_file()) {
        settings.clear();
    }
    let mut logs = options.log.log_outputs.clone();
    logs.retain(|output| matches!(output, logging::Output::File(_)));
    Files { settings, logs }
}

/// Watches the files until the process exits. A disk that hangs blocks only this thread.
pub(super) fn spawn(files: Files, running: ServerConfig) -> anyhow::Result<watch::Receiver<Problem>> {
    let (sender, receiver) = watch::channel(None);
    if files.settings.is_empty() && files.logs.is_empty() {
        return Ok(receiver);
    }
    let thread = thread::Builder::new().name("restart-check".to_owned());
    thread
        .spawn(move || follow(&files, &running, &sender))
        .context("cannot start a thread")?;
    Ok(receiver)
}

/// Keeps the health finding of `server` current.
pub(super) async fn report(mut problems: watch::Receiver<Problem>, server: &Server) -> ! {
    problems.mark_changed();
    while problems.changed().await.is_ok() {
        server.set_restart_problem(problems.borrow_and_update().as_deref());
    }
    std::future::pending().await
}

fn follow(files: &Files, running: &ServerConfig, reported: &watch::Sender<Problem>) {
    let versions = || Vec::from_iter(files.settings.iter().map(|file| version(file)));
    let mut checked = None;
    let mut checked_at = Instant::now();
    loop {
        let current = versions();
        thread::sleep(POLL_INTERVAL);
        if checked.as_ref() == Some(&current) && checked_at.elapsed() < REPEAT_INTERVAL {
            continue;
        }
        // The real start has already logged the notes about the settings.
        let outcome = dispatcher::with_default(&Dispatch::none(), || rehearse(files, running));
        // A file that is being copied is briefly incomplete.
        if versions() != current {
            continue;
        }
        checked = Some(current);
        checked_at = Instant::now();

        let problem = outcome
            .err()
            .map(|error| quorate_tls::without_secrets(&crate::describe(&error)).into_owned());
        if problem == *reported.borrow() {
            continue;
        }
        if let Some(problem) = &problem {
            tracing::warn!("this member will not be able to restart: {problem}");
        } else {
            tracing::info!("this member is able to restart again");
        }
        reported.send_replace(problem);
    }
}

fn rehearse(files: &Files, running: &ServerConfig) -> anyhow::Result<()> {
    if files.settings.is_empty() {
        return check_logs(&files.logs);
    }
    let options = crate::args::restart_options()?;
    check_logs(&options.log.log_outputs)?;
    let members_file = options.cluster.members_file.clone();
    let checked = options.check()?;
    // The server watches the TLS files that it is using.
    if checked.config.client_tls != running.client_tls || checked.config.peer_tls != running.peer_tls {
        checked.config.check_tls_files(&checked.options)?;
    }
    check_new_addresses(&checked.config, running)?;
    let process = match &checked.applied {
        Some(applied) => {
            ServerProcess::with_members(checked.config, checked.options, applied.member.member_list()?)
        }
        None => ServerProcess::new(checked.config, checked.options, members_file)?,
    };
    Ok(process.check()?)
}

fn check_logs(outputs: &[logging::Output]) -> anyhow::Result<()> {
    outputs.iter().try_for_each(logging::Output::check_access)
}

/// Checks that the machine has the addresses on which the member is not listening yet.
fn check_new_addresses(next: &ServerConfig, running: &ServerConfig) -> anyhow::Result<()> {
    for url in listen_urls(next) {
        let is_new = listen_urls(running).all(|current| current.host() != url.host());
        if is_new && let Ok(address) = url.host().parse::<IpAddr>() {
            UdpSocket::bind((address, 0)).with_context(|| format!("cannot listen on {url}"))?;
        }
    }
    Ok(())
}

fn listen_urls(config: &ServerConfig) -> impl Iterator<Item = &Url> {
    config
        .listen_peer_urls
        .iter()
        .chain(&config.listen_client_urls)
        .chain(&config.listen_metrics_urls)
}

/// Changes when a file is written, replaced or deleted, or gets another mode or owner.
fn version(file: &Path) -> Option<(u64, i64, i64)> {
    let metadata = file.metadata().ok()?;
    Some((metadata.ino(), metadata.ctime(), metadata.ctime_nsec()))
}

const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// A start also depends on things that are not watched, such as the marker, the log files and the machine's addresses.
const REPEAT_INTERVAL: Duration = Duration::from_secs(30);
