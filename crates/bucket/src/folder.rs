//! Creates backup objects as files under a *root* directory. The file system may lack hard links, and the members that
//! share it may run as different users.
//!
//! - An existing object is never replaced. If two members create the same name, only one succeeds.
//! - An object is reported as created only after its contents and its directory have been synced.
//! - [`create`] never creates a top-level directory. If the volume is unmounted, uploads fail instead of writing a
//!   partial backup to the mount point.
//! - Objects contain all keys and values, so only users who may write to the root get access to them.

use std::fs::{self, DirBuilder, File, OpenOptions, Permissions};
use std::io::{self, ErrorKind, Write};
use std::os::unix::fs::{DirBuilderExt, MetadataExt, OpenOptionsExt, PermissionsExt, fchown};
use std::path::{Path, PathBuf};
use std::sync::Once;

use quorate_archive::{Creation, Object};

/// Creates a directory if it is missing. Its parent must exist.
pub(crate) fn create_folder(root: &Path, folder: &Path) -> io::Result<()> {
    match DirBuilder::new().mode(0o700).create(folder) {
        Err(error) if error.kind() == ErrorKind::AlreadyExists => Ok(()),
        Err(error) => Err(error),
        Ok(()) => {
            share(root, &File::open(folder)?, 0o777)?;
            sync_parent(folder)
        }
    }
}

/// Stores an object durably, unless one has this name.
///
/// Tries three ways to claim the name, each of which fails if it is taken: a hard link, a rename, and a direct write.
/// With the first two, a crash leaves the complete object or none, and possibly a temporary file.
pub(crate) fn create(root: &Path, name: &str, bytes: &[u8]) -> io::Result<Creation> {
    // Skips the top-level directory, whose absence may mean that the volume is not mounted.
    for (end, _) in name.match_indices('/').skip(1) {
        create_folder(root, &root.join(&name[..end]))?;
    }
    let path = root.join(name);
    let temporary = write_temporary(root, name, bytes)?;

    let mut named = fs::hard_link(&temporary, &path);
    if needs_fallback(&named) {
        named = rename_no_replace(&temporary, &path);
        // After a rename, another writer may reuse the temporary name, so it must not be removed below.
        if named.is_ok() {
            return sync_parent(&path).map(|()| Creation::Created);
        }
    }
    fs::remove_file(&temporary)?;
    if needs_fallback(&named) {
        // A crash can truncate this file, which the object's checksum reveals. Mounted buckets, which need this
        // fallback, publish a file only when it is complete.
        named = write_new(root, &path, bytes);
    }

    match named {
        Ok(()) => sync_parent(&path).map(|()| Creation::Created),
        Err(error) if error.kind() == ErrorKind::AlreadyExists => Ok(Creation::Exists),
        Err(error) => Err(error),
    }
}

/// True if the next way to claim the name should be tried. File systems report unsupported operations with various
/// errors, so only success and `AlreadyExists` are final.
fn needs_fallback(attempt: &io::Result<()>) -> bool {
    attempt
        .as_ref()
        .is_err_and(|error| error.kind() != ErrorKind::AlreadyExists)
}

/// Writes the first unused file of the form `NAME#NUMBER`. `object_store` omits such names from listings.
fn write_temporary(root: &Path, name: &str, bytes: &[u8]) -> io::Result<PathBuf> {
    let mut number = 1_u64;
    loop {
        let path = root.join(format!("{name}#{number}"));
        match write_new(root, &path, bytes) {
            Ok(()) => return Ok(path),
            // The file may be left from a crash, but it may also belong to a concurrent writer.
            Err(error) if error.kind() == ErrorKind::AlreadyExists => number += 1,
            Err(error) => return Err(error),
        }
    }
}

/// Makes an NFS client forget that `name` was missing, which it would otherwise remember for up to a minute. A leader
/// would then miss a takeover's claim. Opening a directory makes the client ask the server whether it has changed.
pub(crate) fn revalidate(root: &Path, name: &str) -> io::Result<()> {
    match root.join(name).parent().map(File::open) {
        Some(Err(error)) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => Ok(()),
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
    if written.is_err() {
        // `create_new` proves that this call created the file. The write error is the one to report.
        let _ = fs::remove_file(path);
    }
    written
}

fn rename_no_replace(from: &Path, to: &Path) -> io::Result<()> {
    use rustix::fs::{CWD, RenameFlags, renameat_with};
    Ok(renameat_with(CWD, from, CWD, to, RenameFlags::NOREPLACE)?)
}

/// Gives the root's group or all users access to a new file or directory, if they may write to the root.
///
/// If that fails, the file stays private and the process logs one warning. Failing the write would leave a cluster whose
/// members all run as one user without a backup.
fn share(root: &Path, file: &File, bits: u32) -> io::Result<()> {
    static WARNING: Once = Once::new();
    let folder = fs::metadata(root)?;
    // In a sticky directory such as /tmp, write permission does not imply trust.
    let is_sticky = folder.mode() & STICKY != 0;
    let is_shared_with_all = !is_sticky && folder.mode() & 0o002 != 0;
    let is_shared_with_group = !is_sticky && folder.mode() & 0o020 != 0;

    let shared = if is_shared_with_all {
        set_mode(file, bits)
    } else if is_shared_with_group {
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
        // Some network file systems cannot sync a directory, and need not.
        Err(error) if matches!(error.kind(), ErrorKind::InvalidInput | ErrorKind::Unsupported) => Ok(()),
        synced => synced,
    }
}

const STICKY: u32 = 0o1000;
