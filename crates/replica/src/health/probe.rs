//! Probes the log's disk once a second while the log is idle, so that a disk that hangs is found before a
//! client finds it.
//!
//! - Most probes write nothing, to limit wear on flash storage (ADR 0041).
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
    let mut probe = Probe::default();
    // The start has just synced the log.
    let mut next = Instant::now() + RETRY;
    while stop.take(&mut Vec::new(), Some(next)) == Taken::Open {
        also();
        next = activity.next_probe();
        if next > Instant::now() {
            // The log has synced since the last probe, so the disk works.
            *activity.probe_error.lock() = None;
            probe.checks_left = CHECKS_PER_WRITE;
            continue;
        }
        let error = probe.run(disk, || activity.are_syncs_quick()).err();
        next = match error {
            Some(_) => Instant::now() + RETRY,
            None => activity.next_probe(),
        };
        // Creating the probe's file can fail for lack of space or file descriptors while the log still works.
        let failure = error.filter(|error| {
            (probe.file.is_some() && !quorate_wal::is_full(error))
                || error.kind() == io::ErrorKind::ReadOnlyFilesystem
        });
        *activity.probe_error.lock() = failure.map(|error| error.to_string());
    }
}

/// The probe's file, and the state that decides whether the next probe writes to it.
#[derive(Default)]
struct Probe {
    file: Option<Arc<dyn DiskFile>>,
    /// The number of probes that may still run without writing.
    checks_left: u32,
    /// True if this disk cannot be checked without writing.
    must_write: bool,
}

impl Probe {
    fn run(&mut self, disk: &dyn Disk, are_syncs_quick: impl Fn() -> bool) -> io::Result<()> {
        let file = match &self.file {
            Some(file) => file,
            None => {
                self.checks_left = 0;
                self.file.insert(create(disk)?)
            }
        };
        // Only a write measures the latency that the WAL would see, so a slow disk gets one every time.
        if self.checks_left > 0 && !self.must_write && are_syncs_quick() {
            self.checks_left -= 1;
            match file.check_device() {
                Ok(()) => return Ok(()),
                // After any other error, the write decides whether the disk has failed.
                Err(error) => self.must_write = error.kind() == io::ErrorKind::Unsupported,
            }
        }

        self.checks_left = 0;
        file.write_at(0, &[1; BLOCK_BYTES])?;
        file.sync_data()?;
        self.checks_left = CHECKS_PER_WRITE;
        Ok(())
    }
}

fn create(disk: &dyn Disk) -> io::Result<Arc<dyn DiskFile>> {
    let path = Path::new(WAL_DIR).join("probe");
    let file = disk.open(&path, OpenMode::CreateNew);
    // Also if the file was there already, which a crash just here can cause. The next probe then succeeds.
    let removed = disk.remove(&path);
    file.and_then(|file| removed.map(|()| file))
}

/// A write costs about 16 KB on ext4, including the journal. One every 20 seconds adds up to 3 MB per hour.
const CHECKS_PER_WRITE: u32 = 19;
const BLOCK_BYTES: usize = 4096;
const RETRY: Duration = Duration::from_secs(1);

#[cfg(test)]
mod tests {
    use parking_lot::Mutex;
    use quorate_wal::MemDisk;

    use super::*;

    /// Records its calls as letters: `w` for a write, `s` for a sync and `c` for a device check.
    #[derive(Default)]
    struct RecordingFile {
        calls: Mutex<String>,
        check_error: Option<io::ErrorKind>,
        sync_error: Option<io::ErrorKind>,
    }

    impl RecordingFile {
        fn record(&self, call: char, error: Option<io::ErrorKind>) -> io::Result<()> {
            self.calls.lock().push(call);
            error.map_or(Ok(()), |error| Err(error.into()))
        }
    }

    impl DiskFile for RecordingFile {
        fn len(&self) -> io::Result<u64> {
            unreachable!()
        }

        fn read_at(&self, _: u64, _: &mut [u8]) -> io::Result<usize> {
            unreachable!()
        }

        fn allocate(&self, _: u64) -> io::Result<()> {
            unreachable!()
        }

        fn set_len(&self, _: u64) -> io::Result<()> {
            unreachable!()
        }

        fn write_at(&self, _: u64, _: &[u8]) -> io::Result<()> {
            self.record('w', None)
        }

        fn sync_data(&self) -> io::Result<()> {
            self.record('s', self.sync_error)
        }

        fn check_device(&self) -> io::Result<()> {
            self.record('c', self.check_error)
        }
    }

    /// The calls of `count` probes. Syncs are slow at the probes whose numbers are in `slow`.
    fn calls(file: RecordingFile, count: u32, slow: &[u32]) -> String {
        let file = Arc::new(file);
        let mut probe = Probe {
            file: Some(file.clone()),
            ..Probe::default()
        };
        for number in 0..count {
            let result = probe.run(&MemDisk::new(), || !slow.contains(&number));
            assert_eq!(result.err().map(|error| error.kind()), file.sync_error);
        }
        file.calls.lock().clone()
    }

    #[test]
    fn healthy_disk_is_written_by_every_twentieth_probe() {
        let cycle = format!("ws{}", "c".repeat(19));
        assert_eq!(calls(RecordingFile::default(), 40, &[]), cycle.repeat(2));
    }

    #[test]
    fn slow_or_failing_disk_is_written_by_every_probe() {
        assert_eq!(calls(RecordingFile::default(), 5, &[2, 3]), "wscwswsc");
        let failing = RecordingFile {
            sync_error: Some(io::ErrorKind::Other),
            ..RecordingFile::default()
        };
        assert_eq!(calls(failing, 3, &[]), "wswsws");
    }

    #[test]
    fn failed_or_unsupported_check_falls_back_to_a_write() {
        for (error, expected) in [
            (io::ErrorKind::Other, "wscwscws"),
            (io::ErrorKind::Unsupported, "wscwsws"),
        ] {
            let file = RecordingFile {
                check_error: Some(error),
                ..RecordingFile::default()
            };
            assert_eq!(calls(file, 3, &[]), expected);
        }
    }
}
