//! Translates the log and the newest snapshot into the state from which the core starts.

use std::sync::Arc;

use quorate_raft::{Configuration, EntryId, GroupId, HardState, Index, Payload, SnapshotMeta, Stored};
use quorate_wal::{RecoveredGroup, Wal};

use super::recovery::{LogAction, entry_id, lacks_committed};
use super::{LogReader, Snapshots, StorageError, reset_to};
use crate::codec::stored;

/// The newest snapshot that has all entries that the log knows to be committed. A new group gets one at index 0 with
/// its first members. It is stored like any other, so that a later start cannot begin the group with different
/// members.
pub(crate) fn newest_or_first(
    snapshots: &Snapshots,
    log: Option<&RecoveredGroup>,
    configuration: Configuration,
) -> Result<SnapshotMeta, StorageError> {
    let (_, committed) = state_of(log)?;
    let is_refused = |id: &EntryId| log.is_some_and(|log| lacks_committed(log, committed, *id));
    if let Some(newest) = snapshots.ids()?.into_iter().rev().find(|id| !is_refused(id)) {
        return snapshots.meta(newest);
    }
    let first = SnapshotMeta {
        id: EntryId::ZERO,
        configuration: Arc::new(configuration),
    };
    if log.is_none() {
        snapshots.create(&first)?.finish()?;
    }
    Ok(first)
}

/// The state from which the core starts, and the last index that is known to be committed, as far as the log
/// reaches.
pub(super) fn recover(
    wal: &mut Wal,
    group: GroupId,
    log: Option<&RecoveredGroup>,
    snapshot: SnapshotMeta,
    action: LogAction,
) -> Result<(Stored, Index), StorageError> {
    let (mut hard_state, committed) = state_of(log)?;
    if hard_state.term < snapshot.id.term {
        // The snapshot became durable before its term did. No vote was given in that term.
        hard_state = HardState {
            term: snapshot.id.term,
            vote: None,
        };
    }
    let (base, terms, last) = match (log, action) {
        (Some(log), LogAction::Keep) => {
            let terms = log.terms.iter().copied().map(entry_id).collect();
            (entry_id(log.base), terms, entry_id(log.last))
        }
        (None, LogAction::Keep) => {
            // A snapshot can become durable before the first write. A log without any record would count as lost then.
            let (group, body) = (group.0, stored::encode_hard_state(&hard_state));
            wal.append(&[quorate_wal::Record::State { group, body }])?;
            wal.sync()?;
            (EntryId::ZERO, Vec::new(), EntryId::ZERO)
        }
        (_, LogAction::Reset) => {
            wal.append(&[reset_to(group, snapshot.id)])?;
            wal.sync()?;
            (snapshot.id, Vec::new(), snapshot.id)
        }
    };
    let reader = LogReader::new(wal.reader(), group);
    let stored = Stored {
        hard_state,
        configurations: configurations(&reader, snapshot.id.index, last.index)?,
        snapshot,
        base,
        terms,
        last,
    };
    Ok((stored, committed.min(last.index)))
}

pub(super) fn state_of(log: Option<&RecoveredGroup>) -> Result<(HardState, Index), StorageError> {
    let body = log.and_then(|log| log.state.as_ref());
    body.map_or(Ok(Default::default()), |body| {
        stored::decode_state(body.clone())
            .map_err(|source| StorageError::record("term and vote".to_owned(), source))
    })
}

/// The configurations among the entries after `after`, up to `last`.
fn configurations(
    reader: &LogReader,
    after: Index,
    last: Index,
) -> Result<Vec<(Index, Arc<Configuration>)>, StorageError> {
    let mut configurations = Vec::new();
    let mut next = after.next();
    while next <= last {
        for entry in reader.entries(next, last, SCAN_BYTES)? {
            next = entry.id.index.next();
            if let Payload::Configuration(configuration) = entry.payload {
                configurations.push((entry.id.index, configuration));
            }
        }
    }
    Ok(configurations)
}

/// The bytes that are read at once while the log is searched.
pub(super) const SCAN_BYTES: u64 = 4 << 20;
