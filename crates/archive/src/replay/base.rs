//! Loads a full backup.

use std::path::Path;
use std::sync::Arc;

use quorate_node::Machine;
use quorate_node::replay::Replay;
use quorate_node::storage::{SNAPSHOTS_DIR, Snapshots, StorageError};
use quorate_raft::EntryId;

use super::{Replayed, Workspace};
use crate::archive::{Archive, Base, ProgressMeter};
use crate::error::{ArchiveError, Damage};
use crate::objects::BaseEnd;

impl Archive {
    pub(super) fn load<M: Machine>(
        &self,
        base: &Base,
        workspace: &mut dyn Workspace<M>,
        meter: &mut ProgressMeter<'_, '_>,
    ) -> Result<Replayed<M>, ArchiveError> {
        let (end, mut machine) = (self.base_end(base)?, workspace.machine());
        if end.kind != machine.kind() {
            let kind = end
                .kind
                .map(|kind| format!("the data of {}", kind.escape_debug()));
            return Err(ArchiveError::OtherKind(
                kind.unwrap_or_else(|| WITHOUT_KIND.to_owned()),
            ));
        }
        let disk = workspace.disk().map_err(ArchiveError::local)?;
        disk.create_dir(Path::new(SNAPSHOTS_DIR))
            .map_err(ArchiveError::local)?;
        workspace.open_store(&mut machine).map_err(ArchiveError::local)?;
        let snapshots = Snapshots::of(disk);
        let mut nothing = end.meta.clone();
        nothing.id = EntryId::ZERO;
        let mut replay =
            Replay::of_snapshot(machine, snapshots.clone(), &nothing).map_err(ArchiveError::local)?;
        self.receive(base, &end, &snapshots, meter)?;
        replay.restore(end.meta).map_err(ArchiveError::local)?;
        Ok(Replayed {
            members: Arc::clone(&replay.members),
            replay,
            point: base.name.point,
            cluster: end.cluster.0,
            lineage: base.name.lineage.0,
            later_lineages: 0,
            skips_writes: false,
            predecessor: None,
            highest_revision: 0,
        })
    }

    /// Stores a base as a snapshot.
    fn receive(
        &self,
        base: &Base,
        end: &BaseEnd,
        snapshots: &Snapshots,
        meter: &mut ProgressMeter<'_, '_>,
    ) -> Result<(), ArchiveError> {
        let name = &base.end()?.name;
        let failed = |error: StorageError| match error.is_senders_fault() {
            true => Damage::new(name, "belongs to a full backup whose parts are inconsistent").into(),
            false => ArchiveError::local(error),
        };
        let Some(chunks) = end.listed_chunks else {
            let mut writer = snapshots.create(&end.meta).map_err(failed)?;
            self.read_parts(base, |object, part| {
                let mut chunks = part.answers.iter().flat_map(|answer| &answer.pieces);
                chunks
                    .try_for_each(|chunk| writer.write_chunk(chunk))
                    .map_err(failed)?;
                meter.count(object)
            })?;
            return writer.finish().map_err(failed);
        };
        let mut incoming = snapshots.receive(&end.meta, chunks).map_err(failed)?;
        self.read_parts(base, |object, part| {
            for answer in part.answers {
                if let Some(wanted) = incoming.wanted() {
                    incoming.take(&wanted, &answer.pieces).map_err(failed)?;
                }
            }
            meter.count(object)
        })?;
        incoming.finish().map_err(failed)
    }
}

const WITHOUT_KIND: &str = "data for the Quorate server or for a custom `Machine` implementation";
