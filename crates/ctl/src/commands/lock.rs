//! `lock`: holds a lock until it is interrupted, or while a command runs.

use super::kv::Range;
use super::process_tree::ProcessTree;
use super::queue::{Head, Interrupts, Session};
use super::watch::{exit_text, start_text};
use crate::connection::Client;
use crate::failure::{Failure, code};
use crate::print::Printer;
use bytes::Bytes;
use clap::Args;
use std::ffi::{OsStr, OsString};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::process::ExitStatusExt;
use std::process::{Command, ExitStatus};

/// The arguments of `lock`.
#[derive(Args)]
pub(crate) struct Lock {
    /// Lock name, optionally followed by a command to run while holding the lock. If the lock is lost, the command and
    /// its child processes are stopped
    #[arg(value_name = "NAME [COMMAND]")]
    words: Vec<OsString>,
    /// TTL of the lock's lease, in seconds. The lock is released this long after a crash, and is given up if the cluster
    /// is unreachable for about half as long
    #[arg(long, value_name = "SECONDS", default_value_t = 10)]
    ttl: i64,
}

impl Lock {
    pub(super) async fn run(&self, client: &Client, printer: Printer) -> Result<(), Failure> {
        let Some((name, command)) = self.words.split_first() else {
            let message = "lock takes a lock name argument and an optional command to execute";
            return Err(Failure::arguments(message));
        };
        if command.is_empty() {
            printer.has_no_table()?;
        }
        let mut interrupts = Interrupts::catch()?;
        let session = Session::begin(client, self.ttl).await?;
        let queue = session.enter_queue(name.as_bytes(), Bytes::new());
        let held = tokio::select! {
            head = session.run_while_renewing(queue) => head,
            () = interrupts.next() => Err(Failure::error("context canceled")),
        };
        let outcome = match (held, command.split_first()) {
            (Err(failure), _) => Err(failure),
            (Ok(head), None) => {
                let held = async {
                    printer.print(&Range::from(&head.response))?;
                    interrupts.next().await;
                    Ok(())
                };
                session.run_at_head(&head, held).await
            }
            (Ok(head), Some((program, arguments))) => run_command(program, arguments, &head, &session).await,
        };
        // The lease ends with the lock, so that the next in the queue need not wait for it to expire.
        let ended = session.end().await;
        outcome.and(ended)
    }
}

/// Runs a command while the lock is held, and stops it if the lock is lost. Signals are caught here and have no effect,
/// so that the command alone decides what they mean.
async fn run_command(
    program: &OsStr,
    arguments: &[OsString],
    head: &Head,
    session: &Session<'_>,
) -> Result<(), Failure> {
    let mut command = Command::new(program);
    command
        .args(arguments)
        .env("ETCD_LOCK_KEY", OsStr::from_bytes(&head.key))
        .env("ETCD_LOCK_REV", head.revision.to_string());
    let mut tree = None;
    let run = async {
        let failed = |error| Failure::error(start_text(program, &error));
        let started = tree.insert(ProcessTree::spawn(command).map_err(failed)?);
        let status = started.wait().await.map_err(failed)?;
        // The lock may have been lost just before the command exited.
        let confirmed = session.confirm(head).await;
        confirmed.map_err(|failure| {
            failure.within(|reason| format!("{reason} (the command has finished with {})", exit_text(status)))
        })?;
        Ok(status)
    };
    let outcome = session.run_at_head(head, run).await;
    match (outcome, tree) {
        (Ok(status), _) if status.success() => Ok(()),
        (Ok(status), _) => Err(Failure::with(exit_code(status), exit_text(status))),
        (Err(failure), None) => Err(failure),
        (Err(failure), Some(tree)) => {
            // Half of the margin remains for the processes to die before the lease can expire.
            tree.stop(session.margin / 2).await;
            Err(failure.within(|reason| format!("lost the lock while the command was running: {reason}")))
        }
    }
}

/// The exit code of a command as a shell reports it: 128 and the signal's number if a signal ended it.
fn exit_code(status: ExitStatus) -> u8 {
    let number = status
        .code()
        .or_else(|| status.signal().map(|signal| 128 + signal));
    number
        .and_then(|number| u8::try_from(number).ok())
        .unwrap_or(code::ERROR)
}
