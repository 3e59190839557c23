//! Helpers for the tests of the log: a small log, and a function that reads all of it.
#![allow(dead_code, unreachable_pub, missing_docs, clippy::unwrap_used)]

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use quorate_wal::{Disk, LogId, MemDisk, OpenError, OpenMode, Options, Reader, Record, Recovered, Wal};

mod numbers;

pub(crate) use numbers::Numbers;

pub const DIR: &str = "log";
pub const FIRST: &str = "log/00000001.wal";
pub const SECOND: &str = "log/00000002.wal";
/// The offset of the first frame in a segment.
pub const DATA: u64 = 4096;
pub const SECTOR: u64 = 512;
pub const WAL_ID: u128 = 0x1234_5678_9abc_def0_0fed_cba9_8765_4321;

pub fn options() -> Options {
    with_segments(16 << 10)
}

pub fn with_segments(segment_bytes: u64) -> Options {
    Options {
        segment_bytes,
        ..Options::new(WAL_ID)
    }
}

/// An empty log on a disk of its own.
pub fn new_log() -> (MemDisk, Wal) {
    let disk = MemDisk::new();
    let (wal, _) = open(&disk).unwrap();
    (disk, wal)
}

pub fn open(disk: &MemDisk) -> Result<(Wal, Recovered), OpenError> {
    open_with(disk, options())
}

pub fn open_with(disk: &MemDisk, options: Options) -> Result<(Wal, Recovered), OpenError> {
    Wal::open(shared(disk), Path::new(DIR), options)
}

pub fn shared(disk: &MemDisk) -> Arc<dyn Disk> {
    Arc::new(disk.clone())
}

/// Appends a batch and syncs it.
#[track_caller]
pub fn durably(wal: &mut Wal, batch: &[Record]) {
    wal.append(batch).unwrap();
    wal.sync().unwrap();
}

/// Appends one record, syncs it, and adds it to the `records` that the log is expected to hold.
#[track_caller]
pub fn durably_noted(wal: &mut Wal, records: &mut Vec<Record>, record: Record) {
    durably(wal, std::slice::from_ref(&record));
    records.push(record);
}

/// Overwrites a part of a file, durably.
pub fn write(disk: &MemDisk, file: impl AsRef<Path>, offset: u64, bytes: &[u8]) {
    let file = disk.open(file.as_ref(), OpenMode::ReadWrite).unwrap();
    file.write_at(offset, bytes).unwrap();
    file.sync_data().unwrap();
}

pub fn set_len(disk: &MemDisk, file: impl AsRef<Path>, len: u64) {
    let file = disk.open(file.as_ref(), OpenMode::ReadWrite).unwrap();
    file.set_len(len).unwrap();
}

pub fn entry(index: u64, term: u64, body: impl Into<Bytes>) -> Record {
    entry_of(1, index, term, body)
}

pub fn entry_of(group: u64, index: u64, term: u64, body: impl Into<Bytes>) -> Record {
    Record::Entry {
        group,
        index,
        term,
        body: body.into(),
    }
}

pub fn state(body: impl Into<Bytes>) -> Record {
    Record::State {
        group: 1,
        body: body.into(),
    }
}

pub fn compact(index: u64, term: u64) -> Record {
    compact_of(1, index, term)
}

pub fn compact_of(group: u64, index: u64, term: u64) -> Record {
    Record::Compact { group, index, term }
}

pub fn reset(index: u64, term: u64) -> Record {
    reset_of(1, index, term)
}

pub fn reset_of(group: u64, index: u64, term: u64) -> Record {
    Record::Reset { group, index, term }
}

/// Returns a body of `len` bytes. They are not zero, and differ between seeds.
pub fn body(seed: u64, len: usize) -> Bytes {
    let mut x = seed.wrapping_mul(0x9e37_79b9_7f4a_7c15) | 1;
    let next = || {
        x ^= x << 13;
        x ^= x >> 7;
        x ^= x << 17;
        (x >> 24).to_le_bytes()[0] | 1
    };
    std::iter::repeat_with(next).take(len).collect()
}

/// The log of one group with its bodies, as a naive model.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct GroupModel {
    pub state: Option<Bytes>,
    pub base: LogId,
    pub entries: BTreeMap<u64, (u64, Bytes)>,
}

/// The logs of all groups, as a naive model. It applies the records one after the other.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Model(pub BTreeMap<u64, GroupModel>);

impl Model {
    pub fn of<'a>(records: impl IntoIterator<Item = &'a Record>) -> Model {
        let mut model = Model::default();
        records.into_iter().for_each(|record| model.apply(record));
        model
    }

    pub fn apply(&mut self, record: &Record) {
        match record {
            Record::Entry {
                group,
                index,
                term,
                body,
            } => {
                let group = self.0.entry(*group).or_default();
                group.entries.retain(|at, _| at < index);
                group.entries.insert(*index, (*term, body.clone()));
            }
            Record::State { group, body } => self.0.entry(*group).or_default().state = Some(body.clone()),
            Record::Reset { group, index, term } => {
                let group = self.0.entry(*group).or_default();
                group.entries.clear();
                group.base = LogId::new(*index, *term);
            }
            Record::Compact { group, index, term } => {
                let group = self.0.entry(*group).or_default();
                if *index >= group.base.index {
                    group.entries.retain(|at, _| at > index);
                    group.base = LogId::new(*index, *term);
                }
            }
        }
    }
}

/// Returns everything that a log reports and everything that can be read from it, and checks that the two agree.
pub fn contents(wal: &Wal, recovered: &Recovered) -> Model {
    quorate_wal::invariants::check(wal);
    contents_of(&wal.reader(), recovered)
}

/// The same as [`contents`], with a reader.
pub fn contents_of(reader: &Reader, recovered: &Recovered) -> Model {
    let mut model = Model::default();
    for (&number, group) in &recovered.groups {
        assert_eq!(reader.bounds(number), (group.base, group.last));
        let mut read = GroupModel {
            state: group.state.clone(),
            base: group.base,
            ..Default::default()
        };
        if group.last != group.base {
            let entries = reader
                .read(number, group.base.index + 1, u64::MAX, u64::MAX)
                .unwrap();
            read.entries = entries.into_iter().map(|e| (e.index, (e.term, e.body))).collect();
        }
        assert_eq!(last_of(&read), group.last);
        assert_eq!(runs_of(&read), group.terms);
        model.0.insert(number, read);
    }
    model
}

pub fn last_of(group: &GroupModel) -> LogId {
    let last = group.entries.last_key_value();
    last.map_or(group.base, |(index, (term, _))| LogId::new(*index, *term))
}

fn runs_of(group: &GroupModel) -> Vec<LogId> {
    let mut runs: Vec<LogId> = Vec::new();
    for (index, (term, _)) in &group.entries {
        if runs.last().is_none_or(|run| run.term != *term) {
            runs.push(LogId::new(*index, *term));
        }
    }
    runs
}

/// Opens the log and reads all of it.
pub fn recover(disk: &MemDisk) -> Result<(Model, Recovered), OpenError> {
    let (wal, recovered) = open(disk)?;
    Ok((contents(&wal, &recovered), recovered))
}
