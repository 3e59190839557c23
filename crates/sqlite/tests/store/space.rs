//! Returning space to the file system.

use std::thread;
use std::time::{Duration, Instant};

use quorate::store::{Durability, Store};

use super::member::{Member, RICH, directory, extended, fill, plain};
use crate::old_adapter;

/// Commits periodically, as an idle node does.
pub(super) fn finish_maintenance(member: &mut Member) {
    let start = Instant::now();
    while member.db().needs_maintenance() {
        assert!(
            start.elapsed() < Duration::from_secs(120),
            "the maintenance does not finish"
        );
        thread::sleep(Duration::from_millis(20));
        member.commit();
    }
}

/// Frees 10 MB in front of a row, which must then move. Returns the contents.
fn delete_most(member: &mut Member) -> Vec<(String, Vec<u8>)> {
    member.write(&fill(100, 100_000));
    assert!(member.size("state.db") > 10_000_000);
    member.write("DELETE FROM t WHERE rowid BETWEEN 22 AND 120");
    member.contents()
}

fn assert_compact(member: &mut Member, contents: &[(String, Vec<u8>)]) {
    assert!(member.size("state.db") < 500_000);
    assert_eq!(
        member.query("SELECT rowid FROM t\nPRAGMA integrity_check"),
        "3 5 8 13 21 121 ok"
    );
    assert!(member.contents() == contents);
}

#[test]
fn new_and_imported_databases_shrink_while_running() {
    let directory = directory();
    let source = directory.path().join("app.db");
    plain(&source, RICH);
    for mut member in [Member::with(RICH), Member::import(extended(), &source).unwrap()] {
        let contents = delete_most(&mut member);
        finish_maintenance(&mut member);
        assert_compact(&mut member, &contents);
    }
}

#[test]
fn database_of_the_old_adapter_shrinks_at_the_next_start() {
    let directory = directory();
    let mut old = old_adapter::Sqlite::default();
    old.open(directory.path()).unwrap();
    old.commit(b"old", Durability::Synced).unwrap();
    drop(old);
    let mut member = Member::open(extended(), directory);
    assert_eq!(member.db().mark().unwrap().unwrap(), b"old");
    member.write(RICH);
    let contents = delete_most(&mut member);
    member.restart();
    assert_compact(&mut member, &contents);
    assert_eq!(member.db().mark().unwrap().unwrap(), b"committed");
    assert_eq!(member.query("PRAGMA auto_vacuum"), "2");
}

#[test]
fn large_wal_is_checkpointed_in_the_background_and_truncated() {
    let mut member = Member::with("CREATE TABLE t AS SELECT zeroblob(35000000) AS a");
    assert!(member.db().needs_maintenance());
    let mut copy = Member::from_image(&member.image());
    assert_eq!(
        copy.query("SELECT length(a) FROM t\nPRAGMA quick_check"),
        "35000000 ok"
    );
    finish_maintenance(&mut member);
    member.write("INSERT INTO t VALUES (1)");
    assert!(member.size("state.db-wal") <= 16 << 20);
}
