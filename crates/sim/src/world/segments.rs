//! The background work of a node's storage engine, and the audit of keyspace and files at the end of a run.

use std::fmt::Display;
use std::path::Path;
use std::sync::Arc;

use quorate_node::storage::{RecordStore, SEGMENTS_DIR, Snapshots, StorageError};
use quorate_raft::NodeId;
use quorate_segments::{Load, Position};
use quorate_wal::Disk;

use super::World;
use super::damage::Step;
use crate::digest::Digest;
use crate::invariant::{Invariant, Violation, require};
use crate::keyspace::draw_budget;
use crate::marks::Mark;
use crate::rng::Rng;

impl World {
    pub(super) fn records_of(&self, node: NodeId) -> Option<Arc<RecordStore>> {
        self.servers[&node].process.as_ref()?.snapshots.records()
    }

    pub(super) fn background_step(&mut self, node: NodeId, rng: &mut Rng) -> Result<(), Violation> {
        let Some(records) = self.records_of(node) else {
            return Ok(());
        };
        self.enter(node, Step::Background);
        match self.work(node, &records, rng) {
            Err(error) if error.is_full() => self.marks.reach(Mark::SegmentsFull),
            Err(error) => return self.stop_failed(node, &error),
            Ok(()) => {}
        }
        let usage = records.segments().usage();
        let digest = Digest::EMPTY.number(node.0).number(usage.disk_bytes);
        self.trace
            .add(self.schedule.now(), digest, || format!("{node} has {usage:?}"));
        self.check_undamaged(node)?;
        for notice in records.store().notices() {
            self.note(|| format!("{node} reports: {notice}"));
        }
        self.begin_save(node, self.servers[&node].life)
    }

    fn work(&mut self, node: NodeId, records: &RecordStore, rng: &mut Rng) -> Result<(), StorageError> {
        let load = *rng.pick(&[Load::Busy, Load::Idle]);
        for _ in 0..rng.between(1, 4) {
            match rng.below(32) {
                0..=9 => _ = records.write(draw_budget(rng))?,
                10..=24 if records.reclaim(draw_budget(rng), load)? => self.marks.reach(Mark::RoomReclaimed),
                25..=26 => records.scrub(draw_budget(rng).min(3_000))?,
                27..=29 if records.store().repair() => self.marks.reach(Mark::RecordRepaired),
                30 if self.running(node).snapshots.release_garbage(load)? || rng.below(3) == 0 => {
                    self.running(node).apply.applier.request_snapshot();
                }
                31 => self.expire_transfer(node)?,
                _ => {}
            }
        }
        Ok(())
    }

    /// Checks the members of a cluster that is at rest. Damage excuses nothing any more.
    pub(super) fn audit_keyspaces(&mut self) -> Result<(), Violation> {
        let Some(leader) = self.leader().filter(|_| self.keyspace.is_some()) else {
            return Ok(());
        };
        self.transfers.clear();
        let mut first = None;
        for node in leader.configuration.members() {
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
            member.same(
                Invariant::EqualByRevision,
                &"the hash of the state",
                &hash,
                first.get_or_insert(hash),
            )?;
            self.check_undamaged(node)?;
        }
        Ok(())
    }

    /// Lets the background work come to its end. Then a snapshot must survive a power failure with all its records and
    /// without help, and the directory must hold no other segments.
    fn audit_files(&mut self, node: NodeId, versions: usize) -> Result<(), Violation> {
        let failed = |error: &dyn Display| Violation {
            invariant: Invariant::RecordsReadable,
            detail: format!("{node} at rest: {error}"),
        };
        let records = self.records_of(node).expect("a keyspace has records");
        self.expire_transfer(node).map_err(|error| failed(&error))?;
        // The first snapshot finishes the last segment, and the second one lists what was rewritten.
        self.save_now(node)?;
        if self.has_rotted(node) {
            // The scrub may be anywhere in its round, and checks one segment in a step.
            let steps = 2 * (records.segments().usage().segments + 1);
            (0..steps)
                .try_for_each(|_| records.scrub(1 << 20))
                .map_err(|error| failed(&error))?;
        }
        come_to_rest(&records).map_err(|error| failed(&error))?;
        self.save_now(node)?;
        let process = self.running(node);
        let id = process.apply.applier.applied();
        process
            .snapshots
            .make_room_for(id)
            .map_err(|error| failed(&error))?;
        come_to_rest(&records).map_err(|error| failed(&error))?;

        let disk = self.server(node).disk.fork();
        let mut files = disk
            .list(Path::new(SEGMENTS_DIR))
            .map_err(|error| failed(&error))?;
        files.retain(|name| name.ends_with(".segment"));
        disk.lose_unsynced();
        let listed = Snapshots::of(Arc::new(disk))
            .segments(id)
            .map_err(|error| failed(&error))?;
        let listed = listed.ok_or_else(|| failed(&"its snapshot has no list"))?;
        for (_, record) in listed.from(Position::START).map_err(|error| failed(&error))? {
            record.map_err(|error| failed(&error))?;
        }
        let usage = listed.usage();
        require(
            (usage.live_records, usage.segments) == (versions, files.len()),
            Invariant::Reclaimed,
            || format!("{node} needs {versions} versions, lists {usage:?}, and keeps {files:?}"),
        )
    }

    fn save_now(&mut self, node: NodeId) -> Result<(), Violation> {
        self.running(node).apply.applier.request_snapshot();
        self.begin_save(node, self.servers[&node].life)?;
        self.finish_saving(node)
    }

    fn finish_saving(&mut self, node: NodeId) -> Result<(), Violation> {
        while self.running(node).apply.saving.is_some() {
            self.save(node, self.servers[&node].life)?;
        }
        Ok(())
    }
}

fn come_to_rest(records: &RecordStore) -> Result<(), Box<dyn std::error::Error>> {
    for _ in 0..MOST_STEPS {
        let has_worked = records.store().repair() | records.reclaim(1 << 20, Load::Idle)?;
        if !has_worked && records.segments().usage().damaged_records == 0 {
            return Ok(());
        }
    }
    Err(format!(
        "the background work does not end: {:?}",
        records.segments().usage()
    )
    .into())
}

const MOST_STEPS: usize = 5_000;
