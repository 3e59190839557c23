//! `undo`: brings keys back to a revision. It shows the changes first, and writes them as new revisions.
//!
//! - The changes are one transaction. If they do not fit, nothing is written without `--in-parts`.
//! - Memory holds one transaction at a time. For several, the same two revisions are compared again.

mod changes;
mod scan;
mod target;
mod transaction;

use crate::args::{self, Keys};
use crate::connection::{Client, Idempotency, kv};
use crate::failure::Failure;
use crate::print::Printer;
use crate::{output, terminal};
use changes::{Change, Changes, EndedLeases, Scope};
use clap::{ArgGroup, Args};
use quorate_etcd_api::EtcdError;
use std::ffi::OsString;
use target::Target;
use transaction::Limits;

/// The arguments of `undo`.
#[derive(Args)]
#[command(group(ArgGroup::new("undone").required(true).args(["one_key", "prefix"])))]
pub(crate) struct Undo {
    /// The key to bring back
    #[arg(value_name = "KEY")]
    one_key: Option<OsString>,
    /// Bring back all keys with this prefix; '' means all keys
    #[arg(long, value_name = "PREFIX")]
    prefix: Option<OsString>,
    /// The revision to go back to, or a time ago such as 90s, 5m or 1h30m
    #[arg(long, value_name = "REVISION|TIME", value_parser = Target::parse)]
    to: Target,
    /// Show all changes, and write nothing
    #[arg(long, conflicts_with = "yes")]
    dry_run: bool,
    /// Write without asking
    #[arg(long, short)]
    yes: bool,
    /// Allow several transactions if the changes do not fit into one
    #[arg(long)]
    in_parts: bool,
    /// Also overwrite keys that others write after the preview
    #[arg(long)]
    force: bool,
    /// The treatment of keys whose lease has ended since
    #[arg(long, value_enum, default_value = "skip")]
    ended_leases: EndedLeases,
    #[command(flatten)]
    limits: Limits,
}

/// The outcome of a preview.
#[derive(Default)]
struct Plan {
    changes: usize,
    transactions: usize,
    /// The changes of the last transaction.
    last: Vec<Change>,
}

impl Undo {
    pub(super) async fn run(&self, client: &Client, printer: Printer) -> Result<(), Failure> {
        if !printer.is_simple() {
            return Err(Failure::arguments("undo prints text only: leave --write-out out"));
        }
        let keys = match &self.one_key {
            Some(key) => Keys::one(args::bytes(key)),
            None => Keys::prefixed(self.prefix.as_ref().map(args::bytes).unwrap_or_default()),
        };
        let (target, current) = self.to.resolve(client, &keys.key).await?;
        let scope = Scope {
            keys,
            target,
            current,
            ended_leases: self.ended_leases,
        };
        let plan = self.preview(client, &scope).await?;
        if plan.changes == 0 || self.dry_run {
            return Ok(());
        }
        if plan.transactions > 1 && !self.in_parts {
            return Err(Failure::error(
                "the changes do not fit into one transaction, and nothing was written: give a longer prefix, or \
                 --in-parts, with which clients can see the states in between",
            ));
        }
        self.confirm()?;
        let (before, revision) = match plan.transactions {
            1 => self
                .write(client, &plan.last, current)
                .await
                .map(|revision| (revision - 1, revision))?,
            _ => self.write_in_parts(client, &scope, plan.changes).await?,
        };
        say(&format!(
            "Undone at revision {revision}. To take it back, undo with --to {before}."
        ))
    }

    async fn preview(&self, client: &Client, scope: &Scope) -> Result<Plan, Failure> {
        let mut changes = Changes::open(client, scope).await?;
        say(&format!(
            "From revision {} back to revision {}:",
            scope.current, scope.target
        ))?;
        let shown = if self.dry_run { usize::MAX } else { SHOWN };
        let mut plan = Plan::default();
        while let Some(batch) = changes.next_batch(self.limits).await? {
            for change in batch.iter().take(shown.saturating_sub(plan.changes)) {
                say(&format!("  {change}"))?;
            }
            plan.changes += batch.len();
            plan.transactions += 1;
            plan.last = batch;
        }
        if plan.changes > shown {
            say(&format!(
                "  and {} more; --dry-run shows all",
                plan.changes - shown
            ))?;
        }
        let counts = changes.counts();
        if let Some(note) = counts.lease_note(self.ended_leases) {
            say(&note)?;
        }
        say(&match plan.transactions {
            0 if self.one_key.is_some() => {
                "Nothing to undo for this one key. --prefix takes all keys that begin so.".to_owned()
            }
            0 => "Nothing to undo.".to_owned(),
            1 => format!("{counts}, in one transaction."),
            several => format!("{counts}, in {several} transactions."),
        })?;
        Ok(plan)
    }

    fn confirm(&self) -> Result<(), Failure> {
        if self.yes {
            return Ok(());
        }
        output::print_if_read("Write these changes? [y/N] ")?;
        match terminal::line()
            .unwrap_or_default()
            .trim()
            .to_lowercase()
            .as_str()
        {
            "y" | "yes" => Ok(()),
            _ => Err(Failure::error("nothing was written: answer y, or give --yes")),
        }
    }

    /// Returns the revision before the first part, and that of the last.
    async fn write_in_parts(
        &self,
        client: &Client,
        scope: &Scope,
        total: usize,
    ) -> Result<(i64, i64), Failure> {
        let (mut written, mut before, mut revision) = (0, scope.current, scope.current);
        let writing = async {
            let mut changes = Changes::open(client, scope).await?;
            while let Some(batch) = changes.next_batch(self.limits).await? {
                revision = self.write(client, &batch, scope.current).await?;
                if written == 0 {
                    before = revision - 1;
                }
                written += batch.len();
                say(&format!("Wrote {written} of {total} changes."))?;
            }
            Ok((before, revision))
        };
        writing.await.map_err(|failure: Failure| {
            let target = scope.target;
            failure.within(|reason| {
                format!(
                    "{reason}. Before that, {written} of {total} changes were written: --to {target} continues, \
                     and --to {before} takes them back"
                )
            })
        })
    }

    /// Writes one transaction, and returns its revision.
    async fn write(&self, client: &Client, changes: &[Change], seen: i64) -> Result<i64, Failure> {
        let mut request = transaction::build(changes, seen, self.limits);
        if self.force {
            request.compare.clear();
        }
        let send = async |service| kv(service).txn(request.clone()).await;
        let response = client.ask(Idempotency::NotIdempotent, send).await;
        let response = response.map_err(|failure| failure.within(with_advice))?;
        match response.succeeded {
            true => Ok(response.header.unwrap_or_default().revision),
            false => Err(Failure::error(
                "keys have changed since the preview, so the transaction wrote nothing: run the command again, \
                 or overwrite them with --force",
            )),
        }
    }
}

fn with_advice(reason: &str) -> String {
    let is = |error: EtcdError| reason == error.message();
    let advice = if is(EtcdError::TooManyOps) {
        "give the server's --max-txn-ops"
    } else if is(EtcdError::RequestTooLarge) {
        "give the server's --max-request-bytes"
    } else if is(EtcdError::LeaseNotFound) {
        "a lease has ended since the preview; run the command again"
    } else if is(EtcdError::PermissionDenied) {
        "an undo needs the right to write its keys"
    } else {
        "the transaction may have been written; --dry-run shows the changes that are left"
    };
    format!("{reason}: {advice}")
}

/// Prints a line. A closed pipe must not end an undo halfway with the exit code of a success.
fn say(line: &str) -> Result<(), Failure> {
    Ok(output::print_if_read(&format!("{line}\n"))?)
}

const SHOWN: usize = 50;
