//! Loads a *base* (a full backup) into a new state machine, as the first step of a restore.
//!
//! A base is a recorded snapshot transfer. Its *parts* hold the sender's responses (*answers*), and its *end object*
//! holds the metadata. The answers go through the code that receives snapshots from peers, and get the same validation.
//! They are written to disk as they arrive, so the state can be larger than memory.
//!
//! Invariants:
//!
//! - The state machine sees the snapshot only after all of it has been received.
//! - A failure of the local disk is never reported as corruption of the backup.
//! - Only the workspace's scratch storage is written to. After an error or a crash, the next attempt starts empty.

use std::path::Path;
use std::sync::Arc;

use quorate_node::contract::Machine;
use quorate_node::replay::Replay;
use quorate_node::storage::{SNAPSHOTS_DIR, Snapshots, StorageError};
use quorate_raft::EntryId;

use super::{Replayed, Workspace};
use crate::archive::{Archive, Base, ProgressMeter};
use crate::error::{ArchiveError, Damage, DamageKind};
use crate::objects::BaseEnd;

/// Restores the state at `base`. The caller fills in the fields of the result that describe the rest of the backup.
pub(super) fn load_base<M: Machine>(
    archive: &Archive,
    base: &Base,
    workspace: &mut dyn Workspace<M>,
    meter: &mut ProgressMeter<'_, '_>,
) -> Result<Replayed<M>, ArchiveError> {
    // This fails if a part is missing from the listing. The download could otherwise store a truncated snapshot.
    let end = archive.own_base_end(base)?;
    let mut machine = workspace.machine();
    check_machine_kind(end.kind.as_deref(), machine.kind().as_deref())?;

    let disk = workspace.disk().map_err(ArchiveError::local)?;
    disk.create_dir(Path::new(SNAPSHOTS_DIR))
        .map_err(ArchiveError::local)?;
    workspace.open_store(&mut machine).map_err(ArchiveError::local)?;
    let snapshots = Snapshots::of(disk);

    // Start from the empty state, as a new member does. That opens the machine's segment storage, which must exist
    // before records can be received.
    let mut empty = end.meta.clone();
    empty.id = EntryId::ZERO;
    let mut replay = Replay::of_snapshot(machine, snapshots.clone(), &empty).map_err(ArchiveError::local)?;

    download_snapshot(archive, base, &end, &snapshots, meter)?;
    // Any failure here counts as local, even if the machine rejects the snapshot's contents, so no older base is tried.
    replay.restore(end.meta).map_err(ArchiveError::local)?;
    replay.skip_commands(workspace.skipped_commands());
    workspace.watch(replay.current_command());

    Ok(Replayed {
        members: Arc::clone(&replay.members),
        replay,
        point: base.name.point,
        cluster: end.cluster.0,
        lineage: base.name.lineage.0,
        later_lineages: 0,
        skips_writes: false,
        highest_revision: 0,
    })
}

/// Rejects the backup of another application, whose bytes might decode without error into a meaningless state. A *kind*
/// is the name that a state machine declares for its data. Two machines without one cannot be told apart.
fn check_machine_kind(stored: Option<&str>, expected: Option<&str>) -> Result<(), ArchiveError> {
    if stored == expected {
        return Ok(());
    }

    let description = match stored {
        // The text comes from the bucket, and could contain terminal control characters.
        Some(kind) => format!("the data of {}", kind.escape_debug()),
        None => WITHOUT_KIND.to_owned(),
    };
    Err(ArchiveError::OtherKind(description))
}

/// Downloads the parts of `base` and stores them as a local snapshot.
fn download_snapshot(
    archive: &Archive,
    base: &Base,
    end: &BaseEnd,
    snapshots: &Snapshots,
    meter: &mut ProgressMeter<'_, '_>,
) -> Result<(), ArchiveError> {
    let name = &base.end()?.name;
    let classify = |error| classify_storage_error(name, error);

    // `listed_chunks` is set if the snapshot refers to *segment files*, in which a machine keeps records outside of its
    // snapshot. In both cases, `read_parts` verifies each part's checksum.
    match end.listed_chunks {
        // The snapshot consists only of the state machine's own chunks.
        None => {
            let mut writer = snapshots.create(&end.meta).map_err(classify)?;
            archive.read_parts(base, |object, part| {
                for chunk in part.answers.iter().flat_map(|answer| &answer.pieces) {
                    writer.write_chunk(chunk).map_err(classify)?;
                }
                meter.count(object)
            })?;
            writer.finish().map_err(classify)
        }
        // The chunks are followed by the records of segment files.
        Some(chunk_count) => {
            let mut incoming = snapshots.receive(&end.meta, chunk_count).map_err(classify)?;
            archive.read_parts(base, |object, part| {
                for answer in part.answers {
                    // The answers were recorded in the order in which a member without data requests them. Once there
                    // is no further request, the snapshot is complete.
                    if let Some(request) = incoming.wanted() {
                        incoming.take(&request, &answer.pieces).map_err(classify)?;
                    }
                }
                meter.count(object)
            })?;
            // This fails if the answers ended before the snapshot was complete.
            incoming.finish().map_err(classify)
        }
    }
}

/// Decides whether the backup or the local machine is at fault. Corruption makes the restore try an older base. Doing
/// that for a full disk would download every base in vain, and then report an intact backup as corrupt.
fn classify_storage_error(object: &str, error: StorageError) -> ArchiveError {
    // The sender is the backup: its data is malformed, too large, or needs segment storage that this machine lacks.
    if error.is_senders_fault() {
        Damage::new(object, DamageKind::InconsistentParts).into()
    } else {
        ArchiveError::local(error)
    }
}

/// Describes a backup whose state machine declares no kind.
const WITHOUT_KIND: &str = "data for the Quorate server or for a custom `Machine` implementation";
