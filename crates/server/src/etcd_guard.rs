//! A file that keeps etcd from starting in a member's data directory.
//!
//! etcd keeps its data in the folder `member`, and ignores everything beside it. In our directory it would begin an
//! empty store, and serve that to clients. A plain file of that name makes it end at once.

use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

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
pub(crate) fn place(data_dir: &Path) {
    let path = data_dir.join(FILE);
    if path.is_dir() {
        tracing::warn!(
            "{} is a folder, so etcd has probably run in this data directory, and would start in it again: what clients \
             wrote meanwhile is in that folder, and not in this member; move it away",
            path.display()
        );
    } else if !fs::read(&path).is_ok_and(|text| text == TEXT.as_bytes())
        && let Err(error) = write(data_dir)
    {
        tracing::warn!(%error, "{} could not be written: etcd would serve an empty store from this directory", path.display());
    }
}

fn write(data_dir: &Path) -> io::Result<()> {
    // Even an empty file keeps etcd out, so a crash in between does no harm.
    let mut options = File::options();
    options.write(true).create(true).truncate(true).mode(0o600);
    options.open(data_dir.join(FILE))?.write_all(TEXT.as_bytes())?;
    File::open(data_dir)?.sync_all()
}
