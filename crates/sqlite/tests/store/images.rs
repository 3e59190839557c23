//! Reading and installing copies of a database's pages.

use std::{fs, io};

use quorate::store::{CommandStart, Store};
use quorate_node::embedded_store::Copying;

use super::member::{Member, RICH, directory, extended, file_names, fill, finish_image, run};

#[test]
fn all_page_sizes_and_encodings_are_copied() {
    let expected = Member::with(RICH).contents();
    for (power, encoding) in (9..=16).zip(["UTF-8", "UTF-16le", "UTF-16be"].into_iter().cycle()) {
        let size = 1 << power;
        let settings = format!("PRAGMA page_size = {size}; PRAGMA encoding = '{encoding}'");
        let mut source = Member::open(
            extended().on_connect(move |db| db.execute_batch(&settings)),
            directory(),
        );
        source.write(RICH);
        let mut copy = Member::from_image(&source.image());
        assert!(copy.contents() == expected, "{size} {encoding}");
        let found = copy.apply("PRAGMA page_size\nPRAGMA encoding\nPRAGMA integrity_check");
        assert_eq!(found, format!("{size} {encoding} ok"));
        let random = copy.in_command(CommandStart::default(), |db| {
            db.write(|db| run(db, "SELECT random()"))
        });
        assert_eq!(random.unwrap(), "-2152535657050944081", "{encoding}");
        assert_eq!(copy.db().mark().unwrap().unwrap(), b"installed");
    }
}

#[test]
fn image_is_unaffected_by_later_work() {
    // A commit of 5 MB is checkpointed at once, so the next one reuses the WAL from which the image was indexed.
    for (case, commits) in [
        ("no WAL", &[][..]),
        ("pages in the WAL", &[3, 3]),
        ("reused WAL", &[50]),
        ("old frames", &[50, 3]),
    ] {
        let mut member = Member::with("CREATE TABLE t (a)");
        member.write(&fill(40, 100_000));
        member.restart();
        for &rows in commits {
            member.write(&fill(rows, 100_000));
        }
        let expected = member.contents();
        let mut image = member.begin_image();
        let mut bytes = Vec::new();
        // The deletion is large enough to start a vacuum.
        for script in [&fill(50, 100_000), "DELETE FROM t", "DROP TABLE t"] {
            member.write(script);
            for piece in image.pieces.by_ref().take(3) {
                bytes.extend(piece.unwrap());
            }
        }
        member.install(&Member::new().image()).unwrap();
        member.write("CREATE TABLE other (a)");
        bytes.extend(finish_image(image).unwrap());
        let mut copy = Member::from_image(&bytes);
        assert_eq!(copy.query("PRAGMA integrity_check"), "ok", "{case}");
        assert!(copy.contents() == expected, "{case}");
    }
}

#[test]
fn every_crash_during_a_replacement_leaves_one_whole_database() {
    let running = Member::with("CREATE TABLE t AS SELECT 'old'");
    let stopped = Member::with("CREATE TABLE t AS SELECT 'new'").stop();
    let new = fs::read(stopped.path().join("state.db")).unwrap();
    let all = ["state.db", "state.db-shm", "state.db-wal"];
    for (old_files, name, bytes, expected) in [
        (&all[..], "incoming.db", &new[..100], "old"),
        (&all[..], "incoming.db", &new[..], "old"),
        (&all[..], "incoming.db-journal", &new[..100], "old"),
        (&all[..], "complete.db", &new[..], "new"),
        (&all[..2], "complete.db", &new[..], "new"),
        (&all[..1], "complete.db", &new[..], "new"),
        (&all[..0], "state.db", &new[..], "new"),
        // With little free space, an empty file is installed first.
        (&all[..], "complete.db", &new[..0], "error: no such table: t"),
    ] {
        let crashed = directory();
        for file in old_files {
            fs::copy(running.path(file), crashed.path().join(file)).unwrap();
        }
        fs::write(crashed.path().join(name), bytes).unwrap();
        let mut member = Member::open(extended(), crashed);
        assert_eq!(member.query("SELECT * FROM t"), expected, "{old_files:?} {name}");
        assert_eq!(file_names(member.directory.path()), all);
    }
}

#[test]
fn old_database_is_deleted_first_if_both_do_not_fit() {
    let huge = [*b"SQLPAGE\x01", u64::MAX.to_le_bytes()].concat();
    let mut member = Member::with("CREATE TABLE t AS SELECT 1");
    let image = member.image();
    let query = super::member::query(member.db(), "SELECT * FROM t");
    assert_eq!(
        member.install(&huge).unwrap_err().kind(),
        io::ErrorKind::StorageFull
    );
    assert_eq!(member.size("state.db"), 0);
    let waiting = std::thread::spawn(|| query.run());
    member.install(&image).unwrap();
    assert_eq!(waiting.join().unwrap().unwrap(), "1");

    member.install(&huge).unwrap_err();
    member.restart();
    assert_eq!(member.db().mark().unwrap(), None);
    assert_eq!(member.contents(), []);
}

#[test]
fn malformed_image_leaves_the_old_database() {
    let image = Member::with("CREATE TABLE t AS SELECT 'new'").image();
    let mut malformed = [0, 7, 15, 16, 19, 20, 40, image.len() - 1]
        .map(|length| image[..length].to_vec())
        .to_vec();
    malformed.push([&image[..], &[0]].concat());
    malformed.push([b"SQLPAGE\x02", &image[8..]].concat());
    malformed.push([&image[..16], &u32::MAX.to_le_bytes(), &image[20..]].concat());
    malformed.push([&image[..20], b"?", &image[21..]].concat());
    let file = only_block(&image);
    malformed.push(with_block(&image, &[b"?", &file[1..]].concat()));
    malformed.push(with_block(&image, &file[..file.len() - 1]));
    malformed.push(with_block(&image, &file.repeat(1000)));
    let mut member = Member::with("CREATE TABLE t AS SELECT 'old'");
    for bytes in malformed {
        member.install(&bytes).unwrap_err();
        member.restart();
        assert_eq!(member.query("SELECT * FROM t"), "old");
    }
}

#[test]
fn mutated_images_never_cause_a_panic() {
    let image = Member::with(RICH).image();
    let file = only_block(&image);
    let used: Vec<_> = (0..file.len()).filter(|&at| file[at] != 0).collect();
    let mut random = fastrand::Rng::with_seed(1);
    let mut member = Member::new();
    for _ in 0..40 {
        let mut mutated = file.clone();
        mutated[random.usize(..116)] ^= random.u8(..2);
        mutated[*random.choice(&used).unwrap()] = random.u8(..);
        if member.install(&with_block(&image, &mutated)).is_ok() {
            let _ = member.db().checkpoint().map(Iterator::count);
            let _ = member.db().image().map(|image| image.map(finish_image));
        }
    }
    member.install(&image).unwrap();
    member.write("DELETE FROM t");
}

#[test]
fn image_is_compressed_and_each_chunk_covers_one_block() {
    for (value, max_percent) in [("zeroblob", 2), ("randomblob", 101)] {
        let mut member = Member::with(&format!("CREATE TABLE t AS SELECT {value}(4000000)"));
        let image = member.image();
        assert!(image.len() <= 40_000 * max_percent, "{value}: {}", image.len());
        assert!(Member::from_image(&image).contents() == member.contents());
        let chunks = Copying::of(&mut member.machine).unwrap().count();
        assert!(chunks >= 16, "{value}: {chunks}");
    }
}

/// Returns the database file in an image that has a single block.
fn only_block(image: &[u8]) -> Vec<u8> {
    zstd::decode_all(&image[20..]).expect("the image has one block")
}

/// Replaces the only block of an image, and keeps its header.
fn with_block(image: &[u8], block: &[u8]) -> Vec<u8> {
    let frame = zstd::bulk::compress(block, 1).expect("any bytes can be compressed");
    let length = u32::try_from(frame.len()).expect("the frame is small");
    [&image[..16], &length.to_le_bytes(), &frame].concat()
}
