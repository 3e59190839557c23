//! Creates objects in a folder, whose file system may have no hard links, and whose users may differ.
//!
//! - Only the brief test for overwriting creates anything outside a top folder that exists, so no backup
//!   is written beneath a mount that has gone.
//! - The objects hold all keys and values. They are open only to those who may write to the root.

use std::fs::{self, DirBuilder, File, OpenOptions, Permissions};
use std::io::{self, ErrorKind, Write};
use std::os::unix::fs::{DirBuilderExt, MetadataExt, OpenOptionsExt, PermissionsExt, fchown};
use std::path::Path;

use quorate_archive::Creation;

/// Creates a folder in one that exists, unless it is there.
pub(crate) fn create_folder(root: &Path, folder: &Path) -> io::Result<()> {
    match DirBuilder::new().mode(0o700).create(folder) {
        Err(error) if error.kind() == ErrorKind::AlreadyExists => Ok(()),
        created => {
            created?;
            share(root, &File::open(folder)?, 0o777)?;
            sync_parent(folder)
        }
    }
}

/// Stores an object durably, unless one has this name.
pub(crate) fn create(root: &Path, name: &str, bytes: &[u8]) -> io::Result<Creation> {
    for (end, _) in name.match_indices('/').skip(1) {
        create_folder(root, &root.join(&name[..end]))?;
    }
    let path = root.join(name);
    // Listings leave out such names. A file that a crash has left keeps its number taken.
    let mut temporaries = (1..).map(|number| root.join(format!("{name}#{number}")));
    let temporary = loop {
        let temporary = temporaries.next().expect("the numbers do not end");
        match write_new(root, &temporary, bytes) {
            Err(error) if error.kind() == ErrorKind::AlreadyExists => {}
            written => break written.map(|()| temporary)?,
        }
    };
    let is_unsupported = |error: &io::Error| error.kind() != ErrorKind::AlreadyExists;
    let mut named = fs::hard_link(&temporary, &path);
    if named.as_ref().is_err_and(is_unsupported) {
        named = rename_unless_taken(&temporary, &path);
        if named.is_ok() {
            return sync_parent(&path).map(|()| Creation::Created);
        }
    }
    fs::remove_file(&temporary)?;
    if named.as_ref().is_err_and(is_unsupported) {
        // A crash can leave this cut short, which its checksum shows. Mounted buckets show a file only when it is whole.
        named = write_new(root, &path, bytes);
    }
    match named {
        Ok(()) => sync_parent(&path).map(|()| Creation::Created),
        Err(error) if error.kind() == ErrorKind::AlreadyExists => Ok(Creation::Exists),
        Err(error) => Err(error),
    }
}

fn write_new(root: &Path, path: &Path, bytes: &[u8]) -> io::Result<()> {
    let mut file = OpenOptions::new()
        .write(true)
        .create_new(true)
        .mode(0o600)
        .open(path)?;
    let written = share(root, &file, 0o666)
        .and_then(|()| file.write_all(bytes))
        .and_then(|()| file.sync_all());
    // The first error is the one to report.
    written.inspect_err(|_| drop(fs::remove_file(path)))
}

fn rename_unless_taken(from: &Path, to: &Path) -> io::Result<()> {
    use rustix::fs::{CWD, RenameFlags, renameat_with};
    Ok(renameat_with(CWD, from, CWD, to, RenameFlags::NOREPLACE)?)
}

/// Opens a new file or folder to the root's group and to all others, if they may write to the root.
fn share(root: &Path, file: &File, bits: u32) -> io::Result<()> {
    let (root, mut mode) = (fs::metadata(root)?, 0o700);
    // In a folder such as /tmp, everyone writes and nobody is trusted.
    let writers = if root.mode() & STICKY == 0 { root.mode() } else { 0 };
    if writers & 0o002 != 0 {
        mode = 0o777;
    } else if writers & 0o020 != 0 && fchown(file, None, Some(root.gid())).is_ok() {
        mode = 0o770;
    }
    // Some file systems have one mode for all files.
    let _ = file.set_permissions(Permissions::from_mode(mode & bits));
    Ok(())
}

fn sync_parent(path: &Path) -> io::Result<()> {
    match File::open(path.parent().unwrap_or(path))?.sync_all() {
        // Some network file systems cannot sync a folder, and need not.
        Err(error) if matches!(error.kind(), ErrorKind::InvalidInput | ErrorKind::Unsupported) => Ok(()),
        synced => synced,
    }
}

const STICKY: u32 = 0o1000;
