//! Keyspaces on the storage engine, with sizes at which every record soon is in a file.

use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use quorate_kv::{Keyspace, RestoreError, Revision, Storage};
use quorate_segments::{Background, Options, SegmentList, Segments};
use quorate_wal::{Disk, MemDisk};

pub struct Files {
    pub disk: Arc<MemDisk>,
    pub storage: Storage,
    background: Background,
}

impl Files {
    pub fn new() -> Files {
        Files::open(MemDisk::new(), &[])
    }

    fn open(disk: MemDisk, lists: &[SegmentList]) -> Files {
        let disk = Arc::new(disk);
        let options = Options {
            segment_bytes: 4096,
            tail_bytes: 0,
            ..Options::default()
        };
        let (segments, background) = Segments::open(disk.clone(), Path::new(DIR), options, lists).unwrap();
        Files {
            disk,
            storage: Storage::new(segments),
            background,
        }
    }

    pub fn keyspace(&self) -> Keyspace {
        Keyspace::on(self.storage.clone())
    }

    /// Moves all records out of memory.
    pub fn flush(&mut self) {
        let (background, idle) = (&mut self.background, quorate_segments::Load::Idle);
        while background.write(1 << 20).unwrap() | background.reclaim(1 << 20, idle, 0).unwrap() {}
    }

    /// The files as a start finds them after a snapshot and a loss of power.
    pub fn reopened(&mut self) -> Files {
        let list = self.background.list().unwrap();
        let disk = self.disk.fork();
        disk.lose_unsynced();
        Files::open(disk, &[list])
    }

    pub fn restore(&self, chunks: impl IntoIterator<Item = Bytes>) -> Result<Keyspace, RestoreError> {
        Keyspace::restore_on(self.storage.clone(), &mut chunks.into_iter().map(Ok))
    }

    /// Changes a bit of the first record.
    pub fn damage_first_record(&self) {
        let names = self.disk.list(Path::new(DIR)).unwrap();
        let first = names.iter().find(|name| name.ends_with(".segment")).unwrap();
        self.disk.flip(&Path::new(DIR).join(first), 95, 1).unwrap();
    }
}

pub fn index_snapshot(keyspace: &mut Keyspace) -> Vec<Bytes> {
    let snapshot = keyspace.begin_index_snapshot();
    super::finish_snapshot(keyspace, snapshot, 100)
}

pub fn changes_snapshot(keyspace: &mut Keyspace, since: Revision) -> Option<Vec<Bytes>> {
    let snapshot = keyspace.begin_changes_snapshot(since)?;
    Some(super::finish_snapshot(keyspace, snapshot, 100))
}

const DIR: &str = "segments";
