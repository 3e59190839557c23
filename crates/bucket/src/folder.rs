//! Creates objects in a folder, whose file system may have no hard links, and whose users may differ.
//!
//! - Only the brief test for overwriting creates anything outside a top folder that exists, so no backup
//!   is written beneath a mount that has gone.
//! - The objects hold all keys and values. They are open only to those who may write to the root.

use std::fs::{self, DirBuilder, File, OpenOptions, Permissions};
use std::io::{self, ErrorKind, Write};
use std::os::unix::fs::{DirBuilderExt, MetadataExt, OpenOptionsExt, PermissionsExt, fchown};
use std::path::Path;
use std::sync::Once;

use quorate_archive::{Creation, Object};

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
        named = rename_no_replace(&temporary, &path);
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

/// Sets the versions of listed objects, and leaves out those that have been deleted since.
///
/// Copying tools preserve the modification time, but cannot set the change time. The inode number is left out, because
/// some network and FUSE file systems do not keep it stable.
pub(crate) fn with_versions(root: &Path, objects: Vec<Object>) -> io::Result<Vec<Object>> {
    let mut present = Vec::with_capacity(objects.len());
    for object in objects {
        let file = match fs::metadata(root.join(&object.name)) {
            Err(error) if error.kind() == ErrorKind::NotFound => continue,
            file => file?,
        };
        let version = format!(
            "{}.{} {}.{}",
            file.mtime(),
            file.mtime_nsec(),
            file.ctime(),
            file.ctime_nsec()
        );
        present.push(Object { version, ..object });
    }
    Ok(present)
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

fn rename_no_replace(from: &Path, to: &Path) -> io::Result<()> {
    use rustix::fs::{CWD, RenameFlags, renameat_with};
    Ok(renameat_with(CWD, from, CWD, to, RenameFlags::NOREPLACE)?)
}

/// Opens a new file or folder to the root's group and to all others, if they may write to the root.
///
/// If that fails, the file stays private and the process logs one warning. Failing the write would leave a cluster whose
/// members all run as one user without a backup.
fn share(root: &Path, file: &File, bits: u32) -> io::Result<()> {
    static WARNING: Once = Once::new();
    let folder = fs::metadata(root)?;
    // In a folder such as /tmp, everyone writes and nobody is trusted.
    let writers = if folder.mode() & STICKY == 0 {
        folder.mode()
    } else {
        0
    };
    let shared = if writers & 0o002 != 0 {
        set_mode(file, bits)
    } else if writers & 0o020 != 0 {
        set_group(file, folder.gid()).and_then(|()| set_mode(file, 0o770 & bits))
    } else {
        // It was created private.
        Ok(())
    };
    if let Err(error) = shared {
        WARNING.call_once(|| {
            tracing::warn!(
                directory = %root.display(),
                group = folder.gid(),
                %error,
                "cannot share backup files with the directory's group, so other users cannot continue or restore the \
                 backup: add this user to the group, allow the fchown and fchmod system calls, and run `chgrp -R` and \
                 `chmod -R g+rwX` on the directory"
            );
        });
    }
    Ok(())
}

fn set_group(file: &File, group: u32) -> io::Result<()> {
    // A system call filter may refuse `fchown` even if it would change nothing.
    if file.metadata()?.gid() == group {
        return Ok(());
    }
    fchown(file, None, Some(group))
}

fn set_mode(file: &File, mode: u32) -> io::Result<()> {
    match file.set_permissions(Permissions::from_mode(mode)) {
        // Some file systems have one mode for all files.
        Err(_) if file.metadata()?.mode() & mode == mode => Ok(()),
        outcome => outcome,
    }
}

fn sync_parent(path: &Path) -> io::Result<()> {
    match File::open(path.parent().unwrap_or(path))?.sync_all() {
        // Some network file systems cannot sync a folder, and need not.
        Err(error) if matches!(error.kind(), ErrorKind::InvalidInput | ErrorKind::Unsupported) => Ok(()),
        synced => synced,
    }
}

const STICKY: u32 = 0o1000;
