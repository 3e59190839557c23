//! Reads the continuous backup for a start or a recovery that must know whether the backup is newer than a member's
//! data.

use std::time::Duration;

use quorate_node::startup::{BackupCheck, BackupFailure, BackupReader, Claimant};

use super::{ArchiveConfig, ArchiveError};
use crate::recovery::{Lineages, RecoveryError};

impl ArchiveConfig {
    pub(crate) fn into_reader(self) -> BackupReader {
        Box::new(move |check| {
            let asked = check.clone();
            self.read_within(START_CHECK_TIMEOUT, move |archive| archive.answer(&asked))
                .map_err(|error| {
                    tracing::warn!(%error, "failed to check whether the continuous backup has newer data");
                    self.classify(&error, check)
                })
        })
    }

    /// Describes the backup for a recovery plan. The `requested` lineage is included even if it is superseded.
    pub(crate) fn read_lineages(
        &self,
        requested: Option<u64>,
        timeout: Duration,
    ) -> Result<Lineages, RecoveryError> {
        let url = self.url();
        match self.read_within(timeout, move |archive| archive.catalog(requested)) {
            // A volume that is not mounted looks like this too.
            Ok(catalog) if catalog.is_empty() => Ok(Lineages::Unreachable(format!(
                "{url} contains no backup, or is not mounted"
            ))),
            Ok(catalog) => Ok(Lineages::Read(catalog)),
            Err(ArchiveError::Bucket(error)) => Ok(Lineages::Unreachable(format!("{url}: {error}"))),
            Err(error) => Err(RecoveryError::Backup {
                url,
                reason: error.to_string(),
            }),
        }
    }

    fn classify(&self, error: &ArchiveError, check: &BackupCheck) -> BackupFailure {
        // A key that has never fitted is a wrong setting. One that no longer fits predates a rotation.
        if let (ArchiveError::WrongKey, &BackupCheck::Start(Claimant { cluster, .. })) = (error, check)
            && self.read_within(START_CHECK_TIMEOUT, move |archive| {
                archive.has_readable_object_of(cluster)
            }) == Ok(true)
        {
            return BackupFailure::OutdatedKey;
        }
        let needs_other_key = matches!(
            error,
            ArchiveError::WrongKey | ArchiveError::NeedsKey | ArchiveError::NotEncrypted
        );
        if needs_other_key {
            BackupFailure::Key(error.to_string())
        } else {
            BackupFailure::Unavailable
        }
    }
}

/// Enough for a dozen requests to a remote bucket. A backup location that hangs delays every restart by this much.
const START_CHECK_TIMEOUT: Duration = Duration::from_secs(5);
