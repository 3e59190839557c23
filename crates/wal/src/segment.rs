//! Segment files: naming them, creating them, and taking them out of use.
//!
//! - A segment gets its name only when its header is durable. The directory is synced before anything is written
//!   behind the header.
//! - A segment that is no longer needed is renamed to a spare file, and later used again under a new number. Its
//!   old bytes stay in it, but are valid for the old number only.
//! - A spare file has the whole length of a segment, so that it can be used on a full disk. A segment that a recovery
//!   has shortened is deleted instead.
//! - A spare file can also be created in advance. It is no failure if there is no space for it, because nothing
//!   that was acknowledged depends on it.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use crate::disk::{Disk, DiskFile, OpenMode, is_full};
use crate::disk_error::{DiskContext, DiskError, Operation};
use crate::layout::{DATA_START, SEGMENT_HEADER, SegmentHeader, SegmentId, size};

/// The directory of a log.
pub(crate) struct SegmentDir {
    pub(crate) disk: Arc<dyn Disk>,
    pub(crate) path: PathBuf,
    /// The spare files. Any of them can become a segment.
    spares: Vec<PathBuf>,
    max_spares: usize,
    /// The length of a new segment, and the least length of a spare file.
    segment_bytes: u64,
}

/// The files that were found in a directory.
#[derive(Default)]
pub(crate) struct Listing {
    pub(crate) segments: Vec<SegmentId>,
    spares: Vec<PathBuf>,
    /// A file that never became a segment, because its creation was interrupted.
    unfinished: Option<PathBuf>,
}

impl Listing {
    /// Splits the segments at the last gap in their numbers. Those after it are the log. Those before it were
    /// being taken out of use when a crash came.
    pub(crate) fn split_at_gap(&self) -> (&[SegmentId], &[SegmentId]) {
        let follows = |pair: &[SegmentId]| pair[0].next() == Some(pair[1]);
        let gap = self.segments.windows(2).rposition(|pair| !follows(pair));
        self.segments.split_at(gap.map_or(0, |before| before + 1))
    }

    pub(crate) fn has_spares(&self) -> bool {
        !self.spares.is_empty()
    }
}

impl SegmentDir {
    /// Opens `path`. If it does not exist, it is created durably.
    pub(crate) fn open(
        disk: Arc<dyn Disk>,
        path: &Path,
        max_spares: usize,
        segment_bytes: u64,
    ) -> Result<SegmentDir, DiskError> {
        disk.create_dir(path).while_trying(Operation::Create, path)?;
        // Even if `path` exists, because a crash may have come between its creation and this sync.
        for dir in path.ancestors().skip(1) {
            disk.sync_dir(dir).while_trying(Operation::Sync, dir)?;
        }
        Ok(SegmentDir {
            disk,
            path: path.to_owned(),
            spares: Vec::new(),
            max_spares,
            segment_bytes,
        })
    }

    /// Lists the files of the log. Files with other names are ignored, and nothing is changed.
    pub(crate) fn list(&self) -> Result<Listing, DiskError> {
        let mut listing = Listing::default();
        for name in self
            .disk
            .list(&self.path)
            .while_trying(Operation::List, &self.path)?
        {
            if let Some(segment) = parse_name(&name, "") {
                listing.segments.push(segment);
            } else if parse_name(&name, SPARE_PREFIX).is_some() {
                listing.spares.push(self.path.join(name));
            } else if name == UNFINISHED {
                listing.unfinished = Some(self.path.join(name));
            }
        }
        listing.segments.sort();
        Ok(listing)
    }

    /// Takes over the spare files after a recovery, and removes an unfinished one.
    pub(crate) fn adopt(&mut self, listing: Listing) -> Result<(), DiskError> {
        for spare in listing.spares {
            self.keep_spare(spare)?;
        }
        if let Some(file) = listing.unfinished {
            self.disk.remove(&file).while_trying(Operation::Remove, &file)?;
        }
        self.drop_surplus(self.max_spares)?;
        self.sync()
    }

    pub(crate) fn spares(&self) -> usize {
        self.spares.len()
    }

    pub(crate) fn file_of(&self, segment: SegmentId) -> PathBuf {
        self.path.join(file_name(segment))
    }

    /// Creates a segment. Everything in the log before it must be durable.
    pub(crate) fn create(&mut self, header: &SegmentHeader) -> Result<Arc<dyn DiskFile>, DiskError> {
        let (draft, mode) = match self.spares.pop() {
            Some(spare) => (spare, OpenMode::ReadWrite),
            None => (self.path.join(UNFINISHED), OpenMode::CreateNew),
        };
        let file = self
            .disk
            .open(&draft, mode)
            .while_trying(Operation::Open, &draft)?;
        if let Err(error) = fill(&*file, header) {
            if is_full(&error) {
                // The file may take up all the space that is left. If removing it fails too, the first error says
                // more.
                let _ = self.disk.remove(&draft);
            }
            return Err(error).while_trying(Operation::Write, &draft);
        }
        // Only a complete file gets the name of a segment, so recovery never meets half a header.
        let to = self.file_of(header.segment);
        self.disk
            .rename(&draft, &to)
            .while_trying(Operation::Rename, &draft)?;
        self.sync()?;
        Ok(file)
    }

    /// Creates a spare file of this length. Returns false if the disk has no space for it.
    pub(crate) fn make_spare(&mut self, length: u64) -> Result<bool, DiskError> {
        let draft = self.path.join(UNFINISHED);
        let made = self.disk.open(&draft, OpenMode::CreateNew).and_then(|file| {
            file.allocate(length)?;
            file.sync_data()
        });
        match made {
            // The file may be missing: a full disk can refuse even its creation.
            Err(error) if is_full(&error) => match self.disk.remove(&draft) {
                Err(error) if error.kind() != io::ErrorKind::NotFound => {
                    Err(error).while_trying(Operation::Remove, &draft)
                }
                Ok(()) | Err(_) => Ok(false),
            },
            made => {
                made.while_trying(Operation::Write, &draft)?;
                let spare = self.new_spare();
                self.disk
                    .rename(&draft, &spare)
                    .while_trying(Operation::Rename, &draft)?;
                self.sync()?;
                self.spares.push(spare);
                Ok(true)
            }
        }
    }

    /// Removes all spare files but `kept`. Returns true if there were more.
    pub(crate) fn release(&mut self, kept: usize) -> Result<bool, DiskError> {
        let is_more = self.spares.len() > kept;
        if is_more {
            self.drop_surplus(kept)?;
            self.sync()?;
        }
        Ok(is_more)
    }

    /// Returns a name for a new spare file. Spares that were segments keep their numbers, which count up from 1,
    /// so new ones count down from the highest number.
    fn new_spare(&self) -> PathBuf {
        let names = (0..=u32::MAX)
            .rev()
            .map(|number| name(SegmentId(number), SPARE_PREFIX));
        let mut paths = names.map(|name| self.path.join(name));
        let free = paths.find(|path| !self.spares.contains(path));
        free.expect("there are fewer spares than numbers")
    }

    /// Takes segments out of use, lowest first. Nothing in them may still be needed. A crash may undo some of the
    /// renames. That leaves a gap in the numbers, which [`Listing::split_at_gap`] handles.
    pub(crate) fn retire(&mut self, segments: &[SegmentId]) -> Result<(), DiskError> {
        let unused = self.spares.len();
        for segment in segments {
            let from = self.file_of(*segment);
            let to = self.path.join(name(*segment, SPARE_PREFIX));
            self.disk
                .rename(&from, &to)
                .while_trying(Operation::Rename, &from)?;
            self.keep_spare(to)?;
        }
        // If several spares were not needed, one goes, so that the space of a burst comes back. The number never falls
        // here, because they may be reserved.
        let kept = (self.spares.len() - usize::from(unused > 1)).max(unused);
        self.drop_surplus(kept.min(self.max_spares))?;
        self.sync()
    }

    /// Keeps a file as a spare if it is long enough, and deletes it otherwise.
    fn keep_spare(&mut self, file: PathBuf) -> Result<(), DiskError> {
        let opened = self.disk.open(&file, OpenMode::Read);
        let length = opened
            .and_then(|file| file.len())
            .while_trying(Operation::Open, &file)?;
        // A recovery has shortened it, or it is from a time of smaller segments.
        if length < self.segment_bytes {
            return self.disk.remove(&file).while_trying(Operation::Remove, &file);
        }
        self.spares.push(file);
        Ok(())
    }

    fn drop_surplus(&mut self, kept: usize) -> Result<(), DiskError> {
        while self.spares.len() > kept {
            let file = self.spares.remove(0);
            self.disk.remove(&file).while_trying(Operation::Remove, &file)?;
        }
        Ok(())
    }

    fn sync(&self) -> Result<(), DiskError> {
        self.disk
            .sync_dir(&self.path)
            .while_trying(Operation::Sync, &self.path)
    }
}

/// Gives a file the length and the header of a segment, durably.
fn fill(file: &dyn DiskFile, header: &SegmentHeader) -> io::Result<()> {
    // A spare may be from a time of larger segments.
    if file.len()? > header.length {
        file.set_len(header.length)?;
    }
    file.allocate(header.length)?;
    // Old frames behind this block can stay: they are invalid under the new number.
    let mut block = vec![0; size(DATA_START)];
    block[..SEGMENT_HEADER].copy_from_slice(&header.encode());
    file.write_at(0, &block)?;
    file.sync_data()
}

const UNFINISHED: &str = "unfinished.tmp";
const SPARE_PREFIX: &str = "spare-";
const SUFFIX: &str = ".wal";

/// True if a log creates files of this name in its directory.
pub fn is_log_file(name: &str) -> bool {
    is_log_segment(name) || parse_name(name, SPARE_PREFIX).is_some() || name == UNFINISHED
}

/// True if a file of this name holds records of a log, unlike a spare or an unfinished file.
pub fn is_log_segment(name: &str) -> bool {
    parse_name(name, "").is_some()
}

/// The name of a segment's file.
pub(crate) fn file_name(segment: SegmentId) -> String {
    name(segment, "")
}

fn name(segment: SegmentId, prefix: &str) -> String {
    format!("{prefix}{:08x}{SUFFIX}", segment.0)
}

fn parse_name(text: &str, prefix: &str) -> Option<SegmentId> {
    let digits = text.strip_prefix(prefix)?.strip_suffix(SUFFIX)?;
    let segment = SegmentId(u32::from_str_radix(digits, 16).ok()?);
    // Other spellings of the same number, such as upper case, are files of somebody else.
    (name(segment, prefix) == text).then_some(segment)
}
