//! Keeps a backup directory out of the data directory, with which it would be lost.

use std::collections::BTreeSet;
use std::path::{Component, Path, PathBuf};
use std::sync::mpsc;
use std::thread;
use std::time::Duration;

use parking_lot::Mutex;

use super::{ArchiveConfig, ArchiveError};

impl ArchiveConfig {
    /// Checks that the backup is outside `data_dir`. Symbolic links and `..` are resolved.
    ///
    /// # Errors
    /// If the location is inside, unless it already contains a backup.
    #[doc(hidden)]
    pub fn check_location(&self, data_dir: &Path) -> Result<(), ArchiveError> {
        let location = self.url();
        if location.contains("://") {
            return Ok(());
        }
        let backup = Path::new(&location);
        if !is_inside(backup, data_dir).map_err(|error| ArchiveError::Local(error.to_string()))? {
            return Ok(());
        }
        let problem = format!(
            "the backup location {location} is inside the data directory {}, so the backup would be lost together \
             with the data; use a directory on another disk",
            data_dir.display()
        );
        // Release 0.2.2 accepted some of these locations, and an upgrade must not stop a member that uses one.
        if has_lineage(backup) {
            tracing::warn!("{problem}");
            return Ok(());
        }
        Err(ArchiveError::Setting(problem))
    }
}

fn has_lineage(backup: &Path) -> bool {
    let mut entries = backup.read_dir().into_iter().flatten().flatten();
    entries.any(|entry| entry.file_name().to_string_lossy().starts_with("lineage-"))
}

/// Returns false if a file system hangs, because a member must start without its backup.
fn is_inside(backup: &Path, data_dir: &Path) -> std::io::Result<bool> {
    // A running member repeats this check, and must not accumulate blocked threads.
    static PENDING: Mutex<BTreeSet<PathBuf>> = Mutex::new(BTreeSet::new());

    let backup = std::path::absolute(backup)?;
    let data_dir = std::path::absolute(data_dir)?;
    let key = data_dir.clone();
    if !PENDING.lock().insert(key.clone()) {
        return Ok(false);
    }
    let (sender, receiver) = mpsc::channel();
    let compare = move || {
        let is_inside = without_links(&backup).starts_with(without_links(&data_dir));
        PENDING.lock().remove(&data_dir);
        sender.send(is_inside)
    };
    if let Err(error) = thread::Builder::new().spawn(compare) {
        PENDING.lock().remove(&key);
        return Err(error);
    }
    Ok(receiver.recv_timeout(LOOKUP_TIMEOUT).unwrap_or(false))
}

/// Resolves an absolute path whose last components need not exist yet.
fn without_links(path: &Path) -> PathBuf {
    let mut resolved = PathBuf::new();
    for component in path.components() {
        if component == Component::ParentDir {
            resolved.pop();
        } else {
            resolved.push(component);
            resolved = resolved.canonicalize().unwrap_or(resolved);
        }
    }
    resolved
}

const LOOKUP_TIMEOUT: Duration = Duration::from_secs(5);
