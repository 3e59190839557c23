//! An empty file whose name records how far a data directory has come (docs/internals/design/storage.md).
//!
//! ```text
//! WATERMARK-6f1c…-7-1234        (the incarnation, the number of a process run, a commit index)
//! ```
//!
//! Unpacking an older copy over a directory overwrites every file with a fixed name, and leaves the newer snapshots and
//! log files beside them. It also leaves the watermark, because the copy has no file of that name.
//!
//! The watermark is raised only to values that are durable in `PROGRESS`. So it can lag, after a crash, on a full disk
//! or under an earlier release. But it is ahead of `PROGRESS` only if another program has replaced that file.

use std::io;
use std::path::{Path, PathBuf};

use quorate_raft::Index;
use quorate_wal::{Disk, OpenMode};

use super::StorageError;
use crate::codec::Incarnation;

/// The values in the name of the file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Watermark {
    pub(super) incarnation: Incarnation,
    pub(super) run: u64,
    pub(super) committed: Index,
}

impl Watermark {
    /// The watermark of a directory whose first start has not finished, and which may therefore lack a log.
    pub(super) fn of_setup(incarnation: Incarnation) -> Self {
        Self {
            incarnation,
            run: 0,
            committed: Index::ZERO,
        }
    }

    /// The watermark of a restored directory. It is not ahead of the first run.
    pub(super) fn of_restore(incarnation: Incarnation) -> Self {
        Self {
            run: 1,
            ..Self::of_setup(incarnation)
        }
    }

    pub(super) fn is_of_setup(self) -> bool {
        self == Self::of_setup(self.incarnation)
    }

    pub(super) fn is_ahead_of(self, other: Self) -> bool {
        self.run > other.run || self.committed > other.committed
    }

    pub(super) fn name(self) -> String {
        format!("{NAME}-{}-{}-{}", self.incarnation, self.run, self.committed.0)
    }

    pub(super) fn parse(name: &str) -> Option<Self> {
        let mut numbers = name.strip_prefix(NAME)?.split('-').skip(1);
        let watermark = Self {
            incarnation: Incarnation(u128::from_str_radix(numbers.next()?, 16).ok()?),
            run: numbers.next()?.parse().ok()?,
            committed: Index(numbers.next()?.parse().ok()?),
        };
        (watermark.name() == name).then_some(watermark)
    }

    /// All watermarks in a directory. There are several if one copy was written over another.
    pub(super) fn all(disk: &dyn Disk) -> Result<Vec<Self>, StorageError> {
        let names = disk.list(Path::new("")).map_err(failed)?;
        Ok(names.iter().filter_map(|name| Self::parse(name)).collect())
    }

    /// Durably removes the watermarks for which `is_obsolete` returns true.
    pub(super) fn remove(disk: &dyn Disk, is_obsolete: impl Fn(&Self) -> bool) -> Result<(), StorageError> {
        for watermark in Self::all(disk)?.into_iter().filter(is_obsolete) {
            disk.remove(&watermark.path()).map_err(failed)?;
            disk.sync_dir(Path::new("")).map_err(failed)?;
        }
        Ok(())
    }

    /// Durably makes this the only watermark of its incarnation.
    pub(super) fn write(self, disk: &dyn Disk) -> Result<(), StorageError> {
        let is_earlier = |found: &Self| found.incarnation == self.incarnation && *found != self;
        let present = Self::all(disk)?;
        if !present.contains(&self) {
            let written = match present.into_iter().find(is_earlier) {
                Some(earlier) => disk.rename(&earlier.path(), &self.path()),
                None => disk.open(&self.path(), OpenMode::CreateNew).map(drop),
            };
            written
                .and_then(|()| disk.sync_dir(Path::new("")))
                .map_err(failed)?;
        }
        Self::remove(disk, is_earlier)
    }

    fn path(self) -> PathBuf {
        self.name().into()
    }
}

fn failed(error: io::Error) -> StorageError {
    StorageError::io(NAME, error)
}

const NAME: &str = "WATERMARK";
