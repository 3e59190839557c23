//! Reads the data directory of a stopped node: its state for a backup, or one entry of its log.
//!
//! Nothing in the directory is changed, so it may be a copy, or on a read-only disk.

use std::path::Path;

use quorate_raft::{EntryId, Index, Payload};
use quorate_segments::Segments;
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::file::Header;
use super::restore::chunks_of;
use super::{Backup, BackupError, save};
use crate::apply::{Applier, ApplyTask, Respond};
use crate::config::{ClusterId, Config};
use crate::machine::{Machine, StateMachine, Typed};
use crate::sessions::{Command, SessionLimits, Sessions};
use crate::storage::{self, OfflineDirectory, OfflineError};
use crate::{Large, LargeStateMachine, cluster_id};

/// The entries of a stopped node's log that go into a backup.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Entries {
    /// Those that the node knew to be committed.
    #[default]
    Committed,
    /// All of them, for the last copy of a cluster's data. The later ones may have been acknowledged by another member,
    /// or may have failed with an unknown outcome.
    All,
}

impl Config {
    /// Saves the state in this node's data directory to `file`, while the node is stopped. Blocks meanwhile.
    ///
    /// The committed commands after the newest snapshot are applied to `S` in memory, so use the version of your
    /// program that ran last. The directory is not changed. [`Replica::backup`](crate::Replica::backup) saves the
    /// state of a running node.
    ///
    /// # Errors
    /// If the directory is in use, damaged or of another kind of machine, or the file cannot be written.
    pub fn backup<S: StateMachine>(&self, file: impl AsRef<Path>) -> Result<Backup, BackupError> {
        save_directory(&self.data_dir, Typed::<S>::default(), Entries::Committed, file)
    }

    /// As [`Config::backup`], for a node that was started with [`Config::start_with_sessions`].
    ///
    /// # Errors
    /// As [`Config::backup`].
    pub fn backup_with_sessions<S>(&self, file: impl AsRef<Path>) -> Result<Backup, BackupError>
    where
        S: StateMachine<Response: Serialize + DeserializeOwned>,
    {
        let machine = Sessions::new(Typed::<S>::default(), SessionLimits::default());
        save_directory(&self.data_dir, machine, Entries::Committed, file)
    }

    /// As [`Config::backup`], for a node that was started with [`Config::start_large`].
    ///
    /// # Errors
    /// As [`Config::backup`].
    pub fn backup_large<S: LargeStateMachine>(&self, file: impl AsRef<Path>) -> Result<Backup, BackupError> {
        save_directory(&self.data_dir, Large::<S>::default(), Entries::Committed, file)
    }
}

/// As [`Config::backup`], for any `machine` in its initial state, and with a choice of the entries.
///
/// # Errors
/// As [`Config::backup`].
pub fn save_directory<M: Machine>(
    data_dir: impl AsRef<Path>,
    mut machine: M,
    entries: Entries,
    file: impl AsRef<Path>,
) -> Result<Backup, BackupError> {
    let path = data_dir.as_ref();
    let failed = |problem: &dyn std::fmt::Display| BackupError::directory(path, problem);
    let directory = open(path)?;
    if let Some(damage) = directory.damage() {
        return Err(failed(damage));
    }
    let beginnings = directory.beginnings().map_err(|error| failed(&error))?;
    let snapshot = beginnings.first().copied().unwrap_or(EntryId::ZERO);
    let end = directory
        .last_after(snapshot)
        .map_err(|error| failed(&error))?
        .index;
    let committed = directory.committed().map_err(|error| failed(&error))?;
    let last = match entries {
        Entries::Committed => committed.min(end),
        Entries::All => end,
    };
    if let Some(kind) = &machine.kind() {
        directory
            .check_kind(kind, snapshot, end)
            .map_err(|error| failed(&error))?;
    }
    let segments = load(&directory, snapshot, &mut machine).map_err(|error| failed(&error))?;
    let mut applier = Applier::<M, Nobody>::detached(machine, snapshot);
    while applier.applied().index < last {
        let entries = directory.entries(applier.applied().index.next(), last);
        let entries = entries.map_err(|error| failed(&error))?;
        if entries.iter().any(|entry| entry.payload == Payload::Stripped) {
            return Err(failed(&WITNESS));
        }
        let task = ApplyTask::<Nobody, _> {
            entries,
            ..ApplyTask::default()
        };
        applier.process(task).map_err(|error| failed(&error))?;
    }
    // The backup does not depend on the identity, which may be what is damaged.
    let owner = storage::owner(path).ok().flatten();
    let (cluster, applied) = (
        owner.map_or(cluster_id::DEFAULT, |owner| owner.cluster),
        applier.applied(),
    );
    let backup = save_state(
        file.as_ref(),
        (cluster, applied),
        applier.machine_mut(),
        segments.as_ref(),
        &failed,
    )?;
    Ok(Backup {
        left_out: end.0 - last.0,
        ..backup
    })
}

/// Saves the state of a machine that is not used afterwards. `failed` makes the error if the state cannot be read.
pub(crate) fn save_state<M: Machine>(
    file: &Path,
    (cluster, last): (ClusterId, EntryId),
    machine: &mut M,
    segments: Option<&Segments>,
    failed: &dyn Fn(&dyn std::fmt::Display) -> BackupError,
) -> Result<Backup, BackupError> {
    let header = Header {
        cluster,
        last,
        last_position: segments.map(Segments::last),
        kind: machine.kind(),
    };
    let chunks = chunks_of(machine).map_err(|error| failed(&error))?;
    save::write(file, header, segments, chunks, failed)
}

/// Returns the entry at `index` in the log of a stopped node as text, such as the one at which `apply` has panicked.
///
/// It needs none of your types. The directory is not changed.
///
/// # Errors
/// If the directory is in use or cannot be read, or its log does not have this entry.
pub fn describe_entry(data_dir: impl AsRef<Path>, index: u64) -> Result<String, BackupError> {
    let path = data_dir.as_ref();
    let directory = open(path)?;
    let (index, range) = (Index(index), directory.indexes());
    if !range.contains(&index) {
        let problem = match range.is_empty() {
            true => format!("its log has no entry {index}: it is empty"),
            false => format!(
                "its log has no entry {index}, only {} to {}",
                range.start(),
                range.end()
            ),
        };
        return Err(BackupError::directory(path, problem));
    }
    let entries = directory.entries(index, index);
    let entry = entries
        .map_err(|error| BackupError::directory(path, error))?
        .swap_remove(0);
    let text = match entry.payload {
        Payload::Command(command) => describe_command(command),
        Payload::Configuration(members) => format!("the members become {members}"),
        Payload::Noop => "a new leader begins its term".to_owned(),
        Payload::Stripped => "a command, of which a witness keeps nothing".to_owned(),
    };
    Ok(format!("entry {}: {text}", entry.id))
}

fn describe_command(command: bytes::Bytes) -> String {
    use quorate_node::encoding::describe;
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
        OfflineError::NoData(_) => {
            BackupError::directory(path, "it has no data of a node; give the `data_dir` of a node's `Config`")
        }
        OfflineError::InUse(_) => BackupError::directory(
            path,
            "it is in use by a running node; stop the node first, or get a backup from it with `Replica::backup`",
        ),
        OfflineError::Io { source, .. } => BackupError::directory(path, source),
        OfflineError::Storage(error) => BackupError::directory(path, error),
    })
}

/// Restores `machine` from a snapshot. Returns its segments, whose new records stay in memory.
fn load<M: Machine>(
    directory: &OfflineDirectory,
    snapshot: EntryId,
    machine: &mut M,
) -> Result<Option<Segments>, Box<dyn std::error::Error>> {
    let has_state = snapshot.index > Index::ZERO;
    let listed = has_state
        .then(|| directory.segments(snapshot))
        .transpose()?
        .flatten();
    let segments = match (machine.segment_options(), listed) {
        (None, Some(_)) => return Err(storage::StorageError::NeedsSegments { id: snapshot }.into()),
        (None, None) => None,
        (Some(_), listed) => Some(listed.unwrap_or_else(Segments::in_memory)),
    };
    if let Some(segments) = &segments {
        machine.attach(segments.clone());
    }
    if has_state {
        let mut chunks = directory.snapshot(snapshot)?.1.peekable();
        if chunks.peek().is_none() {
            return Err(WITNESS.into());
        }
        machine.restore(&mut chunks)?;
    }
    Ok(segments)
}

/// Stands for the callers of a machine that has none.
struct Nobody;

impl<T> Respond<T> for Nobody {
    fn respond(self, _value: T) {}
}

const WITNESS: &str = "it is the directory of a witness, which keeps no state; use that of another member";
