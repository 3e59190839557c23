//! Gives the files that root creates to the owner of their directory.
//!
//! An operator who runs a service's command once as root must not leave files that the service user cannot open.
//!
//! - A process that does not run as root changes nothing.
//! - The directory's owner can put links there. So no symbolic link is followed, and no file with a second name is
//!   given away.
//! - Failures are ignored: the files work for this process, and some file systems have no owners.

use std::fs::{DirBuilder, File};
use std::io;
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::path::Path;

use rustix::fs::{Dir, Mode, OFlags, openat};

/// If this process runs as root, gives `path` and everything in it to the owner of its parent directory. Call it only
/// for files that this program has created.
pub fn inherit_owner(path: &Path) {
    if let Some(name) = path.file_name()
        && let Ok(parent) = File::open(path.with_file_name("."))
        && let Some(owner) = Owner::of(&parent)
    {
        owner.take_tree(&parent, Path::new(name), MAX_DEPTH);
    }
}

/// Creates a directory and its parents, accessible to their owner only. See also [`inherit_owner`].
///
/// # Errors
/// If a directory cannot be created.
pub fn create_private(dir: &Path) -> io::Result<()> {
    let is_missing = |path: &&Path| !path.as_os_str().is_empty() && !path.exists();
    let outermost_new = dir.ancestors().take_while(is_missing).last();
    DirBuilder::new().recursive(true).mode(0o700).create(dir)?;
    if let Some(path) = outermost_new {
        inherit_owner(path);
    }
    Ok(())
}

/// A user other than root, who is to own what root creates.
#[derive(Clone, Copy)]
pub(crate) struct Owner {
    user: u32,
    group: u32,
}

impl Owner {
    /// The owner of `directory`, if this process runs as root and that owner is another user.
    pub(crate) fn of(directory: &File) -> Option<Self> {
        if !rustix::process::geteuid().is_root() {
            return None;
        }
        let found = directory.metadata().ok()?;
        (found.uid() != 0).then(|| Self {
            user: found.uid(),
            group: found.gid(),
        })
    }

    pub(crate) fn take(self, file: &File) {
        let Ok(found) = file.metadata() else { return };
        let has_one_name = found.is_dir() || (found.is_file() && found.nlink() == 1);
        if has_one_name && found.uid() == 0 {
            let _ = self.chown(file);
        }
    }

    /// Takes one entry of a directory, and returns it open.
    pub(crate) fn take_entry(self, parent: &File, name: &Path) -> Option<File> {
        let flags = HANDLE_ONLY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        let file = openat(parent, name, flags, Mode::empty()).ok()?.into();
        self.take(&file);
        Some(file)
    }

    #[cfg(target_os = "linux")]
    fn chown(self, file: &File) -> io::Result<()> {
        use rustix::fs::{AtFlags, Gid, Uid, chownat};
        Ok(chownat(
            file,
            "",
            Some(Uid::from_raw(self.user)),
            Some(Gid::from_raw(self.group)),
            AtFlags::EMPTY_PATH,
        )?)
    }

    #[cfg(not(target_os = "linux"))]
    fn chown(self, file: &File) -> io::Result<()> {
        std::os::unix::fs::fchown(file, Some(self.user), Some(self.group))
    }

    fn take_tree(self, parent: &File, name: &Path, depth: u32) {
        let Some(file) = self.take_entry(parent, name) else {
            return;
        };
        let listing = openat(&file, ".", OFlags::DIRECTORY | OFlags::CLOEXEC, Mode::empty());
        let Ok(entries) = listing.and_then(Dir::new) else {
            return;
        };
        for entry in entries.map_while(Result::ok) {
            if let Ok(name) = entry.file_name().to_str()
                && !matches!(name, "." | "..")
                && depth > 0
            {
                self.take_tree(&file, Path::new(name), depth - 1);
            }
        }
    }
}

/// Closing an ordinary descriptor would release the POSIX locks that a store such as SQLite holds on the file.
#[cfg(target_os = "linux")]
const HANDLE_ONLY: OFlags = OFlags::PATH;
#[cfg(not(target_os = "linux"))]
const HANDLE_ONLY: OFlags = OFlags::NONBLOCK;
const MAX_DEPTH: u32 = 16;
