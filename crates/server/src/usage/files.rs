//! The thread that stores the history, and measures the data directory.
//!
//! The history is a convenience, so its file must never harm the member. If the disk hangs, only this thread does. If it
//! is full, or the file cannot be read, the history goes on in memory. Appended lines are not synced, so that they do
//! not delay the syncs of the log.

use std::fs;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use quorate::storage::layout::Contents;
use quorate::storage::{Disk, OpenMode, OsDisk};
use tokio::sync::{oneshot, watch};

use super::history::{History, Unsaved};
use super::unix_time;

/// The handle of the thread.
pub(super) struct Files {
    jobs: SyncSender<Job>,
    is_loaded: watch::Receiver<bool>,
    /// Once set, the directory may belong to another process.
    is_closed: Arc<AtomicBool>,
}

/// The bytes that the parts of a data directory take on the disk.
#[derive(Clone, Copy, Default)]
pub(super) struct Folders {
    pub(super) log: u64,
    pub(super) segments: u64,
    pub(super) snapshots: u64,
    pub(super) set_aside: u64,
    pub(super) other: u64,
}

/// The thread saves the history before each job.
enum Job {
    Save,
    Measure(oneshot::Sender<Folders>),
    Close(oneshot::Sender<()>),
}

struct Worker {
    directory: Arc<OsDisk>,
    history: Arc<Mutex<History>>,
    is_closed: Arc<AtomicBool>,
    /// False if the file must be left alone.
    may_write: bool,
    failed: Option<Instant>,
    measured: Option<(Instant, Folders)>,
}

impl Files {
    /// Starts the thread, which first adds the stored history to `history`.
    pub(super) fn open(directory: Arc<OsDisk>, history: &Arc<Mutex<History>>) -> Files {
        let ((jobs, waiting), (loaded, is_loaded)) = (sync_channel(MAX_JOBS), watch::channel(false));
        let is_closed = Arc::default();
        let mut worker = Worker {
            directory,
            history: Arc::clone(history),
            is_closed: Arc::clone(&is_closed),
            may_write: true,
            failed: None,
            measured: None,
        };
        let thread = std::thread::Builder::new().name("history".to_owned());
        let started = thread.spawn(move || {
            worker.load();
            loaded.send_replace(true);
            worker.run(&waiting);
        });
        if let Err(error) = started {
            history.lock().not_saved = Some(error.to_string());
        }
        Files {
            jobs,
            is_loaded,
            is_closed,
        }
    }

    /// Has the history saved soon.
    pub(super) fn save(&self) {
        // If the queue is full, the jobs in it save too.
        let _ = self.jobs.try_send(Job::Save);
    }

    /// Waits a moment for the stored history.
    pub(super) async fn until_loaded(&self) {
        let mut is_loaded = self.is_loaded.clone();
        let _ = tokio::time::timeout(TIMEOUT, is_loaded.wait_for(|is_loaded| *is_loaded)).await;
    }

    /// The sizes of the directory's parts, unless the disk takes too long.
    pub(super) async fn measure(&self) -> Option<Folders> {
        self.ask(Job::Measure, TIMEOUT).await
    }

    /// Saves the history for the last time, unless the disk takes too long.
    pub(super) async fn close(&self) {
        self.ask(Job::Close, 2 * TIMEOUT).await;
        self.is_closed.store(true, Ordering::Relaxed);
    }

    async fn ask<T>(&self, job: fn(oneshot::Sender<T>) -> Job, timeout: Duration) -> Option<T> {
        let (done, answer) = oneshot::channel();
        self.jobs.try_send(job(done)).ok()?;
        tokio::time::timeout(timeout, answer).await.ok()?.ok()
    }
}

impl Worker {
    fn load(&mut self) {
        let mut content = Vec::new();
        let read = self
            .directory
            .open(Path::new(FILE), OpenMode::Read)
            .and_then(|file| {
                content.resize(usize::try_from(file.len()?.min(MAX_FILE_BYTES)).unwrap_or(0), 0);
                let read = file.read_at(0, &mut content);
                content.truncate(*read.as_ref().unwrap_or(&0));
                read
            });
        let earlier = History::parse(&content, unix_time());
        let mut history = self.history.lock();
        if read.is_err_and(|error| error.kind() != io::ErrorKind::NotFound) {
            history.outdate_file();
        }
        match earlier {
            Some(earlier) => history.prepend(earlier),
            None => {
                self.may_write = false;
                history.not_saved = Some(format!(
                    "{FILE} was written by a newer Quorate release; delete the file and restart the member"
                ));
            }
        }
    }

    fn run(&mut self, jobs: &Receiver<Job>) {
        for job in jobs {
            if self.is_closed.load(Ordering::Relaxed) {
                return;
            }
            let is_due = self.failed.is_none_or(|failed| failed.elapsed() >= RETRY_AFTER);
            if self.may_write && (is_due || matches!(job, Job::Close(_))) {
                self.save();
            }
            // Whoever has asked may have stopped waiting.
            match job {
                Job::Save => {}
                Job::Measure(done) => done.send(self.measure()).unwrap_or(()),
                Job::Close(done) => return done.send(()).unwrap_or(()),
            }
        }
    }

    fn save(&mut self) {
        let directory = &self.directory;
        let path = Path::new(FILE);
        let length = directory.open(path, OpenMode::Read).and_then(|file| file.len());
        let Some(unsaved) = self.history.lock().take_unsaved(length.unwrap_or(0)) else {
            return;
        };
        let written = match unsaved {
            Unsaved::Append(lines) => {
                let file = directory.open_or_create(path);
                file.and_then(|file| file.write_at(file.len()?, lines.as_bytes()))
            }
            Unsaved::Replace(text) => {
                let temporary = path.with_extension("tmp");
                let written = directory.open_or_create(&temporary).and_then(|file| {
                    file.set_len(0)?;
                    file.write_at(0, text.as_bytes())?;
                    file.sync_data()?;
                    directory.rename(&temporary, path)
                });
                // On a full disk it must not keep the space.
                written.inspect_err(|_| drop(directory.remove(&temporary)))
            }
        };
        if let (Err(error), None) = (&written, self.failed) {
            tracing::info!(
                %error,
                "failed to write {}; keeping the event history in memory only",
                directory.root().join(path).display()
            );
        }
        self.failed = written.is_err().then(Instant::now);
        let mut history = self.history.lock();
        history.not_saved = written.err().map(|error| error.to_string());
        if self.failed.is_some() {
            history.outdate_file();
        }
    }

    fn measure(&mut self) -> Folders {
        if let Some((_, folders)) = self.measured.filter(|(time, _)| time.elapsed() < MEASURE_EVERY) {
            return folders;
        }
        let mut folders = Folders::default();
        let contents = Contents::of(self.directory.as_ref(), Path::new("")).unwrap_or_default();
        let bytes_of = |path: &Path| disk_bytes(&self.directory.root().join(path), MAX_DEPTH);
        for path in &contents.data {
            *match path.parent().and_then(Path::to_str) {
                Some("wal") => &mut folders.log,
                Some("segments") => &mut folders.segments,
                Some("snapshots") => &mut folders.snapshots,
                Some(_) | None => &mut folders.other,
            } += bytes_of(path);
        }
        folders.other += contents.other.iter().map(|path| bytes_of(path)).sum::<u64>();
        folders.set_aside = bytes_of(Path::new(quorate::storage::identity::SET_ASIDE));
        self.measured = Some((Instant::now(), folders));
        folders
    }
}

/// The space of a file, or of the files in a folder. What vanishes meanwhile counts as nothing.
fn disk_bytes(path: &Path, depth: u32) -> u64 {
    match fs::metadata(path) {
        Ok(folder) if folder.is_dir() && depth > 0 => {
            let entries = fs::read_dir(path).into_iter().flatten().flatten();
            entries.map(|entry| disk_bytes(&entry.path(), depth - 1)).sum()
        }
        Ok(file) => file.blocks() * 512,
        Err(_) => 0,
    }
}

const FILE: &str = "history.jsonl";
const MAX_FILE_BYTES: u64 = 4 << 20;
const MAX_JOBS: usize = 16;
const MAX_DEPTH: u32 = 2;
const TIMEOUT: Duration = Duration::from_millis(750);
const RETRY_AFTER: Duration = Duration::from_secs(60);
const MEASURE_EVERY: Duration = Duration::from_secs(5);

#[cfg(test)]
mod tests {
    use super::*;
    use crate::usage::history::Event;

    fn worker(directory: &Path) -> Worker {
        let mut worker = Worker {
            directory: Arc::new(OsDisk::open(directory).unwrap()),
            history: Arc::default(),
            is_closed: Arc::default(),
            may_write: true,
            failed: None,
            measured: None,
        };
        worker.load();
        worker
    }

    fn save_event(worker: &mut Worker, text: &str) {
        let event = Event::new("leader", None, "", text);
        worker.history.lock().add_event(event);
        worker.save();
    }

    #[test]
    fn what_could_not_be_written_is_written_later() {
        let directory = tempfile::tempdir().unwrap();
        let (path, mut first) = (directory.path().join(FILE), worker(directory.path()));
        std::os::unix::fs::symlink("missing/folder", &path).unwrap();
        save_event(&mut first, "one");
        assert!(first.history.lock().not_saved.is_some());
        save_event(&mut first, "two");
        assert_eq!(first.history.lock().not_saved, None);
        assert_eq!(worker(directory.path()).history.lock().events().count(), 2);
        assert_eq!(fs::read_dir(directory.path()).unwrap().count(), 1);
    }

    #[tokio::test(start_paused = true)]
    async fn nobody_waits_for_a_thread_that_hangs() {
        let ((jobs, _never_read), (_never_set, is_loaded)) = (sync_channel(MAX_JOBS), watch::channel(false));
        let files = Files {
            jobs,
            is_loaded,
            is_closed: Arc::default(),
        };
        files.until_loaded().await;
        assert!(files.measure().await.is_none());
        (0..2 * MAX_JOBS).for_each(|_| files.save());
        files.close().await;
    }
}
