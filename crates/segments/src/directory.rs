//! The segment files of one directory, which engines, lists and transfers share.
//!
//! - The name of a file is its number. A new file has a higher number than all others, and than all that a held list
//!   names. The number of a removed one can come again after a restart.
//! - A file stays as long as it has a [`Claim`]. Dropping a claim removes nothing: [`Directory::sweep`] does.
//! - Files of other names are somebody else's, and left alone.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Weak};

use quorate_wal::disk_error::{DiskContext, DiskError, Operation};
use quorate_wal::locks::Mutex;
use quorate_wal::{Disk, DiskFile, OpenMode};

use crate::dictionary::Dictionary;
use crate::place::SegmentFile;
use crate::repair::Repairer;
use crate::state::{Seal, Segment};
use crate::table::Table;

/// A directory of segments.
pub(crate) struct Directory {
    pub(crate) disk: Arc<dyn Disk>,
    pub(crate) path: PathBuf,
    pub(crate) repairer: Arc<Repairer>,
    /// True if whatever is left of the files is used.
    pub(crate) is_last_copy: bool,
    /// The segments of transfers that did not end.
    pub(crate) received: Mutex<Vec<Segment>>,
    files: Mutex<Files>,
    dictionaries: Mutex<Vec<Weak<Dictionary>>>,
}

/// Keeps a file from being removed.
pub(crate) struct Claim;

#[derive(Default)]
struct Files {
    known: BTreeMap<u64, Known>,
    highest: u64,
}

#[derive(Default)]
struct Known {
    claim: Weak<Claim>,
    /// 0 while the file is unfinished or missing.
    length: u64,
    /// Set once it was finished or opened, so that its table is in memory only once.
    open: Option<(Seal, Weak<SegmentFile>, Weak<Table>)>,
}

impl Directory {
    pub(crate) fn new(disk: Arc<dyn Disk>, path: &Path, repairer: Repairer) -> Directory {
        Directory {
            disk,
            path: path.to_owned(),
            repairer: Arc::new(repairer),
            is_last_copy: false,
            received: Mutex::default(),
            files: Mutex::default(),
            dictionaries: Mutex::default(),
        }
    }

    pub(crate) fn path_of(&self, number: u64) -> PathBuf {
        self.path.join(format!("{number:016x}{SUFFIX}"))
    }

    /// Creates the directory if necessary, durably, and notes the files in it.
    pub(crate) fn prepare(&self) -> Result<(), DiskError> {
        self.disk
            .create_dir(&self.path)
            .while_trying(Operation::Create, &self.path)?;
        // The parents may be new too, and the name of each is durable only with the directory above it.
        for parent in self.path.ancestors().skip(1) {
            self.disk.sync_dir(parent).while_trying(Operation::Sync, parent)?;
        }
        let names = self
            .disk
            .list(&self.path)
            .while_trying(Operation::List, &self.path)?;
        for number in names.iter().filter_map(|name| parse(name)) {
            let file = self.disk.open(&self.path_of(number), OpenMode::Read);
            // The length only counts the room. A file that is needed reports its error when it is opened.
            let length = file.and_then(|file| file.len()).unwrap_or(0);
            self.files.lock().entry(number).length = length;
        }
        Ok(())
    }

    pub(crate) fn claim(&self, number: u64) -> Arc<Claim> {
        self.files.lock().claim(number)
    }

    /// Creates the file of a new segment.
    pub(crate) fn create_file(&self, dictionary: Arc<Dictionary>) -> Result<SegmentFile, DiskError> {
        let (number, claim) = {
            let mut files = self.files.lock();
            let number = files.highest + 1;
            (number, files.claim(number))
        };
        let path = self.path_of(number);
        let file = self
            .disk
            .open(&path, OpenMode::CreateNew)
            .while_trying(Operation::Create, &path)?;
        Ok(SegmentFile {
            number,
            path,
            file: Some(file),
            dictionary,
            repairer: Arc::clone(&self.repairer),
            is_last_copy: false,
            claim,
        })
    }

    /// Claims the file of a finished segment. `file` is `None` if it is lost.
    pub(crate) fn claim_file(
        &self,
        number: u64,
        file: Option<Arc<dyn DiskFile>>,
        dictionary: Arc<Dictionary>,
    ) -> Arc<SegmentFile> {
        Arc::new(SegmentFile {
            number,
            path: self.path_of(number),
            file,
            dictionary,
            repairer: Arc::clone(&self.repairer),
            is_last_copy: self.is_last_copy,
            claim: self.claim(number),
        })
    }

    /// Notes a finished segment.
    pub(crate) fn note(&self, segment: &Segment, seal: Seal) {
        let mut files = self.files.lock();
        let known = files.entry(segment.file.number);
        known.length = seal.length;
        known.open = Some((
            seal,
            Arc::downgrade(&segment.file),
            Arc::downgrade(&segment.table),
        ));
    }

    /// The file and the table of a finished segment, if they are in memory.
    pub(crate) fn opened(&self, number: u64, seal: Seal) -> Option<(Arc<SegmentFile>, Arc<Table>)> {
        let files = self.files.lock();
        let (_, file, table) = files
            .known
            .get(&number)?
            .open
            .as_ref()
            .filter(|open| open.0 == seal)?;
        file.upgrade().zip(table.upgrade())
    }

    /// The bytes of all finished files.
    pub(crate) fn bytes(&self) -> u64 {
        self.files.lock().known.values().map(|known| known.length).sum()
    }

    /// Removes up to `most` files without a claim. Returns true if there were any.
    pub(crate) fn sweep(&self, most: usize) -> Result<bool, DiskError> {
        let needless: Vec<u64> = {
            let files = self.files.lock();
            let needless = files
                .known
                .iter()
                .filter(|(_, known)| known.claim.strong_count() == 0);
            needless.map(|(number, _)| *number).take(most).collect()
        };
        for number in &needless {
            // This needs no sync: a file that a crash brings back has no claim then either.
            self.remove(*number)?;
        }
        Ok(!needless.is_empty())
    }

    /// Removes a file's name, unless it is gone already.
    pub(crate) fn remove(&self, number: u64) -> Result<(), DiskError> {
        let path = self.path_of(number);
        match self.disk.remove(&path) {
            Err(error) if error.kind() == ErrorKind::NotFound => {}
            removed => removed.while_trying(Operation::Remove, &path)?,
        }
        self.files.lock().known.remove(&number);
        Ok(())
    }

    /// Makes the names of all files durable.
    pub(crate) fn sync(&self) -> Result<(), DiskError> {
        self.disk
            .sync_dir(&self.path)
            .while_trying(Operation::Sync, &self.path)
    }

    /// The dictionary with this content. Returns `None` if the bytes are not one.
    pub(crate) fn dictionary(&self, content: &[u8]) -> Option<Arc<Dictionary>> {
        self.find_dictionary(|known| known.content == content)
            .or_else(|| {
                let new = Arc::new(Dictionary::new(content)?);
                let mut dictionaries = self.dictionaries.lock();
                dictionaries.retain(|known| known.strong_count() > 0);
                dictionaries.push(Arc::downgrade(&new));
                Some(new)
            })
    }

    pub(crate) fn empty_dictionary(&self) -> Arc<Dictionary> {
        self.dictionary(&[]).expect("no bytes can be wrong")
    }

    pub(crate) fn find_dictionary(&self, suits: impl Fn(&Dictionary) -> bool) -> Option<Arc<Dictionary>> {
        self.dictionaries
            .lock()
            .iter()
            .filter_map(Weak::upgrade)
            .find(|known| suits(known))
    }
}

impl Files {
    fn entry(&mut self, number: u64) -> &mut Known {
        self.highest = self.highest.max(number);
        self.known.entry(number).or_default()
    }

    fn claim(&mut self, number: u64) -> Arc<Claim> {
        let known = self.entry(number);
        let claim = known.claim.upgrade().unwrap_or_else(|| Arc::new(Claim));
        known.claim = Arc::downgrade(&claim);
        claim
    }
}

/// Returns `true` if `name` is a file name that the storage engine uses in its directory.
#[must_use]
pub fn is_engine_file(name: &str) -> bool {
    parse(name).is_some() || name == crate::received::NOTE
}

fn parse(name: &str) -> Option<u64> {
    let digits = name.strip_suffix(SUFFIX)?;
    let number = u64::from_str_radix(digits, 16).ok()?;
    // Other spellings, as with capital letters or a sign, are names of files that are not the engine's.
    (number <= MAX_NUMBER && format!("{number:016x}") == digits).then_some(number)
}

/// The highest number of a file or list. It leaves more for new ones than anybody can use.
pub(crate) const MAX_NUMBER: u64 = u64::MAX >> 1;
const SUFFIX: &str = ".segment";
