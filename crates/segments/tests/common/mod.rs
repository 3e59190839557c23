//! Helpers for the tests of the engine: small options, records, and a small engine.
#![allow(dead_code, unreachable_pub, missing_docs, clippy::unwrap_used)]

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use quorate_segments::{
    Background, Load, OpenError, Options, Position, SegmentList, Segments, SegmentsError,
};
use quorate_wal::{Disk, MemDisk};

pub mod busy_disk;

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
    let disk: Arc<dyn Disk> = Arc::new(disk.clone());
    Segments::open(disk, Path::new(DIR), options(), kept)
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

/// Everything that can be read, in order. The invariants are checked on the way.
pub fn contents(segments: &Segments) -> BTreeMap<Position, Bytes> {
    quorate_segments::invariants::check(segments);
    let records = segments.from(Position::START).unwrap();
    records
        .map(|(position, record)| (position, record.unwrap()))
        .collect()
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

/// A disk with a list of `count` objects at 1.0, 2.0 and so on, and that list.
pub fn stored(count: u64) -> (MemDisk, SegmentList) {
    let disk = MemDisk::new();
    let (segments, mut background) = open(&disk, &[]).unwrap();
    for main in 1..=count {
        segments.push(Position::new(main, 0), object(main)).unwrap();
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

/// A small random number generator, which gives the same numbers in every run.
pub struct Numbers(pub u64);

impl Numbers {
    pub fn next(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut z = self.0;
        z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        z ^ (z >> 31)
    }

    pub fn below(&mut self, limit: u64) -> u64 {
        self.next() % limit
    }
}
