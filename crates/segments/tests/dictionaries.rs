//! Dictionaries follow the records.

#![cfg(feature = "zstd")]

use crate::common::*;
use bytes::Bytes;

/// A record that only a dictionary of its own kind can pack.
fn other_kind(main: u64) -> Bytes {
    let mut shared = Numbers(7);
    (0..25)
        .map(|_| shared.next())
        .chain([main])
        .flat_map(u64::to_le_bytes)
        .collect()
}

#[test]
fn an_untypical_beginning_is_forgotten_and_stays_readable() {
    let (disk, list) = stored(200);
    let (segments, mut background) = open(&disk, &[list]).unwrap();
    let mut stored_bytes = |range: std::ops::Range<u64>| {
        let before = segments.usage().live_bytes;
        for main in range {
            segments.append(at(main), other_kind(main)).unwrap();
            while background.write(10_000).unwrap() {}
        }
        segments.usage().live_bytes - before
    };
    let (early, _, late) = (
        stored_bytes(201..1201),
        stored_bytes(1201..3000),
        stored_bytes(3000..4000),
    );
    assert!(late < early - early / 10, "{early} bytes at first, then {late}");

    for main in (1..4000).filter(|main| main % 200 != 100) {
        segments.remove(at(main)).unwrap();
    }
    work(&mut background);
    let list = background.list().unwrap();
    assert!(list.segments() <= 3, "records of both dictionaries are joined");
    let record = |main| {
        if main == 100 {
            object(main)
        } else {
            other_kind(main)
        }
    };
    let expected = (100..4000).step_by(200).map(|main| (at(main), record(main)));
    assert_eq!(contents(&open(&disk, &[list]).unwrap().0), expected.collect());
}
