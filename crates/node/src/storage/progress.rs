//! The progress of a node, in a file apart from its log. It shows whether the log has lost its end.
//!
//! ```text
//! quorate progress
//! format 1
//! starts 7 1f2e… 3a4b…         (the number of starts, and the random names of the last ones, newest first)
//! term 5 2                      (the term and the vote in it, if there is one)
//! committed 1234                (an entry that the log must reach)
//! ended 1240 5                  (the last entry and its term, written when the node stopped in good order)
//! disputed 1234                 (a leader has lacked committed entries up to this one)
//! outdated …                    (the reason why this directory must not be used any more)
//! crc32c 1a2b3c4d               (of all lines above)
//! ```
//!
//! - It is written at each start before the node speaks to a peer, when the node stops in good order, and now and
//!   then, but never while anybody waits for the log.
//! - Everything in it was durable in the log before. So an old file may fail to notice a loss, but never reports
//!   one that did not happen.
//! - Without the file, as in a directory of an earlier release, no loss is noticed.
//! - While it records an unresolved dispute, the empty file `DISPUTED` exists too. That *marker* has no contents that
//!   could be corrupted, so it keeps the dispute known if this file becomes unreadable or is lost.

use std::fmt::Write as _;
use std::io;
use std::path::Path;
use std::str::FromStr;
use std::sync::Arc;

use quorate_raft::{EntryId, HardState, Index, NodeId, Stored, Term};
use quorate_wal::locks::Mutex;
use quorate_wal::{Disk, OpenMode};

use super::file_copy::remove_if_present;
use super::metadata::{Corruption, MetadataFile, Reading, Verified, corrected, field};
use super::updated_file::UpdatedFile;
use super::watermark::Watermark;
use super::{Snapshots, StorageError};
use crate::codec::{Incarnation, StartRecord};

/// The state that the log is known to hold.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Held {
    pub(super) hard_state: HardState,
    pub(super) committed: Index,
}

/// The contents of the file.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Progress {
    /// Its `last` is not stored: it belongs to the start that is running.
    start: StartRecord,
    held: Held,
    ended: Option<EntryId>,
    disputed: Option<Index>,
    outdated: Option<String>,
}

/// The progress file, for the threads that write it.
#[derive(Clone, derive_more::Debug)]
#[debug("ProgressFile {{ start: {start:?}, .. }}")]
pub struct ProgressFile {
    disk: Arc<dyn Disk>,
    incarnation: Incarnation,
    /// The present start. `None` if no start could ever be recorded.
    start: Option<StartRecord>,
    /// The contents as last written. Locked while the file is written.
    written: Arc<Mutex<Progress>>,
    /// Locked only while `written` is.
    writer: Arc<Mutex<UpdatedFile>>,
    /// The commit index last passed to `note_dispute`. It takes effect before it is written, even on a full disk.
    disputed: Arc<Mutex<Option<Index>>>,
}

/// Progress that is worth recording when nobody waits for the disk.
#[derive(derive_more::Debug)]
#[debug("ProgressNote({held:?})")]
pub struct ProgressNote {
    file: ProgressFile,
    held: Held,
}

/// The part of a log that is missing although its node had it.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Loss {
    /// Entries at the end of the log.
    #[error("the Raft log ends at entry {last}, but this node previously stored entries up to index {had}")]
    Entries {
        /// The last entry of the log.
        last: EntryId,
        /// An entry that the log must have.
        had: Index,
    },
    /// The term, or the vote in it.
    #[error("the latest term in the WAL is {found}, but this node previously voted in term {had}")]
    Vote {
        /// The newest term in the log.
        found: Term,
        /// The term of the missing vote, or a later term that the node had seen.
        had: Term,
    },
}

impl ProgressFile {
    /// Reads the file, compares it with the log, and records the new start.
    ///
    /// A full disk does not prevent a start. The file stays as it was, and peers take this for the previous start.
    pub(super) fn begin(
        disk: Arc<dyn Disk>,
        directory: &str,
        incarnation: Incarnation,
        name: u64,
        stored: &Stored,
        committed: Index,
    ) -> Result<Self, StorageError> {
        let corrupt = |directory, problem| StorageError::Progress { directory, problem };
        let before = match METADATA.read(disk.as_ref())?.require_intact(directory, corrupt)? {
            // The new file must not deny a dispute that the lost one recorded. A log without committed entries has
            // nothing to protect, and must be able to accept a snapshot.
            None if committed > Index::ZERO && has_dispute_marker(disk.as_ref())? => Progress {
                disputed: Some(committed),
                ..Progress::default()
            },
            None => Progress::default(),
            Some(progress) => progress,
        };
        if let Some(reason) = before.outdated {
            return Err(StorageError::Outdated {
                directory: directory.to_owned(),
                reason,
            });
        }
        if let Some(loss) = before.loss(stored.last, stored.hard_state) {
            return Err(StorageError::LostEnd {
                directory: directory.to_owned(),
                loss,
            });
        }
        let begun = Progress {
            start: before.start.next(name, stored.last),
            held: Held {
                hard_state: stored.hard_state,
                committed,
            },
            ended: None,
            disputed: before.disputed,
            outdated: None,
        };
        // The caller has accepted the directory, so watermarks of another state must not count against the next start.
        // On a full disk `before` stays in the file.
        let limits = [before.watermark(incarnation), begun.watermark(incarnation)];
        Watermark::remove(disk.as_ref(), |found| {
            found.incarnation != incarnation || limits.iter().any(|limit| found.is_ahead_of(*limit))
        })?;
        let mut file = Self {
            disk,
            incarnation,
            start: None,
            written: Arc::new(Mutex::new(before)),
            writer: Arc::new(Mutex::new(UpdatedFile::new(FILE))),
            disputed: Arc::default(),
        };
        file.change(|progress| *progress = begun)?;
        file.raise_watermark()?;
        file.remove_stale_marker();
        // On a full disk this is the previous start once more, with the log as it is now.
        let start = StartRecord {
            last: stored.last,
            ..file.written.lock().start
        };
        file.start = (start.number > 0).then_some(start);
        Ok(file)
    }

    /// The present start. `None` if no start could ever be recorded.
    #[must_use]
    pub fn start(&self) -> Option<StartRecord> {
        self.start
    }

    /// Records the reason why this directory must not be used any more. Every later start in it fails with that
    /// reason.
    ///
    /// # Errors
    /// If the disk fails or is full.
    pub fn retire(&self, reason: &str) -> Result<(), StorageError> {
        // Each field is one line of the file.
        self.change_or_fail(|progress| progress.outdated = Some(reason.replace('\n', " ")))
    }

    /// True once [`Self::retire`] has recorded a reason. A managed member that is still listed then rejoins under a new
    /// id.
    #[must_use]
    pub fn is_retired(&self) -> bool {
        self.written.lock().outdated.is_some()
    }

    /// Records that a leader lacks entries which are committed here, up to `commit_index`. They may have no other copy.
    ///
    /// # Errors
    /// If the disk fails.
    pub fn dispute(&self, commit_index: Index) -> Result<(), StorageError> {
        self.note_dispute(commit_index);
        self.flush()
    }

    /// As [`Self::dispute`], but waits for no disk. The next change or [`Self::flush`] writes it.
    pub fn note_dispute(&self, commit_index: Index) {
        *self.disputed.lock() = Some(commit_index);
    }

    /// Writes a dispute that is only noted.
    ///
    /// # Errors
    /// If the disk fails.
    pub fn flush(&self) -> Result<(), StorageError> {
        self.change(|_| {})
    }

    /// The index from [`Self::dispute`], until a later entry is committed: only a leader whose log agrees can do that.
    /// Meanwhile the member's health reports that its history differs.
    #[must_use]
    pub fn disputed(&self) -> Option<Index> {
        self.with_dispute(&self.written.lock()).dispute()
    }

    /// True if the file in a directory that no node uses records such an index, or may do so. A managed member does not
    /// delete such a directory from `set-aside`.
    pub(crate) fn is_disputed_in(disk: &dyn Disk) -> bool {
        Self::is_disputed_at(disk, Index::ZERO)
    }

    /// As [`Self::is_disputed_in`], for a running node whose commit index may be ahead of the file.
    pub(crate) fn is_disputed_at(disk: &dyn Disk, commit_index: Index) -> bool {
        let Ok(text) = METADATA.read_bytes(disk) else {
            return true;
        };
        match METADATA.classify(text.as_deref()) {
            Reading::Intact(progress) => progress.dispute().is_some_and(|index| commit_index <= index),
            Reading::Newer(_) => true,
            // Corruption alone must not count: it is an ordinary reason to replace a member, whose old data would then
            // fill the disk. Release 0.2.1 writes no marker, so the remaining text is searched too.
            Reading::Missing | Reading::Corrupt(_) => {
                has_dispute_marker(disk).unwrap_or(true)
                    || String::from_utf8_lossy(&text.unwrap_or_default()).contains("disputed")
            }
        }
    }

    /// True if the file in a directory that no node uses lets a node start with this log.
    pub(super) fn allows_start_in(
        disk: &dyn Disk,
        last: EntryId,
        mut found: HardState,
    ) -> Result<bool, StorageError> {
        let Some(text) = METADATA.read_bytes(disk)? else {
            return Ok(true);
        };
        // A received snapshot can be durable before its term is.
        if found.term < last.term {
            found = HardState {
                term: last.term,
                vote: None,
            };
        }
        let progress = METADATA.parse(&corrected(text));
        Ok(
            progress
                .is_ok_and(|progress| progress.outdated.is_none() && progress.loss(last, found).is_none()),
        )
    }

    /// Checks that no older copy of the directory was written into the node's open files, as `cp` does. The log is
    /// overwritten too then, so every further write would be lost at the next start.
    ///
    /// # Errors
    /// [`StorageError::Overwritten`]. The node must stop.
    pub fn check_not_overwritten(&self) -> Result<(), StorageError> {
        let written = || self.written.lock().watermark(self.incarnation);
        // The lock is not held while reading, so that a hung disk blocks no health check.
        let expected = written();
        match Recorded::read(self.disk.as_ref(), self.incarnation) {
            Ok(Some(found)) if expected.is_ahead_of(found.watermark) && expected == written() => {
                Err(StorageError::Overwritten)
            }
            // A file that is unreadable proves nothing, and the next write replaces it.
            _ => Ok(()),
        }
    }

    pub(super) fn note(&self, held: Held) -> ProgressNote {
        ProgressNote {
            file: self.clone(),
            held,
        }
    }

    /// Records that the node has stopped in good order, and the end of its log.
    pub(super) fn end(&self, held: Held, last: EntryId) -> Result<(), StorageError> {
        self.check_not_overwritten()?;
        self.change(|progress| {
            progress.held = held;
            progress.ended = Some(last);
        })?;
        self.raise_watermark()
    }

    /// Raises the watermark to what is durable in the file. If the disk is full, it stays as it was.
    fn raise_watermark(&self) -> Result<(), StorageError> {
        let written = self.written.lock();
        // After a start on a full disk, `written` may be an update that the previous process never synced.
        if !self.writer.lock().is_durable() {
            return Ok(());
        }
        match written.watermark(self.incarnation).write(self.disk.as_ref()) {
            Err(error) if error.is_full() => Ok(()),
            raised => raised,
        }
    }

    /// Release 0.2.1 leaves the marker behind when it sets disputed data aside. If this file were lost later, the new
    /// data would count as disputed. After a failure, the next start retries the removal.
    fn remove_stale_marker(&self) {
        let disk = self.disk.as_ref();
        if self.disputed().is_none() && has_dispute_marker(disk).unwrap_or(false) {
            let _ = remove_if_present(disk, Path::new(DISPUTE_MARKER));
        }
    }

    fn with_dispute(&self, written: &Progress) -> Progress {
        let mut progress = written.clone();
        progress.disputed = self.disputed.lock().or(written.disputed);
        progress
    }

    /// Changes the file. If the disk is full, it stays as it was.
    fn change(&self, change: impl FnOnce(&mut Progress)) -> Result<(), StorageError> {
        match self.change_or_fail(change) {
            Err(error) if error.is_full() => Ok(()),
            changed => changed,
        }
    }

    fn change_or_fail(&self, change: impl FnOnce(&mut Progress)) -> Result<(), StorageError> {
        let mut written = self.written.lock();
        let mut progress = self.with_dispute(&written);
        change(&mut progress);
        // An idle node has nothing new to write.
        if progress == *written {
            return Ok(());
        }

        // The marker is created first and removed last, so a crash never leaves a recorded dispute without it.
        if progress.dispute().is_some() {
            create_dispute_marker(self.disk.as_ref())?;
        }
        self.writer.lock().write(self.disk.as_ref(), format(&progress))?;
        *written = progress;

        let is_resolved = written.disputed.is_some() && written.dispute().is_none();
        if is_resolved {
            // A leftover marker can only cause data to be kept, and the next write retries the removal.
            let _ = remove_if_present(self.disk.as_ref(), Path::new(DISPUTE_MARKER));
        }
        Ok(())
    }
}

impl ProgressNote {
    /// Writes the progress, unless the node has stopped since.
    ///
    /// # Errors
    /// If the disk fails. A full disk is no error: the file is then merely older.
    pub fn write(self) -> Result<(), StorageError> {
        self.file.check_not_overwritten()?;
        self.file.change(|progress| {
            // This thread may be late, and an older state must not replace the one from the end.
            if progress.ended.is_none() {
                progress.held = self.held;
            }
        })?;
        // A rename disturbs programs that copy the directory, so it follows only snapshots, which change names anyway.
        let newest = Snapshots::of(Arc::clone(&self.file.disk))
            .ids()?
            .pop()
            .unwrap_or_default();
        let watermarks = Watermark::all(self.file.disk.as_ref())?;
        if watermarks.iter().all(|found| found.committed < newest.index) {
            self.file.raise_watermark()?;
        }
        Ok(())
    }
}

/// The point that the file records, for comparison with the rest of the directory.
pub(super) struct Recorded {
    pub(super) watermark: Watermark,
    /// The last entry of the log, if the node stopped cleanly.
    pub(super) ended: Option<EntryId>,
}

impl Recorded {
    /// Returns `None` if the file is missing or corrupt.
    pub(super) fn read(disk: &dyn Disk, incarnation: Incarnation) -> Result<Option<Self>, StorageError> {
        let progress = METADATA.read(disk)?.intact();
        Ok(progress.map(|progress| Self {
            watermark: progress.watermark(incarnation),
            ended: progress.ended,
        }))
    }
}

impl Progress {
    fn watermark(&self, incarnation: Incarnation) -> Watermark {
        Watermark {
            incarnation,
            run: self.start.number,
            committed: self.held.committed,
        }
    }

    fn dispute(&self) -> Option<Index> {
        self.disputed.filter(|index| self.held.committed <= *index)
    }

    /// The part that the log has lost since this was written.
    fn loss(&self, last: EntryId, found: HardState) -> Option<Loss> {
        // Uncommitted entries may have been replaced by fewer entries, but only by those of a newer term.
        let ended = self.ended.filter(|ended| last < *ended);
        let had = ended.map_or(self.held.committed, |ended| ended.index);
        if ended.is_some() || last.index < had {
            return Some(Loss::Entries { last, had });
        }
        let had = self.held.hard_state;
        let forgot_vote = had.term == found.term && had.vote.is_some() && had.vote != found.vote;
        (had.term > found.term || forgot_vote).then_some(Loss::Vote {
            found: found.term,
            had: had.term,
        })
    }
}

fn has_dispute_marker(disk: &dyn Disk) -> Result<bool, StorageError> {
    let names = disk
        .list(Path::new(""))
        .map_err(|error| StorageError::io(".", error))?;
    Ok(names.iter().any(|name| name == DISPUTE_MARKER))
}

fn create_dispute_marker(disk: &dyn Disk) -> Result<(), StorageError> {
    let created = match disk.open(Path::new(DISPUTE_MARKER), OpenMode::CreateNew) {
        Err(error) if error.kind() != io::ErrorKind::AlreadyExists => Err(error),
        // A killed process may have left the marker unsynced.
        Ok(_) | Err(_) => disk.sync_dir(Path::new("")),
    };
    created.map_err(|error| StorageError::io(DISPUTE_MARKER, error))
}

fn format(progress: &Progress) -> String {
    let Progress {
        start,
        held,
        ended,
        disputed,
        outdated,
    } = progress;
    let mut lines = format!("starts {}", start.number);
    // Writing to a string cannot fail.
    for name in start.names.iter().filter(|name| **name != 0) {
        let _ = write!(lines, " {name:016x}");
    }
    let _ = write!(lines, "\nterm {}", held.hard_state.term.0);
    if let Some(vote) = held.hard_state.vote {
        let _ = write!(lines, " {}", vote.0);
    }
    let _ = writeln!(lines, "\ncommitted {}", held.committed.0);
    if let Some(ended) = ended {
        let _ = writeln!(lines, "ended {} {}", ended.index.0, ended.term.0);
    }
    if let Some(index) = disputed {
        let _ = writeln!(lines, "disputed {}", index.0);
    }
    if let Some(reason) = outdated {
        let _ = writeln!(lines, "outdated {reason}");
    }
    METADATA.text_of(&lines)
}

fn from_file(file: &Verified<'_>) -> Result<Progress, Corruption> {
    let lines = &file.lines;
    let numbers = |name: &'static str| -> Result<Vec<u64>, Corruption> {
        let words = field(lines, name).unwrap_or_default().split_whitespace();
        let numbers = words.map(u64::from_str).collect::<Result<_, _>>();
        numbers.map_err(|_| Corruption::MalformedField(name))
    };
    let number = |name, nth: usize| Ok::<_, Corruption>(numbers(name)?.get(nth).copied());
    let starts = field(lines, "starts").unwrap_or_default();
    let (count, named) = starts.split_once(' ').unwrap_or((starts, ""));
    let mut start = StartRecord {
        number: count.parse().map_err(|_| Corruption::MalformedField("starts"))?,
        ..StartRecord::default()
    };
    let named = named
        .split_whitespace()
        .map(|name| u64::from_str_radix(name, 16).unwrap_or_default());
    for (slot, name) in start.names.iter_mut().zip(named) {
        *slot = name;
    }
    let ended = numbers("ended")?;
    Ok(Progress {
        start,
        held: Held {
            hard_state: HardState {
                term: Term(number("term", 0)?.unwrap_or_default()),
                vote: number("term", 1)?.map(NodeId),
            },
            committed: Index(number("committed", 0)?.unwrap_or_default()),
        },
        ended: match ended[..] {
            [index, term] => Some(EntryId::new(Index(index), Term(term))),
            _ => None,
        },
        disputed: number("disputed", 0)?.map(Index),
        outdated: field(lines, "outdated").map(str::to_owned),
    })
}

pub(super) const METADATA: MetadataFile<Progress> = MetadataFile {
    name: FILE,
    title: "quorate progress",
    format: 1,
    max_bytes: 1 << 16,
    parse: from_file,
};
pub(super) const FILE: &str = "PROGRESS";
pub(super) const DISPUTE_MARKER: &str = "DISPUTED";

#[cfg(test)]
mod tests {
    use quorate_raft::Configuration;
    use quorate_wal::{Folder, MemDisk};

    use super::*;
    use crate::storage::layout::move_data;
    use crate::storage::{metadata, whole_file};

    fn id(index: u64, term: u64) -> EntryId {
        EntryId::new(Index(index), Term(term))
    }

    fn state(term: u64, vote: Option<u64>) -> HardState {
        let term = Term(term);
        let vote = vote.map(NodeId);
        HardState { term, vote }
    }

    /// Starts a node whose log ends with the committed entry `committed`.
    fn begin(disk: &MemDisk, committed: u64) -> ProgressFile {
        let mut stored = Stored::new(Configuration::new([NodeId(1)], []).unwrap());
        stored.last = id(committed, 1);
        ProgressFile::begin(
            Arc::new(disk.clone()),
            "data",
            Incarnation(1),
            1,
            &stored,
            Index(committed),
        )
        .unwrap()
    }

    /// For a missing, an empty and an overwritten file: whether the data counts as disputed once it is set aside.
    fn disputed_after_corruption(disk: &MemDisk) -> [bool; 3] {
        [None, Some(""), Some("corrupt")].map(|text| {
            let disk: Arc<dyn Disk> = Arc::new(disk.fork());
            match text {
                Some(text) => whole_file::replace(disk.as_ref(), FILE, text).unwrap(),
                None => disk.remove(Path::new(FILE)).unwrap(),
            }
            let old = Path::new("set-aside/1");
            disk.create_dir(old).unwrap();
            move_data(disk.as_ref(), Path::new(""), old).unwrap();
            ProgressFile::is_disputed_in(Folder::of(&disk, old).as_ref())
        })
    }

    #[test]
    fn corrupt_file_counts_as_disputed_only_during_a_dispute() {
        let disk = MemDisk::new();
        let file = begin(&disk, 9);
        assert_eq!(disputed_after_corruption(&disk), [false; 3]);

        file.dispute(Index(9)).unwrap();
        disk.lose_unsynced();
        assert_eq!(disputed_after_corruption(&disk), [true; 3]);

        assert_eq!(begin(&disk, 10).disputed(), None);
        assert_eq!(disputed_after_corruption(&disk), [false; 3]);
    }

    #[test]
    fn start_on_a_full_disk_does_not_raise_the_watermark_to_an_unsynced_update() {
        let disk = MemDisk::new();
        let mut progress = begin(&disk, 1).written.lock().clone();
        progress.held.committed = Index(9);
        let file = disk.open(Path::new(FILE), OpenMode::ReadWrite).unwrap();
        file.write_at(0, format(&progress).as_bytes()).unwrap();
        disk.kill_process();

        disk.set_capacity(0);
        begin(&disk, 9);
        disk.lose_unsynced();
        let recorded = Recorded::read(&disk, Incarnation(1)).unwrap().unwrap();
        assert_eq!(recorded.watermark.committed, Index(1));
        assert_eq!(Watermark::all(&disk).unwrap(), [recorded.watermark]);
    }

    #[test]
    fn dispute_survives_a_start_without_the_file() {
        let disk = MemDisk::new();
        begin(&disk, 9).dispute(Index(9)).unwrap();
        disk.remove(Path::new(FILE)).unwrap();

        assert_eq!(begin(&disk, 9).disputed(), Some(Index(9)));
        assert!(ProgressFile::is_disputed_in(&disk));
    }

    #[test]
    fn dispute_of_an_earlier_release_is_marked_at_startup() {
        let disk = MemDisk::new();
        let progress = Progress {
            disputed: Some(Index(9)),
            ..Progress::default()
        };
        whole_file::replace(&disk, FILE, &format(&progress)).unwrap();

        assert_eq!(begin(&disk, 9).disputed(), Some(Index(9)));
        assert_eq!(disputed_after_corruption(&disk), [true; 3]);
    }

    #[test]
    fn marker_left_by_an_earlier_release_does_not_dispute_new_data() {
        let disk = MemDisk::new();
        begin(&disk, 9);
        create_dispute_marker(&disk).unwrap();

        begin(&disk, 9);
        assert_eq!(disputed_after_corruption(&disk), [false; 3]);
        disk.remove(Path::new(FILE)).unwrap();
        assert_eq!(begin(&disk, 9).disputed(), None);
    }

    #[test]
    fn file_of_a_newer_release_counts_as_disputed() {
        let disk = MemDisk::new();
        let text = metadata::sealed(format!("{}\nformat 2\n", METADATA.title));
        whole_file::replace(&disk, FILE, &text).unwrap();
        assert!(ProgressFile::is_disputed_in(&disk));
    }

    #[test]
    fn what_is_written_is_read_back() {
        let mut progress = Progress {
            start: StartRecord::default()
                .next(5, EntryId::ZERO)
                .next(6, EntryId::ZERO),
            held: Held {
                hard_state: state(4, None),
                committed: Index(9),
            },
            ended: None,
            disputed: None,
            outdated: None,
        };
        assert_eq!(METADATA.parse(format(&progress).as_bytes()), Ok(progress.clone()));
        progress.held.hard_state.vote = Some(NodeId(0));
        progress.ended = Some(id(12, 4));
        progress.disputed = Some(Index(9));
        progress.outdated = Some("it is an older copy".to_owned());
        let text = format(&progress);
        assert_eq!(METADATA.parse(text.as_bytes()), Ok(progress));
        for length in 0..text.len() {
            assert!(
                METADATA.parse(&text.as_bytes()[..length]).is_err(),
                "cut to {length}"
            );
        }
        for byte in 0..text.len() {
            let mut damaged = text.clone().into_bytes();
            damaged[byte] ^= 1;
            assert!(METADATA.parse(&damaged).is_err(), "byte {byte}");
        }
    }

    /// A released format never changes: what one version writes, every later one reads.
    #[test]
    fn the_format_is_as_it_was_released() {
        let progress = Progress {
            start: StartRecord::default()
                .next(0xfeed, EntryId::ZERO)
                .next(6, EntryId::ZERO),
            held: Held {
                hard_state: state(4, Some(3)),
                committed: Index(9),
            },
            ended: Some(id(12, 4)),
            disputed: None,
            outdated: Some("it is an older copy".to_owned()),
        };
        let released = include_str!("../../tests/golden/progress-v1.txt");
        assert_eq!(METADATA.parse(released.as_bytes()), Ok(progress.clone()));
        assert_eq!(format(&progress), released);
    }

    #[test]
    fn a_log_must_reach_what_was_held_and_may_have_lost_what_was_replaced() {
        let mut stored = Stored::new(Configuration::new([NodeId(1)], []).unwrap());
        stored.last = id(10, 3);
        stored.hard_state = state(4, Some(2));
        let loss = |hard_state, committed, ended| {
            let held = Held {
                hard_state,
                committed: Index(committed),
            };
            let progress = Progress {
                held,
                ended,
                ..Progress::default()
            };
            progress.loss(stored.last, stored.hard_state).is_some()
        };
        let seen = state(4, Some(2));
        assert!(!loss(seen, 10, None) && loss(seen, 11, None));
        assert!(!loss(seen, 8, Some(id(10, 3))) && loss(seen, 8, Some(id(11, 3))));
        assert!(!loss(seen, 8, Some(id(14, 2))), "replaced by a newer term");
        assert!(!loss(state(4, None), 8, None) && !loss(state(3, Some(1)), 8, None));
        assert!(loss(state(5, None), 8, None) && loss(state(4, Some(1)), 8, None));
    }
}
