//! `undo`: brings keys back to a revision. It shows the changes first, and asks. `quorate_undo` has the rules.

mod show;
mod store;
mod target;

use crate::connection::Client;
use crate::failure::Failure;
use crate::print::Printer;
use crate::print::text::quote;
use crate::{Program, args, terminal};
use clap::{ArgGroup, Args, ValueEnum};
use quorate_operations::terminal::output;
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
    /// Key to restore to its earlier state
    #[arg(value_name = "KEY")]
    one_key: Option<OsString>,
    /// Undo changes to all keys with this prefix; an empty prefix ('') selects every key
    #[arg(long, value_name = "PREFIX")]
    prefix: Option<OsString>,
    /// Undo changes to all keys whose prefix matches this pattern, in which * matches any characters;
    /// '/registry/*/NAME/' is equivalent to --namespace NAME
    #[arg(long, value_name = "PATTERN")]
    pattern: Option<OsString>,
    /// Restore a Kubernetes namespace and all of its objects
    #[arg(long, short, value_name = "NAME")]
    namespace: Option<OsString>,
    /// Limit the undo to the selected keys that were written or deleted in this revision
    #[arg(long, value_name = "REVISION", conflicts_with = "from")]
    changed_in: Option<i64>,
    /// Point in time to restore the keys to: a revision number, a duration before now (such as 90s, 5m or 1d), or
    /// a timestamp (such as 2026-01-31T12:00:00Z); for a deleted Kubernetes namespace, defaults to just before
    /// the deletion
    #[arg(long, value_name = "REVISION|TIME", value_parser = Target::parse)]
    #[arg(required_unless_present_any = ["pattern", "namespace"])]
    to: Option<Target>,
    /// Location of a continuous backup to read the earlier values from; use this option if the cluster has
    /// already compacted the target revision
    #[arg(long, value_name = "URL", requires = "to")]
    from: Option<String>,
    /// File containing the encryption key for the backup given by --from, if the backup is encrypted
    #[arg(long, alias = "key-file", value_name = "FILE", requires = "from")]
    backup_key_file: Option<PathBuf>,
    /// Backup lineage (timeline) to read from, if more than one lineage contains the revision or time given by
    /// --to
    #[arg(long, value_name = "NUMBER", requires = "from")]
    lineage: Option<u64>,
    /// Allow a backup in --from that was written by another cluster
    #[arg(long, requires = "from")]
    other_cluster: bool,
    /// Restore only deleted keys, without modifying or deleting existing keys
    #[arg(long)]
    deleted_only: bool,
    /// Exclude this key from the undo; * matches any characters, and the option can be repeated
    #[arg(long, value_name = "KEY")]
    except: Vec<OsString>,
    /// Print all planned changes without applying them
    #[arg(long, conflicts_with = "yes")]
    dry_run: bool,
    /// Apply the changes without prompting for confirmation
    #[arg(long, short)]
    yes: bool,
    /// Split the undo into multiple transactions if it is too large for one; clients may then observe a partially
    /// applied undo
    #[arg(long)]
    in_parts: bool,
    /// Apply the previewed changes even to keys that other clients have modified since the preview
    #[arg(long)]
    force: bool,
    /// How to handle keys whose lease has expired or been revoked since the target revision
    #[arg(long, value_enum, default_value = "skip")]
    ended_leases: EndedLeases,
    /// Maximum number of operations per transaction; set this to the server's --max-txn-ops value
    #[arg(long, value_name = "N", default_value_t = 128)]
    max_txn_ops: usize,
    /// Maximum request size in bytes; set this to the server's --max-request-bytes value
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
    /// The ID of a cluster that must have written a part of the backup.
    pub cluster: Option<u64>,
    /// The state.
    pub target: Target,
    /// The keys.
    pub selection: Selection,
}

/// The treatment of a key whose lease has ended.
#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
enum EndedLeases {
    /// Do not restore these keys
    Skip,
    /// Restore these keys without a lease, so that they never expire
    Detach,
}

impl Undo {
    pub(super) async fn run<P: Program>(&self, client: &Client, printer: Printer) -> Result<(), Failure> {
        if !printer.is_simple() {
            return Err(Failure::arguments(
                "undo supports only the simple output format; remove --write-out",
            ));
        }
        let undo = self.resolve::<P>(client).await?;
        let plan = self.preview(client, &undo).await?;
        let total = plan.counts.total();
        if total == 0 || self.dry_run {
            return Ok(());
        }
        if plan.transactions > 1 && !self.in_parts {
            return Err(Failure::error(
                "the undo is too large for one transaction, so nothing was written; select fewer keys, or \
                 pass --in-parts to use multiple transactions (clients may then observe a partially \
                 applied undo)",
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
                let _ = say(&format!("Applied {written} of {total} changes."));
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
                let first_key = args::Keys::one(selection.range().key);
                let header = client.range(first_key.request()).await?.header;
                let key_file = self.backup_key_file.clone();
                let lineage = self.lineage;
                let query = BackupQuery {
                    url,
                    key_file,
                    lineage,
                    cluster: header
                        .filter(|_| !self.other_cluster)
                        .map(|header| header.cluster_id),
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
                            "no undo target specified; pass a revision or time with --to",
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
            "Undo preview, from revision {current} back to revision {target}{source}:"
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
            say(&format!(
                "  and {} more; use --dry-run to list all changes",
                seen - shown
            ))?;
        }
        if plan.lease_ended > 0 {
            let fate = match self.ended_leases {
                EndedLeases::Skip => {
                    "These keys are skipped; use --ended-leases detach to restore them without a lease."
                }
                EndedLeases::Detach => "These keys will be restored without a lease and will never expire.",
            };
            say(&format!(
                "Keys whose lease has expired or been revoked: {}. {fate}",
                plan.lease_ended
            ))?;
        }
        say(&match &undo.selection {
            _ if seen > 0 => show::summary(&plan).join("\n"),
            Selection::Key(key) | Selection::Prefix(key) if key.contains(&b'*') && self.pattern.is_none() => {
                "Nothing to undo. The * was matched literally; use --pattern to treat it as a wildcard."
                    .to_owned()
            }
            Selection::Key(_) => {
                "Nothing to undo for this key. Use --prefix to select all keys that start with it.".to_owned()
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
        output::print("Apply these changes? [y/N] ")?;
        match terminal::line()
            .unwrap_or_default()
            .trim()
            .to_lowercase()
            .as_str()
        {
            "y" | "yes" => Ok(()),
            _ => Err(Failure::error(
                "undo canceled, and nothing was written; enter y at the prompt or pass --yes to apply the \
                 changes",
            )),
        }
    }
}

fn report(outcome: &Outcome, new_preview: &str) -> Result<(), Failure> {
    if let Some((before, revision)) = outcome.revisions {
        say(&format!(
            "Undo applied at revision {revision}. To reverse it, run undo again with --to {before}."
        ))?;
    }
    for key in outcome.left.iter().take(SHOWN) {
        say(&format!("  skipped {}", quote(key)))?;
    }
    match outcome.left.len() {
        0 => Ok(()),
        left => Err(Failure::error(format!(
            "undo incomplete: skipped {left} Kubernetes object(s) that changed after the preview, and \
             applied {} change(s); run {new_preview} to see the remaining changes",
            outcome.written
        ))),
    }
}

fn say(line: &str) -> Result<(), Failure> {
    Ok(output::print(&format!("{line}\n"))?)
}

const SHOWN: usize = 50;
const PROGRESS_EVERY: Duration = Duration::from_secs(2);
