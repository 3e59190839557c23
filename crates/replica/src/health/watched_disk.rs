//! A disk that notes the beginning and the end of each call, on whichever thread it is made.
//! The health thread learns from this that the disk is slow or hangs, even while a call has not returned.

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use quorate_node::health::{DiskFigures, DiskWaits, Operation};
use quorate_wal::{Disk, DiskFile, OpenMode};

use crate::storage::WAL_DIR;

/// The calls to a node's disk. No lock is held during a call.
pub(crate) struct DiskActivity {
    origin: Instant,
    waits: Mutex<DiskWaits>,
    /// The error of the latest probe.
    pub(super) probe_error: Mutex<Option<String>>,
}

impl DiskActivity {
    pub(crate) fn new() -> Arc<Self> {
        Arc::new(Self {
            origin: Instant::now(),
            waits: Mutex::default(),
            probe_error: Mutex::default(),
        })
    }

    pub(super) fn figures(&self) -> DiskFigures {
        let now = self.now();
        self.waits.lock().figures(now)
    }

    pub(super) fn next_probe(&self) -> Instant {
        self.origin + self.waits.lock().next_probe()
    }

    pub(super) fn are_syncs_quick(&self) -> bool {
        self.waits.lock().are_syncs_quick()
    }

    fn during<T>(&self, operation: Operation, call: impl FnOnce() -> T) -> T {
        let begun = self.now();
        let started = self.waits.lock().begin(operation, begun);
        let result = call();
        let ended = self.now();
        self.waits.lock().end(started, ended);
        result
    }

    fn now(&self) -> Duration {
        self.origin.elapsed()
    }
}

/// Passes all calls on to another disk.
pub(crate) struct WatchedDisk {
    pub(crate) disk: Arc<dyn Disk>,
    pub(crate) activity: Arc<DiskActivity>,
}

struct WatchedFile {
    file: Arc<dyn DiskFile>,
    activity: Arc<DiskActivity>,
    /// The kind of its writes.
    change: Operation,
}

impl WatchedFile {
    fn sync_kind(&self) -> Operation {
        match self.change {
            Operation::LogSync | Operation::LogWrite => Operation::LogSync,
            Operation::Other => Operation::Other,
        }
    }
}

/// The kind of an operation that changes `path`.
fn change_of(path: &Path) -> Operation {
    match path.starts_with(WAL_DIR) {
        true => Operation::LogWrite,
        false => Operation::Other,
    }
}

impl Disk for WatchedDisk {
    fn create_dir(&self, path: &Path) -> io::Result<()> {
        self.activity
            .during(change_of(path), || self.disk.create_dir(path))
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<String>> {
        self.activity.during(Operation::Other, || self.disk.list(dir))
    }

    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Arc<dyn DiskFile>> {
        let change = match mode {
            OpenMode::Read => Operation::Other,
            OpenMode::ReadWrite | OpenMode::CreateNew => change_of(path),
        };
        let file = self.activity.during(change, || self.disk.open(path, mode))?;
        let activity = Arc::clone(&self.activity);
        Ok(Arc::new(WatchedFile {
            file,
            activity,
            change,
        }))
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.activity.during(change_of(to), || self.disk.rename(from, to))
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        self.activity.during(change_of(path), || self.disk.remove(path))
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        self.activity.during(change_of(dir), || self.disk.sync_dir(dir))
    }

    fn file_id(&self, path: &Path) -> io::Result<u64> {
        self.activity.during(Operation::Other, || self.disk.file_id(path))
    }

    fn file_system_id(&self, dir: &Path) -> io::Result<u64> {
        self.activity
            .during(Operation::Other, || self.disk.file_system_id(dir))
    }

    fn free(&self) -> io::Result<u64> {
        self.activity.during(Operation::Other, || self.disk.free())
    }

    fn capacity(&self) -> io::Result<Option<u64>> {
        self.activity.during(Operation::Other, || self.disk.capacity())
    }
}

impl DiskFile for WatchedFile {
    fn len(&self) -> io::Result<u64> {
        self.activity.during(Operation::Other, || self.file.len())
    }

    fn read_at(&self, offset: u64, buf: &mut [u8]) -> io::Result<usize> {
        self.activity
            .during(Operation::Other, || self.file.read_at(offset, buf))
    }

    fn prefer_open(&self) {
        self.file.prefer_open();
    }

    fn read_cached(&self, offset: u64, buf: &mut [u8]) -> bool {
        self.file.read_cached(offset, buf)
    }

    fn will_need(&self, offset: u64, len: u64) {
        self.file.will_need(offset, len);
    }

    fn write_at(&self, offset: u64, buf: &[u8]) -> io::Result<()> {
        self.activity
            .during(self.change, || self.file.write_at(offset, buf))
    }

    fn write_before_unused(&self, offset: u64, buf: &[u8], unused: u64) -> io::Result<()> {
        self.activity
            .during(self.change, || self.file.write_before_unused(offset, buf, unused))
    }

    fn allocate(&self, len: u64) -> io::Result<()> {
        self.activity.during(self.change, || self.file.allocate(len))
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.activity.during(self.change, || self.file.set_len(len))
    }

    fn sync_data(&self) -> io::Result<()> {
        self.activity.during(self.sync_kind(), || self.file.sync_data())
    }

    fn check_device(&self) -> io::Result<()> {
        self.activity
            .during(self.sync_kind(), || self.file.check_device())
    }
}
