//! Lists of segments and packed records, as a peer sends them. A list reads as it was written, and received records
//! are refused or end in a list that opens.
//!
//! The input is the number of segments, a byte of length, their entries in a list, and one record. The checksums are
//! made right here.

#![no_main]

use std::path::Path;
use std::sync::Arc;

use libfuzzer_sys::fuzz_target;
use quorate::machine::segments::{OnDamage, Options, Packed, Position, SegmentList, Store};
use quorate_wal::MemDisk;

fuzz_target!(|data: &[u8]| {
    if let [count, length, rest @ ..] = data
        && let Some((entries, record)) = rest.split_at_checked(usize::from(*length))
        && let Ok(list) = SegmentList::decode(&list_of(*count, entries))
    {
        assert_eq!(SegmentList::decode(&list.encode()).as_ref(), Ok(&list));
        receive(&list, record);
    }
});

fn list_of(count: u8, entries: &[u8]) -> Vec<u8> {
    let mut bytes = b"QUORLST\n\x01".to_vec();
    bytes.resize(60, 0);
    bytes[12] = count;
    bytes[24..36].fill(0xff);
    bytes.extend(crc32c::crc32c(&bytes).to_le_bytes());
    bytes.extend(entries);
    bytes.extend(crc32c::crc32c(&bytes).to_le_bytes());
    bytes
}

fn receive(list: &SegmentList, record: &[u8]) {
    let options = Options {
        segment_bytes: 4096,
        ..Options::default()
    };
    let store = Store::open(Arc::new(MemDisk::new()), Path::new("segments"), options).unwrap();
    let mut receiver = store.receive(list).unwrap();
    let packed = Packed {
        records: [&crc32c::crc32c(record).to_le_bytes(), record].concat().into(),
        ..Packed::default()
    };
    if receiver.take(&packed).is_ok()
        && let Ok((own, _hold)) = receiver.finish()
    {
        let segments = store.view(Some(&own), OnDamage::Refuse).unwrap();
        assert_eq!(segments.from(Position::START).unwrap().count(), 1);
    }
}
