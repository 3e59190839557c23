//! Tells a managed process without data whether it may restore the continuous backup, and records that it has done so.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Instant;

use parking_lot::Mutex;
use quorate_archive::{Placement, Policy, Takeover};
use quorate_bucket::Store;
use quorate_node::managed::{Backup, Wanted};

use super::{Archive, ArchiveConfig, ArchiveError, BucketError, mounts, seat};
use crate::config::ClusterId;

/// The backup as a process without data sees it. All methods block.
pub(crate) struct Lookup {
    archive: Archive,
    directory: PathBuf,
    seat: Option<u64>,
    /// `None` if automatic restore is disabled.
    takeover: Option<Mutex<Takeover>>,
}

impl ArchiveConfig {
    pub(crate) fn lookup(&self, data_dir: &Path) -> Result<Arc<Lookup>, ArchiveError> {
        let store = Arc::new(Store::open(self.location.clone())?);
        let archive = Archive::new(store, self.keys_for_writing()?);
        let origin = Instant::now();
        let policy = Policy::with_retention(self.retention);
        let takeover = Takeover::new(archive.clone(), policy, Box::new(move || origin.elapsed()));
        Ok(Arc::new(Lookup {
            archive,
            directory: PathBuf::from(self.url()),
            seat: seat::of(data_dir),
            takeover: self.auto_restore.then(|| Mutex::new(takeover)),
        }))
    }
}

impl Lookup {
    pub(crate) fn look(&self, wanted: &Wanted) -> Backup {
        let backup = match &self.takeover {
            Some(takeover) => takeover.lock().look(&self.placement(wanted)),
            None => self.archive.look(false),
        };
        // An entry in fstab may be outdated, so it only casts doubt on an empty location.
        if backup == Backup::Absent
            && let Some(point) = mounts::missing_mount(&self.directory)
        {
            let point = point.display();
            return Backup::Unknown(format!("{point} is listed in /etc/fstab, but is not mounted"));
        }
        backup
    }

    /// Records the restored cluster in the backup. After an error, that cluster must not start.
    pub(crate) fn record_restore(
        &self,
        cluster: ClusterId,
        revision: u64,
        wanted: &Wanted,
    ) -> Result<(), ArchiveError> {
        let takeover = self.takeover.as_ref().expect("automatic restore is enabled");
        match takeover
            .lock()
            .close_for(cluster, revision, &self.placement(wanted))
        {
            // A test cluster may have read-only access on purpose. Its health checks report that it has no backup.
            Err(
                error @ (ArchiveError::Bucket(BucketError { is_lasting: true, .. })
                | ArchiveError::Overwrites),
            ) if self.archive.is_empty() == Ok(false) => {
                tracing::warn!(%error, "the restore is not recorded in the backup, because it is not writable");
                Ok(())
            }
            result => result,
        }
    }

    fn placement(&self, wanted: &Wanted) -> Placement {
        Placement {
            addresses: wanted
                .members()
                .iter()
                .map(|listed| listed.address.clone())
                .collect(),
            seats: self.seat.into_iter().collect(),
        }
    }
}
