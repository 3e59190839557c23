//! The note by which a member remembers that a recovery has replaced its cluster.
//!
//! The note is an empty directory, so it needs almost no space and cannot be corrupt. Its name has the cluster ID, so
//! it does not affect the data that later takes the cluster's place.

use std::io;
use std::path::Path;

use quorate_wal::Disk;

use crate::codec::frame::ClusterId;
use crate::storage::identity::SET_ASIDE;

/// Durably records that `cluster`, whose data is at the root of `disk`, must never run again.
///
/// # Errors
/// Fails if the disk fails. The caller stops the node anyway, and a later start has to find the evidence again.
pub fn record(disk: &dyn Disk, cluster: ClusterId) -> io::Result<()> {
    disk.create_dir(Path::new(&note(cluster)))?;
    disk.sync_dir(Path::new(SET_ASIDE))?;
    disk.sync_dir(Path::new(""))
}

/// True if [`record`] was called for `cluster`. A disk that cannot be read is reported when the data is opened.
#[must_use]
pub fn is_recorded(disk: &dyn Disk, cluster: ClusterId) -> bool {
    let note = note(cluster);
    let names = disk.list(Path::new(SET_ASIDE)).unwrap_or_default();
    names.iter().any(|name| Path::new(&note).ends_with(name))
}

/// The path of the note in the data directory.
pub(crate) fn note(cluster: ClusterId) -> String {
    format!("{SET_ASIDE}/replaced-{cluster}")
}
