//! Reads the data directory of a stopped node: its state for a backup, or one entry of its log.
//!
//! Nothing in the directory is changed, so it may be a copy, or on a read-only disk.

use std::path::Path;

use quorate_node::embedded_store::claim;
use quorate_node::storage::ancestry::Ancestry;
use quorate_raft::{Index, Payload};

use super::file::Header;
use super::restore::chunks_of;
use super::save::BackupFile;
use super::{Backup, BackupError, Destination, Freshness, Replay, Stopped, Unreadable};
use crate::config::ClusterId;
use crate::machine::Machine;
use crate::sessions::Command;
use crate::storage::{self, OfflineDirectory, OfflineError};
use crate::{CommandId, Setup, cluster_id, store};

/// Selects which Raft log entries to include when backing up a stopped node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Entries {
    /// Include only entries up to the node's last recorded commit index.
    #[default]
    Committed,
    /// Include all entries. Use this option when the directory is the last surviving copy of the cluster's
    /// data. Entries after the recorded commit index may be writes that another member acknowledged, or
    /// writes that failed with an unknown outcome.
    All,
}

impl<M: Machine> Setup<M> {
    /// Backs up a stopped node's state to `file`, blocking until the backup is complete.
    ///
    /// This method replays the committed commands that follow the latest snapshot, so use the application
    /// version that last ran on the node, and [skip](crate::Config::skip_command) any command in which it hangs. The
    /// data directory is not modified. To back up a running node, use [`Replica::backup`](crate::Replica::backup).
    ///
    /// # Errors
    /// Returns an error if the data directory is in use, is corrupt or was written by a different kind of
    /// state machine, or if the backup file cannot be written. A stopped node may lack the latest writes, so an
    /// existing file is never replaced.
    pub fn backup(self, file: impl AsRef<Path>) -> Result<Backup, BackupError> {
        self.backup_with(Entries::Committed, file)
    }

    /// Like [`Self::backup`], but lets you choose whether to include log entries that are not known to be
    /// committed.
    ///
    /// # Errors
    /// Returns the same errors as [`Self::backup`].
    pub fn backup_with(self, entries: Entries, file: impl AsRef<Path>) -> Result<Backup, BackupError> {
        let path = &self.config.data_dir;
        let mut machine = self.config.for_replay(self.machine);
        let failed = |problem: &dyn std::fmt::Display| BackupError::directory(path, problem);
        let directory = open(path)?;
        Destination::check_outside(file.as_ref(), path)?;
        let output = BackupFile::create(file.as_ref(), Freshness::MaybeStale, Ancestry::default())?;
        let copy = store::open_copy(&mut machine, path, file.as_ref());
        let _copy = copy.map_err(|error| {
            failed(&format!(
                "failed to copy the embedded store to the backup directory: {error}"
            ))
        })?;
        let (mut replay, header) = replay(path, &directory, machine, entries, &self.config.skipped_commands)?;
        let segments = replay.segments();
        let last = header.last;
        let machine = replay.commit().map_err(|error| failed(&error))?;
        let chunks = chunks_of(machine).map_err(|error| failed(&error))?;
        Ok(Backup {
            left_out: directory
                .last_after(last)
                .map_or(0, |end| end.index.0 - last.index.0),
            ..output.write(header, segments.as_ref(), chunks, &failed)?
        })
    }
}

/// The state after all entries of a stopped node, for a recovery.
pub(crate) fn read_stopped<M: Machine>(
    path: &Path,
    machine: M,
    skipped_commands: &[CommandId],
) -> Result<(Replay<M>, ClusterId), BackupError> {
    let (replay, header) = replay(path, &open(path)?, machine, Entries::All, skipped_commands)?;
    Ok((replay, header.cluster))
}

fn replay<M: Machine>(
    path: &Path,
    directory: &OfflineDirectory,
    mut machine: M,
    entries: Entries,
    skipped_commands: &[CommandId],
) -> Result<(Replay<M>, Header), BackupError> {
    let failed = |problem: Unreadable| BackupError::directory(path, problem);
    // The backup does not depend on the identity, which may be what is damaged.
    let owner = storage::owner(path).ok().flatten();
    if let Some(kind) = &machine.kind() {
        let newest = directory.beginnings().map_err(|error| failed(error.into()))?[0];
        let checked = directory.check_kind(kind, newest, *directory.indexes().end());
        checked.map_err(|error| failed(error.into()))?;
        let last = newest.index.max(*directory.indexes().end());
        if let Some((store, owner)) = machine.embedded_store().zip(owner)
            && let Err(refusal) = claim(store, owner.incarnation.0, last)
        {
            return Err(BackupError::directory(path, refusal));
        }
    }
    let mut stopped = Stopped {
        directory,
        salvage: None,
        skipped_commands,
        notes: Vec::new(),
    };
    let replay = stopped.replay(machine, entries).map_err(failed)?;
    // A user's machine may keep a part of a snapshot that it has refused.
    if let Some(skipped) = stopped.notes.pop() {
        return Err(BackupError::directory(path, skipped));
    }
    let header = Header::of(owner.map_or(cluster_id::DEFAULT, |owner| owner.cluster), &replay);
    Ok((replay, header))
}

/// Returns a human-readable description of the entry at `index` in a stopped node's Raft log. Use it, for
/// example, to inspect a command that caused `apply` to panic.
///
/// This function does not need your application's types and does not modify the data directory.
///
/// # Errors
/// Returns an error if the data directory is in use or cannot be read, or if the log does not contain the
/// entry.
pub fn describe_entry(data_dir: impl AsRef<Path>, index: u64) -> Result<String, BackupError> {
    let path = data_dir.as_ref();
    let directory = open(path)?;
    let (index, range) = (Index(index), directory.indexes());
    if !range.contains(&index) {
        let problem = if range.is_empty() {
            format!("entry {index} not found: the Raft log is empty")
        } else {
            format!(
                "entry {index} not found: the Raft log contains entries {} to {}",
                range.start(),
                range.end()
            )
        };
        return Err(BackupError::directory(path, problem));
    }
    let entries = directory.entries(index, index);
    let entry = entries
        .map_err(|error| BackupError::directory(path, error))?
        .swap_remove(0);
    let text = match entry.payload {
        Payload::Command(command) => describe_command(command),
        Payload::Configuration(members) => format!("membership change to {members}"),
        Payload::Noop => "no-op appended by a leader".to_owned(),
        Payload::Stripped => "command (payload is not stored on a witness)".to_owned(),
    };
    Ok(format!("entry {}: {text}", entry.id))
}

fn describe_command(command: bytes::Bytes) -> String {
    use quorate_node::application::describe;
    match Command::decode(command.clone()) {
        Ok(Command::Plain(command)) => describe(&command),
        Ok(Command::Apply {
            session,
            seq,
            command,
            ..
        }) => format!("{} (request {} of {session})", describe(&command), seq.0),
        Ok(of_sessions) => format!("{of_sessions:?}"),
        Err(_) => describe(&command),
    }
}

fn open(path: &Path) -> Result<OfflineDirectory, BackupError> {
    OfflineDirectory::open(path).map_err(|error| match error {
        OfflineError::NoData(_) => BackupError::directory(
            path,
            "no node data found; specify the directory set in the node's `Config::data_dir`",
        ),
        OfflineError::InUse(_) => BackupError::directory(
            path,
            "the data directory is in use by a running node; stop the node first, or take an online \
             backup with `Replica::backup`",
        ),
        OfflineError::Io { source, .. } => BackupError::directory(path, source),
        OfflineError::Storage(error) => BackupError::directory(path, error),
    })
}
