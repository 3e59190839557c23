//! Finds out what has changed since a snapshot was saved, so that its restore revives no access and reuses no revision.
//!
//! The only source is the continuous backup. All members read the same one, so their separate restores still agree.

use super::file::data_at;
use crate::backup::Location;
use crate::recover::access::decision::{Version, certificate_holders, updated_by};
use crate::recover::access::users;
use anyhow::{Context, bail, ensure};
use clap::Args;
use quorate::archive::ArchiveError;
use quorate::recovery::{Source, SourceId};
use quorate_kv::AccessList;
use quorate_operations::terminal::{output, watch};
use quorate_server::{CheckedRestore, LatestAccess, Position};
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};

/// The flags that select the continuous backup of the snapshot's cluster.
#[derive(Args)]
#[group(id = "LaterChangesFlags")]
pub(super) struct Flags {
    /// Continuous backup from which the newest users and certificates are taken [default: that of the cluster file or
    /// the local service]
    #[arg(long, value_name = "URL", env = "QUORATE_BACKUP_URL", hide_env_values = true)]
    backup_url: Option<String>,
    /// Key file for decrypting that backup [default: the cluster file]
    #[arg(
        long,
        value_name = "FILE",
        env = "QUORATE_BACKUP_KEY_FILE",
        hide_env_values = true
    )]
    backup_key_file: Option<PathBuf>,
    /// Cluster file written by `quorate init` [default: ./cluster.conf, or else the installed cluster file]
    #[arg(long, value_name = "FILE", env = "QUORATE_CLUSTER_FILE")]
    cluster_file: Option<PathBuf>,
    /// Restore the users, passwords, roles and client certificates of the snapshot. Credentials that were revoked since
    /// then work again
    #[arg(long)]
    restore_credentials: bool,
}

/// Where to look for later changes.
pub(super) struct Search {
    /// An error matters only if the snapshot has users.
    location: anyhow::Result<Option<Location>>,
    restore_credentials: bool,
}

/// What is known about the time after a snapshot.
#[derive(Default)]
pub(super) struct LaterChanges {
    /// The users and roles that replace those in the snapshot.
    pub(super) access: Option<AccessList>,
    pub(super) highest_revision: u64,
}

impl Flags {
    /// Finds the backup. Call this before any input or output, because it may restart the process.
    pub(super) fn search(&self) -> Search {
        let find = || {
            let location = Location::search(
                self.backup_url.as_deref(),
                self.backup_key_file.as_deref(),
                self.cluster_file.as_deref(),
            )?;
            if let Some(location) = &location {
                location.adopt_service_credentials()?;
            }
            Ok(location)
        };
        Search {
            location: find(),
            restore_credentials: self.restore_credentials,
        }
    }
}

impl Search {
    /// Reads the backup. Fails if the restore could revive credentials that the operator has not asked for.
    pub(super) fn run(self, restore: &CheckedRestore, stop: &AtomicBool) -> anyhow::Result<LaterChanges> {
        let restored = restore.file().access()?;
        let needs_access = !self.restore_credentials && !restored.users.is_empty();
        // A file from etcd has no position, so no backup can be identified as its continuation.
        let found = match restore.file().position() {
            Some(position) => self
                .location
                .and_then(|location| read(location, restore, stop))
                .map(|latest| changes_since(&restored, position, latest?)),
            None => Ok(None),
        };
        ensure!(!stop.load(Ordering::Relaxed), "the restore was interrupted");

        let mut changes = match found {
            Ok(changes) => changes.unwrap_or_default(),
            Err(error) if needs_access => {
                return Err(error).context(
                    "cannot read later revocations from the continuous backup; repair access to it, or pass \
                     --restore-credentials to accept the credentials in the snapshot",
                );
            }
            Err(error) => {
                output::print_error(&format!(
                    "ignoring the continuous backup: {}",
                    crate::describe(&error)
                ));
                LaterChanges::default()
            }
        };
        if self.restore_credentials {
            changes.access = None;
        } else if changes.access.is_none() {
            check_no_certificates(&restored)?;
        }
        Ok(changes)
    }
}

fn read(
    location: Option<Location>,
    restore: &CheckedRestore,
    stop: &AtomicBool,
) -> anyhow::Result<Option<LatestAccess>> {
    let Some(location) = location else {
        return Ok(None);
    };
    location.announce();
    match restore.latest_access(&location.archive()?, &mut watch(stop)) {
        Ok(latest) => Ok(Some(latest)),
        Err(ArchiveError::Empty) => Ok(None),
        Err(error) => Err(error.into()),
    }
}

/// Returns `None` if the backup belongs to an unrelated cluster.
fn changes_since(restored: &AccessList, position: Position, latest: LatestAccess) -> Option<LaterChanges> {
    let version = |id, position, list| Version {
        source: Source {
            id,
            data: data_at(position),
        },
        // Neither takes precedence, because this command does not know which deployment it creates.
        is_own: false,
        list,
    };
    let restored = version(SourceId::Path(String::new()), position, restored.clone());
    let backup = version(SourceId::Backup(None), latest.position?, latest.list);
    let access = updated_by(&restored, backup)?;
    if let Some(error) = latest.corruption.filter(|_| !access.users.is_empty()) {
        output::print_error(&format!(
            "warning: repeat any recent revocations and password changes; cannot read the end of the backup: {error}"
        ));
    }
    Some(LaterChanges {
        access: Some(access),
        highest_revision: latest.highest_revision,
    })
}

/// A certificate is revoked because it has leaked, so it must not return unless the operator says so.
fn check_no_certificates(restored: &AccessList) -> anyhow::Result<()> {
    let holders = certificate_holders(restored);
    if holders.is_empty() {
        return Ok(());
    }
    bail!(
        "the certificates of {} may have been revoked since the snapshot was saved, and no continuous backup of its \
         cluster was found; pass --cluster-file, use `quorate recover --keep FILE` on a member, or pass \
         --restore-credentials to accept the certificates in the snapshot",
        users(&holders)
    )
}
