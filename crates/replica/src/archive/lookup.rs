//! Tells a managed process without data whether it may restore the continuous backup.

use std::path::PathBuf;

use quorate_node::managed::Backup;

use super::{Archive, ArchiveConfig, ArchiveError, mounts};

/// The backup as a process without data sees it.
pub(crate) struct Lookup {
    archive: Archive,
    directory: PathBuf,
    auto_restore: bool,
}

impl ArchiveConfig {
    pub(crate) fn lookup(&self) -> Result<Lookup, ArchiveError> {
        Ok(Lookup {
            archive: self.open_for_writing()?,
            directory: PathBuf::from(self.url()),
            auto_restore: self.auto_restore,
        })
    }
}

impl Lookup {
    /// Reads the backup location. Blocks.
    pub(crate) fn look(&self) -> Backup {
        let backup = self.archive.look(self.auto_restore);
        // An entry in fstab may be outdated, so it only casts doubt on an empty location.
        if backup == Backup::Absent
            && let Some(point) = mounts::missing_mount(&self.directory)
        {
            let point = point.display();
            return Backup::Unknown(format!("{point} is listed in /etc/fstab, but is not mounted"));
        }
        backup
    }
}
