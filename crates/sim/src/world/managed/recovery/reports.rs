//! What the members and the backup report to a survey, and what they really contain.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use quorate_archive::Replayed;
use quorate_node::codec::frame::ClusterId;
use quorate_node::managed::Wanted;
use quorate_node::recovery::{
    self, Activity, Data, Duty, MemberReport, Participant, Peer, Slot, Source, inspect,
};
use quorate_node::replay::Replay;
use quorate_node::storage::{SET_ASIDE, identity};
use quorate_raft::{Index, MemberKind};
use quorate_wal::{Disk, DiskOp, MemDisk};

use super::ledger::{Contents, Ledger};
use super::revisions::Revisions;
use crate::liveness::ServiceRule;
use crate::replicated::Replicated;
use crate::world::cluster::Cluster;
use crate::world::environment::Environment;
use crate::world::keyspace::KeyspaceWorkload;
use crate::world::managed::hosts::recovery::{chunks_of, replay_log};
use crate::world::managed::hosts::volume::{Condition, Volume, read};
use crate::world::managed::hosts::{Host, Hosts};
use crate::world::managed::{Checked, letter, machine};

/// A state in the backup.
#[derive(Clone)]
pub(in crate::world::managed) struct BackedUp {
    pub(in crate::world::managed) source: Source,
    pub(in crate::world::managed) contents: Contents,
    pub(in crate::world::managed) chunks: Vec<Bytes>,
}

/// A copy of a host's disk, on which the simulator can find out what each directory contains.
pub(in crate::world::managed) struct Image {
    pub(super) host: usize,
    disk: MemDisk,
    volume: Volume,
}

impl BackedUp {
    /// Takes a state that was restored from `source`.
    pub(in crate::world::managed) fn restored(source: Source, mut replayed: Replayed<Replicated>) -> Self {
        let last = replayed.last();
        Self {
            source,
            contents: Contents {
                cluster: ClusterId(replayed.cluster),
                last,
                committed: last.index,
                state: Some(replayed.machine().machine().state()),
            },
            chunks: chunks_of(replayed.machine()),
        }
    }
}

impl Contents {
    /// Takes the applied state of the node on `host`.
    pub(in crate::world::managed) fn of(cluster: &mut Cluster, host: usize) -> Self {
        let (cluster_id, _) = cluster.server(machine(host)).owner;
        let applier = &cluster.running(machine(host)).apply.applier;
        let last = applier.applied();
        Self {
            cluster: cluster_id,
            last,
            committed: last.index,
            state: Some(applier.machine().machine().state()),
        }
    }
}

impl Image {
    pub(in crate::world::managed) fn of(cluster: &Cluster, hosts: &Hosts, host: usize) -> Self {
        let (disk, volume) = hosts.copy_of(cluster, host);
        // Only these two files keep a node from opening a retired or corrupt directory.
        for data in volume.all() {
            let path = Path::new(data.path.as_deref().unwrap_or_default());
            let _ = disk.remove(&path.join("PROGRESS"));
            if data.condition == Condition::Nameless {
                let _ = disk.flip(&path.join(identity::FILE), 0, 0x0f);
            }
        }
        Self { host, disk, volume }
    }

    /// Opens each directory as a node does, and replays its whole log.
    pub(in crate::world::managed) fn replay(
        &self,
        env: &Environment,
        cluster: &mut Cluster,
        keyspace: &mut KeyspaceWorkload,
        ledger: &mut Ledger,
    ) -> BTreeMap<Slot, (Contents, Option<Replay<Replicated>>)> {
        let mut all = BTreeMap::new();
        for mut data in self.volume.all().cloned() {
            let Some(slot) = data.path.as_deref().and_then(slot_at) else {
                continue;
            };
            let Ok((storage, opened)) = read(env, cluster, self.host, &self.disk, &mut data) else {
                continue;
            };
            let has_state = data.kind == MemberKind::Full && data.last.index > Index::ZERO;
            let mut replay = has_state.then(|| {
                replay_log(keyspace.empty_machine(env), &storage, &opened).expect("logs are not corrupted")
            });
            if let Some(replay) = &mut replay {
                for (_, states) in replay.machine_mut().machine_mut().take_states() {
                    ledger.note_transition(states);
                }
            }
            let contents = Contents {
                cluster: data.cluster,
                last: data.last,
                committed: opened.committed.max(opened.stored.snapshot.id.index),
                state: replay.as_ref().map(|replay| replay.machine().machine().state()),
            };
            all.insert(slot, (contents, replay));
        }
        all
    }
}

/// Returns the report of the process on `host`, if one is running.
pub(in crate::world::managed) fn report_of(
    cluster: &Cluster,
    hosts: &Hosts,
    revisions: &Revisions,
    host: usize,
) -> Checked<Option<MemberReport>> {
    match &hosts.host(host).participant {
        Some(participant) => describe(cluster, hosts, revisions, host, participant),
        None => Ok(None),
    }
}

/// Returns the report that a command reads from the directory of its stopped member, unless that is unreadable.
pub(super) fn report_of_stopped(
    cluster: &Cluster,
    hosts: &Hosts,
    revisions: &Revisions,
    host: usize,
) -> Checked<Option<MemberReport>> {
    let participant = Participant::read(Arc::new(cluster.directory(host))).expect("reads do not fail");
    describe(cluster, hosts, revisions, host, &participant)
}

/// Returns the revision of the node on `host`. A witness has none.
pub(in crate::world::managed) fn revision_of(
    cluster: &Cluster,
    revisions: &Revisions,
    host: usize,
) -> Option<u64> {
    let server = cluster.server(machine(host));
    let node = cluster.node(host).filter(|_| server.kind == MemberKind::Full)?;
    Some(revisions.at(server.owner.0, node.apply.applier.applied().index))
}

fn describe(
    cluster: &Cluster,
    hosts: &Hosts,
    revisions: &Revisions,
    host: usize,
    participant: &Participant,
) -> Checked<Option<MemberReport>> {
    let own = hosts.host(host);
    let server = cluster.server(machine(host));
    let disk: Arc<dyn Disk> = Arc::new(server.disk.clone());
    let changes = || CHANGES.map(|operation| server.disk.count(operation));
    let before = changes();

    let mut report = MemberReport::default();
    letter(own.name).clone_into(&mut report.name);
    report.is_managed = true;
    report.free_bytes = disk.free().ok();
    if let Some(node) = cluster.node(host) {
        let status = node.driver.status();
        report.activity = if status.leader.is_some() {
            Activity::Serving
        } else {
            Activity::Leaderless
        };
        report.data = inspect::set_aside(&disk).expect("a node starts only after all moves");
        let mut current = inspect::running(&disk, server.owner.0, &status).expect("reads do not fail");
        current.revision = revision_of(cluster, revisions, host);
        report.data.insert(Slot::Current, current);
    } else if own.next.is_some() || matches!(participant.duty(), Duty::Build(_)) {
        report.activity = Activity::Busy;
    } else if own.is_stopped {
        report.activity = Activity::Stopped;
        report.data = match inspect::stopped(&disk) {
            Err(inspect::InspectError::UnfinishedMove) => return Ok(None),
            data => data.expect("reads do not fail"),
        };
    } else {
        report.activity = Activity::Waiting;
        report.data = inspect::stopped(&disk).expect("a process waits only after all moves");
    }
    for data in report.data.values_mut() {
        add_observations(own, data);
    }
    participant.describe(&mut report);

    ServiceRule::RefusalsChangeNothing.require_of(
        host,
        changes() == before,
        || "changed its disk to answer a survey",
    )?;
    Ok(Some(report))
}

/// Adds what a process has learned about a copy by using it, and what reading its log would not show.
fn add_observations(host: &Host, data: &mut Data) {
    let Some((node, _)) = data.membership else { return };
    if let Some((_, revision)) = host.stopped_at.filter(|(stopped, _)| *stopped == node) {
        data.revision.get_or_insert(revision);
    }
    if host.retired == Some(node) && data.condition == recovery::Condition::Intact {
        data.condition = recovery::Condition::Retired;
    }
}

pub(super) fn peers_of(list: &Wanted) -> BTreeMap<String, Peer> {
    let mut peers = BTreeMap::new();
    for member in list.members() {
        let peer = Peer {
            address: member.address.clone(),
            kind: member.kind,
            site: member.site,
        };
        peers.insert(member.name.clone(), peer);
    }
    peers
}

fn slot_at(path: &str) -> Option<Slot> {
    match path.strip_prefix(SET_ASIDE) {
        None => Some(Slot::Current),
        Some(name) => name[1..].parse().ok().map(Slot::SetAside),
    }
}

const CHANGES: [DiskOp; 5] = [
    DiskOp::Create,
    DiskOp::Write,
    DiskOp::SetLen,
    DiskOp::Rename,
    DiskOp::Remove,
];
