//! The apply side and the snapshots of one member, driven by hand.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use quorate_node::apply::{Applier, ApplyTask, Respond, SnapshotPolicy};
use quorate_node::codec::Fetch;
use quorate_node::contract::Machine;
use quorate_node::maintenance::{Maintenance, RecordRepair};
use quorate_node::saver::{SaveStep, Saver, SaverOutput};
use quorate_node::storage::{RecordStore, Snapshots};
use quorate_node::tuning::{PACE, Pace};
use quorate_raft::{Configuration, Entry, EntryId, NodeId, Payload, SnapshotMeta, Term};
use quorate_segments::{Load, Owner, Segments, Wanted};
use quorate_wal::{Disk, MemDisk};

use super::shelf::{Saving, Shelf, shelf};

pub(crate) type Outcome<T = ()> = Result<T, Box<dyn std::error::Error>>;

pub(crate) struct Nobody;

impl<T> Respond<T> for Nobody {
    fn respond(self, _value: T) {}
}

struct Peer(Snapshots);

impl Owner for Peer {
    fn fetch(&self, wanted: &mut Wanted) {
        wanted.add(&self.0.copies(&wanted.missing(), 3000));
    }
}

pub(crate) struct Member {
    pub(crate) disk: MemDisk,
    pub(crate) snapshots: Snapshots,
    pub(crate) records: Arc<RecordStore>,
    pub(crate) applier: Applier<Shelf, Nobody>,
}

impl Member {
    /// A member with a snapshot after each command.
    pub(crate) fn with(commands: &[(u64, u64)]) -> Self {
        let mut member = Self::open(MemDisk::new(), 3).unwrap();
        for command in commands {
            member.apply(*command).unwrap();
            member.snapshot().unwrap();
        }
        member
    }

    pub(crate) fn open(disk: MemDisk, members: u64) -> Outcome<Self> {
        Self::open_saving(disk, members, Saving::Whole)
    }

    pub(crate) fn open_saving(disk: MemDisk, members: u64, saving: Saving) -> Outcome<Self> {
        disk.create_dir(Path::new("snapshots"))?;
        let snapshots = Snapshots::of(Arc::new(disk.clone()));
        let start = SnapshotMeta {
            id: snapshots.newest()?.map_or(EntryId::ZERO, |meta| meta.id),
            configuration: Arc::new(Configuration::new((1..=members).map(NodeId), [])?),
        };
        let policy = SnapshotPolicy {
            every_entries: 1,
            every_bytes: 1,
        };
        let applier = Applier::new(Shelf(shelf().0, saving), snapshots.clone(), &start, policy)?;
        Ok(Self {
            disk,
            records: snapshots.records().unwrap(),
            snapshots,
            applier,
        })
    }

    /// Starts again after a power failure, and refuses any damage.
    pub(crate) fn restart(self) -> Self {
        self.disk.lose_unsynced();
        Self::open_saving(self.disk, 1, self.applier.machine().1).unwrap()
    }

    /// Lets the member fetch damaged records from `peer`.
    pub(crate) fn repair_from(&self, peer: &Self) {
        let owner = Arc::new(Peer(peer.snapshots.clone()));
        self.records.store().set_owner(owner);
    }

    pub(crate) fn segments(&self) -> Segments {
        self.applier.machine().0.clone()
    }

    pub(crate) fn files(&self) -> Vec<PathBuf> {
        let names = self.disk.list(Path::new("segments")).unwrap();
        names
            .iter()
            .map(|name| Path::new("segments").join(name))
            .collect()
    }

    pub(crate) fn apply(&mut self, command: (u64, u64)) -> Outcome {
        let entry = Entry {
            id: EntryId::new(self.applier.applied().index.next(), Term(1)),
            payload: Payload::Command(Shelf::encode(command)?),
        };
        self.applier.process::<Nobody>(ApplyTask {
            entries: vec![entry],
            ..ApplyTask::default()
        })?;
        while self.records.write(2000)? {}
        Ok(())
    }

    pub(crate) fn snapshot(&mut self) -> Outcome {
        self.snapshot_during(|_| Ok(()))
    }

    pub(crate) fn snapshot_during(&mut self, meanwhile: impl FnOnce(&mut Self) -> Outcome) -> Outcome {
        let meta = self.applier.begin_snapshot_again();
        let begin = SaveStep::Begin(meta.ok_or("no snapshot was begun")?);
        match self.save(begin, Duration::ZERO, meanwhile)? {
            true => Ok(()),
            false => Err("the snapshot was not saved".into()),
        }
    }

    /// Runs applier and saver from this step on, and calls `before_finish` on the way. True if a snapshot was saved.
    pub(crate) fn save(
        &mut self,
        step: SaveStep,
        now: Duration,
        before_finish: impl FnOnce(&mut Self) -> Outcome,
    ) -> Outcome<bool> {
        let mut saver = Saver::new(self.snapshots.clone(), None);
        let (mut next, mut before_finish, mut is_saved) = (Some(step), Some(before_finish), false);
        while let Some(step) = next.take() {
            if let Some(work) = before_finish.take_if(|_| matches!(step, SaveStep::Finish)) {
                work(self)?;
            }
            for output in saver.step(step, now, self.applier.applied().index)? {
                is_saved |= matches!(output, SaverOutput::Saved { .. });
                if let SaverOutput::Reply(reply) = output {
                    next = self.applier.on_saver(reply, 100);
                }
            }
        }
        Ok(is_saved)
    }

    /// Does the background work of ten seconds without clients.
    pub(crate) fn idle(&mut self) -> Outcome {
        let pace = Pace {
            reclaim_bytes: 3000,
            ..PACE
        };
        let (mut now, mut repair) = (Duration::ZERO, RecordRepair::default());
        let mut maintenance = Maintenance::new(&self.snapshots, now, &pace).unwrap();
        while now < Duration::from_secs(10) {
            repair.step(&self.records, &pace);
            let done = maintenance.step(now, &pace, || (now, Duration::ZERO))?;
            if done.wants_snapshot {
                assert!(now < Duration::from_secs(8), "it never comes to rest");
                self.snapshot()?;
            }
            now = done.next;
        }
        Ok(())
    }

    /// Receives the sender's newest snapshot, unless that takes more answers than `most`. Returns the bytes of records.
    pub(crate) fn receive(&mut self, sender: &Self, most: usize) -> Outcome<usize> {
        let meta = sender.snapshots.newest()?.unwrap();
        let outgoing = sender.snapshots.send(meta.id)?;
        let (mut incoming, mut bytes) = (self.snapshots.receive(&meta, outgoing.chunks())?, 0);
        for _ in 0..most {
            let Some(fetch) = incoming.wanted() else {
                incoming.finish()?;
                self.applier.process::<Nobody>(ApplyTask {
                    restore: Some(meta),
                    ..ApplyTask::default()
                })?;
                return Ok(bytes);
            };
            let parts = outgoing.answer(&fetch, 2000, &mut 0)?;
            bytes += if let Fetch::Records(_) = fetch {
                parts[1].len()
            } else {
                0
            };
            incoming.take(&fetch, &parts)?;
            // A repeated answer and the background work must do no harm.
            incoming.take(&fetch, &parts)?;
            self.records.reclaim(3000, Load::Idle)?;
        }
        incoming.abandon()?;
        Ok(bytes)
    }
}
