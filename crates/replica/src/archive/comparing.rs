//! Reads the continuous backup for a managed process that has data, and must know whether the backup is newer.

use std::time::Duration;

use quorate_node::managed::{BackupCheck, BackupFailure, BackupReader};
use quorate_node::recovery::Source;

use super::{ArchiveConfig, ArchiveError};

impl ArchiveConfig {
    pub(crate) fn into_reader(self) -> BackupReader {
        Box::new(move |check| {
            self.read_for(check).map_err(|error| {
                tracing::warn!(%error, "failed to check whether the continuous backup has newer data");
                let needs_other_key = matches!(
                    error,
                    ArchiveError::WrongKey | ArchiveError::NeedsKey | ArchiveError::NotEncrypted
                );
                if needs_other_key {
                    BackupFailure::Key(error.to_string())
                } else {
                    BackupFailure::Unavailable
                }
            })
        })
    }

    fn read_for(&self, check: BackupCheck) -> Result<Vec<Source>, ArchiveError> {
        match check {
            BackupCheck::Start(cluster, last) => self.read_within(START_CHECK_TIMEOUT, move |archive| {
                if archive.ends_within(cluster, last)? {
                    return Ok(Vec::new());
                }
                archive.sources()
            }),
            // One failed request must not decide that the backup is lost.
            BackupCheck::Recovery => self.read_within(RECOVERY_CHECK_TIMEOUT, |archive| {
                archive.sources().or_else(|_| {
                    std::thread::sleep(RETRY_PAUSE);
                    archive.sources()
                })
            }),
        }
    }
}

/// Enough for a dozen requests to a remote bucket. A backup location that hangs delays every restart by this much.
const START_CHECK_TIMEOUT: Duration = Duration::from_secs(5);
/// Longer, because a recovery is rare and can lose writes.
const RECOVERY_CHECK_TIMEOUT: Duration = Duration::from_secs(15);
const RETRY_PAUSE: Duration = Duration::from_secs(1);
