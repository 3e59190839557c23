//! `undo`: brings keys back to a revision. It shows the changes first, and asks. `quorate_undo` has the rules.

mod show;
mod store;
mod target;

use crate::connection::Client;
use crate::failure::Failure;
use crate::print::Printer;
use crate::print::text::quote;
use crate::{Program, args};
use crate::{output, terminal};
use clap::{ArgGroup, Args, ValueEnum};
use quorate_undo::{Conflicts, Exceptions, Limits, Outcome, Plan, Revisions, Selection};
use std::ffi::OsString;
use std::path::PathBuf;
use std::time::{Duration, Instant};
use store::{Remote, failure, status};
pub use target::Target;

/// The arguments of `undo`.
#[derive(Args)]
#[command(group(ArgGroup::new("undone").required(true).args(["one_key", "prefix", "pattern", "namespace"])))]
pub(crate) struct Undo {
    /// The key to bring back
    #[arg(value_name = "KEY")]
    one_key: Option<OsString>,
    /// Bring back all keys with this prefix; '' means all keys
    #[arg(long, value_name = "PREFIX")]
    prefix: Option<OsString>,
    /// Bring back all keys that begin like this, where * stands for any text; '/registry/*/NAME/' means --namespace NAME
    #[arg(long, value_name = "PATTERN")]
    pattern: Option<OsString>,
    /// Bring back a namespace of Kubernetes, with all its objects
    #[arg(long, short, value_name = "NAME")]
    namespace: Option<OsString>,
    /// Undo only those of the selected keys that this revision wrote or deleted
    #[arg(long, value_name = "REVISION", conflicts_with = "from")]
    changed_in: Option<i64>,
    /// The revision to go back to, a time ago such as 90s, 5m or 1d, or a time such as 2026-01-31T12:00:00Z; for a deleted namespace, the default is just before its deletion
    #[arg(long, value_name = "REVISION|TIME", value_parser = Target::parse)]
    #[arg(required_unless_present_any = ["pattern", "namespace"])]
    to: Option<Target>,
    /// Take the earlier keys from this continuous backup, which also has what the cluster has compacted
    #[arg(long, value_name = "URL", requires = "to")]
    from: Option<String>,
    /// File with the key of that backup, if it is encrypted
    #[arg(long, alias = "key-file", value_name = "FILE", requires = "from")]
    backup_key_file: Option<PathBuf>,
    /// The lineage of that backup, if several have the revision or the time
    #[arg(long, value_name = "NUMBER", requires = "from")]
    lineage: Option<u64>,
    /// Bring back deleted keys only: change and delete no key that exists
    #[arg(long)]
    deleted_only: bool,
    /// Leave this key as it is; * stands for any text; may be repeated
    #[arg(long, value_name = "KEY")]
    except: Vec<OsString>,
    /// Show all changes, and write nothing
    #[arg(long, conflicts_with = "yes")]
    dry_run: bool,
    /// Write without asking
    #[arg(long, short)]
    yes: bool,
    /// Allow several transactions if the changes do not fit into one
    #[arg(long)]
    in_parts: bool,
    /// Also overwrite keys of the preview that others write after it
    #[arg(long)]
    force: bool,
    /// What to do with keys whose lease has ended
    #[arg(long, value_enum, default_value = "skip")]
    ended_leases: EndedLeases,
    /// The server's setting of this name
    #[arg(long, value_name = "N", default_value_t = 128)]
    max_txn_ops: usize,
    /// The server's setting of this name
    #[arg(long, value_name = "BYTES", default_value_t = 1_572_864)]
    max_request_bytes: usize,
}

/// The keys that an undo needs from a continuous backup.
#[non_exhaustive]
pub struct BackupQuery {
    /// The folder or the bucket.
    pub url: String,
    /// The file with its key.
    pub key_file: Option<PathBuf>,
    /// The lineage, if one was named.
    pub lineage: Option<u64>,
    /// The state.
    pub target: Target,
    /// The keys.
    pub selection: Selection,
}

/// The treatment of a key whose lease has ended.
#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
enum EndedLeases {
    /// Leave them as they are now
    Skip,
    /// Bring them back without a lease, so that they never expire
    Detach,
}

impl Undo {
    pub(super) async fn run<P: Program>(&self, client: &Client, printer: Printer) -> Result<(), Failure> {
        if !printer.is_simple() {
            return Err(Failure::arguments("undo prints text only: leave --write-out out"));
        }
        let undo = self.resolve::<P>(client).await?;
        let plan = self.preview(client, &undo).await?;
        let total = plan.counts.total();
        if total == 0 || self.dry_run {
            return Ok(());
        }
        if plan.transactions > 1 && !self.in_parts {
            return Err(Failure::error(
                "the changes do not fit into one transaction, and nothing was written: give a longer prefix, or \
                 --in-parts, with which clients can see the states in between",
            ));
        }
        self.confirm()?;
        let conflicts = if self.force {
            Conflicts::Overwrite
        } else {
            Conflicts::Keep
        };
        let (is_in_parts, mut told) = (plan.transactions > 1, Instant::now());
        let progress = |written| {
            if is_in_parts || told.elapsed() >= PROGRESS_EVERY {
                told = Instant::now();
                // An output that fails must not end an undo halfway.
                let _ = say(&format!("Wrote {written} of {total} changes."));
            }
        };
        let target_flag = Some("--to");
        let outcome = undo
            .write(&Remote(client), plan, conflicts, target_flag, progress)
            .await;
        report(&outcome.map_err(failure)?, &undo.new_preview(target_flag))
    }

    async fn resolve<P: Program>(&self, client: &Client) -> Result<quorate_undo::Undo, Failure> {
        let [key, prefix, pattern, namespace] = [&self.one_key, &self.prefix, &self.pattern, &self.namespace]
            .map(|word| word.as_ref().map(args::bytes));
        let selection = match (key, pattern, namespace) {
            (Some(key), ..) => Selection::Key(key),
            (_, Some(pattern), _) => Selection::pattern(&pattern),
            (.., Some(name)) => {
                Selection::namespace(&name).map_err(|status| Failure::arguments(status.message()))?
            }
            (None, None, None) => Selection::Prefix(prefix.unwrap_or_default()),
        };
        let store = Remote(client);
        let (revisions, past) = match (self.from.clone(), self.to) {
            (Some(url), Some(target)) => {
                // The cluster is asked first, so that a wrong endpoint or login costs no download.
                selection.current_revision(&store).await.map_err(failure)?;
                let (key_file, lineage) = (self.backup_key_file.clone(), self.lineage);
                let query = BackupQuery {
                    url,
                    key_file,
                    lineage,
                    target,
                    selection: selection.clone(),
                };
                let (target, keys) = P::read_backup(query).await?;
                let current = selection.current_revision(&store).await.map_err(failure)?;
                (Revisions { target, current }, Some(keys))
            }
            (_, to) => {
                let target = match (to, &selection) {
                    (Some(to), _) => quorate_undo::Target::Revision(to.revision(client).await?),
                    (None, Selection::Namespace(_)) => quorate_undo::Target::BeforeDeletion,
                    (None, _) => {
                        return Err(Failure::arguments(
                            "give the revision or the time to go back to, with --to",
                        ));
                    }
                };
                let revisions = target.resolve(&store, &selection, Some("--from")).await;
                (revisions.map_err(failure)?, None)
            }
        };
        let mut except = Exceptions::default();
        self.except
            .iter()
            .for_each(|pattern| except.add(&args::bytes(pattern)));
        Ok(quorate_undo::Undo {
            revisions,
            past,
            selection,
            changed_in: self.changed_in,
            except,
            deleted_only: self.deleted_only,
            detach: self.ended_leases == EndedLeases::Detach,
            limits: Limits {
                max_txn_ops: self.max_txn_ops,
                max_request_bytes: self.max_request_bytes,
            },
        })
    }

    async fn preview(&self, client: &Client, undo: &quorate_undo::Undo) -> Result<Plan, Failure> {
        let Revisions { target, current } = undo.revisions;
        let source = if undo.past.is_some() { " of the backup" } else { "" };
        say(&format!(
            "From revision {current} back to revision {target}{source}:"
        ))?;
        let (shown, mut seen) = (if self.dry_run { usize::MAX } else { SHOWN }, 0);
        let store = Remote(client);
        let plan = undo.preview(&store, |change| {
            seen += 1;
            match seen <= shown {
                true => say(&format!("  {}", show::change(change))).map_err(status),
                false => Ok(()),
            }
        });
        let plan = plan.await.map_err(failure)?;
        if seen > shown {
            say(&format!("  and {} more; --dry-run shows all", seen - shown))?;
        }
        if plan.lease_ended > 0 {
            let fate = match self.ended_leases {
                EndedLeases::Skip => {
                    "They stay as they are; --ended-leases detach brings them back without a lease."
                }
                EndedLeases::Detach => "They come back without a lease, and never expire.",
            };
            say(&format!(
                "Keys whose lease has ended: {}. {fate}",
                plan.lease_ended
            ))?;
        }
        say(&match &undo.selection {
            _ if seen > 0 => show::summary(&plan).join("\n"),
            Selection::Key(key) | Selection::Prefix(key) if key.contains(&b'*') && self.pattern.is_none() => {
                "Nothing to undo. A * stands for any text only in --pattern.".to_owned()
            }
            Selection::Key(_) => {
                "Nothing to undo for this one key. For all keys that begin with it, use --prefix.".to_owned()
            }
            Selection::Prefix(_) | Selection::Pattern(_) | Selection::Namespace(_) => {
                "Nothing to undo.".to_owned()
            }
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
}

fn report(outcome: &Outcome, new_preview: &str) -> Result<(), Failure> {
    if let Some((before, revision)) = outcome.revisions {
        say(&format!(
            "Undone at revision {revision}. To take it back, undo with --to {before}."
        ))?;
    }
    for key in outcome.left.iter().take(SHOWN) {
        say(&format!("  left    {}", quote(key)))?;
    }
    match outcome.left.len() {
        0 => Ok(()),
        left => Err(Failure::error(format!(
            "of the objects, {left} had changed since the preview and were left as they are, and {} were written: \
             look at {new_preview}",
            outcome.written
        ))),
    }
}

/// Prints a line. A closed pipe must not end an undo halfway with the exit code of a success.
fn say(line: &str) -> Result<(), Failure> {
    Ok(output::print_if_read(&format!("{line}\n"))?)
}

const SHOWN: usize = 50;
const PROGRESS_EVERY: Duration = Duration::from_secs(2);
