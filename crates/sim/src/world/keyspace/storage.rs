//! The background work of a node's storage engine, and the audit of keyspace and files at the end of a run.

use std::collections::BTreeSet;
use std::error::Error;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use quorate_node::storage::{RecordStore, SEGMENTS_DIR, Snapshots, StorageError};
use quorate_node::tuning::{PACE, Pace};
use quorate_raft::NodeId;
use quorate_segments::{Load, Position, Usage};
use quorate_wal::Disk;

use crate::digest::Digest;
use crate::invariant::{Invariant, Violation};
use crate::keyspace::draw_budget;
use crate::marks::Mark;
use crate::rng::Rng;
use crate::schedule::Time;
use crate::world::World;
use crate::world::corruption::StorageStep;

impl World {
    pub(in crate::world) fn records_of(&self, node: NodeId) -> Option<Arc<RecordStore>> {
        self.servers[&node].process.as_ref()?.snapshots.records()
    }

    pub(super) fn background_step(&mut self, node: NodeId, rng: &mut Rng) -> Result<(), Violation> {
        let Some(records) = self.records_of(node) else {
            return Ok(());
        };
        self.enter(node, StorageStep::Background);
        if let Err(error) = self.maintain(node, &records, rng) {
            return self.stop_failed(node, &error);
        }
        let usage = records.segments().usage();
        let digest = Digest::EMPTY.number(node.0).number(usage.disk_bytes);
        self.trace.add(self.schedule.now(), digest, || {
            format!("{node} reported segment file usage: {usage:?}")
        });
        self.check_undamaged(node)?;
        for notice in records.store().notices() {
            self.note(format!("{node} reported a storage event: {notice}"));
        }
        self.poll_snapshot(node, self.servers[&node].life)
    }

    /// Runs a few steps of the node's maintenance and repair. Each of them may take any share of the processor.
    fn maintain(&mut self, node: NodeId, records: &RecordStore, rng: &mut Rng) -> Result<(), StorageError> {
        let (now, is_filling) = (self.now(), self.filling.is_some());
        let process = self
            .servers
            .get_mut(&node)
            .and_then(|server| server.process.as_mut());
        let process = process.expect("a node with records runs");
        let maintenance = process.maintenance.as_mut().expect("records are maintained");
        let pace = draw_pace(rng, is_filling);
        for _ in 0..rng.below(4) {
            let mut used = [Duration::ZERO, *rng.pick(&SPENT)].into_iter();
            let done = maintenance.step(now.since(Time::START), &pace, || {
                (now.since(Time::START), used.next().unwrap_or_default())
            })?;
            if done.full.is_some() {
                self.marks.reach(Mark::SegmentsFull);
            }
            if done.has_reclaimed {
                self.marks.reach(Mark::RoomReclaimed);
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
                self.marks.reach(Mark::RecordRepaired);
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
    pub(in crate::world) fn check_snapshots_are_durable(&self, node: NodeId) -> Result<(), Violation> {
        if self.records_of(node).is_none() || self.may_have_damage(node) {
            return Ok(());
        }
        let [seen, durable] = [(); 2].map(|()| self.servers[&node].disk.fork());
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

    /// Checks the members of a cluster that is at rest. Damage excuses nothing any more.
    pub(in crate::world) fn audit_keyspaces(&mut self, members: BTreeSet<NodeId>) -> Result<(), Violation> {
        if self.keyspace.is_none() {
            return Ok(());
        }
        self.transfers = Default::default();
        let mut first = None;
        for node in members {
            let life = self.servers[&node].life;
            self.server(node).disk.clear_faults();
            self.prepare_keyspace(node);
            self.finish_saving(node)?;
            let Some((member, run, marks)) = self.keyspace_of(node) else {
                continue;
            };
            for (_, client) in run.watches.iter_mut().filter(|(at, _)| *at == Some((node, life))) {
                client.drain(member, &run.model, marks)?;
                *client = Default::default();
            }
            member.finish_reads(&run.model, marks, &mut || true)?;
            member.close_streams();
            member.check_swept(&run.model)?;
            let versions = member.keyspace.size().versions;
            // The files come first: the scrub must find damage without the help of reads.
            self.audit_files(node, versions)?;
            let (member, run, _) = self.keyspace_of(node).expect("a node with a sound disk goes on");
            let hash = member.audit(&run.model)?;
            let first = first.get_or_insert(hash);
            member.same(Invariant::EqualByRevision, &"state hash", &hash, first)?;
            self.check_undamaged(node)?;
        }
        Ok(())
    }

    /// Lets the background work come to its end. Then a snapshot must survive a power failure with all its records and
    /// without help, and the directory must hold no other segments.
    fn audit_files(&mut self, node: NodeId, versions: usize) -> Result<(), Violation> {
        let failed = |error: Box<dyn Error>| {
            Invariant::RecordsReadable.violation(format!("the final storage check failed on {node}: {error}"))
        };
        let records = self.records_of(node).expect("a keyspace has records");
        let abandoned = self.running(node).receiver.lock().abandon();
        abandoned.map_err(|error| failed(error.into()))?;
        // The first snapshot finishes the last segment, and the second one lists what was rewritten.
        self.save_now(node)?;
        if self.may_have_damage(node) {
            // The scrub may be anywhere in its round, and checks one segment in a step.
            for _ in 0..2 * (records.segments().usage().segments + 1) {
                records.scrub(1 << 20).map_err(|error| failed(error.into()))?;
            }
        }
        come_to_rest(&records).map_err(failed)?;
        self.save_now(node)?;
        let (usage, files) = self.read_back(node, &records).map_err(failed)?;
        Invariant::Reclaimed.require(
            (usage.live_records, usage.segments) == (versions, files.len()),
            || {
                format!(
                    "the snapshot on {node} should reference exactly {versions} live key versions and every \
                     segment file on disk, but the counts differ (snapshot usage: {usage:?}; segment files \
                     on disk: {files:?})"
                )
            },
        )
    }

    /// Reads all records of the newest snapshot as a power failure would leave it. Returns the usage of its segments,
    /// and the names of the segments in the directory.
    fn read_back(
        &mut self,
        node: NodeId,
        records: &RecordStore,
    ) -> Result<(Usage, Vec<String>), Box<dyn Error>> {
        let process = self.running(node);
        let id = process.apply.applier.applied();
        process.snapshots.make_room_for(id)?;
        come_to_rest(records)?;
        self.server(node).rewrite_deleted();
        let disk = self.server(node).disk.fork();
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

    pub(in crate::world) fn save_now(&mut self, node: NodeId) -> Result<(), Violation> {
        let step = self.running(node).apply.applier.trigger_snapshot();
        self.run_saver(node, step)?;
        self.finish_saving(node)
    }

    fn finish_saving(&mut self, node: NodeId) -> Result<(), Violation> {
        while self.running(node).apply.is_saving {
            self.next_chunk(node, self.servers[&node].life)?;
        }
        Ok(())
    }
}

/// A pace for tiny segments. A run lasts only seconds, so its times are drawn too, unless it checks how soon space
/// comes back.
fn draw_pace(rng: &mut Rng, is_filling: bool) -> Pace {
    let mut time = |usual: Duration| match is_filling {
        true => usual,
        false => *rng.pick(&[Duration::ZERO, usual / 8, usual]),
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
