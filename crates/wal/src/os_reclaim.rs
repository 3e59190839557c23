//! The freeing of large files that were removed, in small steps on a thread of its own (ADR 0039).
//!
//! A file system that frees many blocks at once can stall every sync on its device. So the name goes at once, and the
//! file is then shortened step by step.
//!
//! - A file with another name is never shortened. Nor is one that an [`crate::OsDisk`] has open: those hold a shared lock.
//! - Space that is needed is freed at once.
//! - Nothing here has to succeed. The system frees the rest when the file is closed, or the process ends.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::sync::OnceLock;
use std::sync::mpsc::{SyncSender, sync_channel};
use std::thread;
use std::time::{Duration, Instant};

/// The queue of removed files. Its thread starts with the first one, and ends after the queue is dropped.
#[derive(Debug, Default)]
pub(crate) struct Reclaimer(OnceLock<SyncSender<File>>);

impl Reclaimer {
    /// Removes the name of a file. Its space is freed now or soon.
    pub(crate) fn remove(&self, path: &Path) -> io::Result<()> {
        let large = open_if_large(path).filter(has_room_to_spare);
        fs::remove_file(path)?;
        if let Some(file) = large {
            // If the queue is full or has no thread, the file is closed here.
            let _ = self.0.get_or_init(start).try_send(file);
        }
        Ok(())
    }
}

/// Keeps a file whole for as long as it is open. Fails with `NotFound` if it was removed meanwhile.
pub(crate) fn protect(file: &File, path: &Path) -> io::Result<()> {
    // A file system without locks refuses the lock of `shrink` too.
    let _ = file.try_lock_shared();
    fs::metadata(path).map(drop)
}

fn open_if_large(path: &Path) -> Option<File> {
    let found = fs::symlink_metadata(path).ok()?;
    if !found.is_file() || found.len() <= STEP_BYTES {
        return None;
    }
    File::options().write(true).open(path).ok()
}

fn start() -> SyncSender<File> {
    let (sender, files) = sync_channel(MAX_WAITING);
    let _ = thread::Builder::new().name("reclaim".to_owned()).spawn(move || {
        for file in files {
            let _ = shrink(&file, has_room_to_spare);
        }
    });
    sender
}

/// Shortens a file that nobody else uses, for as long as `may_go_on` says so.
fn shrink(file: &File, mut may_go_on: impl FnMut(&File) -> bool) -> io::Result<()> {
    if file.try_lock().is_err() {
        // The owner of a file often closes it just after removing it.
        thread::sleep(CLOSING_TIME);
        file.try_lock()?;
    }
    let found = file.metadata()?;
    let mut length = found.len();
    while found.nlink() == 0 && length > 0 && may_go_on(file) {
        let begun = Instant::now();
        length = length.saturating_sub(STEP_BYTES);
        file.set_len(length)?;
        thread::sleep((begun.elapsed() * PAUSE_PER_STEP).min(LONGEST_PAUSE));
    }
    Ok(())
}

fn has_room_to_spare(file: &File) -> bool {
    rustix::fs::fstatvfs(file)
        .is_ok_and(|system| system.f_bavail.saturating_mul(system.f_frsize) > SPARE_BYTES)
}

const STEP_BYTES: u64 = 2 << 20;
/// A pause is this many times as long as the step before it.
const PAUSE_PER_STEP: u32 = 4;
const LONGEST_PAUSE: Duration = Duration::from_millis(20);
const CLOSING_TIME: Duration = Duration::from_millis(20);
const MAX_WAITING: usize = 64;
const SPARE_BYTES: u64 = 4 << 30;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Disk, OpenMode, OsDisk};

    /// Removes and shrinks a file of three steps, while the result of `other_use` lives. Returns the steps left.
    fn steps_left<T>(other_use: impl FnOnce(&OsDisk, &Path) -> T, allowed_steps: usize) -> u64 {
        let directory = tempfile::tempdir().unwrap();
        let (disk, path) = (
            OsDisk::open(directory.path()).unwrap(),
            directory.path().join("large"),
        );
        File::create(&path).unwrap().set_len(3 * STEP_BYTES).unwrap();
        let _kept = other_use(&disk, &path);
        let file = open_if_large(&path).unwrap();
        fs::remove_file(&path).unwrap();
        let mut steps = 0..allowed_steps;
        let _ = shrink(&file, |_| steps.next().is_some());
        file.metadata().unwrap().len() / STEP_BYTES
    }

    #[test]
    fn an_unused_file_shrinks_step_by_step() {
        assert_eq!(steps_left(|_, _| (), 1), 2);
        assert_eq!(steps_left(|_, _| (), 9), 0);
    }

    #[test]
    fn a_file_that_is_open_stays_whole() {
        assert_eq!(
            steps_left(|disk, path| disk.open(path, OpenMode::Read).unwrap(), 9),
            3
        );
    }

    #[test]
    fn a_file_with_another_name_stays_whole() {
        assert_eq!(
            steps_left(
                |_, path| fs::hard_link(path, path.with_extension("copy")).unwrap(),
                9
            ),
            3
        );
    }
}
