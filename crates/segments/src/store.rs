//! A directory in which engines follow each other: a member replaces its engine when it installs a snapshot.
//!
//! A file stays as long as an engine, a [`Place`](crate::Place), a transfer or a [`Hold`] needs it. So the owner holds
//! each list that it has stored before the first step of background work.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use quorate_wal::Disk;
use quorate_wal::locks::Mutex;

use crate::background::Background;
use crate::directory::{Claim, Directory};
use crate::error::OpenError;
use crate::list::SegmentList;
use crate::open::{OnDamage, open_segments};
use crate::position::Position;
use crate::repair::{Owner, Repairer};
use crate::segments::{Options, Segments};
use crate::state::State;
use crate::tail::Tail;

/// A directory of segment files. Clones refer to the same store.
#[derive(Clone)]
pub struct Store {
    pub(crate) directory: Arc<Directory>,
    pub(crate) options: Options,
}

/// A guard that prevents the files in a segment list from being deleted.
#[derive(Clone, Default)]
pub struct Hold {
    /// The length of each file, by its number.
    files: BTreeMap<u64, (u64, Arc<Claim>)>,
}

impl Hold {
    /// Extends this guard to also protect the files held by `other`.
    pub fn extend(&mut self, other: &Hold) {
        self.files.extend(other.files.clone());
    }

    /// Returns the total size, in bytes, of the held files that `segments` no longer uses.
    pub fn bytes_unused_by(&self, segments: &Segments) -> u64 {
        let state = segments.state.lock();
        let used = state
            .segments
            .iter()
            .filter_map(|segment| self.files.get(&segment.file.number));
        self.files.values().map(|file| file.0).sum::<u64>() - used.map(|file| file.0).sum::<u64>()
    }
}

impl Store {
    /// Opens a segment directory, creating it if necessary. Existing files are not modified.
    pub fn open(disk: Arc<dyn Disk>, dir: &Path, options: Options) -> Result<Store, OpenError> {
        options.check().map_err(OpenError::BadOptions)?;
        let store = Store::new(disk, dir, options);
        store.directory.prepare()?;
        store.directory.load_received();
        Ok(store)
    }

    fn new(disk: Arc<dyn Disk>, dir: &Path, options: Options) -> Store {
        let directory = Arc::new(Directory::new(disk, dir, Repairer::new(options.waiting_limit)));
        Store { directory, options }
    }

    /// Returns the options with which the store was opened.
    pub fn options(&self) -> Options {
        self.options
    }

    /// Sets the callbacks for all engines started from this store.
    pub fn set_owner(&self, owner: Arc<dyn Owner>) {
        *self.directory.repairer.owner.lock() = Some(owner);
    }

    /// Prevents the files in `list` from being deleted until the returned guard is dropped.
    pub fn hold(&self, list: &SegmentList) -> Hold {
        self.directory.hold(list)
    }

    /// Starts an engine containing the records in `list`, or an empty engine if `list` is `None`. Previously
    /// started engines remain readable.
    pub fn start(
        &self,
        list: Option<&SegmentList>,
        on_damage: OnDamage,
    ) -> Result<(Segments, Background), OpenError> {
        let segments = self.view(list, on_damage)?;
        *self.directory.repairer.current.lock() = Arc::downgrade(&segments.state);
        let background = Background::new(&segments, list.map_or(1, |list| list.number + 1));
        Ok((segments, background))
    }

    /// Opens the records in `list` without a background task. Appended records are kept only in memory.
    pub fn view(&self, list: Option<&SegmentList>, on_damage: OnDamage) -> Result<Segments, OpenError> {
        let state = State {
            segments: list.map_or(Ok(Vec::new()), |list| {
                open_segments(&self.directory, list, on_damage)
            })?,
            ..State::empty(Tail::after(list.map_or(Position::START, |list| list.through)))
        };
        Ok(Segments {
            state: Arc::new(Mutex::new(state)),
            directory: Arc::clone(&self.directory),
            options: self.options,
        })
    }
}

impl Directory {
    pub(crate) fn hold(&self, list: &SegmentList) -> Hold {
        let files = list
            .segments
            .iter()
            .map(|file| (file.number, (file.length, self.claim(file.number))));
        Hold {
            files: files.collect(),
        }
    }
}

impl Segments {
    /// Opens the newest segment list in `kept`, or an empty engine if `kept` is empty. **Segment files in `dir`
    /// that are not referenced by any list in `kept` are deleted.**
    ///
    /// Changes made after the list was started are not recovered. The application must replay them from its own
    /// log.
    pub fn open(
        disk: Arc<dyn Disk>,
        dir: &Path,
        options: Options,
        kept: &[SegmentList],
    ) -> Result<(Segments, Background), OpenError> {
        let store = Store::open(disk, dir, options)?;
        let newest = kept.iter().max_by_key(|list| list.number);
        let (segments, mut background) = store.start(newest, OnDamage::Refuse)?;
        background.kept = kept.iter().map(|list| (list.number, store.hold(list))).collect();
        // No file was changed up to here, so an engine that cannot be opened is left as it was.
        store.directory.sweep(usize::MAX)?;
        Ok((segments, background))
    }

    /// Opens the records in `list` without modifying the directory. Appended records are kept only in memory.
    pub fn read_only(disk: Arc<dyn Disk>, dir: &Path, list: &SegmentList) -> Result<Segments, OpenError> {
        Store::new(disk, dir, Options::default()).view(Some(list), OnDamage::Refuse)
    }

    /// Like [`Segments::read_only`], but recovers as much as possible when the only remaining copy of the data is
    /// corrupt. Intact records and records with a single flipped bit are readable. All other records are reported
    /// as corrupt.
    pub fn salvage(disk: Arc<dyn Disk>, dir: &Path, list: &SegmentList) -> Result<Segments, OpenError> {
        let mut directory = Directory::new(disk, dir, Repairer::new(0));
        directory.is_last_copy = true;
        let (directory, options) = (Arc::new(directory), Options::default());
        Store { directory, options }.view(Some(list), OnDamage::Repair)
    }

    /// Creates an empty engine that keeps all records in memory and writes no files.
    pub fn in_memory() -> Segments {
        let store = Store::new(
            Arc::new(quorate_wal::MemDisk::new()),
            Path::new(""),
            Options::default(),
        );
        store
            .view(None, OnDamage::Refuse)
            .expect("nothing is read without a list")
    }
}
