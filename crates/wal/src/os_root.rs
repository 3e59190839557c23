//! The system calls that take a path, made relative to an open directory.
//!
//! A mount or a rename can give a path to another directory at any time. A descriptor keeps its directory.

use std::fs::File;
use std::io;
use std::path::Path;

use rustix::fs::{AtFlags, FileType, Mode, OFlags, Stat, mkdirat, openat, renameat, statat, unlinkat};
use rustix::io::retry_on_intr;

use crate::os_owner::Owner;

/// An open directory. The empty path means the directory itself.
#[derive(Debug)]
pub(crate) struct Root(pub(crate) File);

impl Root {
    pub(crate) fn open(&self, path: &Path, flags: OFlags) -> io::Result<File> {
        let flags = flags | OFlags::CLOEXEC;
        let mode = Mode::RUSR | Mode::WUSR;
        let file = retry_on_intr(|| openat(&self.0, or_dot(path), flags, mode))?.into();
        // Only an exclusive creation proves that the file is new, and not the target of a link.
        if flags.contains(OFlags::EXCL)
            && let Some(owner) = Owner::of(&self.0)
        {
            owner.take(&file);
        }
        Ok(file)
    }

    pub(crate) fn stat(&self, path: &Path, flags: AtFlags) -> io::Result<Stat> {
        Ok(retry_on_intr(|| statat(&self.0, or_dot(path), flags))?)
    }

    /// Creates a directory with its parents, unless it exists.
    pub(crate) fn create_dir(&self, path: &Path) -> io::Result<()> {
        let is_dir = |found: Stat| FileType::from_raw_mode(found.st_mode).is_dir();
        let exists = || self.stat(path, AtFlags::empty()).is_ok_and(is_dir);
        let Some(parent) = path.parent() else {
            return Ok(());
        };
        if exists() {
            return Ok(());
        }

        self.create_dir(parent)?;
        let made = retry_on_intr(|| mkdirat(&self.0, path, Mode::RWXU));
        if made.is_ok()
            && let Some(owner) = Owner::of(&self.0)
        {
            owner.take_entry(&self.0, path);
        }
        // Another thread or process may have created the directory since the check above.
        if let Err(error) = made
            && !exists()
        {
            return Err(error.into());
        }
        Ok(())
    }

    pub(crate) fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        Ok(retry_on_intr(|| renameat(&self.0, from, &self.0, to))?)
    }

    pub(crate) fn remove(&self, path: &Path) -> io::Result<()> {
        Ok(retry_on_intr(|| unlinkat(&self.0, path, AtFlags::empty()))?)
    }
}

fn or_dot(path: &Path) -> &Path {
    if path.as_os_str().is_empty() {
        Path::new(".")
    } else {
        path
    }
}
