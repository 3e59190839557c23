//! Damaged, missing and foreign files. They are reported with file and offset, or do no harm. Wrong data is never
//! returned, and nothing on the disk is changed.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use crate::common::*;
use crate::golden::disk_with;
use quorate_wal::DiskOp::{Remove, Rename, SetLen, Sync, Write};
use quorate_wal::salvage::{flipped_bits, salvage_log};
use quorate_wal::{Disk, MemDisk, OpenError, Options, ReadError, Record, read_log};

/// Creates a log and syncs each of the batches.
fn synced(batches: &[Vec<Record>]) -> MemDisk {
    let (disk, mut wal) = new_log();
    for batch in batches {
        durably(&mut wal, batch);
    }
    disk.kill_process();
    disk
}

fn batches() -> Vec<Vec<Record>> {
    vec![
        vec![
            state("term 1"),
            entry(1, 1, body(1, 700)),
            entry(2, 1, body(2, 30)),
        ],
        vec![entry(3, 1, "one sector")],
        vec![state("term 2"), entry(4, 2, body(3, 1200))],
        vec![entry(5, 2, "the last")],
    ]
}

/// The log after the first `number` batches.
fn model(number: usize) -> Model {
    Model::of(batches()[..number].iter().flatten())
}

fn damaged_at(disk: &MemDisk) -> (PathBuf, u64) {
    match open(disk).map(|_| ()) {
        Err(OpenError::Damaged { file, offset, .. }) => (file, offset),
        other => panic!("expected damage, got {other:?}"),
    }
}

/// The offset at which the first segment has these bytes.
fn offset_of(disk: &MemDisk, part: &[u8]) -> u64 {
    let bytes = disk.contents(Path::new(FIRST)).unwrap();
    let offset = bytes.windows(part.len()).position(|window| window == part);
    offset.unwrap() as u64
}

/// The records before the damage can be read, and nothing is written.
#[test]
fn a_damaged_log_is_read_up_to_the_damage_and_left_as_it_is() {
    let disk = synced(&batches());
    let at = offset_of(&disk, b"one sector");
    disk.flip(Path::new(FIRST), at, 1).unwrap();
    let written = [Write, SetLen, Sync, Rename, Remove];
    let count = || written.map(|op| disk.count(op));
    let before = count();
    let read = read_log(Arc::new(disk.clone()), Path::new(DIR)).unwrap();
    assert!(
        matches!(read.damage, Some(OpenError::Damaged { .. })),
        "{:?}",
        read.damage
    );
    assert_eq!(contents_of(&read.reader, &read.recovered), model(1));
    assert_eq!(count(), before);
    assert!(open(&disk).is_err());
}

#[test]
#[ignore = "too slow for every change; `.ci/run long-tests` and `.ci/run full` run it"]
fn a_flipped_byte_before_the_last_batch_is_damage_or_harmless() {
    let disk = synced(&batches());
    let full = model(4);
    // The last batch is one sector. Everything before it was durable when it was written.
    let last_batch = DATA + 7 * SECTOR;
    // The segment header, and the frames without the zeros that fill their last sectors.
    let meaningful = 128 + (64 + 46 + 740 + 70 + 64 + 48) + (64 + 50 + 32 + 48) + (64 + 46 + 1240 + 64 + 48);
    let mut refused = 0;
    for offset in 0..last_batch {
        for mask in [0x01, 0x80, 0xff] {
            let disk = disk.fork();
            disk.flip(Path::new(FIRST), offset, mask).unwrap();
            let before = disk.contents(Path::new(FIRST)).unwrap();
            match recover(&disk) {
                Ok((found, recovered)) => assert_eq!((found, recovered.cut), (full.clone(), None)),
                Err(OpenError::Damaged { file, offset: at, .. }) => {
                    assert_eq!(file, Path::new(FIRST));
                    assert!(at <= offset, "{at} is past the flipped byte at {offset}");
                    assert_eq!(
                        disk.contents(Path::new(FIRST)).unwrap(),
                        before,
                        "no files were modified"
                    );
                    refused += 1;
                }
                Err(other) => panic!("byte {offset}: {other}"),
            }
        }
    }
    assert_eq!(
        refused,
        3 * meaningful,
        "every flip of a byte that means something was noticed"
    );
}

#[test]
fn a_flipped_byte_in_a_last_batch_of_one_sector_never_loses_it() {
    let disk = synced(&batches());
    let full = model(4);
    for within in 0..SECTOR {
        let disk = disk.fork();
        disk.flip(Path::new(FIRST), DATA + 7 * SECTOR + within, 0x10)
            .unwrap();
        match recover(&disk) {
            Ok((found, _)) => assert_eq!(found, full),
            Err(error) => assert!(matches!(error, OpenError::Damaged { .. }), "{error}"),
        }
    }
}

/// One test for each row of the table in `recovery.rs`: the change to the file, and the verdict.
mod table {
    use super::*;

    /// Frames: three sectors, one sector, then three sectors and one, all of them in one segment.
    const FRAMES: [u64; 5] = [
        DATA,
        DATA + 3 * SECTOR,
        DATA + 4 * SECTOR,
        DATA + 7 * SECTOR,
        DATA + 8 * SECTOR,
    ];

    fn zero(disk: &MemDisk, from: u64, to: u64) {
        write(disk, FIRST, from, &vec![0; usize::try_from(to - from).unwrap()]);
    }

    fn kept(disk: &MemDisk) -> (Model, Option<(u64, u64)>) {
        let (model, recovered) = recover(disk).unwrap();
        (model, recovered.cut.map(|cut| (cut.offset, cut.bytes)))
    }

    #[test]
    fn row_1_whole_frames_are_taken() {
        assert_eq!(kept(&synced(&batches())), (model(4), None));
    }

    #[test]
    fn row_2_a_bad_frame_before_another_segment_is_damage() {
        let (disk, mut wal) = new_log();
        for index in 1..=20 {
            wal.append(&[entry(index, 1, body(index, 1000))]).unwrap();
        }
        assert_eq!(wal.stats().segments, 3);
        for (file, frame) in [(FIRST, 2), (FIRST, 0), (SECOND, 3)] {
            let disk = disk.fork();
            write(&disk, file, DATA + frame * 3 * SECTOR, &[0; 1536]);
            assert_eq!(damaged_at(&disk), (file.into(), DATA + frame * 3 * SECTOR));
        }
    }

    #[test]
    fn row_3_a_bad_frame_before_one_written_after_its_sync_is_damage() {
        let disk = synced(&batches());
        zero(&disk, FRAMES[2], FRAMES[3]);
        assert_eq!(damaged_at(&disk), (FIRST.into(), FRAMES[2]));
        let disk = synced(&batches());
        zero(&disk, FRAMES[2] + SECTOR, FRAMES[3]);
        assert_eq!(damaged_at(&disk).0, Path::new(FIRST));
    }

    #[test]
    fn row_4_a_frame_substituted_for_another_is_damage() {
        // The second frame of a log that differs in its first one. Everything in it is right except its chain
        // value.
        let mut changed = batches();
        changed[0][0] = state("term X");
        let other = synced(&changed).contents(Path::new(FIRST)).unwrap();
        let disk = synced(&batches());
        let offset = usize::try_from(FRAMES[1]).unwrap();
        write(&disk, FIRST, FRAMES[1], &other[offset..offset + 512]);
        assert_eq!(damaged_at(&disk), (FIRST.into(), FRAMES[1]));
        // The end of one frame after the beginning of another, which no interrupted write can cause.
        let disk = synced(&batches());
        let end = usize::try_from(FRAMES[1]).unwrap() - 512;
        write(&disk, FIRST, FRAMES[1] - SECTOR, &other[end..end + 512]);
        assert_eq!(damaged_at(&disk).0, Path::new(FIRST));
    }

    #[test]
    fn row_5_rot_in_a_sector_that_was_written_is_damage() {
        // The body of the last frame, its header, and its footer, which share one sector.
        for within in [110, 3, 500] {
            let disk = synced(&batches());
            disk.flip(Path::new(FIRST), FRAMES[3] + within, 4).unwrap();
            let (file, offset) = damaged_at(&disk);
            assert_eq!(file, Path::new(FIRST));
            assert!((FRAMES[3]..=FRAMES[3] + within).contains(&offset));
        }
    }

    #[test]
    fn row_6_an_unfinished_tail_is_cut_and_stays_cut() {
        let (unsynced, mut wal) = new_log();
        durably(&mut wal, &batches()[0]);
        batches()[1..].iter().for_each(|batch| wal.append(batch).unwrap());
        unsynced.kill_process();
        for (from, to, left, bytes) in [
            // The middle of the last frame but one is missing, so both are cut off.
            (FRAMES[2] + SECTOR, FRAMES[3] - SECTOR, 2, FRAMES[4] - FRAMES[2]),
            // A whole frame is missing, and later ones are there.
            (FRAMES[1], FRAMES[2], 1, FRAMES[4] - FRAMES[1]),
            // Only the end of the last frame but one is there.
            (FRAMES[2], FRAMES[3] - SECTOR, 2, FRAMES[4] - FRAMES[2]),
        ] {
            let disk = unsynced.fork();
            zero(&disk, from, to);
            assert_eq!(kept(&disk), (model(left), Some((FRAMES[left], bytes))));
            disk.lose_unsynced();
            assert_eq!(kept(&disk), (model(left), None));
        }
    }

    #[test]
    fn row_7_without_a_trace_it_is_the_end() {
        for frames in 0..4 {
            let disk = synced(&batches()[..frames]);
            assert_eq!(kept(&disk), (model(frames), None));
        }
    }
}

fn with_id(wal_id: u128) -> Options {
    Options { wal_id, ..options() }
}

#[test]
fn a_file_that_was_cut_short_is_damage_at_every_length() {
    let disk = synced(&batches());
    let length = disk.contents(Path::new(FIRST)).unwrap().len() as u64;
    for keep in (0..length).step_by(500) {
        let disk = disk.fork();
        set_len(&disk, FIRST, keep);
        assert_eq!(damaged_at(&disk).0, Path::new(FIRST), "cut to {keep} bytes");
    }
}

/// Creates a log of several segments, the first of which have been freed.
fn long_log() -> (MemDisk, Vec<PathBuf>) {
    let (disk, mut wal) = new_log();
    for index in 1..=80 {
        durably(&mut wal, &[entry(index, 1, body(index, 900))]);
    }
    durably(&mut wal, &[compact(30, 1)]);
    disk.kill_process();
    let names = disk.list(Path::new(DIR)).unwrap();
    let files = names
        .iter()
        .filter(|name| !name.starts_with("spare"))
        .map(|name| Path::new(DIR).join(name));
    let files: Vec<PathBuf> = files.collect();
    assert!(files.len() >= 4, "{files:?}");
    (disk, files)
}

#[test]
fn a_missing_segment_is_damage_wherever_it_was() {
    let (disk, files) = long_log();
    for (at, file) in files.iter().enumerate() {
        let disk = disk.fork();
        disk.remove(file).unwrap();
        if at == files.len() - 1 {
            // The newest segment has the base that was written again. Without it, the first entries follow
            // nothing.
            damaged_at(&disk);
        } else {
            assert_eq!(damaged_at(&disk).0, *file);
        }
    }
    let disk = disk.fork();
    files.iter().for_each(|file| disk.remove(file).unwrap());
    assert_eq!(damaged_at(&disk).0, Path::new(DIR), "spares without a log");
}

#[test]
fn swapped_segments_are_damage() {
    let (disk, files) = long_log();
    let aside = Path::new(DIR).join("aside");
    disk.rename(&files[0], &aside).unwrap();
    disk.rename(&files[1], &files[0]).unwrap();
    disk.rename(&aside, &files[1]).unwrap();
    damaged_at(&disk);
}

#[test]
fn a_segment_of_another_log_is_damage() {
    let (disk, files) = long_log();
    let foreign = MemDisk::new();
    let (mut wal, _) = open_with(&foreign, with_id(77)).unwrap();
    for index in 1..=80 {
        durably(&mut wal, &[entry(index, 1, body(index, 900))]);
    }
    let bytes = foreign.contents(&files[1]).unwrap();
    write(&disk, &files[1], 0, &bytes);
    assert_eq!(damaged_at(&disk), (files[1].clone(), 0));
}

#[test]
fn an_existing_log_keeps_its_id() {
    let disk = synced(&batches());
    let (wal, _) = open_with(&disk, with_id(5)).unwrap();
    assert_eq!(wal.id(), WAL_ID);
}

#[test]
fn a_newer_version_is_named_with_both_numbers() {
    let disk = synced(&batches());
    let mut header = disk.contents(Path::new(FIRST)).unwrap()[..128].to_vec();
    header[8] = 9;
    let crc = crc32c::crc32c(&header[..124]);
    header[124..].copy_from_slice(&crc.to_le_bytes());
    write(&disk, FIRST, 0, &header);
    match open(&disk).map(|_| ()) {
        Err(
            error @ OpenError::NewerVersion {
                found: 9,
                supported: 1,
                ..
            },
        ) => {
            assert!(error.to_string().contains("use a newer release"));
        }
        other => panic!("{other:?}"),
    }
    // Damage to the version number must not be taken for a newer version.
    let disk = synced(&batches());
    disk.flip(Path::new(FIRST), 8, 8).unwrap();
    assert_eq!(damaged_at(&disk), (FIRST.into(), 0));
}

#[test]
fn the_message_names_file_offset_and_what_to_do() {
    let disk = synced(&batches());
    disk.flip(Path::new(FIRST), DATA + 200, 1).unwrap();
    let Err(error) = open(&disk).map(|_| ()) else {
        panic!("damage was not noticed")
    };
    let text = error.to_string();
    for part in [
        "log/00000001.wal",
        "at byte 42",
        "already been synced",
        "no files were modified",
        "a copy taken after the member last stopped",
        "or replace the member",
    ] {
        assert!(text.contains(part), "{text}");
    }
}

#[test]
fn rot_under_a_running_log_is_noticed_by_its_reader() {
    let (disk, mut wal) = new_log();
    durably(&mut wal, &batches().concat());
    let reader = wal.reader();
    assert_eq!(reader.read(1, 1, 5, u64::MAX).unwrap().len(), 5);
    disk.flip(Path::new(FIRST), DATA + 200, 1).unwrap();
    let Err(ReadError::Damaged { file, offset }) = reader.read(1, 1, 5, u64::MAX) else {
        panic!()
    };
    assert_eq!(file, Path::new(FIRST));
    assert!(offset < DATA + 200);
    assert_eq!(
        reader.read(1, 3, 5, u64::MAX).unwrap().len(),
        3,
        "the others can be read"
    );
}

#[test]
fn random_bytes_are_refused_without_a_panic() {
    let mut numbers = Numbers(1);
    for round in 0..200 {
        let disk = synced(&batches());
        let offset = numbers.below(DATA + 8 * SECTOR);
        let bytes: Vec<u8> = (0..1 + numbers.below(900))
            .map(|_| numbers.next().to_le_bytes()[0])
            .collect();
        let aligned = offset / SECTOR * SECTOR;
        let at = if round % 2 == 0 { offset } else { aligned };
        write(&disk, FIRST, at, &bytes);
        if let Ok((found, _)) = recover(&disk) {
            // The result may be a prefix, because a damaged last batch can look like an unfinished one.
            assert!((3..=4).any(|count| found == model(count)), "round {round}");
        }
    }
    let bytes: Vec<u8> = (0..20_000).map(|_| numbers.next().to_le_bytes()[0]).collect();
    assert_eq!(damaged_at(&disk_with(FIRST, &bytes)), (FIRST.into(), 0));
}

/// The bytes of the first segment that its header and its frames take.
fn written_bytes(disk: &MemDisk) -> impl Iterator<Item = u64> + use<> {
    let bytes = disk.contents(Path::new(FIRST)).unwrap();
    let end = bytes.iter().rposition(|byte| *byte != 0).unwrap() as u64;
    (0..128).chain(DATA..=end)
}

#[test]
fn any_flipped_bit_is_found_and_corrected() {
    let whole = synced(&batches());
    let mut corrected = 0;
    for offset in written_bytes(&whole) {
        let disk = whole.fork();
        disk.flip(Path::new(FIRST), offset, 1 << (offset % 8)).unwrap();
        for bit in flipped_bits(&shared(&disk), Path::new(DIR), usize::MAX) {
            bit.correct(&disk).unwrap();
            corrected += 1;
        }
        disk.lose_unsynced();
        let (wal, recovered) = open(&disk).unwrap_or_else(|error| panic!("byte {offset}: {error}"));
        assert_eq!(contents(&wal, &recovered), model(4), "byte {offset}");
    }
    assert!(corrected > 2500, "{corrected}");
}

#[test]
fn two_flipped_bits_or_one_in_a_large_record_are_left_alone() {
    let whole = synced(&batches());
    let at = offset_of(&whole, &body(1, 700));
    let found = |mask, largest| {
        let disk = whole.fork();
        disk.flip(Path::new(FIRST), at + 9, mask).unwrap();
        flipped_bits(&shared(&disk), Path::new(DIR), largest).len()
    };
    assert_eq!([found(1, 700), found(1, 699), found(3, 700)], [1, 0, 0]);
}

#[test]
fn any_overwritten_byte_costs_a_salvaged_log_one_entry_at_most() {
    let whole = synced(&batches());
    let model = model(4);
    for offset in written_bytes(&whole).step_by(11) {
        let disk = whole.fork();
        disk.flip(Path::new(FIRST), offset, 0xff).unwrap();
        let log = salvage_log(Arc::new(disk), Path::new(DIR), WAL_ID).unwrap();
        let mut lost = 0;
        for (index, (_, body)) in &model.0[&1].entries {
            match log.reader.read(1, *index, *index, 0) {
                Ok(read) => assert_eq!(read[0].body, body, "byte {offset}"),
                Err(_) => lost += 1,
            }
        }
        assert!(lost <= 1, "byte {offset} costs {lost} entries");
    }
}

#[test]
fn a_salvaged_log_has_the_entries_that_follow_blank_sectors() {
    let large = body(1, 5000);
    let disk = synced(&[
        vec![entry(1, 1, "before the hole")],
        vec![entry(2, 1, large.clone()), entry(3, 1, "after the hole")],
        vec![entry(4, 1, "the last")],
    ]);
    // The hole ends at the header of the third entry, which is not at a sector boundary.
    let end = offset_of(&disk, &large) + large.len() as u64;
    let start = offset_of(&disk, b"before the hole") + 100;
    write(
        &disk,
        FIRST,
        start,
        &vec![0; usize::try_from(end - start).unwrap()],
    );

    let log = salvage_log(Arc::new(disk), Path::new(DIR), WAL_ID).unwrap();
    assert_eq!(log.reader.read(1, 3, 3, 0).unwrap()[0].body, "after the hole");
}
