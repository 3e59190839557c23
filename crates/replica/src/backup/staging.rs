//! The directory to which a restore writes until it is complete. It is always on the disk of the data directory.
//!
//! - A missing data directory is made beside its final path, as `NAME.restoring`, and renamed.
//! - One that exists is kept, because it may be a mount point, a link, or the only writable directory.
//!   The data is made in its folder `unfinished-restore` and then moved up, `IDENTITY` last. Foreign files stay.
//! - No node starts without data while either temporary directory exists.
//! - The next attempt removes what a crash has left, and nothing else.

use std::ffi::OsString;
use std::fs::{self, File, Permissions, TryLockError};
use std::io::{self, Write};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use quorate_node::managed::Directory;
use quorate_node::storage::layout::{self, Contents};
use quorate_node::storage::{SET_ASIDE, StorageError, identity, refuse_data_store};
use quorate_wal::{OsDisk, create_private, inherit_owner};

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
    /// True if this attempt or an earlier one was interrupted. The empty temporary directory then stays as evidence.
    was_interrupted: bool,
}

/// Refuses a data directory that holds a data store. Foreign files and the leftovers of an earlier restore are allowed.
///
/// # Errors
/// [`BackupError::File`], of the kind `DirectoryNotEmpty` if it can be read.
pub fn refuse_unless_empty(target: &Path) -> Result<(), BackupError> {
    let found = match names(target) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        found => found.map_err(at(target))?,
    };
    // `Staging::begin` removes these leftovers, and then checks again.
    if !moved(target).is_empty() {
        return Ok(());
    }
    let disk = OsDisk::open(target).map_err(at(target))?;
    let has_data = match refuse_data_store(&disk, "") {
        Err(StorageError::Directory { source, .. }) => return Err(at(target)(source)),
        checked => checked.is_err(),
    };
    let is_of_member = |name: &OsString| name == SET_ASIDE || name == identity::GUARD;
    if has_data || found.iter().any(is_of_member) {
        return Err(at(target)(io::ErrorKind::DirectoryNotEmpty.into()));
    }
    Ok(())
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
        let beside = if target.exists() {
            None
        } else if target.file_name().is_none() {
            return Err(at(&target)(io::Error::other(NAMELESS)));
        } else {
            Some(target.with_added_extension(BESIDE))
        };
        if let Some(path) = &beside
            && path.exists()
            && !is_staging(path)
        {
            return Err(at(path)(io::Error::other(IN_THE_WAY)));
        }
        let was_interrupted = Self::unfinished(&target).is_some() && !target.join(IDENTITY).exists();
        if let Some(path) = &beside {
            create(path)?;
        }

        let staging = Staging {
            _lock: lock(beside.as_ref().unwrap_or(&target))?,
            target,
            beside,
            is_finished: false,
            was_interrupted,
        };
        let path = staging.path();
        staging.clear().map_err(at(&path))?;
        check(&staging.target)?;
        create(&path)?;
        // `DirLock` would take this restore's lock on the directory for that of a node whose lock file was deleted.
        File::create_new(path.join(LOCK)).map_err(at(&path))?;
        // The evidence of this restore must survive a power failure.
        sync(&staging.outermost().join("..")).map_err(at(&path))?;
        Ok(staging)
    }

    /// Removes what was written, but keeps nodes from starting without data until a restore has finished.
    pub fn interrupt(mut self) {
        self.was_interrupted = true;
    }

    /// The temporary directory of a restore into `target` that is running or was interrupted.
    pub(crate) fn unfinished(target: &Path) -> Option<PathBuf> {
        let mut candidates = staging_directories_beside(target).chain([target.join(WITHIN)]);
        candidates.find(|path| path.is_dir())
    }

    /// True if such a directory is beside `target`, where code that sees only the data directory cannot find it.
    pub(crate) fn is_unfinished_beside(target: &Path) -> bool {
        staging_directories_beside(target).next().is_some()
    }

    fn outermost(&self) -> PathBuf {
        self.beside.clone().unwrap_or_else(|| self.target.join(WITHIN))
    }

    /// The directory to write to.
    #[must_use]
    pub fn path(&self) -> PathBuf {
        self.beside
            .clone()
            .unwrap_or_else(|| self.target.join(WITHIN).join("data"))
    }

    /// Moves the data into the data directory, and makes that durable.
    ///
    /// # Errors
    /// If something has appeared there since the check, or the disk fails.
    pub fn finish(mut self) -> Result<(), BackupError> {
        inherit_owner(&self.outermost());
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
        let data = self.path();
        let folder = self.target.join(WITHIN);
        let disk = OsDisk::open(&self.target)?;
        let present = Contents::of(&disk, Path::new(""))?;
        // Other users may need the foreign files. Only the owner may change a mode, and the data is private either way.
        let has_foreign_files = present
            .other
            .iter()
            .any(|path| !path.ends_with(WITHIN) && !path.ends_with("lost+found"));
        if !has_foreign_files {
            let _ = fs::set_permissions(&self.target, Permissions::from_mode(PRIVATE));
        }

        let mut names = names(&data)?;
        let is_taken = |name: &OsString| {
            if is_shared(name) {
                return present.data.iter().any(|path| path.starts_with(name));
            }
            name != LOCK && self.target.join(name).exists()
        };
        if names.iter().any(is_taken) {
            return Err(io::ErrorKind::DirectoryNotEmpty.into());
        }

        // The list is durable before the first move, so that the next attempt can tell these files from foreign ones.
        names.retain(|name| name != IDENTITY);
        let mut list = File::create(folder.join(MOVED))?;
        for name in &names {
            writeln!(list, "{}", name.display())?;
        }
        list.sync_all()?;
        sync(&folder)?;

        // The identity waits outside the data until everything else is in place.
        fs::rename(data.join(IDENTITY), folder.join(IDENTITY))?;
        for name in &names {
            if !self.target.join(name).exists() {
                fs::rename(data.join(name), self.target.join(name))?;
            }
        }
        // The rest goes into subdirectories that exist already.
        layout::move_data(&disk, &Path::new(WITHIN).join("data"), Path::new(""))?;
        fs::rename(folder.join(IDENTITY), self.target.join(IDENTITY))?;
        sync(&self.target)?;

        // An earlier attempt may have been interrupted before the data directory existed. If its leftovers stay, they
        // only take space.
        for earlier in staging_directories_beside(&self.target) {
            if let Ok(_lock) = lock(&earlier) {
                let _ = remove(&earlier);
            }
        }
        fs::remove_dir_all(folder)
    }

    /// Removes what this attempt or an earlier one has written, except for the temporary directory itself.
    fn clear(&self) -> io::Result<()> {
        for name in moved(&self.target) {
            let path = self.target.join(&name);
            if !is_shared(&name) {
                remove(&path)?;
                continue;
            }
            for file in names(&path)? {
                if layout::is_data_file(&Path::new(&name).join(&file)) {
                    fs::remove_file(path.join(file))?;
                }
            }
        }
        let path = self.outermost();
        if !path.exists() {
            return Ok(());
        }
        for name in names(&path)? {
            remove(&path.join(name))?;
        }
        Ok(())
    }
}

impl Drop for Staging {
    fn drop(&mut self) {
        if self.is_finished {
            return;
        }
        // If either step fails, the next attempt removes the rest. No start uses it.
        let is_cleared = self.clear().is_ok();
        if is_cleared && !self.was_interrupted {
            let _ = fs::remove_dir(self.outermost());
        }
    }
}

/// True for a subdirectory that can hold foreign files beside the node's.
fn is_shared(name: &OsString) -> bool {
    layout::DIRECTORIES.iter().any(|shared| name == shared)
}

/// The temporary directories of restores that began while `target` was missing. It may have been created since.
fn staging_directories_beside(target: &Path) -> impl Iterator<Item = PathBuf> {
    let paths = fs::canonicalize(target)
        .into_iter()
        .chain([behind_dangling_links(target)]);
    // A path such as `.` takes no extension, and would name the data directory itself.
    paths
        .filter(|path| path.file_name().is_some())
        .map(|path| path.with_added_extension(BESIDE))
        .filter(|path| is_staging(path))
}

/// True for a directory that holds only what a restore writes. An operator may have chosen the same name.
fn is_staging(path: &Path) -> bool {
    if !path.is_dir() {
        return false;
    }
    let Ok(contents) = OsDisk::open(path).and_then(|disk| Contents::of(&disk, Path::new(""))) else {
        // Another user may have run the restore.
        return true;
    };
    let is_auxiliary = |file: &PathBuf| AUXILIARY.iter().any(|name| file == Path::new(name));
    let has_run = contents
        .data
        .iter()
        .filter_map(|file| file.to_str())
        .any(identity::is_proof_of_node);
    // In the `member` directory that a restore creates, this name is a directory.
    let has_etcd_data = path.join("member/snap/db").is_file();
    contents.other.iter().all(is_auxiliary) && !has_run && !has_etcd_data
}

/// The files in `target` that an unfinished restore has moved there.
fn moved(target: &Path) -> Vec<OsString> {
    let list = fs::read_to_string(target.join(WITHIN).join(MOVED)).unwrap_or_default();
    let mut found = names(target).unwrap_or_default();
    let is_complete = found.iter().any(|name| name == IDENTITY);
    // Once the identity is in place, the files belong to a node and must not be removed as leftovers.
    if is_complete {
        return Vec::new();
    }
    found.retain(|name| list.lines().any(|line| name == line));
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
    create_private(path).map_err(at(path))
}

fn lock(directory: &Path) -> Result<File, BackupError> {
    let file = File::open(directory).map_err(at(directory))?;
    match file.try_lock() {
        Err(TryLockError::WouldBlock) => Err(at(directory)(io::Error::other(
            "another process is restoring into this directory; wait for that process to finish or stop it",
        ))),
        // Some network file systems cannot lock a directory.
        Ok(()) | Err(TryLockError::Error(_)) => Ok(file),
    }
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
/// The only file of a node that may exist already. A start that has failed can leave it.
const LOCK: &str = "LOCK";
/// Other users of the machine must not read the data (CVE-2020-15113).
const PRIVATE: u32 = 0o700;
/// The entries that a restore creates beside the node's data.
const AUXILIARY: [&str; 6] = [
    LOCK,
    SET_ASIDE,
    identity::GUARD,
    "member",
    "RESTORED",
    IMPORT_SCRATCH,
];
/// The subdirectory for the temporary files of an embedded store that is being imported.
pub(super) const IMPORT_SCRATCH: &str = "import-scratch";
const IN_THE_WAY: &str = "the restore needs this path for its temporary directory, but the path contains \
    unrelated data; move the existing file or directory aside";
const NAMELESS: &str = "cannot create a directory at this path; the path must end in a directory name";
const MAX_LINKS: usize = 40;

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::{MetadataExt, symlink};

    fn begin(target: &Path) -> Result<Staging, BackupError> {
        Staging::begin(target, refuse_unless_empty)
    }

    fn filled(target: &Path) -> Staging {
        let staging = begin(target).unwrap();
        fs::create_dir(staging.path().join("wal")).unwrap();
        fs::write(staging.path().join("wal/00000001.wal"), "log").unwrap();
        fs::write(staging.path().join(IDENTITY), "who").unwrap();
        staging
    }

    fn sorted(directory: &Path) -> Vec<OsString> {
        let mut names = names(directory).unwrap();
        names.sort();
        names
    }

    #[test]
    fn an_existing_directory_is_filled_in_place() {
        let dir = tempfile::tempdir().unwrap();
        let volume = dir.path().join("volume");
        let link = dir.path().join("link");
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
        assert_eq!(sorted(&volume), [IDENTITY, LOCK, "lost+found", "wal"]);
        assert_eq!(fs::metadata(&link).unwrap().ino(), inode);
    }

    #[test]
    fn a_link_to_a_missing_directory_is_followed() {
        let dir = tempfile::tempdir().unwrap();
        symlink("disk/data", dir.path().join("link")).unwrap();
        let staging = filled(&dir.path().join("link/"));
        assert!(begin(&dir.path().join("link")).is_err());
        staging.finish().unwrap();
        assert_eq!(sorted(&dir.path().join("disk/data")), [IDENTITY, LOCK, "wal"]);
    }

    #[test]
    fn an_interrupted_restore_blocks_a_start_until_another_one_finishes() {
        let dir = tempfile::tempdir().unwrap();
        fs::create_dir(dir.path().join("present")).unwrap();
        for target in [dir.path().join("missing"), dir.path().join("present")] {
            filled(&target).interrupt();
            drop(begin(&target));
            assert!(matches!(
                crate::storage::inspect(&target),
                Err(StorageError::UnfinishedRestore { .. })
            ));
            filled(&target).finish().unwrap();
            assert_eq!(Staging::unfinished(&target), None);
        }
    }

    #[test]
    fn a_foreign_directory_with_the_temporary_name_is_preserved() {
        for file in ["notes/today", "snapshots/backup.db", "member/snap/db"] {
            let dir = tempfile::tempdir().unwrap();
            let target = dir.path().join("data");
            let foreign = dir.path().join("data.restoring").join(file);
            fs::create_dir_all(foreign.parent().unwrap()).unwrap();
            fs::write(&foreign, "an operator's").unwrap();
            assert!(begin(&target).is_err(), "{file}");
            fs::create_dir(&target).unwrap();
            filled(&target).finish().unwrap();
            assert!(foreign.exists(), "{file}");
        }
    }

    #[test]
    fn only_what_a_crash_has_left_is_removed() {
        let dir = tempfile::tempdir().unwrap();
        let target = dir.path();
        let crash = || {
            fs::create_dir_all(target.join("wal/old")).unwrap();
            fs::write(target.join("wal/00000002.wal"), "log").unwrap();
            fs::create_dir(target.join(WITHIN)).unwrap();
            fs::write(target.join(WITHIN).join(MOVED), "wal\nsegments\n").unwrap();
        };
        crash();
        fs::write(target.join("PG_VERSION"), "17").unwrap();
        assert!(begin(target).unwrap_err().to_string().ends_with("not empty"));
        fs::remove_file(target.join("PG_VERSION")).unwrap();
        filled(target).finish().unwrap();
        assert_eq!(sorted(&target.join("wal")), ["00000001.wal", "old"]);
        // After the last move the directory is a member's, whatever is left beside it.
        crash();
        assert!(begin(target).unwrap_err().to_string().ends_with("not empty"));
        assert!(target.join("wal/00000001.wal").exists());
    }
}
