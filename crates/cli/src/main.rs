//! The `quorate` command: a cluster to try (`dev`), a real node (`start`), changes of members
//! (`member`), etcdctl's commands (`ctl`), backups (`snapshot`, `backup`), a load generator (`bench`) and the simulator
//! (`sim`).
//!
//! - What people asked for goes to standard output; logs, progress and errors go to standard error.
//! - Each failure is one line that says what to do, with exit code 1 (2 for a wrong command line). Where
//!   possible it comes before anything on disk is changed.
//! - It decides nothing about the cluster: it turns flags into configurations and hands them on.

mod args;
mod backup;
mod called;
mod credentials;
mod dev;
mod docs;
mod drill;
mod init;
mod install;
mod kubernetes;
#[cfg(feature = "laboratory")]
mod lab;
#[cfg(feature = "laboratory")]
mod learn;
mod local_member;
mod logging;
mod man;
mod member;
mod migrate;
mod process;
mod program;
mod recover;
#[cfg(test)]
mod reference;
mod reset_root_password;
mod secret;
mod selection;
mod settings_file;
#[cfg(feature = "laboratory")]
mod sim;
mod snapshot;
mod start;
mod status;
mod system;
mod systemd;
mod utl;

use crate::args::Command;
use anyhow::Context;
use quorate_ctl::{completion, usage_error};
use quorate_operations::privileges;
use quorate_operations::terminal::{describe, output};
use std::ffi::OsString;
use std::future::Future;
use std::process::ExitCode;

fn main() -> ExitCode {
    quorate_server::configure_allocator();
    process::use_built_in_name_lookup();
    let outcome = match args::parse() {
        Command::Dev(options) => block_on(dev::run(options)),
        Command::Init(options) => init::run(&options),
        Command::Install(options) => install::run(&options),
        Command::Credentials(options) => block_on(credentials::run(*options)),
        Command::Secret(options) => block_on(secret::run(*options)),
        Command::Start(options) => block_on(start::run(*options)),
        Command::Status(options) => match status::run(&options) {
            Ok(code) => return code,
            Err(error) => Err(error),
        },
        Command::Member(options) => block_on(member::run(options)),
        Command::Snapshot(options) => block_on(snapshot::run(options)),
        Command::Backup(options) => block_on(backup::run(*options)),
        Command::Migrate(options) => block_on(migrate::run(*options)),
        Command::ResetRootPassword(flags) => block_on(reset_root_password::run(flags)),
        Command::Ctl(options) => match block_on(async { Ok(quorate_ctl::run(*options).await) }) {
            Ok(code) => return code,
            Err(error) => Err(error),
        },
        Command::Recover(options) => match block_on(async { Ok(recover::run(*options).await) }) {
            Ok(code) => return code,
            Err(error) => Err(error),
        },
        Command::Drill(options) => match block_on(drill::run(*options)) {
            Ok(code) => return code,
            Err(error) => Err(error),
        },
        Command::Dashboard(options) => block_on(quorate_ctl::dashboard::run(*options)),
        Command::Utl(options) => block_on(utl::run(options)),
        Command::Kubernetes { action } => block_on(kubernetes::run(action)),
        Command::Bench(options) => block_on(quorate_bench::run(options)),
        #[cfg(feature = "laboratory")]
        Command::Sim(options) => sim::run(options),
        #[cfg(feature = "laboratory")]
        Command::Lab(options) => block_on(lab::run(options)),
        #[cfg(feature = "laboratory")]
        Command::Learn(options) => learn::run(&options),
        Command::Docs(options) => docs::run(&options),
        Command::Completion(options) => completion::run(&options, args::definition()),
        Command::Man(options) => man::run(&options),
        Command::Help { words } => help(&words),
        Command::Version => output::print(&args::version()),
    };
    logging::finish();
    match outcome {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            let complaint = usage_error::one_line(&describe(&error));
            output::print_with_timeout(move || output::print_error(&complaint));
            error
                .downcast_ref()
                .map_or(ExitCode::FAILURE, migrate::Failure::exit_code)
        }
    }
}

fn help(words: &[OsString]) -> anyhow::Result<()> {
    let text = args::help(words).with_context(|| {
        let words: Vec<_> = words.iter().map(|word| word.to_string_lossy()).collect();
        format!(
            "unknown command {:?}; run `quorate help` to list the commands",
            words.join(" ")
        )
    })?;
    output::print(&text)
}

fn block_on<T>(work: impl Future<Output = anyhow::Result<T>>) -> anyhow::Result<T> {
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build();
    runtime
        .context("cannot start the asynchronous runtime")?
        .block_on(work)
}
