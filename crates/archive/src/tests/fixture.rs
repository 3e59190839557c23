//! An in-memory copy of the checked-in backup `plain-v1`, which a test can modify.
//!
//! The backup has one lineage, with log chunks 0 to 3 and full backups at revisions 8 and 23. Chunk 3 holds the only
//! copy of revisions 24 to 30.

use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::path::Path;
use std::sync::Arc;
use std::{fs, io};

use bytes::Bytes;
use quorate_node::Machine;
use quorate_node::machine::{ApplyError, EncodeError, RestoreError, SnapshotError};
use quorate_raft::EntryId;
use quorate_wal::locks::Mutex;
use quorate_wal::{Disk, MemDisk};

use crate::names::Lineage;
use crate::objects::LogChunk;
use crate::{
    Archive, ArchiveError, Bucket, BucketError, Creation, Keys, Listing, Moment, Object, Survey, Workspace,
};

pub(crate) const LINEAGE: Lineage = Lineage(1);

pub(crate) struct TestBackup {
    pub(crate) archive: Archive,
    bucket: Arc<MemoryBucket>,
}

impl TestBackup {
    pub(crate) fn load() -> Self {
        let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/golden/plain-v1");
        let bucket = Arc::new(MemoryBucket::default());
        for directory in [LINEAGE.bases(), LINEAGE.log_directory(0)] {
            for entry in fs::read_dir(root.join(&directory)).unwrap() {
                let entry = entry.unwrap();
                let name = format!("{directory}/{}", entry.file_name().to_str().unwrap());
                let bytes = fs::read(entry.path()).unwrap();
                bucket.objects.lock().insert(name, bytes.into());
            }
        }
        Self {
            archive: Archive::new(bucket.clone(), Keys::default()),
            bucket,
        }
    }

    pub(crate) fn chunk(&self, number: u64) -> LogChunk {
        let object = Object::unlisted(LINEAGE.log_object(number), 0);
        self.archive.log_object(&object).unwrap().unwrap()
    }

    pub(crate) fn put_chunk(&self, number: u64, chunk: &LogChunk) {
        let name = LINEAGE.log_object(number);
        let sealed = self.archive.keys.seal(&name, &chunk.encode()).unwrap();
        self.bucket.objects.lock().insert(name, sealed);
    }

    pub(crate) fn truncate_chunk(&self, number: u64) {
        let mut objects = self.bucket.objects.lock();
        let bytes = objects.get_mut(&LINEAGE.log_object(number)).unwrap();
        bytes.truncate(bytes.len() / 2);
    }

    /// Calls `hook` with the name of each object that has just been read, to simulate a concurrent event.
    pub(crate) fn after_read(&self, hook: impl FnMut(&str, &mut Objects) + Send + 'static) {
        *self.bucket.after_read.lock() = Some(Box::new(hook));
    }

    /// Returns the restored revision.
    pub(crate) fn restore(&self, moment: Moment) -> Result<u64, ArchiveError> {
        let state =
            self.archive.replay(
                moment.into(),
                &mut NullMachine,
                &mut |_| ControlFlow::Continue(()),
            )?;
        Ok(state.revision())
    }

    pub(crate) fn verify(&self) -> Survey {
        self.archive.verify(&mut |_| ControlFlow::Continue(())).unwrap()
    }
}

type Objects = BTreeMap<String, Bytes>;
type ReadHook = Box<dyn FnMut(&str, &mut Objects) + Send>;

/// A bucket that the code under test may only read.
#[derive(Default)]
struct MemoryBucket {
    objects: Mutex<Objects>,
    after_read: Mutex<Option<ReadHook>>,
}

impl Bucket for MemoryBucket {
    fn read(&self, objects: &[Object]) -> Result<Vec<Option<Bytes>>, BucketError> {
        let mut stored = self.objects.lock();
        let mut results = Vec::new();
        for object in objects {
            results.push(stored.get(&object.name).cloned());
            if let Some(hook) = self.after_read.lock().as_mut() {
                hook(&object.name, &mut stored);
            }
        }
        Ok(results)
    }

    fn list(&self, directory: &str) -> Result<Listing, BucketError> {
        let prefix = if directory.is_empty() {
            String::new()
        } else {
            format!("{directory}/")
        };
        let mut listing = Listing::default();
        for (name, bytes) in self.objects.lock().iter() {
            let Some(relative) = name.strip_prefix(&prefix) else {
                continue;
            };
            match relative.split_once('/') {
                Some((child, _)) => listing.folders.push(format!("{prefix}{child}")),
                None => listing
                    .objects
                    .push(Object::unlisted(name.clone(), bytes.len() as u64)),
            }
        }
        listing.folders.dedup();
        Ok(listing)
    }

    fn is_file_system(&self) -> bool {
        false
    }

    fn create(&self, name: &str, _: Bytes) -> Result<Creation, BucketError> {
        unreachable!("unexpected creation of {name}")
    }

    fn create_folder(&self, name: &str) -> Result<(), BucketError> {
        unreachable!("unexpected creation of {name}")
    }

    fn delete(&self, names: &[String]) -> Result<(), BucketError> {
        unreachable!("unexpected deletion of {names:?}")
    }
}

/// A state machine without state. Its revision is the log index.
struct NullMachine;

impl Workspace<Self> for NullMachine {
    fn machine(&mut self) -> Self {
        Self
    }

    fn disk(&mut self) -> io::Result<Arc<dyn Disk>> {
        Ok(Arc::new(MemDisk::new()))
    }
}

impl Machine for NullMachine {
    type Command = Bytes;
    type Response = ();
    type Query = ();
    type Answer = ();
    type Snapshot = ();

    fn encode(command: Bytes) -> Result<Bytes, EncodeError> {
        Ok(command)
    }

    fn apply(&mut self, _: EntryId, _: Bytes) -> Result<(), ApplyError> {
        Ok(())
    }

    fn query(&mut self, (): ()) {}

    fn begin_snapshot(&mut self) {}

    fn snapshot_chunk(&mut self, (): &mut (), _: usize) -> Result<Option<Bytes>, SnapshotError> {
        Ok(None)
    }

    fn end_snapshot(&mut self, (): ()) {}

    fn restore(&mut self, chunks: &mut dyn Iterator<Item = io::Result<Bytes>>) -> Result<(), RestoreError> {
        for chunk in chunks {
            chunk?;
        }
        Ok(())
    }

    fn kind(&self) -> Option<String> {
        Some("a plain machine".to_owned())
    }
}
