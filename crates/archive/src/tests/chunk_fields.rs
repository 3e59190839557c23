//! Golden files of the chunk fields that were added after the first release.

use bytes::Bytes;
use quorate_node::recovery::Successor;

use super::*;

#[test]
fn closing_chunk_of_an_automatic_restore_matches_the_golden_file() {
    let golden = from_hex(include_str!("../../tests/golden/restored-as-v1.hex"));
    let chunk = LogChunk::decode(golden.clone()).unwrap();
    assert_eq!(chunk.successor, Some(Successor::Cluster(ClusterId(0xabc))));
    assert_eq!((chunk.closed_for, chunk.highest_before), (Some(Lineage(2)), 1000));
    assert_eq!(chunk.encode(), golden);
}

#[test]
fn addresses_of_release_0_2_3_are_read() {
    let mut chunk = TestBackup::load().chunk(3).next();
    let field = from_hex(include_str!("../../tests/golden/placement-v1.hex"));
    let stored = [&chunk.encode()[..], &field].concat();
    chunk.addresses = ["a", "b"].map(String::from).into();
    assert_eq!(LogChunk::decode(stored.into()), Some(chunk));
}

#[test]
fn retention_clock_matches_the_golden_file() {
    let mut chunk = TestBackup::load().chunk(3).next();
    assert_eq!(
        chunk.retention_time(),
        chunk.as_of,
        "earlier releases record no reading"
    );
    let without_reading = chunk.encode().len();
    chunk.retention_clock = Some(crate::objects::time_at(1_800_000_000_000));
    let bytes = chunk.encode();
    let golden = from_hex(include_str!("../../tests/golden/retention-clock-v1.hex"));
    assert_eq!(bytes[without_reading..], golden);
    assert_eq!(LogChunk::decode(bytes.into()), Some(chunk));
}

fn from_hex(text: &str) -> Bytes {
    let starts = (0..text.trim().len()).step_by(2);
    starts
        .map(|at| u8::from_str_radix(&text[at..at + 2], 16).unwrap())
        .collect()
}
