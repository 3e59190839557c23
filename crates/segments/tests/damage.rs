//! Damaged, missing and foreign files. Damage is named with file and offset, wrong records are never returned, and what
//! is damaged can be repaired.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use crate::common::*;
use quorate_segments::{ListError, OpenError, Position, ReadError, SegmentList, Segments};
use quorate_wal::{Disk, MemDisk, OpenMode};

const RECORDS: u64 = 24;

fn cut(disk: &MemDisk, file: &Path, length: u64) {
    let file = disk.open(file, OpenMode::ReadWrite).unwrap();
    file.set_len(length).unwrap();
    file.sync_data().unwrap();
}

/// Reads every record, and returns the positions of the damaged ones. The others must be right.
fn damaged(segments: &Segments, file: &Path, offset: u64) -> Vec<Position> {
    let mut damaged = Vec::new();
    let mut next = 1;
    for (position, record) in segments.from(Position::START).unwrap() {
        assert_eq!(position, at(next));
        let alone = segments.place(position).unwrap().unwrap().read();
        match record {
            Ok(record) => assert_eq!((&record, &alone.unwrap()), (&object(next), &record)),
            Err(ReadError::Damaged(damage)) => {
                assert!(matches!(alone, Err(ReadError::Damaged(same)) if same == damage));
                assert_eq!((damage.file.as_path(), damage.position), (file, position));
                assert!(
                    damage.offset <= offset,
                    "{damage} is past the flipped byte {offset}"
                );
                damaged.push(position);
            }
            Err(other) => panic!("{other}"),
        }
        next += 1;
    }
    assert_eq!(next, RECORDS + 1, "every record is there or named");
    damaged
}

#[test]
#[ignore = "too slow for every change; `.ci/run long-tests` and `.ci/run full` run it"]
fn a_flipped_byte_is_named_and_no_other_record_suffers() {
    let (disk, list) = stored(RECORDS);
    let file = files(&disk, ".segment")[0].clone();
    let length = disk.contents(&file).unwrap().len() as u64;
    let (mut rebuilt, mut records) = (0, 0);
    for offset in 0..length {
        let disk = disk.fork();
        disk.flip(&file, offset, 0x20).unwrap();
        assert_eq!(
            damaged(&salvaged(&disk, &list), &file, offset),
            [],
            "byte {offset}"
        );
        let (segments, _background) = open(&disk, std::slice::from_ref(&list)).unwrap();
        match damaged(&segments, &file, offset).len() {
            0 => rebuilt += 1,
            1 => records += 1,
            more => panic!("byte {offset} costs {more} records"),
        }
    }
    assert!(
        rebuilt > 128 && records > 1000,
        "{rebuilt} rebuilt, {records} in records"
    );
}

fn salvaged(disk: &MemDisk, list: &SegmentList) -> Segments {
    Segments::salvage(Arc::new(disk.clone()), Path::new(DIR), list).unwrap()
}

/// The number of records that cannot be read. The others must be right.
fn lost(segments: &Segments) -> usize {
    let records = segments.from(Position::START).unwrap();
    let is_lost = |(position, record): &(Position, Result<_, _>)| {
        record
            .as_ref()
            .inspect(|record| assert_eq!(**record, object(position.main)))
            .is_err()
    };
    records.filter(is_lost).count()
}

#[test]
fn a_blank_stretch_costs_only_the_records_in_it_and_the_file_is_written_anew() {
    let (disk, list) = stored(400);
    let file = files(&disk, ".segment")[1].clone();
    let length = disk.contents(&file).unwrap().len() as u64;
    assert!(in_dictionary(&disk, &file) > 0);
    for offset in (0..length - 100).step_by(37).chain([length - 100]) {
        let disk = disk.fork();
        write(&disk, &file, offset, &[0; 100]);
        let (segments, mut background) = open(&disk, std::slice::from_ref(&list)).unwrap();
        let before = lost(&segments);
        assert!(before <= 3, "byte {offset} costs {before} records");
        work(&mut background);
        let list = background.list().unwrap();
        assert_eq!(lost(&open(&disk, &[list]).unwrap().0), before);
        assert!(
            before > 0 || !files(&disk, ".segment").contains(&file),
            "byte {offset}"
        );
    }
}

#[test]
fn a_salvage_loses_only_the_records_of_a_cut_or_missing_file() {
    let (disk, list) = stored(400);
    let losses = |file: PathBuf| {
        let disk = disk.fork();
        cut(&disk, &file, disk.contents(&file).unwrap().len() as u64 / 2);
        let half = lost(&salvaged(&disk, &list));
        disk.remove(&file).unwrap();
        (half, lost(&salvaged(&disk, &list)))
    };
    let losses = Vec::from_iter(files(&disk, ".segment").into_iter().map(losses));
    // The end of a file has its dictionary, without which its compressed records cannot be read.
    assert!(
        losses.iter().all(|(half, all)| 0 < *half && half <= all),
        "{losses:?}"
    );
    assert_eq!(losses.iter().map(|(_, all)| all).sum::<usize>(), 400);
}

#[test]
fn a_shortened_file_is_refused_if_it_lacks_records() {
    let (disk, list) = stored(RECORDS);
    for file in files(&disk, "") {
        let length = disk.contents(&file).unwrap().len() as u64;
        let (trailer, without_end) = (length - 64, disk.fork());
        cut(&without_end, &file, length - 1);
        assert_eq!(
            lost(&open(&without_end, std::slice::from_ref(&list)).unwrap().0),
            0
        );
        let table = u64::from_le_bytes(
            *disk.contents(&file).unwrap()[usize::try_from(trailer).unwrap() + 16..]
                .first_chunk()
                .unwrap(),
        );
        for length in (0..table).step_by(7) {
            let disk = disk.fork();
            cut(&disk, &file, length);
            let named = match open(&disk, std::slice::from_ref(&list)) {
                Err(OpenError::Damaged { file, .. }) => Some(file),
                _ => None,
            };
            assert_eq!(named.as_deref(), Some(file.as_path()), "{length} bytes");
        }
    }
}

#[test]
fn a_missing_file_is_named_and_nothing_is_removed() {
    let (disk, list) = stored(RECORDS);
    for file in files(&disk, "") {
        let disk = disk.fork();
        disk.remove(&file).unwrap();
        let before = files(&disk, "");
        let opened = open(&disk, std::slice::from_ref(&list));
        assert!(matches!(opened, Err(OpenError::Damaged { file: named, .. }) if named == file));
        assert_eq!(files(&disk, ""), before);
    }
}

#[test]
fn a_sound_file_substituted_for_another_is_refused() {
    let (disk, list) = stored(200);
    let segments = files(&disk, ".segment");
    let other = disk.contents(&segments[1]).unwrap();
    cut(&disk, &segments[0], 0);
    write(&disk, &segments[0], 0, &other);
    assert!(matches!(open(&disk, &[list]), Err(OpenError::Damaged { file, .. }) if file == segments[0]));
}

/// Raises the version in a header, and makes its checksum right again.
fn with_newer_version(mut bytes: Vec<u8>) -> Vec<u8> {
    bytes[8] = 9;
    let crc = crc32c::crc32c(&bytes[..60]);
    bytes[60..64].copy_from_slice(&crc.to_le_bytes());
    bytes
}

#[test]
fn a_newer_version_is_refused_as_such() {
    let (disk, list) = stored(200);
    for file in files(&disk, "") {
        let disk = disk.fork();
        let newer = with_newer_version(disk.contents(&file).unwrap());
        write(&disk, &file, 0, &newer);
        let opened = open(&disk, std::slice::from_ref(&list));
        assert!(
            matches!(opened, Err(OpenError::NewerVersion { file: named, found: 9, .. }) if named == file)
        );
    }
    let newer = SegmentList::decode(&with_newer_version(list.encode()));
    assert!(matches!(newer, Err(ListError::NewerVersion { found: 9, .. })));
}

#[test]
fn a_damaged_list_is_refused() {
    let (disk, _) = stored(200);
    let (segments, mut background) = open(&disk, &[]).unwrap();
    for main in 1..=100 {
        segments.push(at(main), object(main)).unwrap();
        background.maintain(1000).unwrap();
    }
    background.list().unwrap();
    segments.remove(at(7)).unwrap();
    let list = background.list().unwrap();
    let bytes = list.encode();
    assert_eq!(SegmentList::decode(&bytes), Ok(list));
    for at in 0..bytes.len() {
        let mut flipped = bytes.clone();
        flipped[at] ^= 4;
        let is_damaged = |bytes: &[u8]| matches!(SegmentList::decode(bytes), Err(ListError::Damaged(_)));
        assert!(is_damaged(&flipped), "byte {at}");
        assert!(is_damaged(&bytes[..at]), "{at} bytes");
    }
}

/// Writes a number into a list, and makes its checksums right again.
fn with_number(list: &SegmentList, at: usize, number: u64) -> Result<SegmentList, ListError> {
    let mut bytes = list.encode();
    bytes[at..at + 8].copy_from_slice(&number.to_le_bytes());
    let header = crc32c::crc32c(&bytes[..60]);
    bytes[60..64].copy_from_slice(&header.to_le_bytes());
    let end = bytes.len() - 4;
    let crc = crc32c::crc32c(&bytes[..end]);
    bytes[end..].copy_from_slice(&crc.to_le_bytes());
    SegmentList::decode(&bytes)
}

#[test]
fn a_list_that_ends_before_its_records_is_refused() {
    let (disk, list) = stored(RECORDS);
    assert!(matches!(
        with_number(&list, 24, RECORDS - 1),
        Err(ListError::Damaged(_))
    ));
    let late = with_number(&list, 24, RECORDS + 1).unwrap();
    let (segments, _background) = open(&disk, &[late]).unwrap();
    assert_eq!(segments.last(), at(RECORDS + 1));
}

#[test]
fn a_list_with_an_impossible_length_is_refused() {
    let (_, list) = stored(200);
    for length in [u64::MAX, 1 << 32] {
        let impossible = with_number(&list, 64 + 8, length);
        assert!(matches!(impossible, Err(ListError::Damaged(_))), "{length}");
    }
}

#[test]
fn damage_is_found_without_reading_and_repaired() {
    let (disk, list) = stored(200);
    let file = files(&disk, ".segment")[0].clone();
    let (segments, mut background) = open(&disk, &[list]).unwrap();
    work(&mut background);
    disk.flip(&file, 500, 1).unwrap();
    take_steps(&mut background, 200);
    let damages = segments.damages();
    let [damage] = &damages[..] else {
        panic!("{damages:?}")
    };
    assert_eq!(damage.file, file);
    let handle = segments.place(damage.position).unwrap().unwrap();
    assert!(matches!(handle.read(), Err(ReadError::Damaged(named)) if named == *damage));

    let right = object(damage.position.main);
    assert!(segments.repair(damage.position, right.clone()).unwrap());
    assert!(
        !segments.repair(at(9999), right).unwrap(),
        "there is no such record"
    );
    assert_eq!(contents(&segments).len(), 200, "it is served at once");
    work(&mut background);
    let found = contents_after_restart(&disk, &mut background);
    assert_objects(&found);
}

#[test]
fn a_damaged_record_stays_damaged_when_its_segment_is_rewritten() {
    let (disk, list) = stored(RECORDS);
    let file = files(&disk, ".segment")[0].clone();
    disk.flip(&file, 300, 1).unwrap();
    let (segments, mut background) = open(&disk, &[list]).unwrap();
    let [position] = damaged(&segments, &file, 300)[..] else {
        panic!("one record")
    };
    let others = (1..=RECORDS).filter(|main| *main != position.main);
    for main in others.take(20) {
        segments.remove(at(main)).unwrap();
    }
    work(&mut background);
    let [damage] = &segments.damages()[..] else {
        panic!("it is reported")
    };
    assert!(damage.file != file && damage.position == position, "{damage}");
    let handle = segments.place(position).unwrap().unwrap();
    assert!(matches!(handle.read(), Err(ReadError::Damaged(named)) if named == *damage));
}

#[test]
fn a_segment_whose_table_has_rotted_is_rewritten_in_time() {
    let (disk, list) = stored(RECORDS);
    let file = files(&disk, ".segment")[0].clone();
    let (segments, mut background) = open(&disk, &[list]).unwrap();
    work(&mut background);
    let length = disk.contents(&file).unwrap().len() as u64;
    disk.flip(&file, length - 70, 1).unwrap();
    take_steps(&mut background, 20);
    let found = contents_after_restart(&disk, &mut background);
    assert_eq!(found.len(), usize::try_from(RECORDS).unwrap());
    drop(segments);
}

#[cfg(feature = "zstd")]
#[test]
fn a_dictionary_that_has_rotted_is_restored_in_time() {
    let (disk, list) = stored(RECORDS);
    let file = files(&disk, ".segment")[0].clone();
    let (_segments, mut background) = open(&disk, std::slice::from_ref(&list)).unwrap();
    disk.flip(&file, in_dictionary(&disk, &file), 1).unwrap();
    take_steps(&mut background, 20);
    let found = contents_after_restart(&disk, &mut background);
    assert_eq!(found.len(), usize::try_from(RECORDS).unwrap());
}
