//! Files of format version 1, as a release wrote them. Every later release must read them.
//!
//! Records that zstd cannot shorten are stored as they are. Such a segment and its list are also written again and
//! compared, so that no change to the format goes unnoticed. Packed bytes depend on the version of zstd, and are only
//! read. After a deliberate change of version, write new files under new names with `QUORATE_WRITE_GOLDEN=1 cargo test
//! -p quorate-segments golden::`.

use std::path::{Path, PathBuf};

use crate::common::*;
use bytes::Bytes;
use quorate_segments::{Position, SegmentList, Segments};
use quorate_wal::{Disk, MemDisk, OpenMode};

fn golden(name: &str) -> PathBuf {
    PathBuf::from(env!("CARGO_MANIFEST_DIR"))
        .join("tests/golden")
        .join(name)
}

fn writes_golden() -> bool {
    std::env::var_os("QUORATE_WRITE_GOLDEN").is_some()
}

/// Stores the list and all files of an engine.
fn save(disk: &MemDisk, list: &SegmentList, dir: &str) {
    std::fs::create_dir_all(golden(dir)).unwrap();
    std::fs::write(golden(dir).join("list"), list.encode()).unwrap();
    for name in disk.list(Path::new(DIR)).unwrap() {
        let bytes = disk.contents(&Path::new(DIR).join(&name)).unwrap();
        std::fs::write(golden(dir).join(name), bytes).unwrap();
    }
}

/// Opens an engine from stored files.
fn load(dir: &str) -> (Segments, SegmentList, MemDisk) {
    let list = SegmentList::decode(&std::fs::read(golden(dir).join("list")).unwrap()).unwrap();
    let disk = MemDisk::new();
    disk.create_dir(Path::new(DIR)).unwrap();
    for entry in std::fs::read_dir(golden(dir)).unwrap() {
        let entry = entry.unwrap();
        if entry.file_name() != "list" {
            let path = Path::new(DIR).join(entry.file_name());
            let file = disk.open(&path, OpenMode::CreateNew).unwrap();
            file.write_at(0, &std::fs::read(entry.path()).unwrap()).unwrap();
        }
    }
    let (segments, _background) = open(&disk, std::slice::from_ref(&list)).unwrap();
    (segments, list, disk)
}

/// Records of a few bytes, which are stored as they are.
fn plain_records() -> Vec<(Position, Bytes)> {
    let record = |main, sub, text: &'static str| (Position::new(main, sub), Bytes::from(text));
    vec![
        record(1, 0, "one"),
        record(2, 0, ""),
        record(2, 1, "three"),
        record(2, 2, "4"),
        record(5, 7, "five"),
        record(300, 0, "six"),
        record(u64::MAX, u32::MAX, "the last"),
    ]
}

#[test]
fn plain_records_of_version_1_are_read_and_written() {
    let disk = MemDisk::new();
    let (segments, mut background) = open(&disk, &[]).unwrap();
    for (position, record) in plain_records() {
        segments.push(position, record).unwrap();
    }
    background.list().unwrap();
    segments.remove(Position::new(2, 1)).unwrap();
    let written = background.list().unwrap();
    if writes_golden() {
        save(&disk, &written, "v1-plain");
    }
    let (segments, list, stored) = load("v1-plain");
    assert!(
        list.encode() == written.encode(),
        "the list is not what is written today"
    );
    for name in disk.list(Path::new(DIR)).unwrap() {
        let path = Path::new(DIR).join(&name);
        assert!(
            disk.contents(&path).unwrap() == stored.contents(&path).unwrap(),
            "{name}"
        );
    }
    let expected = plain_records()
        .into_iter()
        .filter(|(position, _)| *position != Position::new(2, 1));
    assert_eq!(contents(&segments), expected.collect());
}

#[cfg(not(feature = "zstd"))]
#[test]
fn packed_records_are_refused_by_name() {
    let (segments, ..) = load("v1-packed");
    let records = segments.from(Position::START).unwrap();
    for (_, record) in records {
        assert!(matches!(
            record,
            Err(quorate_segments::ReadError::NotSupported { .. })
        ));
    }
}

#[cfg(feature = "zstd")]
#[test]
fn packed_records_of_version_1_are_read() {
    if writes_golden() {
        let (disk, list) = crate::common::stored(60);
        save(&disk, &list, "v1-packed");
    }
    let (segments, list, disk) = load("v1-packed");
    assert_eq!(disk.list(Path::new(DIR)).unwrap().len(), list.segments());
    let expected = (1..=60).map(|main| (at(main), object(main)));
    assert_eq!(contents(&segments), expected.collect());
}
