//! The place where a restore writes until it is complete. It is always on the disk of the data directory.
//!
//! - A missing data directory is made beside its place, as `NAME.restoring`, and renamed.
//! - One that exists is kept, because it may be a mount point, a link, or the only place that this user may write to.
//!   The data is made in its folder `unfinished-restore` and then moved up, `IDENTITY` last. No node starts in a
//!   directory that has other files without that one.
//! - The next attempt removes what a crash has left, and nothing else.

use std::ffi::OsString;
use std::fs::{self, DirBuilder, File, Permissions, TryLockError};
use std::io::{self, Write};
use std::os::unix::fs::{DirBuilderExt, MetadataExt, PermissionsExt, lchown};
use std::path::{Path, PathBuf};

use quorate_node::managed::Directory;

use super::BackupError;

/// The temporary directory of a restore. Dropping it removes all that was written, unless it was finished.
#[derive(Debug)]
pub struct Staging {
    target: PathBuf,
    /// The directory beside a missing data directory.
    beside: Option<PathBuf>,
    /// A lock on `beside`, or else on the data directory, which keeps other restores out.
    _lock: File,
    is_finished: bool,
}

/// Refuses a data directory that contains anything but the leftovers of an earlier restore.
///
/// # Errors
/// [`BackupError::File`], of the kind `DirectoryNotEmpty` if it can be read.
pub fn refuse_unless_empty(target: &Path) -> Result<(), BackupError> {
    let found = match names(target) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        found => found.map_err(at(target))?,
    };
    let moved = moved(target);
    // A new file system has the folder `lost+found`.
    let is_spare = |name: &OsString| name == "lost+found" || name == WITHIN || moved.contains(name);
    match found.iter().all(is_spare) {
        true => Ok(()),
        false => Err(at(target)(io::ErrorKind::DirectoryNotEmpty.into())),
    }
}

impl Staging {
    /// Removes what an earlier attempt has left, runs `check` on `target`, and creates the temporary directory.
    ///
    /// # Errors
    /// If `check` fails, another restore is at work there, or the directory cannot be made.
    pub fn begin(
        target: &Path,
        check: impl FnOnce(&Path) -> Result<(), BackupError>,
    ) -> Result<Staging, BackupError> {
        let target = behind_dangling_links(target);
        let beside = match target.exists() {
            true => None,
            false if target.file_name().is_none() => return Err(at(&target)(io::Error::other(NAMELESS))),
            false => Some(target.with_added_extension(BESIDE)),
        };
        beside.iter().try_for_each(|path| create(path))?;
        let staging = Staging {
            _lock: lock(beside.as_ref().unwrap_or(&target))?,
            target,
            beside,
            is_finished: false,
        };
        let path = staging.path();
        staging.clear().map_err(at(&path))?;
        check(&staging.target)?;
        create(&path).map(|()| staging)
    }

    /// The directory to write to.
    #[must_use]
    pub fn path(&self) -> PathBuf {
        self.beside
            .clone()
            .unwrap_or_else(|| self.target.join(WITHIN).join("data"))
    }

    /// Puts the data into its place, and makes that durable.
    ///
    /// # Errors
    /// If something has appeared there since the check, or the disk fails.
    pub fn finish(mut self) -> Result<(), BackupError> {
        let finished = match self.beside {
            Some(_) => self.rename(),
            None => self.move_up(),
        };
        self.is_finished = finished.is_ok();
        finished.map_err(at(&self.target))
    }

    fn rename(&self) -> io::Result<()> {
        fs::rename(self.path(), &self.target)?;
        sync(&self.target.join(".."))
    }

    fn move_up(&self) -> io::Result<()> {
        let (data, folder) = (self.path(), self.target.join(WITHIN));
        let owner = fs::metadata(&self.target)?;
        // Only root may give files away, and only the owner may change a mode. The files are private either way.
        if owner.uid() != fs::metadata(&data)?.uid() {
            let _ = give(&data, owner.uid(), owner.gid());
        }
        let _ = fs::set_permissions(&self.target, Permissions::from_mode(PRIVATE));
        let mut names = names(&data)?;
        if names
            .iter()
            .any(|name| name != LOCK && self.target.join(name).exists())
        {
            return Err(io::ErrorKind::DirectoryNotEmpty.into());
        }
        names.retain(|name| name != IDENTITY);
        let mut list = File::create(folder.join(MOVED))?;
        for name in &names {
            writeln!(list, "{}", name.display())?;
        }
        list.sync_all()?;
        sync(&folder)?;
        for batch in [names, vec![IDENTITY.into()]] {
            for name in batch {
                fs::rename(data.join(&name), self.target.join(&name))?;
            }
            sync(&self.target)?;
        }
        fs::remove_dir_all(folder)
    }

    /// Removes what this attempt or an earlier one has written.
    fn clear(&self) -> io::Result<()> {
        if let Some(path) = &self.beside {
            return names(path)?.iter().try_for_each(|name| remove(&path.join(name)));
        }
        for name in moved(&self.target) {
            remove(&self.target.join(name))?;
        }
        remove(&self.target.join(WITHIN))
    }
}

impl Drop for Staging {
    fn drop(&mut self) {
        if !self.is_finished {
            // If this fails, the next attempt removes it. No start uses it.
            let _ = self
                .clear()
                .and_then(|()| self.beside.iter().try_for_each(fs::remove_dir));
        }
    }
}

/// The files in `target` that an unfinished restore has moved there.
fn moved(target: &Path) -> Vec<OsString> {
    let list = fs::read_to_string(target.join(WITHIN).join(MOVED)).unwrap_or_default();
    let mut found = names(target).unwrap_or_default();
    let is_complete = found.iter().any(|name| name == IDENTITY);
    found.retain(|name| !is_complete && list.lines().any(|line| name == line));
    found
}

/// The path that a link to a missing directory names; any other path as it is.
fn behind_dangling_links(path: &Path) -> PathBuf {
    // Without a slash at the end, which would stand for what is behind a link.
    let mut path: PathBuf = path.components().collect();
    for _ in 0..MAX_LINKS {
        match fs::read_link(&path) {
            Ok(next) if !path.exists() => path = path.with_file_name("").join(next).components().collect(),
            Ok(_) | Err(_) => break,
        }
    }
    path
}

fn create(path: &Path) -> Result<(), BackupError> {
    DirBuilder::new()
        .recursive(true)
        .mode(PRIVATE)
        .create(path)
        .map_err(at(path))
}

fn lock(directory: &Path) -> Result<File, BackupError> {
    let file = File::open(directory).map_err(at(directory))?;
    match file.try_lock() {
        Err(TryLockError::WouldBlock) => Err(at(directory)(io::Error::other(
            "another process restores into it: wait for that one, or stop it",
        ))),
        // Some network file systems cannot lock a directory.
        Ok(()) | Err(TryLockError::Error(_)) => Ok(file),
    }
}

/// Gives a directory with all in it to a user, so that the service which runs as that user can open it.
fn give(path: &Path, user: u32, group: u32) -> io::Result<()> {
    if fs::symlink_metadata(path)?.is_dir() {
        for name in names(path)? {
            give(&path.join(name), user, group)?;
        }
    }
    lchown(path, Some(user), Some(group))
}

pub(crate) fn remove(path: &Path) -> io::Result<()> {
    match fs::symlink_metadata(path) {
        Ok(found) if found.is_dir() => fs::remove_dir_all(path),
        Ok(_) => fs::remove_file(path),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        Err(error) => Err(error),
    }
}

fn names(directory: &Path) -> io::Result<Vec<OsString>> {
    fs::read_dir(directory)?
        .map(|entry| Ok(entry?.file_name()))
        .collect()
}

fn sync(directory: &Path) -> io::Result<()> {
    File::open(directory)?.sync_all()
}

fn at(path: &Path) -> impl FnOnce(io::Error) -> BackupError {
    |source| BackupError::file(path, source)
}

/// The extension of the temporary directory beside a missing data directory.
const BESIDE: &str = "restoring";
const WITHIN: &str = Directory::UNFINISHED_RESTORE;
/// The file in `unfinished-restore` that lists the names which are moved up into the data directory.
const MOVED: &str = "moved";
/// The file by which a directory becomes that of a member.
const IDENTITY: &str = "IDENTITY";
/// The only file that a restore may replace. A start that has failed can leave it.
const LOCK: &str = "LOCK";
/// Other users of the machine must not read the data (CVE-2020-15113).
const PRIVATE: u32 = 0o700;
const NAMELESS: &str = "it names no directory that can be made";
const MAX_LINKS: usize = 40;

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::symlink;

    fn begin(target: &Path) -> Result<Staging, BackupError> {
        Staging::begin(target, refuse_unless_empty)
    }

    fn filled(target: &Path) -> Staging {
        let staging = begin(target).unwrap();
        fs::create_dir(staging.path().join("wal")).unwrap();
        fs::write(staging.path().join("wal/1"), "log").unwrap();
        fs::write(staging.path().join(IDENTITY), "who").unwrap();
        staging
    }

    fn sorted(directory: &Path) -> Vec<OsString> {
        let mut names = names(directory).unwrap();
        names.sort();
        names
    }

    #[test]
    fn a_directory_that_exists_is_filled_in_its_place() {
        let dir = tempfile::tempdir().unwrap();
        let (volume, link) = (dir.path().join("volume"), dir.path().join("link"));
        fs::create_dir_all(volume.join("lost+found")).unwrap();
        symlink("volume", &link).unwrap();
        let inode = fs::metadata(&volume).unwrap().ino();
        drop(filled(&link));
        assert_eq!(sorted(&volume), ["lost+found"]);
        let staging = filled(&link);
        assert_eq!(sorted(dir.path()), ["link", "volume"]);
        let second = begin(&volume).err().unwrap();
        assert!(second.to_string().contains("another process"), "{second}");
        staging.finish().unwrap();
        assert_eq!(sorted(&volume), [IDENTITY, "lost+found", "wal"]);
        assert_eq!(fs::metadata(&link).unwrap().ino(), inode);
    }

    #[test]
    fn a_link_to_a_missing_directory_is_followed() {
        let dir = tempfile::tempdir().unwrap();
        symlink("disk/data", dir.path().join("link")).unwrap();
        let staging = filled(&dir.path().join("link/"));
        assert!(begin(&dir.path().join("link")).is_err());
        staging.finish().unwrap();
        assert_eq!(sorted(&dir.path().join("disk/data")), [IDENTITY, "wal"]);
    }

    #[test]
    fn only_what_a_crash_has_left_is_removed() {
        let dir = tempfile::tempdir().unwrap();
        let target = dir.path();
        let crash = || {
            fs::create_dir_all(target.join("wal/old")).unwrap();
            fs::create_dir(target.join(WITHIN)).unwrap();
            fs::write(target.join(WITHIN).join(MOVED), "wal\nsegments\n").unwrap();
        };
        crash();
        fs::write(target.join("notes"), "mine").unwrap();
        assert!(begin(target).unwrap_err().to_string().ends_with("not empty"));
        fs::remove_file(target.join("notes")).unwrap();
        filled(target).finish().unwrap();
        assert_eq!(sorted(&target.join("wal")), ["1"]);
        // After the last move the directory is a member's, whatever is left beside it.
        crash();
        assert!(begin(target).unwrap_err().to_string().ends_with("not empty"));
        assert!(target.join("wal/1").exists());
    }
}
