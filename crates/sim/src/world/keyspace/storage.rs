//! The background work of a node's storage engine, and the audit of keyspace and files at the end of a run.

use std::error::Error;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use quorate_kv::HashKv;
use quorate_node::storage::{RecordStore, SEGMENTS_DIR, Snapshots, StorageError};
use quorate_node::tuning::{PACE, Pace};
use quorate_raft::NodeId;
use quorate_segments::{Load, Position, Usage};
use quorate_wal::Disk;

use super::KeyspaceWorkload;
use crate::digest::Digest;
use crate::invariant::{Invariant, Violation};
use crate::keyspace::draw_budget;
use crate::marks::Mark;
use crate::rng::Rng;
use crate::schedule::Time;
use crate::server::Life;
use crate::world::cluster::Cluster;
use crate::world::corruption::Corruption;
use crate::world::environment::Environment;

impl KeyspaceWorkload {
    /// Compares the keyspace of a node with the model, and its hash with that of the `first` node that was audited.
    pub(in crate::world) fn audit_member(
        &mut self,
        env: &mut Environment,
        cluster: &mut Cluster,
        node: NodeId,
        first: &mut Option<HashKv>,
    ) -> Result<(), Violation> {
        let (member, run, _) = self
            .keyspace_of(env, cluster, node)
            .expect("a node with a sound disk goes on");
        let hash = member.audit(&run.model)?;
        let first = first.get_or_insert(hash);
        member.same(Invariant::EqualByRevision, &"state hash", &hash, first)?;
        Ok(())
    }

    /// Finishes the reads and watches of a node. Returns its number of key versions, or `None` if it has no keyspace.
    pub(in crate::world) fn drain(
        &mut self,
        env: &mut Environment,
        cluster: &mut Cluster,
        node: NodeId,
        life: Life,
    ) -> Result<Option<usize>, Violation> {
        let Some((member, run, marks)) = self.keyspace_of(env, cluster, node) else {
            return Ok(None);
        };
        for (_, client) in run.watches.iter_mut().filter(|(at, _)| *at == Some((node, life))) {
            client.drain(member, &run.model, marks)?;
            *client = Default::default();
        }
        member.finish_reads(&run.model, marks, &mut || true)?;
        member.close_streams();
        member.check_swept(&run.model)?;
        let versions = member.keyspace.size().versions;
        Ok(Some(versions))
    }
}

/// Traces the state of a storage engine, and checks that it has found no unexpected corruption.
pub(in crate::world) fn check_storage(
    env: &mut Environment,
    cluster: &mut Cluster,
    corruption: &Corruption,
    node: NodeId,
    records: &RecordStore,
) -> Result<(), Violation> {
    let usage = records.segments().usage();
    let digest = Digest::EMPTY.number(node.0).number(usage.disk_bytes);
    env.record(digest, || {
        format!("{node} reported segment file usage: {usage:?}")
    });
    corruption.check_undamaged(cluster, node)?;
    for notice in records.store().notices() {
        env.note(format!("{node} reported a storage event: {notice}"));
    }
    Ok(())
}

/// Runs a few steps of the node's maintenance and repair. Each of them may take any share of the processor.
pub(in crate::world) fn maintain(
    env: &mut Environment,
    cluster: &mut Cluster,
    node: NodeId,
    records: &RecordStore,
    rng: &mut Rng,
) -> Result<(), StorageError> {
    let now = env.now();
    let is_filling = env.has_small_disks();
    let process = cluster.server_mut(node).process.as_mut();
    let process = process.expect("a node with records runs");
    let maintenance = process.maintenance.as_mut().expect("records are maintained");
    let pace = draw_pace(rng, is_filling);
    for _ in 0..rng.below(4) {
        let mut used = [Duration::ZERO, *rng.pick(&SPENT)].into_iter();
        let done = maintenance.step(now.since(Time::START), &pace, || {
            (now.since(Time::START), used.next().unwrap_or_default())
        })?;
        if done.full.is_some() {
            env.reach(Mark::SegmentsFull);
        }
        if done.has_reclaimed {
            env.reach(Mark::RoomReclaimed);
        }
        if done.wants_snapshot {
            process.apply.applier.request_snapshot();
        }
    }
    let (repair, due) = &mut process.repair;
    if now >= *due {
        let repaired = records.segments().usage().repaired_records;
        *due = now + repair.step(records, &pace);
        if records.segments().usage().repaired_records > repaired {
            env.reach(Mark::RecordRepaired);
        }
    }
    // An operator may ask for a snapshot. Where space must come back by itself, that would free it by chance.
    if !is_filling && rng.below(40) == 0 {
        process.apply.applier.request_snapshot();
    }
    if rng.below(12) == 0 {
        process.receiver.lock().expire()?;
    }
    Ok(())
}

/// A node that has started removes the segments that no snapshot lists. So a power failure must not bring back others.
pub(in crate::world) fn check_snapshots_are_durable(
    cluster: &Cluster,
    corruption: &Corruption,
    node: NodeId,
) -> Result<(), Violation> {
    if cluster.records_of(node).is_none() || corruption.may_have_damage(node) {
        return Ok(());
    }
    let [seen, durable] = [(); 2].map(|()| cluster.server(node).disk.fork());
    durable.lose_unsynced();

    let [seen, durable] = [seen, durable].map(|disk| {
        disk.clear_faults();
        Snapshots::of(Arc::new(disk)).ids().ok()?.pop()
    });
    Invariant::Recovery.require(seen == durable, || {
        format!(
            "{node} started from snapshot {seen:?}, which is not durable; a power failure would leave \
             snapshot {durable:?}"
        )
    })
}

/// Runs the scrub, the repair and the space reclamation to completion.
pub(in crate::world) fn finish_maintenance(
    corruption: &Corruption,
    node: NodeId,
    records: &RecordStore,
) -> Result<(), Box<dyn Error>> {
    if corruption.may_have_damage(node) {
        // The scrub may be anywhere in its round, and checks one segment in a step.
        for _ in 0..2 * (records.segments().usage().segments + 1) {
            records.scrub(1 << 20)?;
        }
    }
    come_to_rest(records)
}

/// Reads all records of the newest snapshot as a power failure would leave it. Returns the usage of its segments,
/// and the names of the segments in the directory.
pub(in crate::world) fn read_back(
    cluster: &mut Cluster,
    node: NodeId,
    records: &RecordStore,
) -> Result<(Usage, Vec<String>), Box<dyn Error>> {
    let process = cluster.running(node);
    let id = process.apply.applier.applied();
    process.snapshots.make_room_for(id)?;
    come_to_rest(records)?;
    cluster.server_mut(node).rewrite_deleted();
    let disk = cluster.server_mut(node).disk.fork();
    // Another program may have removed the directory while it was empty.
    let mut files = disk.list(Path::new(SEGMENTS_DIR)).unwrap_or_default();
    files.retain(|name| name.ends_with(".segment"));
    disk.lose_unsynced();
    let listed = Snapshots::of(Arc::new(disk)).segments(id)?;
    let listed = listed.ok_or("the snapshot does not list its segment files")?;
    for (_, record) in listed.from(Position::START)? {
        record?;
    }
    Ok((listed.usage(), files))
}

/// A pace for tiny segments. A run lasts only seconds, so its times are drawn too, unless it checks how soon space
/// comes back.
fn draw_pace(rng: &mut Rng, is_filling: bool) -> Pace {
    let mut time = |usual: Duration| {
        if is_filling {
            usual
        } else {
            *rng.pick(&[Duration::ZERO, usual / 8, usual])
        }
    };
    Pace {
        check_every: time(PACE.check_every),
        busy_for: time(PACE.busy_for),
        write_bytes: draw_budget(rng),
        reclaim_bytes: draw_budget(rng),
        scrub_bytes: draw_budget(rng).min(3_000),
        ..PACE
    }
}

fn come_to_rest(records: &RecordStore) -> Result<(), Box<dyn Error>> {
    for _ in 0..MOST_STEPS {
        let has_worked = records.store().repair() | records.reclaim(1 << 20, Load::Idle)?;
        if !has_worked && records.segments().usage().damaged_records == 0 {
            return Ok(());
        }
    }
    let usage = records.segments().usage();
    Err(format!("background repair and space reclamation did not finish: {usage:?}").into())
}

const MOST_STEPS: usize = 5_000;
/// The processor time of one step.
const SPENT: [Duration; 4] = [
    Duration::ZERO,
    Duration::ZERO,
    Duration::ZERO,
    Duration::from_millis(1),
];
