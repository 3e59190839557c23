//! A file that keeps etcd from starting in a member's data directory.
//!
//! etcd keeps its data in the folder `member`, and ignores everything beside it. In our directory it would begin an
//! empty store, and serve that to clients. A plain file of that name makes it end at once.

use std::io;
use std::path::Path;

use quorate::storage::{Disk, OpenMode, OsDisk};

pub(crate) const FILE: &str = "member";
pub(crate) const TEXT: &str = "\
This is a data directory of Quorate. etcd cannot read it, and would serve an empty store from it.
This file is here to keep etcd from starting: do not remove it.

To go back to etcd with all data (docs/migrating.md has the steps for a cluster):

1. Stop the clients that write.
2. Save a backup:  quorate snapshot save backup.db --endpoints URL
   or, if Quorate is stopped:  quorate snapshot save backup.db --data-dir THIS-DIRECTORY
3. Restore it into a new directory:  etcdutl snapshot restore backup.db --data-dir NEW-DIRECTORY
   with the name and the URLs of the member. etcd 3.4 has that command in etcdctl.
4. Start etcd on the new directory.
";

/// Puts the file into a data directory that has its identity. A member runs without it too, so a failure is only
/// logged.
pub(crate) fn place(directory: &OsDisk) {
    let path = directory.root().join(FILE);
    if path.is_dir() {
        tracing::warn!(
            "{} is a folder, so etcd has probably run in this data directory, and would start in it again: what clients \
             wrote meanwhile is in that folder, and not in this member; move it away",
            path.display()
        );
    } else if let Err(error) = write(directory) {
        tracing::warn!(%error, "{} could not be written: etcd would serve an empty store from this directory", path.display());
    }
}

/// Writes the file, unless it has the text already.
fn write(directory: &OsDisk) -> io::Result<()> {
    let (path, mut found) = (Path::new(FILE), vec![0; TEXT.len() + 1]);
    let read = directory
        .open(path, OpenMode::Read)
        .and_then(|file| file.read_at(0, &mut found));
    if read.is_ok_and(|length| found[..length] == *TEXT.as_bytes()) {
        return Ok(());
    }
    // Even an empty file keeps etcd out, so a crash in between does no harm.
    let file = directory.open_or_create(path)?;
    file.set_len(0)?;
    file.write_at(0, TEXT.as_bytes())?;
    directory.sync_dir(Path::new(""))
}
