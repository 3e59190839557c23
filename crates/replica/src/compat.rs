//! Items that exist only for earlier releases: the way back to them, and their names.

use std::path::Path;
use std::sync::Arc;
use std::{fs, io};

use bytes::Bytes;
use quorate_wal::{DirLock, Disk, OsDisk};

use crate::storage::{SEGMENTS_DIR, StorageError, failed, owner, remove_segments};
use crate::{Config, Machine, Replica, Start, StartError};

/// Prepares the directory of a stopped node for a release without segments: its snapshot is replaced by the
/// [`export`](crate::Machine::export). Returns false if there was nothing to do. After a crash it can be called again.
///
/// # Errors
/// If it is not a data directory, is in use or damaged, or has no room for the whole state.
pub fn make_self_contained<M: Machine>(data_dir: &Path) -> Result<bool, StorageError> {
    let directory = data_dir.display().to_string();
    if owner(data_dir)?.is_none() {
        let problem = "no node has used this directory; give the data directory of a member";
        return Err(failed(
            &directory,
            io::Error::new(io::ErrorKind::NotFound, problem),
        ));
    }
    let _lock = DirLock::acquire(data_dir)?;
    let disk: Arc<dyn Disk> = Arc::new(OsDisk::open(data_dir).map_err(|error| failed(&directory, error))?);
    let changed =
        remove_segments::<M>(&disk, crate::config::FIRST_GROUP).map_err(|error| error.within(&directory))?;
    // The directory may be missing or a mount point. An empty one disturbs no release.
    let _ = fs::remove_dir(data_dir.join(SEGMENTS_DIR));
    Ok(changed)
}

impl<M: Machine> Replica<M> {
    /// The old name of [`Self::step_down`].
    #[deprecated(since = "0.2.0", note = "renamed to `step_down`")]
    pub async fn hand_over(&self) {
        self.step_down().await;
    }
}

impl Start {
    /// The old name of [`Self::Bootstrap`].
    #[deprecated(since = "0.2.0", note = "renamed to `Bootstrap`")]
    #[allow(non_upper_case_globals)]
    pub const Found: Self = Self::Bootstrap;
}

/// The old name of [`crate::bootstrap`].
///
/// # Errors
/// As of [`crate::bootstrap`].
#[deprecated(since = "0.2.0", note = "renamed to `bootstrap`")]
pub fn found(
    config: &Config,
    files: &[(&str, &[u8])],
    state: &mut dyn Iterator<Item = io::Result<Bytes>>,
) -> Result<(), StartError> {
    crate::bootstrap(config, files, state)
}

/// The old name of [`crate::SnapshotDirection`].
#[deprecated(since = "0.2.0", note = "renamed to `SnapshotDirection`")]
pub type SnapshotWay = crate::SnapshotDirection;

/// The old name of [`crate::TlsPolicy`].
#[cfg(feature = "tls")]
#[deprecated(since = "0.2.0", note = "renamed to `TlsPolicy`")]
pub type TlsTerms = crate::TlsPolicy;
