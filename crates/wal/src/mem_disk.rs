//! A disk in memory, for tests and simulation. It keeps cached data apart from durable data, and can crash.
//!
//! It is deterministic: the numbers given to [`MemDisk::crash`] alone decide what a crash leaves.
//!
//! - A write is cached by sectors of [`SECTOR`] bytes. `sync_data` makes the cached sectors and the length of one
//!   file durable. For each sector that was not synced, a crash keeps any one of the contents it has had since the
//!   last sync. This covers torn writes and writes that reach the disk out of order.
//! - Creating, renaming or removing a name, and creating a directory, is cached until `sync_dir` of the directory.
//!   A crash keeps any subset of the changes that were not synced, each of them as a whole.
//! - A failed sync has made nothing durable, and syncing again does not help.
//! - Reads return cached data. Files that were opened before a crash fail after it, because their process is dead.
//! - Single calls can be made to fail ([`MemDisk::fail_nth`]), space can be limited ([`MemDisk::set_capacity`]),
//!   and bits can be flipped ([`MemDisk::flip`]).
//!
//! Misdirected writes, syncs that lie and delays are not simulated. A simulator can wrap [`Disk`] to add them.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use crate::disk::{Disk, DiskFile, OpenMode};
use crate::locks::Mutex;
use crate::mem_file::FileState;
pub use crate::mem_file::SECTOR;

/// A call that can be counted and made to fail.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum DiskOp {
    /// [`Disk::open`] with [`OpenMode::CreateNew`].
    Create,
    /// [`DiskFile::read_at`].
    Read,
    /// [`DiskFile::write_at`].
    Write,
    /// [`DiskFile::allocate`].
    Allocate,
    /// [`DiskFile::set_len`].
    SetLen,
    /// [`DiskFile::sync_data`].
    Sync,
    /// [`Disk::rename`].
    Rename,
    /// [`Disk::remove`].
    Remove,
    /// [`Disk::sync_dir`].
    SyncDir,
}

/// A disk in memory. Clones share the same disk.
#[derive(Clone, Default)]
pub struct MemDisk {
    state: Arc<Mutex<State>>,
}

impl MemDisk {
    /// Creates an empty disk without faults or limits.
    pub fn new() -> MemDisk {
        MemDisk::default()
    }

    /// Simulates a power failure. `rng` decides which of the unsynced changes survive. All open files fail
    /// afterwards.
    pub fn crash(&self, rng: &mut dyn FnMut() -> u64) {
        self.crash_choosing(&mut |choices| {
            let choices = choices as u64;
            usize::try_from(rng() % choices).expect("less than a usize")
        });
    }

    /// Simulates a power failure, as [`MemDisk::crash`] does, but `choose` decides about each change. It gets the
    /// number of contents that a sector, length or name may have, and returns one of them: 0 is the last synced
    /// content, and the highest number the last written one. The order of the calls is always the same, so a test
    /// can go through all combinations.
    pub fn crash_choosing(&self, choose: &mut dyn FnMut(usize) -> usize) {
        self.state.lock().crash(choose);
    }

    /// Simulates a power failure after which all unsynced changes are lost.
    pub fn lose_unsynced(&self) {
        self.crash_choosing(&mut |_| 0);
    }

    /// Simulates the death of the process while the machine goes on: everything written can still be read, but
    /// what was not synced can still be lost.
    pub fn kill_process(&self) {
        self.state.lock().end_life();
    }

    /// Returns another disk with the same contents, cached and durable. Open files stay with this one.
    pub fn fork(&self) -> MemDisk {
        MemDisk {
            state: Arc::new(Mutex::new(self.state.lock().clone())),
        }
    }

    /// Makes the `nth` call of `op` from now fail with an I/O error, 1 being the next. A failed call has done
    /// nothing. A failed sync has a lasting effect, as in a real system: the data that it should have made durable
    /// can still be read, later syncs succeed without writing it, and a crash may lose it.
    pub fn fail_nth(&self, op: DiskOp, nth: u64) {
        let mut state = self.state.lock();
        let at = state.count(op) + nth;
        state.failures.insert((op, at));
    }

    /// The number of calls of `op` so far.
    pub fn count(&self, op: DiskOp) -> u64 {
        self.state.lock().count(op)
    }

    /// Limits the space for all files together. A call that needs more fails with `StorageFull`.
    pub fn set_capacity(&self, bytes: u64) {
        self.state.lock().capacity = Some(bytes);
    }

    /// Removes the limit on space and all failures that are still to come.
    pub fn clear_faults(&self) {
        let mut state = self.state.lock();
        state.failures.clear();
        state.capacity = None;
    }

    /// Returns the cached content of a file. Fails with `NotFound` if there is no such file.
    pub fn contents(&self, path: &Path) -> io::Result<Vec<u8>> {
        let state = self.state.lock();
        let file = &state.files[&state.lookup(path)?];
        let mut bytes = vec![0; usize::try_from(file.len()).map_err(io::Error::other)?];
        file.read(0, &mut bytes);
        Ok(bytes)
    }

    /// Simulates decay of the disk: inverts the bits of `mask` in one byte, both in the cached and in the durable
    /// data.
    pub fn flip(&self, path: &Path, offset: u64, mask: u8) -> io::Result<()> {
        let mut state = self.state.lock();
        let id = state.lookup(path)?;
        state.file(id).flip(offset, mask);
        Ok(())
    }
}

impl Disk for MemDisk {
    fn create_dir(&self, path: &Path) -> io::Result<()> {
        let mut state = self.state.lock();
        let ancestors: Vec<&Path> = path.ancestors().filter(|p| !p.as_os_str().is_empty()).collect();
        for dir in ancestors.into_iter().rev() {
            if !state.cached.contains_key(dir) {
                state.change(Change::Link {
                    path: dir.to_owned(),
                    node: Node::Dir,
                });
            }
        }
        Ok(())
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<String>> {
        let state = self.state.lock();
        if state.lookup(dir).is_ok() {
            return Err(io::ErrorKind::NotADirectory.into());
        }
        state.check_dir(dir)?;
        let inside = state.cached.keys().filter(|path| path.parent() == Some(dir));
        Ok(inside
            .filter_map(|path| Some(path.file_name()?.to_str()?.to_owned()))
            .collect())
    }

    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Arc<dyn DiskFile>> {
        let mut state = self.state.lock();
        let id = match mode {
            OpenMode::Read | OpenMode::ReadWrite => state.lookup(path)?,
            OpenMode::CreateNew => state.create(path)?,
        };
        let writable = mode != OpenMode::Read;
        Ok(Arc::new(MemFile {
            disk: self.clone(),
            id,
            generation: state.generation,
            writable,
        }))
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        let mut state = self.state.lock();
        state.attempt(DiskOp::Rename)?;
        let node = *state.cached.get(from).ok_or(io::ErrorKind::NotFound)?;
        state.check_dir(to.parent().unwrap_or(Path::new("")))?;
        if node == Node::Dir {
            // Changes are recorded by path, so those inside could not follow the directory.
            state.make_durable(|change| change.is_below(from));
        }
        state.change(Change::Rename {
            from: from.to_owned(),
            to: to.to_owned(),
            node,
        });
        Ok(())
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        let mut state = self.state.lock();
        state.attempt(DiskOp::Remove)?;
        state.lookup(path)?;
        state.change(Change::Unlink {
            path: path.to_owned(),
        });
        Ok(())
    }

    fn remove_dir(&self, dir: &Path) -> io::Result<()> {
        if !self.list(dir)?.is_empty() {
            return Err(io::ErrorKind::DirectoryNotEmpty.into());
        }
        let mut state = self.state.lock();
        state.make_durable(|change| change.is_below(dir));
        state.change(Change::Unlink { path: dir.to_owned() });
        Ok(())
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        let mut state = self.state.lock();
        state.attempt(DiskOp::SyncDir)?;
        state.check_dir(dir)?;
        state.make_durable(|change| change.touches(|path| path.parent() == Some(dir)));
        Ok(())
    }

    fn file_id(&self, path: &Path) -> io::Result<u64> {
        self.state.lock().lookup(path)
    }

    fn free(&self) -> io::Result<u64> {
        let state = self.state.lock();
        let capacity = state.capacity.unwrap_or(u64::MAX);
        Ok(capacity.saturating_sub(state.room_of_others(None)))
    }

    fn capacity(&self) -> io::Result<Option<u64>> {
        Ok(self.state.lock().capacity.filter(|bytes| *bytes < u64::MAX))
    }
}

struct MemFile {
    disk: MemDisk,
    id: u64,
    /// The life of the disk in which the file was opened. Files of earlier lives fail.
    generation: u64,
    writable: bool,
}

impl MemFile {
    fn check_life(&self, state: &State) -> io::Result<()> {
        if state.generation == self.generation {
            return Ok(());
        }
        Err(io::Error::other(
            "stale file handle: the file was opened before the simulated crash",
        ))
    }

    fn with<T>(&self, op: DiskOp, act: impl FnOnce(&mut State) -> io::Result<T>) -> io::Result<T> {
        let mut state = self.disk.state.lock();
        self.check_life(&state)?;
        if op != DiskOp::Read && !self.writable {
            return Err(io::ErrorKind::PermissionDenied.into());
        }
        state.attempt(op)?;
        act(&mut state)
    }
}

impl DiskFile for MemFile {
    fn len(&self) -> io::Result<u64> {
        let mut state = self.disk.state.lock();
        self.check_life(&state)?;
        Ok(state.file(self.id).len())
    }

    fn read_at(&self, offset: u64, buf: &mut [u8]) -> io::Result<usize> {
        self.with(DiskOp::Read, |state| Ok(state.file(self.id).read(offset, buf)))
    }

    fn write_at(&self, offset: u64, buf: &[u8]) -> io::Result<()> {
        self.with(DiskOp::Write, |state| {
            let len = state.file(self.id).len().max(offset + buf.len() as u64);
            state.check_room(self.id, len)?;
            state.file(self.id).write(offset, buf);
            Ok(())
        })
    }

    fn allocate(&self, len: u64) -> io::Result<()> {
        self.with(DiskOp::Allocate, |state| {
            state.check_room(self.id, len)?;
            state.file(self.id).set_len(len);
            Ok(())
        })
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.with(DiskOp::SetLen, |state| {
            state.check_room(self.id, len)?;
            state.file(self.id).set_len(len);
            Ok(())
        })
    }

    fn sync_data(&self) -> io::Result<()> {
        let synced = self.with(DiskOp::Sync, |state| {
            state.file(self.id).sync();
            Ok(())
        });
        if synced.is_err() {
            self.disk.state.lock().give_up_sync(self.id);
        }
        synced
    }
}

/// Everything on the disk. Names are cached, durable or both, and refer to files by number.
#[derive(Clone, Default)]
struct State {
    /// The number of crashes so far.
    generation: u64,
    next_file: u64,
    files: BTreeMap<u64, FileState>,
    cached: BTreeMap<PathBuf, Node>,
    durable: BTreeMap<PathBuf, Node>,
    /// The changes of names that are cached but not durable, in order.
    changes: Vec<Change>,
    counts: BTreeMap<DiskOp, u64>,
    failures: BTreeSet<(DiskOp, u64)>,
    capacity: Option<u64>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Node {
    Dir,
    File(u64),
}

#[derive(Debug, Clone)]
enum Change {
    Link {
        path: PathBuf,
        node: Node,
    },
    Unlink {
        path: PathBuf,
    },
    /// The file itself is recorded, because a directory stores files under names, not names under names. So `to`
    /// is this file whatever a crash leaves of the earlier changes.
    Rename {
        from: PathBuf,
        to: PathBuf,
        node: Node,
    },
}

impl Change {
    fn touches(&self, is_meant: impl Fn(&Path) -> bool) -> bool {
        match self {
            Change::Link { path, .. } | Change::Unlink { path } => is_meant(path),
            Change::Rename { from, to, .. } => is_meant(from) || is_meant(to),
        }
    }

    fn is_below(&self, dir: &Path) -> bool {
        self.touches(|path| path.starts_with(dir))
    }

    fn apply(&self, names: &mut BTreeMap<PathBuf, Node>) {
        match self {
            Change::Link { path, node } => {
                names.insert(path.clone(), *node);
            }
            Change::Unlink { path } => {
                names.remove(path);
            }
            Change::Rename { from, to, node } => {
                // If a crash has undone earlier changes, another file may have the name `from`.
                if names.get(from) == Some(node) {
                    names.remove(from);
                }
                names.insert(to.clone(), *node);
                let inside = Vec::from_iter(names.extract_if(from.clone().., |path, _| {
                    *node == Node::Dir && path.starts_with(from)
                }));
                for (path, node) in inside {
                    names.insert(to.join(path.strip_prefix(from).unwrap_or(&path)), node);
                }
            }
        }
    }
}

impl State {
    fn count(&self, op: DiskOp) -> u64 {
        self.counts.get(&op).copied().unwrap_or(0)
    }

    fn attempt(&mut self, op: DiskOp) -> io::Result<()> {
        let count = self.count(op) + 1;
        self.counts.insert(op, count);
        if self.failures.remove(&(op, count)) {
            return Err(io::Error::other(format!(
                "injected disk fault in operation {op:?}"
            )));
        }
        Ok(())
    }

    fn check_room(&self, id: u64, len: u64) -> io::Result<()> {
        let Some(capacity) = self.capacity else {
            return Ok(());
        };
        let others = self.room_of_others(Some(id));
        // Overwriting needs no space, so it works on a full disk too.
        let grows = len > self.files.get(&id).map_or(0, FileState::len);
        if grows && others + len > capacity {
            return Err(io::ErrorKind::StorageFull.into());
        }
        Ok(())
    }

    /// The bytes of all files that have a name, except the file `id`.
    fn room_of_others(&self, id: Option<u64>) -> u64 {
        let named = self.cached.values().filter_map(Node::file);
        let others = named.filter(|other| Some(*other) != id);
        others
            .filter_map(|other| self.files.get(&other))
            .map(FileState::len)
            .sum()
    }

    fn check_dir(&self, dir: &Path) -> io::Result<()> {
        if dir.as_os_str().is_empty() || self.cached.get(dir) == Some(&Node::Dir) {
            return Ok(());
        }
        Err(io::ErrorKind::NotFound.into())
    }

    fn lookup(&self, path: &Path) -> io::Result<u64> {
        match self.cached.get(path) {
            Some(Node::File(id)) => Ok(*id),
            Some(Node::Dir) => Err(io::ErrorKind::IsADirectory.into()),
            None => Err(io::ErrorKind::NotFound.into()),
        }
    }

    fn file(&mut self, id: u64) -> &mut FileState {
        self.files
            .get_mut(&id)
            .expect("files go only when no name and no living handle has them")
    }

    fn create(&mut self, path: &Path) -> io::Result<u64> {
        self.attempt(DiskOp::Create)?;
        if self.cached.contains_key(path) {
            return Err(io::ErrorKind::AlreadyExists.into());
        }
        self.check_dir(path.parent().unwrap_or(Path::new("")))?;
        self.next_file += 1;
        self.files.insert(self.next_file, FileState::default());
        self.change(Change::Link {
            path: path.to_owned(),
            node: Node::File(self.next_file),
        });
        Ok(self.next_file)
    }

    fn change(&mut self, change: Change) {
        change.apply(&mut self.cached);
        self.changes.push(change);
    }

    fn make_durable(&mut self, is_synced: impl Fn(&Change) -> bool) {
        let (synced, rest) = std::mem::take(&mut self.changes).into_iter().partition(is_synced);
        self.changes = rest;
        let synced: Vec<Change> = synced;
        for change in synced {
            change.apply(&mut self.durable);
        }
    }

    fn crash(&mut self, choose: &mut dyn FnMut(usize) -> usize) {
        for change in std::mem::take(&mut self.changes) {
            if choose(2) == 1 {
                change.apply(&mut self.durable);
            }
        }
        self.drop_orphans();
        self.cached = self.durable.clone();
        let named: BTreeSet<u64> = self.cached.values().filter_map(Node::file).collect();
        // A file without a name exists only as long as a process has it open.
        self.files.retain(|id, _| named.contains(id));
        for file in self.files.values_mut() {
            file.crash(choose);
        }
        self.end_life();
    }

    fn end_life(&mut self) {
        self.generation += 1;
        self.failures.clear();
    }

    fn give_up_sync(&mut self, id: u64) {
        if let Some(file) = self.files.get_mut(&id) {
            file.give_up_sync();
        }
    }

    /// Removes names in directories that did not survive a crash.
    fn drop_orphans(&mut self) {
        let dirs: BTreeSet<PathBuf> = self
            .durable
            .iter()
            .filter(|(_, node)| **node == Node::Dir)
            .map(|(path, _)| path.clone())
            .collect();
        self.durable.retain(|path, _| {
            path.ancestors()
                .skip(1)
                .all(|dir| dir.as_os_str().is_empty() || dirs.contains(dir))
        });
    }
}

impl Node {
    fn file(&self) -> Option<u64> {
        match self {
            Node::Dir => None,
            Node::File(id) => Some(*id),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn disk_with_file(bytes: &[u8]) -> (MemDisk, Arc<dyn DiskFile>) {
        let disk = MemDisk::new();
        let file = disk.open(path(), OpenMode::CreateNew).unwrap();
        file.write_at(0, bytes).unwrap();
        (disk, file)
    }

    fn path() -> &'static Path {
        Path::new("file")
    }

    #[test]
    fn a_name_that_was_not_synced_is_lost_with_its_bytes() {
        let (disk, file) = disk_with_file(b"x");
        file.sync_data().unwrap();
        disk.lose_unsynced();
        assert_eq!(disk.contents(path()).unwrap_err().kind(), io::ErrorKind::NotFound);
    }

    #[test]
    fn bytes_that_were_not_synced_are_lost_with_the_name_there() {
        let (disk, file) = disk_with_file(b"old");
        file.sync_data().unwrap();
        disk.sync_dir(Path::new("")).unwrap();
        file.write_at(0, b"new!").unwrap();
        assert_eq!(disk.contents(path()).unwrap(), b"new!");
        disk.lose_unsynced();
        assert_eq!(disk.contents(path()).unwrap(), b"old");
        assert!(file.len().is_err(), "its process is dead");
    }

    #[test]
    fn a_crash_can_leave_any_content_a_sector_had_since_the_sync() {
        let (disk, file) = disk_with_file(b"0");
        file.sync_data().unwrap();
        disk.sync_dir(Path::new("")).unwrap();
        file.write_at(0, b"1").unwrap();
        file.write_at(0, b"2").unwrap();
        for (choice, left) in [(0, b"0"), (1, b"1"), (2, b"2")] {
            let disk = disk.fork();
            disk.crash_choosing(&mut |choices| {
                assert_eq!(choices, 3);
                choice
            });
            assert_eq!(disk.contents(path()).unwrap(), left);
        }
    }

    #[test]
    fn a_rename_happens_as_a_whole_or_not_at_all() {
        let (disk, file) = disk_with_file(b"x");
        file.sync_data().unwrap();
        disk.sync_dir(Path::new("")).unwrap();
        disk.rename(path(), Path::new("other")).unwrap();
        assert_eq!(disk.list(Path::new("")).unwrap(), ["other"]);
        let before = disk.fork();
        before.lose_unsynced();
        assert_eq!(before.list(Path::new("")).unwrap(), ["file"]);
        disk.crash_choosing(&mut |choices| choices - 1);
        assert_eq!(disk.list(Path::new("")).unwrap(), ["other"]);
    }

    #[test]
    fn a_rename_gives_the_name_to_the_file_that_was_renamed() {
        let (disk, old) = disk_with_file(b"old");
        old.sync_data().unwrap();
        disk.sync_dir(Path::new("")).unwrap();
        disk.remove(path()).unwrap();
        let new = disk.open(path(), OpenMode::CreateNew).unwrap();
        new.write_at(0, b"new").unwrap();
        new.sync_data().unwrap();
        disk.rename(path(), Path::new("other")).unwrap();
        // Of the removal, the creation and the renaming, every subset may survive.
        for kept in 0..8 {
            let disk = disk.fork();
            let mut question = 0;
            disk.crash_choosing(&mut |_| {
                question += 1;
                (kept >> (question - 1)) & 1
            });
            let other = disk.contents(Path::new("other"));
            if kept & 4 == 0 {
                assert_eq!(other.unwrap_err().kind(), io::ErrorKind::NotFound);
            } else {
                assert_eq!(other.unwrap(), b"new", "kept {kept:03b}");
            }
        }
    }

    #[test]
    fn a_mended_disk_refuses_nothing_more() {
        let (disk, file) = disk_with_file(b"x");
        disk.set_capacity(1);
        disk.fail_nth(DiskOp::Sync, 1);
        assert!(file.write_at(1, b"y").is_err());
        disk.clear_faults();
        file.write_at(1, b"y").unwrap();
        file.sync_data().unwrap();
    }

    #[test]
    fn a_sync_after_one_that_failed_succeeds_and_helps_nothing() {
        let (disk, file) = disk_with_file(b"x");
        disk.sync_dir(Path::new("")).unwrap();
        disk.fail_nth(DiskOp::Sync, 1);
        assert!(file.sync_data().is_err());
        file.sync_data().unwrap();
        assert_eq!(disk.contents(path()).unwrap(), b"x");
        disk.lose_unsynced();
        assert_ne!(disk.contents(path()).unwrap(), b"x");
    }

    #[test]
    fn what_is_cut_off_reads_as_zero_when_the_file_grows_again() {
        let (disk, file) = disk_with_file(&[7; 1500]);
        file.sync_data().unwrap();
        file.set_len(600).unwrap();
        file.set_len(1500).unwrap();
        let bytes = disk.contents(path()).unwrap();
        assert!(bytes[..600].iter().all(|byte| *byte == 7) && bytes[600..].iter().all(|byte| *byte == 0));
    }

    #[test]
    fn a_full_disk_refuses_what_needs_more_room() {
        let (disk, file) = disk_with_file(&[7; 1000]);
        disk.set_capacity(1200);
        file.write_at(0, &[8; 1200]).unwrap();
        assert_eq!(
            file.write_at(1000, &[8; 201]).unwrap_err().kind(),
            io::ErrorKind::StorageFull
        );
        assert_eq!(
            file.allocate(1201).unwrap_err().kind(),
            io::ErrorKind::StorageFull
        );
        file.write_at(0, &[9; 100]).unwrap();
    }

    #[test]
    fn files_in_a_directory_that_is_lost_are_lost() {
        let disk = MemDisk::new();
        disk.create_dir(Path::new("a/b")).unwrap();
        disk.open(Path::new("a/b/c"), OpenMode::CreateNew).unwrap();
        disk.sync_dir(Path::new("a/b")).unwrap();
        disk.sync_dir(Path::new("a")).unwrap();
        disk.lose_unsynced();
        assert!(disk.list(Path::new("a/b")).is_err());
        assert!(disk.list(Path::new("")).unwrap().is_empty());
    }
}
