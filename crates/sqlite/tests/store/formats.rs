//! Golden files. `UPDATE_GOLDEN=1` rewrites them, which is right only for a format that was never released.

use std::path::Path;
use std::{env, fs};

use quorate::raft::{EntryId, Index, Term};
use quorate::store::Store;
use quorate_node::embedded_store::{Copying, resume};

use super::member::{Member, RICH, directory, extended, hex};

fn golden(file: &str, current: &[u8]) -> Vec<u8> {
    let path = Path::new(env!("CARGO_MANIFEST_DIR"))
        .join("tests/golden")
        .join(file);
    if env::var_os("UPDATE_GOLDEN").is_some() {
        fs::write(&path, current).expect(file);
    }
    fs::read(path).expect(file)
}

#[test]
fn row_format_1_is_unchanged() {
    let mut member = Member::with(RICH);
    assert_eq!(member.db().row_format(), 1);
    let lines: Vec<_> = member
        .contents()
        .iter()
        .map(|(table, row)| format!("{table} {}\n", hex(row)))
        .collect();
    let text = lines.concat();
    assert_eq!(
        text,
        String::from_utf8(golden("rows-1.txt", text.as_bytes())).unwrap()
    );
}

/// The pages depend on the SQLite version, so the test checks the framing and the restored state.
#[test]
fn image_format_1_is_written_and_restored() {
    let small_pages = extended().on_connect(|db| db.execute_batch("PRAGMA page_size = 512"));
    let mut source = Member::open(small_pages, directory());
    source.apply("SELECT missing");
    source.write(RICH);
    let current: Vec<u8> = Copying::of(&mut source.machine)
        .unwrap()
        .flat_map(Result::unwrap)
        .collect();

    for snapshot in [golden("image-1.bin", &current), current] {
        let (length, rest) = snapshot
            .strip_prefix(b"QUORIMG\x01")
            .unwrap()
            .split_first_chunk()
            .unwrap();
        let image = &rest[usize::try_from(u64::from_le_bytes(*length)).unwrap()..];
        let (length, block) = image
            .strip_prefix(b"SQLPAGE\x01")
            .unwrap()
            .split_first_chunk()
            .unwrap();
        let (frame_length, frame) = block.split_first_chunk().unwrap();
        assert_eq!(u32::from_le_bytes(*frame_length) as usize, frame.len());
        let file = zstd::decode_all(frame).unwrap();
        assert_eq!(u64::from_le_bytes(*length), file.len() as u64);
        assert!(file.starts_with(b"SQLite format 3\0"));

        let mut member = Member::new();
        let mut chunks = snapshot.chunks(1000).map(|chunk| Ok(chunk.to_vec().into()));
        resume(&mut member.machine, EntryId::new(Index(2), Term(1)), &mut chunks).unwrap();
        assert_eq!(member.contents(), source.contents());
        assert_eq!(member.apply("SELECT $failures"), "1");
    }
}
