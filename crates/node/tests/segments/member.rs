//! The apply side and the snapshots of one member, driven by hand.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use quorate_node::apply::{Applier, ApplyTask, Respond};
use quorate_node::codec::Fetch;
use quorate_node::segments::{Load, Owner, Segments, Wanted};
use quorate_node::storage::{RecordStore, Snapshots};
use quorate_node::{Machine, SnapshotPolicy};
use quorate_raft::{Configuration, Entry, EntryId, NodeId, Payload, SnapshotMeta, Term};
use quorate_wal::{Disk, MemDisk};

use crate::shelf::{Shelf, shelf};

pub(crate) type Outcome<T = ()> = Result<T, Box<dyn std::error::Error>>;

pub(crate) struct Nobody;

impl<T> Respond<T> for Nobody {
    fn respond(self, _value: T) {}
}

pub(crate) struct Peer(pub(crate) Snapshots);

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
        let applier = Applier::new(shelf(), snapshots.clone(), &start, policy)?;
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
        Self::open(self.disk, 1).unwrap()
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
        let meta = self
            .applier
            .begin_snapshot_again()
            .ok_or("no snapshot was begun")?;
        let mut writer = self.snapshots.create_own(&meta)?;
        while let Some(chunk) = self.applier.snapshot_chunk(100)? {
            writer.write_chunk(&chunk)?;
        }
        meanwhile(self)?;
        writer.finish()?;
        self.applier.snapshot_ended();
        Ok(self.snapshots.prune()?)
    }

    /// Does what an idle node does.
    pub(crate) fn idle(&mut self) -> Outcome {
        for round in 0..8 {
            while self.records.store().repair() || self.records.reclaim(3000, Load::Idle)? {}
            if self.snapshots.release_garbage(Load::Idle)? {
                assert!(round < 5, "it never comes to rest");
                self.snapshot()?;
            }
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
            let parts = outgoing.answer(&fetch, 2000)?;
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
