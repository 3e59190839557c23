//! The descriptors of a data directory: few are open, however many files are in use.
//!
//! - Beyond the limit, a file that was not used lately is closed, and opened again by its name when it is needed.
//! - A file stays open while it has unsynced writes, because their errors are reported to its descriptor, and once
//!   it has lost its name.
//! - A process without a free descriptor is no failure of the disk. Spare and idle ones are closed, and if there
//!   are none, the call waits.

use std::collections::{BTreeMap, VecDeque};
use std::fs::File;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::Duration;

use rustix::fs::OFlags;
use rustix::io::Errno;

use crate::disk::OpenMode;
use crate::os_reclaim::protect;
use crate::os_root::Root;

/// The open files of one directory.
#[derive(Debug)]
pub(crate) struct Descriptors {
    root: Arc<Root>,
    limit: usize,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    /// The files that have a descriptor. The next one to lose it is in front.
    open: VecDeque<Weak<Handle>>,
    named: BTreeMap<PathBuf, Vec<Weak<Handle>>>,
    /// Descriptors that are held only to be closed when the process has no others.
    spares: Vec<File>,
}

/// A file in use, with or without a descriptor.
#[derive(Debug)]
pub(crate) struct Handle {
    descriptors: Arc<Descriptors>,
    /// The flags with which the file is opened again.
    flags: OFlags,
    inode: u64,
    slot: Mutex<Slot>,
}

#[derive(Debug)]
struct Slot {
    file: Option<Arc<File>>,
    /// `None` once the file has lost its name.
    path: Option<PathBuf>,
    is_unsynced: bool,
    was_used: bool,
    /// True if other files are to lose their descriptors first.
    is_preferred: bool,
}

/// The purpose for which a descriptor is needed.
#[derive(Clone, Copy)]
pub(crate) enum Access {
    Read,
    Write,
    Sync,
}

impl Descriptors {
    pub(crate) fn new(root: Arc<Root>, limit: usize) -> Arc<Descriptors> {
        Arc::new(Descriptors {
            root,
            limit,
            state: Mutex::default(),
        })
    }

    pub(crate) fn open(self: &Arc<Self>, path: PathBuf, mode: OpenMode) -> io::Result<Arc<Handle>> {
        let (flags, creation) = match mode {
            OpenMode::Read => (OFlags::RDONLY, OFlags::empty()),
            OpenMode::ReadWrite => (OFlags::RDWR, OFlags::empty()),
            OpenMode::CreateNew => (OFlags::RDWR, OFlags::CREATE | OFlags::EXCL),
        };
        let file = Arc::new(self.with_one_more(|| self.root.open(&path, flags | creation))?);
        let handle = Arc::new(Handle {
            descriptors: Arc::clone(self),
            flags,
            inode: file.metadata()?.ino(),
            slot: Mutex::new(Slot {
                file: Some(Arc::clone(&file)),
                path: Some(path.clone()),
                is_unsynced: false,
                was_used: true,
                is_preferred: false,
            }),
        });
        lock(&self.state).name(&handle, &path);
        // Only now that the handle is known: a removal either finds it, or is noticed here.
        protect(&file, &self.root, &path)?;
        self.count(&handle);
        Ok(handle)
    }

    /// Calls `change`, which renames the file at `from`, or removes it if `to` is `None`.
    pub(crate) fn change_name(
        &self,
        from: &Path,
        to: Option<&Path>,
        change: impl FnOnce() -> io::Result<()>,
    ) -> io::Result<()> {
        let users: Vec<Arc<Handle>> = {
            let state = lock(&self.state);
            let named = to
                .into_iter()
                .chain([from])
                .filter_map(|path| state.named.get(path));
            named.flatten().filter_map(Weak::upgrade).collect()
        };
        // A file that cannot be opened reports that to whoever reads it.
        let _kept_open: Vec<_> = users.iter().map(|user| user.file(Access::Read)).collect();
        change()?;
        if let Some(to) = to {
            self.move_users(to, None);
        }
        self.move_users(from, to);
        Ok(())
    }

    /// Calls `operation`, which needs a descriptor, until the process has one for it.
    pub(crate) fn with_one_more<T>(&self, operation: impl Fn() -> io::Result<T>) -> io::Result<T> {
        loop {
            match operation() {
                Err(error) if matches!(Errno::from_io_error(&error), Some(Errno::MFILE | Errno::NFILE)) => {
                    let mut state = lock(&self.state);
                    if state.spares.pop().is_none() && state.take_idle().is_none() {
                        drop(state);
                        std::thread::sleep(TRY_EVERY);
                    }
                }
                done => {
                    self.refill_spares();
                    return done;
                }
            }
        }
    }

    fn refill_spares(&self) {
        while lock(&self.state).spares.len() < SPARES
            && let Ok(spare) = self.root.open(Path::new(""), OFlags::RDONLY)
        {
            lock(&self.state).spares.push(spare);
        }
    }

    fn move_users(&self, from: &Path, to: Option<&Path>) {
        let users = lock(&self.state).named.remove(from).unwrap_or_default();
        for user in users.iter().filter_map(Weak::upgrade) {
            lock(&user.slot).path = to.map(Path::to_owned);
            if let Some(to) = to {
                lock(&self.state).name(&user, to);
            }
        }
    }

    /// Counts a new descriptor, and closes others beyond the limit.
    fn count(&self, handle: &Arc<Handle>) {
        let mut state = lock(&self.state);
        state.open.push_back(Arc::downgrade(handle));
        if state.open.len() > self.limit || state.open.len() == state.open.capacity() {
            state.open.retain(|handle| handle.strong_count() > 0);
        }
        let surplus = state.open.len().saturating_sub(self.limit);
        let closed: Vec<_> = (0..surplus).map_while(|_| state.take_idle()).collect();
        // Closing can wait for a disk, so the lock goes first.
        drop(state);
        drop(closed);
    }
}

impl State {
    fn name(&mut self, handle: &Arc<Handle>, path: &Path) {
        let users = self.named.entry(path.to_owned()).or_default();
        users.retain(|user| user.strong_count() > 0);
        users.push(Arc::downgrade(handle));
    }

    /// Takes the descriptor of a file that can do without it. One that was used lately gets a second chance, and
    /// a preferred one is taken only after two rounds have found no other.
    fn take_idle(&mut self) -> Option<Arc<File>> {
        let count = self.open.len();
        for step in 0..3 * count {
            let is_last_pass = step >= 2 * count;
            let Some(handle) = self.open.pop_front()?.upgrade() else {
                continue;
            };
            if let Ok(mut slot) = handle.slot.try_lock()
                && !std::mem::take(&mut slot.was_used)
                && (!slot.is_preferred || is_last_pass)
                && !slot.is_unsynced
                && slot.path.is_some()
                && let Some(file) = slot.file.take_if(|file| Arc::strong_count(file) == 1)
            {
                return Some(file);
            }
            self.open.push_back(Arc::downgrade(&handle));
        }
        None
    }
}

impl Handle {
    /// The descriptor, which stays open as long as the result lives.
    pub(crate) fn file(self: &Arc<Self>, access: Access) -> io::Result<Arc<File>> {
        let mut slot = lock(&self.slot);
        let file = match &slot.file {
            Some(file) => Arc::clone(file),
            None => {
                let file = Arc::new(self.reopen(slot.path.as_deref())?);
                self.descriptors.count(self);
                Arc::clone(slot.file.insert(file))
            }
        };
        slot.was_used = true;
        match access {
            Access::Read => {}
            Access::Write => slot.is_unsynced = true,
            Access::Sync => slot.is_unsynced = false,
        }
        Ok(file)
    }

    pub(crate) fn prefer_open(&self) {
        lock(&self.slot).is_preferred = true;
    }

    fn reopen(&self, path: Option<&Path>) -> io::Result<File> {
        let path = path.ok_or(io::ErrorKind::NotFound)?;
        let root = &self.descriptors.root;
        let file = self.descriptors.with_one_more(|| root.open(path, self.flags))?;
        protect(&file, root, path)?;
        match file.metadata()?.ino() == self.inode {
            true => Ok(file),
            false => Err(io::Error::new(
                io::ErrorKind::NotFound,
                "the file was replaced while in use",
            )),
        }
    }
}

/// The number of descriptors that this process may have.
pub(crate) fn process_limit() -> usize {
    let limit = rustix::process::getrlimit(rustix::process::Resource::Nofile).current;
    limit.map_or(usize::MAX, |limit| usize::try_from(limit).unwrap_or(usize::MAX))
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

const SPARES: usize = 4;
const TRY_EVERY: Duration = Duration::from_millis(20);

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs;
    use std::os::unix::fs::FileExt;

    fn has_descriptor(handle: &Arc<Handle>) -> bool {
        lock(&handle.slot).file.is_some()
    }

    fn first_byte(handle: &Arc<Handle>) -> io::Result<u8> {
        let mut byte = [0];
        handle.file(Access::Read)?.read_exact_at(&mut byte, 0)?;
        Ok(byte[0])
    }

    #[test]
    fn many_files_share_few_descriptors_whatever_happens_to_their_names() {
        let directory = tempfile::tempdir().unwrap();
        let descriptors = Descriptors::new(Arc::new(Root(File::open(directory.path()).unwrap())), 6);
        let path = |number: u8| directory.path().join(number.to_string());
        let create = |number: u8| {
            let handle = descriptors.open(path(number), OpenMode::CreateNew).unwrap();
            handle
                .file(Access::Write)
                .unwrap()
                .write_all_at(&[number], 0)
                .unwrap();
            if number > 0 {
                handle.file(Access::Sync).unwrap();
            }
            handle
        };
        let files: Vec<_> = (0..40).map(create).collect();
        assert!(!files[1..6].iter().any(has_descriptor));

        let rename = |from, to| {
            descriptors.change_name(&path(from), Some(&path(to)), || fs::rename(path(from), path(to)))
        };
        rename(1, 100).unwrap();
        rename(2, 3).unwrap();
        let remove = || fs::remove_file(path(4));
        descriptors.change_name(&path(4), None, remove).unwrap();
        for _ in 0..3 {
            for (number, file) in (0..).zip(&files) {
                assert_eq!(first_byte(file).unwrap(), number);
                assert!(files.iter().filter(|file| has_descriptor(file)).count() <= 6);
                assert!(has_descriptor(&files[0]), "it has unsynced writes");
            }
        }

        // Another program replaces a file.
        fs::write(path(200), [200]).unwrap();
        fs::rename(path(200), path(5)).unwrap();
        assert_eq!(first_byte(&files[5]).unwrap_err().kind(), io::ErrorKind::NotFound);
    }
}
