//! Opening a node's storage. A damaged or missing snapshot is replaced on the way.

use std::sync::Arc;

use quorate_raft::{Configuration, EntryId, MemberKind};
use quorate_wal::Disk;

use super::{PeerNetwork, storage_options};
use crate::config::Config;
use crate::error::StartError;
use crate::machine::Machine;
use crate::storage::{Opened, SnapshotRepair, Snapshots, Storage, StorageError};
use crate::transport::snapshot_repair;

pub(super) fn open_storage<M: Machine>(
    config: &Config,
    members: &Configuration,
    disk: &Arc<dyn Disk>,
    network: &PeerNetwork,
    machine: &M,
) -> Result<(Storage, Opened), StartError> {
    let within = |error: StorageError| error.within(&config.data_dir.display().to_string());
    let options = || storage_options(config, members.clone());
    let opened = match Snapshots::of(Arc::clone(disk)).check_newest() {
        Ok(()) => Storage::open(Arc::clone(disk), options()?),
        Err(damage) => Err(damage),
    };
    let (storage, opened) = match opened {
        Err(damage) if damage.needs_other_snapshot() => {
            let repair = SnapshotRepair::begin(Arc::clone(disk), options()?).map_err(within)?;
            let damage = within(damage);
            let problem = damage.damage().map(|damage| damage.problem);
            tracing::warn!(problem, "the node looks for another snapshot to start from");
            let id = replace_snapshot(config, repair, disk, network, machine)
                .map_err(within)?
                .ok_or(damage)?;
            tracing::warn!(%id, "the snapshot was replaced; check the disk");
            Storage::open(Arc::clone(disk), options()?).map_err(within)?
        }
        opened => opened.map_err(within)?,
    };
    if let Some(cut) = &opened.cut {
        tracing::warn!(
            ?cut,
            "the unfinished tail that a crash left in the log was cut off"
        );
    }
    Ok((storage, opened))
}

/// Returns the snapshot that the node can start from: an older one of its own, or else another member's.
fn replace_snapshot<M: Machine>(
    config: &Config,
    repair: SnapshotRepair,
    disk: &Arc<dyn Disk>,
    network: &PeerNetwork,
    machine: &M,
) -> Result<Option<EntryId>, StorageError> {
    let older = repair.finish()?;
    let (None, PeerNetwork::Sockets(listener)) = (older, network) else {
        return Ok(older);
    };
    if repair.members.kind(config.node) == MemberKind::Full {
        repair.open_segments(machine)?;
    }
    if let Err(error) = snapshot_repair::fetch(config, listener, disk, &repair) {
        tracing::warn!(%error, "no snapshot could be fetched");
        return Ok(None);
    }
    repair.finish()
}
