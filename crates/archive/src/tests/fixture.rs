//! In-memory copies of the checked-in backups.
//!
//! [`TestBackup`] is a copy of `plain-v1` that a test can modify. It has one lineage, with log chunks 0 to 3 and full
//! backups at revisions 8 and 23. Chunk 3 holds the only copy of revisions 24 to 30.

use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::{fs, io};

use bytes::Bytes;
use quorate_node::codec::Incarnation;
use quorate_node::codec::frame::ClusterId;
use quorate_node::contract::{ApplyError, EncodeError, Machine, RestoreError, SnapshotError};
use quorate_node::storage::{Identity, Options, Storage};
use quorate_raft::{Configuration, EntryId, GroupId, NodeId};
use quorate_wal::locks::Mutex;
use quorate_wal::{Disk, MemDisk};

use crate::names::Lineage;
use crate::objects::LogChunk;
use crate::{
    Archive, ArchiveError, Bucket, BucketError, Creation, Keys, Listing, Moment, Object, Replayed, Survey,
    Workspace,
};

pub(crate) const LINEAGE: Lineage = Lineage(1);

pub(crate) const IDENTITY: Identity = Identity {
    cluster: ClusterId(1),
    node: NodeId(1),
    incarnation: Incarnation(1),
};

pub(crate) struct TestBackup {
    pub(crate) archive: Archive,
    bucket: Arc<MemoryBucket>,
}

impl TestBackup {
    pub(crate) fn load() -> Self {
        let bucket = Arc::new(MemoryBucket::load(&golden_path("plain-v1")));
        Self {
            archive: Archive::new(bucket.clone(), Keys::default()),
            bucket,
        }
    }

    pub(super) fn allow_writes(&self) {
        *self.bucket.is_writable.lock() = true;
    }

    pub(crate) fn allow_deletions(&self) {
        *self.bucket.deletions.lock() = Deletions::Applied;
    }

    /// Makes deletions report success without deleting anything.
    pub(crate) fn ignore_deletions(&self) {
        *self.bucket.deletions.lock() = Deletions::Ignored;
    }

    pub(crate) fn chunk(&self, number: u64) -> LogChunk {
        let object = Object::unlisted(LINEAGE.log_object(number), 0);
        self.archive.log_object(&object).unwrap().unwrap()
    }

    pub(crate) fn put_chunk(&self, number: u64, chunk: &LogChunk) {
        self.put(LINEAGE.log_object(number), &chunk.encode());
    }

    pub(super) fn put(&self, name: String, contents: &[u8]) {
        let sealed = self.archive.keys.seal(&name, contents).unwrap();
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
        Ok(self.replay(moment)?.revision())
    }

    pub(super) fn replay(&self, moment: Moment) -> Result<Replayed<NullMachine>, ArchiveError> {
        let never_cancel = &mut |_| ControlFlow::Continue(());
        self.archive.replay(moment.into(), &mut NullMachine, never_cancel)
    }

    pub(crate) fn verify(&self) -> Survey {
        self.archive.verify(&mut |_| ControlFlow::Continue(())).unwrap()
    }
}

/// Creates the storage of the member [`IDENTITY`].
pub(crate) fn empty_storage(disk: &Arc<dyn Disk>) -> Storage {
    let options = Options {
        directory: "data".to_owned(),
        identity: IDENTITY,
        group: GroupId(1),
        configuration: Configuration::new([IDENTITY.node], []).unwrap(),
        wal: quorate_wal::Options {
            segment_bytes: 16 << 10,
            ..quorate_wal::Options::new(1)
        },
    };
    Storage::open(Arc::clone(disk), options).unwrap().0
}

/// The directory of a checked-in backup.
pub(super) fn golden_path(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR"))
        .join("tests/golden")
        .join(name)
}

type Objects = BTreeMap<String, Bytes>;
type ReadHook = Box<dyn FnMut(&str, &mut Objects) + Send>;

/// A bucket that panics on writes by default, because verifying or restoring must never modify a backup.
#[derive(Default)]
pub(super) struct MemoryBucket {
    objects: Mutex<Objects>,
    is_writable: Mutex<bool>,
    deletions: Mutex<Deletions>,
    after_read: Mutex<Option<ReadHook>>,
}

#[derive(Default)]
enum Deletions {
    #[default]
    Unexpected,
    Applied,
    Ignored,
}

impl MemoryBucket {
    /// Copies all files below `root`.
    pub(super) fn load(root: &Path) -> Self {
        let bucket = Self::default();
        let mut pending = vec![root.to_owned()];
        while let Some(path) = pending.pop() {
            if path.is_dir() {
                pending.extend(fs::read_dir(&path).unwrap().map(|entry| entry.unwrap().path()));
            } else {
                let name = path.strip_prefix(root).unwrap().to_str().unwrap();
                let bytes = fs::read(&path).unwrap();
                bucket.objects.lock().insert(name.to_owned(), bytes.into());
            }
        }
        bucket
    }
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

    fn create(&self, name: &str, bytes: Bytes) -> Result<Creation, BucketError> {
        assert!(*self.is_writable.lock(), "unexpected creation of {name}");
        let mut objects = self.objects.lock();
        if objects.contains_key(name) {
            return Ok(Creation::Exists);
        }
        objects.insert(name.to_owned(), bytes);
        Ok(Creation::Created)
    }

    fn overwrites(&self, name: &str) -> Result<bool, BucketError> {
        assert!(*self.is_writable.lock(), "unexpected creation of {name}");
        Ok(false)
    }

    fn create_folder(&self, name: &str) -> Result<(), BucketError> {
        assert!(*self.is_writable.lock(), "unexpected creation of {name}");
        Ok(())
    }

    fn delete(&self, names: &[String]) -> Result<(), BucketError> {
        match *self.deletions.lock() {
            Deletions::Unexpected => unreachable!("unexpected deletion of {names:?}"),
            Deletions::Applied => self.objects.lock().retain(|name, _| !names.contains(name)),
            Deletions::Ignored => {}
        }
        Ok(())
    }
}

/// A state machine without state. Its revision is the log index.
pub(super) struct NullMachine;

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
