//! The freeing of large files that were removed, in small steps on a thread of its own
//! (docs/internals/design/storage.md).
//!
//! A file system that frees many blocks at once can stall every sync on its device. So the name goes at once, and the
//! file is then shortened step by step.
//!
//! - A file with another name is never shortened. Nor is one that an [`crate::OsDisk`] has open: those hold a shared lock.
//! - The larger the backlog, the shorter the pauses. On a nearly full disk, all is freed within half a second.
//! - Nothing here has to succeed. The system frees the rest when the file is closed, or the process ends.

use std::fs::File;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{Sender, channel};
use std::sync::{Arc, OnceLock};
use std::thread;
use std::time::{Duration, Instant};

use rustix::fs::{AtFlags, FileType, OFlags};

use crate::disk::FreeingPace;
use crate::os_root::Root;

/// The queue of removed files. Its thread starts with the first one, and ends after the queue is dropped.
#[derive(Debug)]
pub(crate) struct Reclaimer {
    pub(crate) pace: FreeingPace,
    most_files: u64,
    queue: OnceLock<Sender<Removed>>,
    /// The sum of the weights of the files that are not freed yet.
    backlog: Arc<AtomicU64>,
}

/// A file without a name. It counts in the backlog until it is dropped.
struct Removed {
    file: File,
    /// Its length in bytes, but at least its share of the largest backlog. That bounds the number of open files.
    weight: u64,
    backlog: Arc<AtomicU64>,
}

impl Drop for Removed {
    fn drop(&mut self) {
        self.backlog.fetch_sub(self.weight, Ordering::Relaxed);
    }
}

impl Reclaimer {
    /// Creates a queue that keeps about `most_files` open at most.
    pub(crate) fn new(most_files: usize) -> Reclaimer {
        Reclaimer {
            pace: FreeingPace::default(),
            most_files: most_files.clamp(1, MOST_FILES) as u64,
            queue: OnceLock::new(),
            backlog: Arc::default(),
        }
    }

    /// Removes the name of a file. Its space is freed now or soon.
    pub(crate) fn remove(&self, root: &Root, path: &Path) -> io::Result<()> {
        let large = open_if_large(root, path, self.pace).filter(|file| has_room_to_spare(file, self.pace));
        root.remove(path)?;
        if let Some(removed) = large.and_then(|file| self.admit(file)) {
            // If the queue has no thread, the file is closed here.
            let _ = self.queue.get_or_init(|| start(self.pace)).send(removed);
        }
        Ok(())
    }

    /// Counts a file in the backlog, or closes it if that is full.
    fn admit(&self, file: File) -> Option<Removed> {
        let most = self.pace.urgent_backlog.saturating_mul(2);
        let weight = file.metadata().ok()?.len().max(most / self.most_files);
        let before = self.backlog.fetch_add(weight, Ordering::Relaxed);
        let removed = Removed {
            file,
            weight,
            backlog: Arc::clone(&self.backlog),
        };
        (before < most).then_some(removed)
    }
}

/// Keeps a file whole for as long as it is open. Fails with `NotFound` if it was removed meanwhile.
pub(crate) fn protect(file: &File, root: &Root, path: &Path) -> io::Result<()> {
    // A file system without locks refuses the lock of `shrink` too.
    let _ = file.try_lock_shared();
    root.stat(path, AtFlags::empty()).map(drop)
}

fn open_if_large(root: &Root, path: &Path, pace: FreeingPace) -> Option<File> {
    let found = root.stat(path, AtFlags::SYMLINK_NOFOLLOW).ok()?;
    let is_file = FileType::from_raw_mode(found.st_mode).is_file();
    let is_large = found.st_size.unsigned_abs() > pace.step_bytes;
    if !is_file || !is_large {
        return None;
    }
    root.open(path, OFlags::WRONLY).ok()
}

fn start(pace: FreeingPace) -> Sender<Removed> {
    let (sender, files) = channel::<Removed>();
    let _ = thread::Builder::new().name("reclaim".to_owned()).spawn(move || {
        for removed in files {
            let _ = shrink(&removed.file, pace.step_bytes.max(1), |step| {
                thread::sleep(pause_after(step, removed.backlog.load(Ordering::Relaxed), pace));
                has_room_to_spare(&removed.file, pace)
            });
        }
    });
    sender
}

/// Shortens a file that nobody else uses, until `pause` returns false. `pause` receives the duration of each step.
fn shrink(file: &File, step_bytes: u64, mut pause: impl FnMut(Duration) -> bool) -> io::Result<()> {
    if file.try_lock().is_err() {
        // The owner of a file often closes it just after removing it.
        thread::sleep(CLOSING_TIME);
        file.try_lock()?;
    }
    let found = file.metadata()?;
    let (mut length, mut step) = (found.len(), Duration::ZERO);
    // The last step needs its pause too, because the next file follows.
    while found.nlink() == 0 && pause(step) && length > 0 {
        let begun = Instant::now();
        length = length.saturating_sub(step_bytes);
        file.set_len(length)?;
        step = begun.elapsed();
    }
    Ok(())
}

/// The pause after a step. It shrinks as the backlog grows.
fn pause_after(step: Duration, backlog: u64, pace: FreeingPace) -> Duration {
    let room = pace.urgent_backlog.saturating_sub(backlog) as f64 / pace.urgent_backlog as f64;
    step.min(LONGEST_COUNTED_STEP)
        .mul_f64(1.0 + pace.slowdown * room * room)
}

fn has_room_to_spare(file: &File, pace: FreeingPace) -> bool {
    rustix::fs::fstatvfs(file)
        .is_ok_and(|system| system.f_bavail.saturating_mul(system.f_frsize) > pace.spare_bytes)
}

/// A longer step has probably waited for something else.
const LONGEST_COUNTED_STEP: Duration = Duration::from_millis(2);
const CLOSING_TIME: Duration = Duration::from_millis(20);
const MOST_FILES: usize = 128;

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;
    use crate::{Disk, OpenMode, OsDisk};

    const STEP_BYTES: u64 = 1 << 20;

    /// Removes and shrinks a file of three steps, while the result of `other_use` lives. Returns the steps left.
    fn steps_left<T>(other_use: impl FnOnce(&OsDisk, &Path) -> T, allowed_steps: usize) -> u64 {
        let directory = tempfile::tempdir().unwrap();
        let (disk, path) = (
            OsDisk::open(directory.path()).unwrap(),
            directory.path().join("large"),
        );
        File::create(&path).unwrap().set_len(3 * STEP_BYTES).unwrap();
        let _kept = other_use(&disk, &path);
        let root = Root(File::open(directory.path()).unwrap());
        let file = open_if_large(&root, &path, FreeingPace::default()).unwrap();
        fs::remove_file(&path).unwrap();
        let mut steps = 0..allowed_steps;
        let _ = shrink(&file, STEP_BYTES, |_| steps.next().is_some());
        file.metadata().unwrap().len() / STEP_BYTES
    }

    #[test]
    fn the_backlog_is_bounded_and_shortens_the_pauses() {
        let (reclaimer, step) = (Reclaimer::new(usize::MAX), Duration::from_millis(1));
        let pause = || pause_after(step, reclaimer.backlog.load(Ordering::Relaxed), reclaimer.pace);
        let waiting = Vec::from_iter((0..200).filter_map(|_| reclaimer.admit(tempfile::tempfile().unwrap())));
        assert_eq!((waiting.len(), pause()), (128, step));
        drop(waiting);
        assert!(pause() >= step * 200);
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
