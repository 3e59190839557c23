//! Describes the copies of a cluster's data that a member has. Changes nothing, and applies no log entry.
//!
//! # Invariants
//!
//! - Corrupt data is reported as such, and never as absent, so that a plan can list what it may lose.
//! - A failure that an operator can fix, such as a missing permission, is an error. Reporting it as corruption would
//!   make a recovery pass over intact data.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use quorate_raft::{Configuration, Status};
use quorate_wal::Disk;

use super::Directory;
use crate::codec::frame::ClusterId;
use crate::source::{Condition, Data, LogSummary, Slot};
use crate::storage::ancestry::Ancestry;
use crate::storage::layout::{self, Contents};
use crate::storage::outline::{GROUP, Outline};
use crate::storage::{ProgressFile, StorageError, WAL_DIR, identity};
use crate::succession::replacement;

/// The reason why a data directory cannot be described.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum InspectError {
    /// The files of one copy are spread over two directories.
    #[error("the member was interrupted while moving its data; start it, so that it completes the move")]
    UnfinishedMove,
    /// The files cannot be accessed, or have a newer format.
    #[error(transparent)]
    Storage(#[from] StorageError),
}

/// Describes the current and the set-aside data in the data directory at the root of `disk`, in which no node runs.
/// This reads the WAL and the latest snapshot of each copy, so callers should keep the result until the data changes.
///
/// # Errors
/// See [`InspectError`].
pub fn stopped(disk: &Arc<dyn Disk>) -> Result<BTreeMap<Slot, Data>, InspectError> {
    let mut data = set_aside(disk)?;
    if let Some(mut current) = copy(disk)? {
        current.is_replaced = current
            .cluster()
            .is_some_and(|cluster| replacement::is_recorded(disk.as_ref(), cluster));
        data.insert(Slot::Current, current);
    }
    Ok(data)
}

/// Describes only the set-aside data. A node may be running.
///
/// # Errors
/// See [`InspectError`].
pub fn set_aside(disk: &Arc<dyn Disk>) -> Result<BTreeMap<Slot, Data>, InspectError> {
    let directory = unlocked(disk);
    if directory.has_unfinished_move()? {
        return Err(InspectError::UnfinishedMove);
    }
    let mut all = BTreeMap::new();
    for number in directory.set_aside_numbers()? {
        let slot = Slot::SetAside(number);
        // A running node may be deleting this directory, which must not hide the member's other data.
        let unreadable = Data {
            condition: Condition::Corrupt,
            ..Data::default()
        };
        if let Some(mut data) = copy(&directory.subdirectory(&slot.path())).unwrap_or(Some(unreadable)) {
            if data.condition == Condition::Intact {
                data.condition = Condition::Retired;
            }
            all.insert(slot, data);
        }
    }
    Ok(all)
}

/// Describes the current data of a running node of `cluster`. The caller adds the revision.
///
/// # Errors
/// Fails if the disk fails.
pub fn running(disk: &Arc<dyn Disk>, cluster: ClusterId, status: &Status) -> Result<Data, StorageError> {
    // The status has no other entry IDs, and the terms between two entries are known only if they are equal.
    let mut known = [status.base, status.snapshot].into_iter();
    let log = LogSummary {
        cluster,
        last: status.last,
        committed: status.commit_index.min(status.last.index),
        term_starts: Vec::from_iter(known.find(|entry| entry.term == status.last.term)),
    };
    Ok(Data {
        log: Some(log),
        ancestry: Ancestry::read(disk.as_ref())?,
        condition: Condition::Intact,
        membership: Some((status.id, Configuration::clone(&status.configuration))),
        // The file lags. Following a leader does not resolve a dispute, because the node still rejects its snapshots.
        is_disputed: status.refuses.is_some()
            || ProgressFile::is_disputed_at(disk.as_ref(), status.commit_index),
        revision: None,
        required_bytes: required_bytes(disk, &contents(disk)?),
        current_at: None,
        upload: None,
        is_replaced: false,
    })
}

/// Describes the one copy at the root of `disk`, which no node uses. Returns `None` if it has no data.
///
/// # Errors
/// Fails if the files cannot be accessed, or have a newer format.
pub fn copy(disk: &Arc<dyn Disk>) -> Result<Option<Data>, StorageError> {
    let contents = contents(disk)?;
    let is_proof_of_data = |path: &Path| {
        path == Path::new(identity::FILE) || layout::DIRECTORIES.iter().any(|name| path.starts_with(name))
    };
    if !contents.data.iter().any(|path| is_proof_of_data(path)) {
        return Ok(None);
    }

    // If corruption has changed the cluster ID, the planner sees different clusters and asks the operator.
    let owner = identity::salvage(disk.as_ref())?;
    let outline = Outline::read(disk, GROUP)?;
    let members = outline.members.as_deref().cloned();
    let membership = owner.map(|(_, node)| node).zip(members);
    // The configuration identifies a witness only while that witness is a member.
    let is_member = membership
        .as_ref()
        .is_some_and(|(node, members)| members.is_member(*node));
    let condition = if !outline.is_readable || (outline.is_stripped && !is_member) {
        Condition::Corrupt
    } else if outline.may_start && identity::owner(disk.as_ref()).is_some() {
        Condition::Intact
    } else {
        Condition::Retired
    };

    let omitted_terms = outline.term_starts.len().saturating_sub(MAX_TERMS);
    Ok(Some(Data {
        log: owner.map(|(cluster, _)| LogSummary {
            cluster,
            last: outline.last,
            committed: outline.committed,
            term_starts: outline.term_starts[omitted_terms..].to_vec(),
        }),
        ancestry: Ancestry::read(disk.as_ref())?,
        condition,
        membership,
        is_disputed: ProgressFile::is_disputed_in(disk.as_ref()),
        revision: None,
        required_bytes: required_bytes(disk, &contents) + outline.tail_bytes,
        current_at: None,
        upload: None,
        is_replaced: false,
    }))
}

/// A new cluster needs a copy of the state, but only one file for its empty WAL.
fn required_bytes(disk: &Arc<dyn Disk>, contents: &Contents) -> u64 {
    let directory = unlocked(disk);
    let (wal, state): (Vec<_>, Vec<_>) = contents.data.iter().partition(|path| path.starts_with(WAL_DIR));
    let wal_bytes = wal.iter().map(|path| directory.bytes_of(path)).max();
    let state_bytes: u64 = state.iter().map(|path| directory.bytes_of(path)).sum();
    state_bytes + wal_bytes.unwrap_or(0)
}

fn contents(disk: &Arc<dyn Disk>) -> Result<Contents, StorageError> {
    Contents::of(disk.as_ref(), Path::new("")).map_err(|error| StorageError::io(".", error))
}

/// Only changes need the directory lock.
fn unlocked(disk: &Arc<dyn Disk>) -> Directory {
    Directory::new(Arc::clone(disk), ".".to_owned(), Box::new(|| Ok(Box::new(()))))
}

/// Limits the size of a report. Logs that diverged in an earlier term differ in the later ones too.
const MAX_TERMS: usize = 64;
