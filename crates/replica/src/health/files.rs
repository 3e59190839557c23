//! Runs a node's [`FileGuard`], and reports deleted files in its health and its log.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use quorate_raft::NodeId;
use quorate_wal::{DirId, Disk, inherit_owner};

use super::{Board, Cause, Effect, Finding};
use crate::config::Config;
use crate::queue::{Queue, Taken};
use crate::storage::{FileGuard, Rewrite};
use crate::store;

/// Watches the files of one running node.
pub(crate) struct FileWatcher {
    guard: Arc<FileGuard>,
    node: NodeId,
    path: PathBuf,
    /// The directory at `path` when the node started.
    directory: Option<DirId>,
    has_store: bool,
}

impl FileWatcher {
    pub(crate) fn new(config: &Config, guard: Arc<FileGuard>) -> Self {
        Self {
            has_store: has_store_files(&guard),
            guard,
            node: config.node,
            path: config.data_dir.clone(),
            directory: DirId::at(&config.data_dir),
        }
    }

    /// Checks the files regularly until `stop` is closed.
    pub(crate) fn run(&self, board: &Board, stop: &Queue<()>) {
        let mut report_until = Instant::now();
        while stop.take(&mut Vec::new(), Some(Instant::now() + CHECK_EVERY)) == Taken::Open {
            if self.has_moved() {
                continue;
            }
            self.hand_over_store();
            if self.has_store && !has_store_files(&self.guard) {
                let detail = format!(
                    "is missing embedded store files in `{}` that cannot be recreated; replace this member",
                    store::FOLDER
                );
                board.set("store files", vec![self.finding(detail)]);
            }
            if self.check(board) {
                report_until = Instant::now() + REPORT_FOR;
            } else if Instant::now() >= report_until {
                board.set(TOPIC, Vec::new());
            }
        }
    }

    /// Rewrites what was deleted since the last check. Call it after the node's last write, before unlocking the
    /// directory.
    pub(crate) fn close(&self) {
        if self.has_moved() {
            return self.guard.release();
        }
        let rewrites = self.guard.close();
        self.log_rewritten(&rewrites);
        if let Some(failure) = first_failure(&rewrites) {
            tracing::error!(
                directory = %self.path.display(),
                "stopping with files missing from the data directory: {failure}"
            );
        }
        self.hand_over_store();
    }

    /// Reports and rewrites missing files. Returns false if there were none.
    fn check(&self, board: &Board) -> bool {
        let files = match &self.guard.missing()[..] {
            [] => return false,
            [only] => only.display().to_string(),
            [first, others @ ..] => format!("{} and {} more", first.display(), others.len()),
        };
        let report = |state: &str| {
            let detail = format!("had data files deleted or replaced by another process ({files}); {state}");
            board.set(TOPIC, vec![self.finding(detail)]);
        };
        report("the files are being recreated");
        let rewrites = self.guard.rewrite_missing();
        self.log_rewritten(&rewrites);
        report(
            first_failure(&rewrites)
                .as_deref()
                .unwrap_or("the files have been recreated"),
        );
        true
    }

    /// A directory that was moved away as a whole is reported as such, and may be deleted on purpose.
    fn has_moved(&self) -> bool {
        DirId::at(&self.path) != self.directory
    }

    /// A machine's store creates its files itself, so they are root's if this process runs as root.
    fn hand_over_store(&self) {
        if self.has_store {
            inherit_owner(&self.path.join(store::FOLDER));
        }
    }

    fn log_rewritten(&self, rewrites: &[Rewrite]) {
        for rewrite in rewrites.iter().filter(|rewrite| rewrite.error.is_none()) {
            let file = self.path.join(&rewrite.path);
            tracing::warn!(
                file = %file.display(),
                "recreated a data file that another process deleted or replaced"
            );
        }
    }

    fn finding(&self, detail: String) -> Finding {
        Finding::new(self.node, Cause::FilesDeleted, Effect::Warning, detail)
    }
}

fn first_failure(rewrites: &[Rewrite]) -> Option<String> {
    rewrites.iter().find_map(|rewrite| {
        let error = rewrite.error.as_ref()?;
        Some(format!("failed to recreate {}: {error}", rewrite.path.display()))
    })
}

/// False if the store's directory has no files, or only SQLite's auxiliary ones. A store removes files of its own, so
/// the absence of a single name proves nothing. Nor does an error of the disk.
fn has_store_files(disk: &FileGuard) -> bool {
    let is_auxiliary = |name: &String| name.ends_with("-wal") || name.ends_with("-shm");
    match disk.list(Path::new(store::FOLDER)) {
        Ok(names) => !names.iter().all(is_auxiliary),
        Err(error) => error.kind() != std::io::ErrorKind::NotFound,
    }
}

const TOPIC: &str = "files";
const CHECK_EVERY: Duration = Duration::from_secs(1);
/// The time for which the warning stays after a rewrite, so that monitoring can see it.
const REPORT_FOR: Duration = Duration::from_secs(15);
