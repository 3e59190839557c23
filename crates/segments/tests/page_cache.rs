//! Scattered reads use the page cache without hints, and prefetch the remaining records after the first miss.

use std::io;
use std::path::Path;
use std::sync::{Arc, Mutex};

use crate::common::*;
use quorate_segments::read_scattered;
use quorate_wal::{Disk, DiskFile, MemDisk, OpenMode};

#[test]
fn only_records_after_a_cache_miss_are_prefetched() {
    const RECORDS: usize = 20;

    let (inner, list) = stored(200);
    let disk = Cached {
        inner,
        cache: Arc::default(),
    };
    let (segments, _background) = open_with(&disk, options(), &[list]).unwrap();
    // No two of these records are adjacent, so each needs its own read.
    let revisions = (1..=RECORDS as u64).rev().map(|number| number * 7);
    let handles = Vec::from_iter(revisions.map(|main| segments.place(at(main)).unwrap().unwrap()));
    let expected = Vec::from_iter(handles.iter().map(|handle| object(handle.position().main)));

    for hits in 0..=RECORDS {
        *disk.cache.lock().unwrap() = Cache {
            hits_left: hits,
            ..Cache::default()
        };
        let records = Vec::from_iter(read_scattered(&handles).map(|(_, record)| record.unwrap()));
        assert_eq!(records, expected);

        let misses = RECORDS - hits;
        let calls = [vec!["hint"; misses], vec!["read"; misses]].concat();
        assert_eq!(disk.cache.lock().unwrap().calls, calls);
    }
}

#[derive(Default)]
struct Cache {
    hits_left: usize,
    /// The calls that have reached the disk.
    calls: Vec<&'static str>,
}

/// A disk or a file behind a simulated page cache.
#[derive(Clone)]
struct Cached<T> {
    inner: T,
    cache: Arc<Mutex<Cache>>,
}

impl DiskFile for Cached<Arc<dyn DiskFile>> {
    fn read_cached(&self, offset: u64, buf: &mut [u8]) -> bool {
        let mut cache = self.cache.lock().unwrap();
        if cache.hits_left == 0 {
            return false;
        }
        cache.hits_left -= 1;
        self.inner.read_at(offset, buf).unwrap() == buf.len()
    }

    fn will_need(&self, _offset: u64, _len: u64) {
        self.cache.lock().unwrap().calls.push("hint");
    }

    fn read_at(&self, offset: u64, buf: &mut [u8]) -> io::Result<usize> {
        self.cache.lock().unwrap().calls.push("read");
        self.inner.read_at(offset, buf)
    }

    fn len(&self) -> io::Result<u64> {
        self.inner.len()
    }

    fn write_at(&self, offset: u64, buf: &[u8]) -> io::Result<()> {
        self.inner.write_at(offset, buf)
    }

    fn allocate(&self, len: u64) -> io::Result<()> {
        self.inner.allocate(len)
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.inner.set_len(len)
    }

    fn sync_data(&self) -> io::Result<()> {
        self.inner.sync_data()
    }
}

impl Disk for Cached<MemDisk> {
    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Arc<dyn DiskFile>> {
        Ok(Arc::new(Cached {
            inner: self.inner.open(path, mode)?,
            cache: Arc::clone(&self.cache),
        }))
    }

    fn create_dir(&self, path: &Path) -> io::Result<()> {
        self.inner.create_dir(path)
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<String>> {
        self.inner.list(dir)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.inner.rename(from, to)
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        self.inner.remove(path)
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        self.inner.sync_dir(dir)
    }
}
