//! Helpers for the tests of the engine: small options, records, and a small engine.
#![allow(dead_code, unreachable_pub, missing_docs, clippy::unwrap_used)]

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use quorate_segments::{
    Background, Load, OpenError, Options, Position, SegmentList, Segments, SegmentsError,
};
use quorate_wal::{Disk, MemDisk, OpenMode};

pub mod busy_disk;
#[path = "../../../wal/tests/common/numbers.rs"]
mod numbers;

pub(crate) use numbers::Numbers;

pub const DIR: &str = "state";

/// Sizes with which some hundred records fill several segments.
pub fn options() -> Options {
    Options {
        segment_bytes: 8 << 10,
        tail_bytes: 16 << 10,
        waiting_limit: 32 << 10,
        dictionary_bytes: 512,
    }
}

pub fn open(disk: &MemDisk, kept: &[SegmentList]) -> Result<(Segments, Background), OpenError> {
    open_with(disk, options(), kept)
}

pub fn open_with(
    disk: &(impl Disk + Clone + 'static),
    options: Options,
    kept: &[SegmentList],
) -> Result<(Segments, Background), OpenError> {
    Segments::open(Arc::new(disk.clone()), Path::new(DIR), options, kept)
}

pub fn at(main: u64) -> Position {
    Position::new(main, 0)
}

pub trait Maintain {
    /// Makes the three calls that a member makes, in its order. Returns true if there was something to write or reclaim.
    fn maintain(&mut self, budget: usize) -> Result<bool, SegmentsError>;
}

impl Maintain for Background {
    fn maintain(&mut self, budget: usize) -> Result<bool, SegmentsError> {
        let written = match self.write(budget) {
            full @ Err(SegmentsError::DiskFull { .. }) => full,
            written => Ok(written?),
        };
        let load = if matches!(written, Ok(true)) {
            Load::Busy
        } else {
            Load::Idle
        };
        let reclaimed = self.reclaim(budget, load, 0)?;
        self.scrub(budget)?;
        Ok(written? || reclaimed)
    }
}

/// Steps until nothing is left to do at once.
pub fn work(background: &mut Background) {
    while background.maintain(10_000).unwrap() {}
}

/// Takes exactly this many small steps, in which the records are scrubbed.
pub fn take_steps(background: &mut Background, count: usize) {
    for _ in 0..count {
        background.maintain(1000).unwrap();
    }
}

/// The files whose names end in `suffix`. A small engine has two segments, the first of which it names in its list.
pub fn files(disk: &MemDisk, suffix: &str) -> Vec<PathBuf> {
    let names = disk.list(Path::new(DIR)).unwrap();
    let names = names.iter().filter(|name| name.ends_with(suffix));
    names.map(|name| Path::new(DIR).join(name)).collect()
}

/// Overwrites a part of a file, durably.
pub fn write(disk: &MemDisk, file: &Path, offset: u64, bytes: &[u8]) {
    let file = disk.open(file, OpenMode::ReadWrite).unwrap();
    file.write_at(offset, bytes).unwrap();
    file.sync_data().unwrap();
}

/// Everything that can be read, in order. The invariants are checked on the way.
pub fn contents(segments: &Segments) -> BTreeMap<Position, Bytes> {
    quorate_segments::invariants::check(segments);
    let records = segments.from(Position::START).unwrap();
    records
        .map(|(position, record)| (position, record.unwrap()))
        .collect()
}

/// Makes a list, and reads all that an engine has which is opened from it after a loss of power.
pub fn contents_after_restart(disk: &MemDisk, background: &mut Background) -> BTreeMap<Position, Bytes> {
    let list = background.list().unwrap();
    disk.lose_unsynced();
    let (segments, _background) = open(disk, &[list]).unwrap();
    contents(&segments)
}

/// An object as a cluster would store it: long enough to be worth packing, with parts that differ.
pub fn object(seed: u64) -> Bytes {
    let mut numbers = Numbers(seed);
    let mut text = format!(
        r#"{{"kind":"Pod","metadata":{{"name":"web-{seed}","uid":"{:016x}"}},"status":["#,
        numbers.next()
    );
    for _ in 0..numbers.below(8) {
        text += &format!(
            r#"{{"type":"Ready","status":"True","lastProbeTime":{}}},"#,
            numbers.below(1 << 30)
        );
    }
    (text + "]}").into()
}

/// Checks that each record is the object of its position.
#[track_caller]
pub fn assert_objects(found: &BTreeMap<Position, Bytes>) {
    for (position, record) in found {
        assert_eq!(*record, object(position.main));
    }
}

/// A disk with a list of `count` objects at 1.0, 2.0 and so on, and that list.
pub fn stored(count: u64) -> (MemDisk, SegmentList) {
    let disk = MemDisk::new();
    let (segments, mut background) = open(&disk, &[]).unwrap();
    for main in 1..=count {
        segments.push(at(main), object(main)).unwrap();
        background.maintain(10_000).unwrap();
    }
    let list = background.list().unwrap();
    disk.lose_unsynced();
    (disk, list)
}

/// The offset of the last byte of a segment's dictionary.
pub fn in_dictionary(disk: &MemDisk, file: &Path) -> u64 {
    let bytes = disk.contents(file).unwrap();
    assert_ne!(bytes[bytes.len() - 32..][..4], [0; 4], "it has no dictionary");
    bytes.len() as u64 - 65
}
