//! Opening a node's storage: the random numbers, the connections and the log lines that [`Storage::open_healing`] needs,
//! and the check of its kind of machine.

use std::sync::Arc;

use quorate_node::apply::ApplyFailure;
use quorate_raft::{Configuration, MemberKind};
use quorate_wal::Disk;

use super::{PeerNetwork, storage_options};
use crate::config::Config;
use crate::error::StartError;
use crate::machine::Machine;
use crate::storage::{Healing, Opened, Options, SnapshotRepair, Starter, Storage, StorageError, kind};
use crate::store;
use crate::transport::snapshot_repair;

pub(super) fn open_storage<M: Machine>(
    config: &Config,
    members: &Configuration,
    disk: &Arc<dyn Disk>,
    network: &PeerNetwork,
    machine: &mut M,
) -> Result<(Storage, Opened), StartError> {
    let mut start = Start {
        config,
        members,
        disk,
        network,
        has_store: machine.embedded_store().is_some(),
    };
    let within = |error: StorageError| error.within(&config.data_dir.display().to_string());
    // A witness keeps no state, so any machine will do.
    let mut unrecorded = machine.kind().filter(|_| config.kind() == MemberKind::Full);
    if let Some(own) = &unrecorded
        && kind::check_recorded(disk.as_ref(), own).map_err(within)?
    {
        unrecorded = None;
    }
    if let PeerNetwork::Local(network) = network
        && let log = network.log_of(config.node)
        && !log.is_new()
    {
        let (mut storage, opened) = Storage::open_healing(disk, machine, &mut start)?;
        log.store(&mut storage, opened.stored.snapshot)?;
    }
    let (storage, opened) = Storage::open_healing(disk, machine, &mut start)?;
    if let Some(cut) = &opened.cut {
        tracing::warn!(
            ?cut,
            "truncated an incomplete write left at the end of the WAL by a crash"
        );
    }
    if let Some(own) = unrecorded {
        let data = kind::Data {
            snapshots: &storage.snapshots(),
            snapshot: opened.stored.snapshot.id,
            log: &storage.reader(),
            last: opened.stored.last.index,
        };
        if data.check(&own).map_err(within)? {
            kind::record(storage.guard().as_ref(), &own).map_err(within)?;
        }
    }
    open_store(config, network, machine)?;
    Ok((storage, opened))
}

/// Opens the machine's own store, if it has one. A store needs real files, also on a local network.
fn open_store(config: &Config, network: &PeerNetwork, machine: &mut impl Machine) -> Result<(), StartError> {
    let opened = match network {
        _ if machine.embedded_store().is_none() => Ok(()),
        PeerNetwork::Sockets(_) => store::open(machine, &config.data_dir),
        PeerNetwork::Local(network) => {
            (network.folder_of(config.node)).and_then(|it| store::open(machine, &it))
        }
    };
    opened.map_err(|error| StartError::State {
        directory: config.data_dir.clone(),
        source: ApplyFailure::of_store(&error),
    })
}

struct Start<'a> {
    config: &'a Config,
    members: &'a Configuration,
    disk: &'a Arc<dyn Disk>,
    network: &'a PeerNetwork,
    has_store: bool,
}

impl Starter for Start<'_> {
    type Error = StartError;

    fn options(&mut self) -> Result<Options, StartError> {
        storage_options(self.config, self.members.clone())
    }

    fn fetch_snapshot(&mut self, repair: &SnapshotRepair) {
        if let PeerNetwork::Sockets(listener) = self.network
            && let Err(error) = snapshot_repair::fetch(self.config, listener, self.disk, repair)
        {
            tracing::warn!(%error, "failed to fetch a snapshot from peers");
        }
    }

    fn has_store(&self) -> bool {
        self.has_store
    }

    fn report(&mut self, healing: Healing) {
        tracing::warn!("{healing}");
    }
}
