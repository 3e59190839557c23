//! Files and lists with any values in them, but with right checksums. They open and are read, or are refused by name:
//! nothing panics, and nothing is allocated that the files do not pay for.

use std::sync::LazyLock;

use crate::common::*;
use proptest::prelude::*;
use quorate_segments::{OpenError, Position, ReadError, SegmentList};
use quorate_wal::MemDisk;

/// A location in a part of the engine, and what is written there.
#[derive(Clone, Debug)]
struct Change {
    part: Part,
    at: usize,
    bytes: Vec<u8>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Part {
    Header,
    Record,
    Table,
    Trailer,
    List,
    Dictionary,
}

fn changes() -> impl Strategy<Value = Vec<Change>> {
    use Part::{Dictionary, Header, List, Record, Table, Trailer};
    let part = prop::sample::select(vec![Header, Record, Table, Trailer, List, Dictionary]);
    let number = prop_oneof![
        Just(vec![0xff; 8]),
        Just(vec![0; 4]),
        prop::collection::vec(any::<u8>(), 1..9)
    ];
    let change = (part, 0usize..96, number).prop_map(|(part, at, bytes)| Change { part, at, bytes });
    prop::collection::vec(change, 1..4)
}

/// Overwrites bytes, as far as they are there.
fn overwrite(target: &mut [u8], at: usize, bytes: &[u8]) {
    let at = at % target.len();
    let end = target.len().min(at + bytes.len());
    target[at..end].copy_from_slice(&bytes[..end - at]);
}

fn put(bytes: &mut [u8], at: usize, value: u32) {
    bytes[at..at + 4].copy_from_slice(&value.to_le_bytes());
}

fn get(bytes: &[u8], at: usize) -> usize {
    u32::from_le_bytes(bytes[at..at + 4].try_into().unwrap()) as usize
}

/// Changes a segment, and makes all of its checksums right again. Returns that of its trailer.
fn mangle_segment(file: &mut [u8], changes: &[Change]) -> u32 {
    let trailer = file.len() - 64;
    let table = get(file, trailer + 16);
    let dictionary = table + get(file, trailer + 24);
    let first = 64 + get(file, 68);
    for Change { part, at, bytes } in changes {
        match part {
            Part::Header => overwrite(&mut file[8..60], *at, bytes),
            Part::Record => overwrite(&mut file[68..first], *at, bytes),
            Part::Table => overwrite(&mut file[table..dictionary], *at, bytes),
            Part::Trailer => overwrite(&mut file[trailer + 8..trailer + 60], *at, bytes),
            Part::Dictionary if dictionary < trailer => overwrite(&mut file[dictionary..trailer], *at, bytes),
            Part::List | Part::Dictionary => {}
        }
    }
    let record = crc32c::crc32c(&file[68..first]);
    put(file, 64, record);
    if !changes.iter().any(|change| change.part == Part::Trailer) {
        let table = crc32c::crc32c(&file[table..dictionary]);
        put(file, trailer + 28, table);
        put(file, trailer + 36, crc32c::crc32c(&file[dictionary..trailer]));
    }
    let header = crc32c::crc32c(&file[..60]);
    put(file, 60, header);
    let crc = crc32c::crc32c_append(header, &file[trailer..trailer + 60]);
    put(file, trailer + 60, crc);
    crc
}

fn check(changes: &[Change]) {
    static STORED: LazyLock<(MemDisk, SegmentList)> = LazyLock::new(|| stored(40));
    let disk = STORED.0.fork();
    let mut list = STORED.1.encode();
    for path in &files(&disk, "") {
        let mut file = disk.contents(path).unwrap();

        let crc = mangle_segment(&mut file, changes);
        // The first segment of the list.
        put(&mut list, 64 + 16, crc);
        write(&disk, path, 0, &file);
    }
    let end = list.len() - 4;
    for change in changes.iter().filter(|change| change.part == Part::List) {
        overwrite(&mut list[8..end], change.at, &change.bytes);
    }
    let header = crc32c::crc32c(&list[..60]);
    put(&mut list, 60, header);
    let crc = crc32c::crc32c(&list[..end]);
    put(&mut list, end, crc);

    let Ok(list) = SegmentList::decode(&list) else {
        return;
    };
    let (segments, mut background) = match open(&disk, &[list]) {
        Ok(opened) => opened,
        Err(OpenError::Damaged { .. } | OpenError::NewerVersion { .. }) => return,
        Err(other) => panic!("{other}"),
    };
    for (position, record) in segments.from(Position::START).unwrap() {
        assert!(matches!(record, Ok(_) | Err(ReadError::Damaged(_))), "{position}");
    }
    if let Some(main) = segments.last().main.checked_add(1) {
        segments.push(at(main), object(main)).unwrap();
        background.list().unwrap();
    }
    for main in 1..30 {
        segments.remove(at(main)).unwrap();
    }
    (0..20).for_each(|_| assert!(background.maintain(5000).is_ok()));
    background.list().unwrap();
}

#[test]
fn a_dictionary_with_impossible_tables_is_refused() {
    check(&[Change {
        part: Part::Dictionary,
        at: 4,
        bytes: vec![0xff; 8],
    }]);
}

proptest! {
    #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn any_values_are_read_or_refused(changes in changes()) {
        check(&changes);
    }
}
