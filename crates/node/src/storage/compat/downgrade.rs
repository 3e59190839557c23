//! Turns a data directory with segments into one that a release without segments can open.
//!
//! The snapshot from which the node starts is replaced first, by a rename. Other listed snapshots go next, and the
//! segments last. So after a crash this release starts in the directory, and the work can be done again.

use std::io;
use std::path::Path;
use std::sync::Arc;

use quorate_raft::{Configuration, GroupId, SnapshotMeta};
use quorate_segments::Segments;
use quorate_wal::Disk;

use crate::contract::Machine;
use crate::storage::{
    Export, SEGMENTS_DIR, SNAPSHOTS_DIR, Snapshots, StorageError, WAL_DIR, newest_or_first,
};

/// Replaces the node's snapshot by its [`Machine::export`], and removes all lists and segments. No node may run on
/// `disk`. Returns false if there was nothing to do.
///
/// # Errors
/// If the data is damaged, the machine cannot export, or the disk has no room for the whole state.
pub fn remove_segments<M: Machine>(disk: &Arc<dyn Disk>, group: GroupId) -> Result<bool, StorageError> {
    let snapshots = Snapshots::open(Arc::clone(disk))?;
    let mut listed = snapshots.ids()?;
    // A file that cannot be read may have a list too.
    listed.retain(|id| snapshots.is_listed(*id).unwrap_or(true));
    let sync = || {
        disk.sync_dir(Path::new(SNAPSHOTS_DIR))
            .map_err(|error| StorageError::io(SNAPSHOTS_DIR, error))
    };
    // An earlier run may have been killed before its last change was durable.
    sync()?;
    let has_lists = !listed.is_empty();
    if has_lists {
        let log = quorate_wal::read_log(Arc::clone(disk), Path::new(WAL_DIR))?;
        log.damage.map_or(Ok(()), Err)?;
        let start = newest_or_first(
            &snapshots,
            log.recovered.groups.get(&group.0),
            Configuration::unknown(),
        )?;
        if let Some(segments) = snapshots.segments(start.id)? {
            replace(&snapshots, &start, segments, M::export)?;
        }
        listed.retain(|id| *id != start.id);
    }
    // This removes the layers too, even those that an earlier run has left.
    snapshots.remove(listed)?;
    let failed = |error| StorageError::io(SEGMENTS_DIR, error);
    let mut names = match disk.list(Path::new(SEGMENTS_DIR)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Vec::new(),
        names => names.map_err(failed)?,
    };
    names.retain(|name| quorate_segments::is_engine_file(name));
    for name in &names {
        disk.remove(&Path::new(SEGMENTS_DIR).join(name)).map_err(failed)?;
    }
    Ok(has_lists || !names.is_empty())
}

fn replace(
    snapshots: &Snapshots,
    meta: &SnapshotMeta,
    segments: Segments,
    export: Export,
) -> Result<(), StorageError> {
    let mut chunks = snapshots.read(meta.id)?;
    let mut writer = snapshots.create(meta)?;
    match export(segments, &mut chunks, &mut |chunk| {
        writer.write_chunk(&chunk).map_err(io::Error::other)
    }) {
        Ok(()) => writer.finish(),
        Err(error) => writer
            .abandon()
            .and(Err(StorageError::io("failed to export the state", error))),
    }
}
