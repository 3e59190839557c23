//! Writes to the log's disk once a second while nothing else does, so that a disk that hangs is found before a
//! client finds it.
//!
//! - The file has no name once it is open, so no copy of the directory and no other release ever sees it.
//! - Nothing depends on its contents. So an error is a finding, and does not end the node.

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use quorate_wal::{Disk, DiskFile, OpenMode};

use super::DiskActivity;
use crate::queue::{Queue, Taken};
use crate::storage::WAL_DIR;

/// Probes `disk`, whose calls `activity` notes, until `stop` is closed. Calls `also` about once a second.
pub(crate) fn probe_disk(disk: &dyn Disk, activity: &DiskActivity, stop: &Queue<()>, also: impl Fn()) {
    let mut file = None;
    // The start has just synced the log.
    let mut next = Instant::now() + RETRY;
    while stop.take(&mut Vec::new(), Some(next)) == Taken::Open {
        also();
        next = activity.next_probe();
        if next > Instant::now() {
            // The log has synced since the last probe, so the disk works.
            *activity.probe_error.lock() = None;
            continue;
        }
        let error = probe(disk, &mut file).err();
        next = match error {
            Some(_) => Instant::now() + RETRY,
            None => activity.next_probe(),
        };
        // Creating the probe's file can fail for lack of space or file descriptors while the log still works.
        let failure = error.filter(|error| {
            (file.is_some() && !quorate_wal::is_full(error))
                || error.kind() == io::ErrorKind::ReadOnlyFilesystem
        });
        *activity.probe_error.lock() = failure.map(|error| error.to_string());
    }
}

fn probe(disk: &dyn Disk, file: &mut Option<Arc<dyn DiskFile>>) -> io::Result<()> {
    let file = match file {
        Some(file) => file,
        None => file.insert(create(disk)?),
    };
    file.write_at(0, &[1; BLOCK_BYTES])?;
    file.sync_data()
}

fn create(disk: &dyn Disk) -> io::Result<Arc<dyn DiskFile>> {
    let path = Path::new(WAL_DIR).join("probe");
    let file = disk.open(&path, OpenMode::CreateNew);
    // Also if the file was there already, which a crash just here can cause. The next probe then succeeds.
    let removed = disk.remove(&path);
    file.and_then(|file| removed.map(|()| file))
}

const BLOCK_BYTES: usize = 4096;
const RETRY: Duration = Duration::from_secs(1);
