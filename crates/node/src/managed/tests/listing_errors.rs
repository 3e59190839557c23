//! Tests that a failed directory listing is never mistaken for the absence of an interrupted move.

use std::io;
use std::ops::Range;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use quorate_wal::{Disk, DiskFile, MemDisk, OpenMode};

use super::{directory, has_node_files, write_node_files};
use crate::managed::Directory;
use crate::storage::{StorageError, refuse_data_store};

#[test]
fn listing_error_while_installing_new_data_keeps_both_copies() {
    check_each_listing_error(Directory::NEW_DATA, |directory| {
        directory.install(Directory::NEW_DATA)
    });
}

#[test]
fn listing_error_while_resuming_an_installation_keeps_both_copies() {
    check_each_listing_error("set-aside/recovered", Directory::finish_interrupted_moves);
}

#[test]
fn unlistable_data_directory_is_reported_as_when_opening_it() {
    let flaky = FlakyDisk::new(&MemDisk::new(), 0..usize::MAX);
    let expected = refuse_data_store(flaky.as_ref(), "data").unwrap_err();
    let error = flaky.directory().finish_interrupted_moves().unwrap_err();
    assert_eq!(error.to_string(), expected.to_string());
}

/// Fails each listing of `install` in turn, both alone and together with all later ones.
fn check_each_listing_error(new_data: &str, install: fn(&Directory) -> Result<(), StorageError>) {
    let run = |failing: Range<usize>| {
        let disk = MemDisk::new();
        write_node_files(&disk, "", "old");
        write_node_files(&disk, new_data, "new");

        let flaky = FlakyDisk::new(&disk, failing.clone());
        // After a success the node would start, so only a reported failure is retried.
        if install(&flaky.directory()).is_err() {
            directory(&disk).finish_interrupted_moves().unwrap();
        }

        assert!(
            has_node_files(&disk, "set-aside/1", "old"),
            "old data, {failing:?}"
        );
        assert!(has_node_files(&disk, "", "new"), "new data, {failing:?}");
        flaky.listings.load(Ordering::Relaxed)
    };

    let listings = run(Range::default());
    for nth in 0..listings {
        run(nth..nth + 1);
        run(nth..usize::MAX);
    }
}

/// Fails the listings whose zero-based sequence number is in `failing`.
struct FlakyDisk {
    disk: MemDisk,
    failing: Range<usize>,
    listings: AtomicUsize,
}

impl FlakyDisk {
    fn new(disk: &MemDisk, failing: Range<usize>) -> Arc<Self> {
        Arc::new(Self {
            disk: disk.clone(),
            failing,
            listings: AtomicUsize::new(0),
        })
    }

    fn directory(self: &Arc<Self>) -> Directory {
        let disk = Arc::clone(self);
        Directory::new(disk, "data".into(), Box::new(|| Ok(Box::new(()))))
    }
}

impl Disk for FlakyDisk {
    fn list(&self, dir: &Path) -> io::Result<Vec<String>> {
        let nth = self.listings.fetch_add(1, Ordering::Relaxed);
        if self.failing.contains(&nth) {
            return Err(io::Error::other("too many open files"));
        }
        self.disk.list(dir)
    }

    fn create_dir(&self, path: &Path) -> io::Result<()> {
        self.disk.create_dir(path)
    }

    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Arc<dyn DiskFile>> {
        self.disk.open(path, mode)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.disk.rename(from, to)
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        self.disk.remove(path)
    }

    fn remove_dir(&self, dir: &Path) -> io::Result<()> {
        self.disk.remove_dir(dir)
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        self.disk.sync_dir(dir)
    }
}
