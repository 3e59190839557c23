//! Corrupt files and indexes are found wherever a database enters or leaves a store, and are reported as corruption.

use std::{fs, io};

use quorate::store::{CommandStart, CorruptStore, Store};
use quorate_sqlite::Sqlite;
use rusqlite::Connection;
use tempfile::TempDir;

use super::member::{Member, directory, extended, file_names, finish_image};
use crate::cluster::eventually;
use crate::pages::{LOOKUP, PEOPLE, corrupt_index_key};

fn stopped_with_people() -> TempDir {
    let mut member = Member::new();
    let written = member.in_command(CommandStart::default(), |db| {
        db.write(|db| db.execute_batch(PEOPLE))
    });
    written.unwrap();
    member.commit();
    member.stop()
}

fn with_corrupt_index() -> Member {
    let directory = stopped_with_people();
    corrupt_index_key(&directory.path().join("state.db"));
    let mut member = Member::open(extended(), directory);
    assert_eq!(member.query(LOOKUP), "ok", "the lookup misses its row");
    member
}

#[track_caller]
fn assert_corrupt(error: &io::Error, problem: &str) {
    let text = CorruptStore::of(error)
        .unwrap_or_else(|| panic!("{error}"))
        .to_string();
    assert!(
        text.contains("state.db is corrupt") && text.contains(problem),
        "{text}"
    );
}

fn assert_repaired_by_a_restart(mut member: Member) {
    member.restart();
    assert_eq!(member.query(LOOKUP), "2");
    assert_eq!(member.query("PRAGMA integrity_check"), "ok");
    assert!(!file_names(member.directory.path()).contains(&"needs-repair".to_owned()));
}

#[test]
fn corrupt_index_fails_an_image() {
    let mut member = with_corrupt_index();
    assert_corrupt(&finish_image(member.begin_image()).unwrap_err(), "index by_name");
    assert_corrupt(&member.db().check().unwrap_err(), "index by_name");
    assert_repaired_by_a_restart(member);
}

#[test]
fn corrupt_index_fails_a_write() {
    let mut member = with_corrupt_index();
    assert!(
        member
            .apply("try DELETE FROM people WHERE id = 2")
            .starts_with("error")
    );
    assert_corrupt(&member.db().check().unwrap_err(), "");
    assert_repaired_by_a_restart(member);
}

#[test]
fn comparison_leads_to_a_check_of_the_indexes() {
    let mut member = with_corrupt_index();
    member.contents();
    let error = eventually("the check finds the index", || member.db().scrub().err());
    member.db().check().expect("the node decides when to stop");
    assert_corrupt(&error, "index by_name");
    assert_repaired_by_a_restart(member);
}

#[test]
fn unusable_index_of_one_table_does_not_hide_the_corruption_of_another() {
    let mut member = with_corrupt_index();
    member.write("CREATE TABLE t (a)\nCREATE INDEX i ON t (twice(a))");
    let mut member = Member::open(Sqlite::default(), member.stop());
    assert_corrupt(&finish_image(member.begin_image()).unwrap_err(), "index by_name");
}

#[test]
fn violated_constraints_are_not_corruption() {
    let directory = directory();
    let path = directory.path().join("app.db");
    let script = "CREATE TABLE t (a CHECK (a > 0), b); CREATE INDEX i ON t (a);
        PRAGMA ignore_check_constraints = ON; INSERT INTO t VALUES (0, NULL);
        PRAGMA writable_schema = ON; UPDATE sqlite_schema SET sql = replace(sql, ' b)', ' b NOT NULL)')";
    Connection::open(&path).unwrap().execute_batch(script).unwrap();
    let mut member = Member::import(extended(), &path).unwrap();
    assert!(
        member
            .query("PRAGMA integrity_check")
            .contains("NULL value in t.b")
    );
    member.image();
}

#[test]
fn image_from_a_member_with_another_collation_is_reindexed() {
    let mut sender = Member::with(
        "CREATE TABLE t (a COLLATE reversed)\nCREATE INDEX i ON t (a)\nINSERT INTO t VALUES ('a'), ('b'), ('c')",
    );
    let changed =
        Sqlite::default().on_connect(|db| db.create_collation("reversed", |left, right| left.cmp(right)));
    let mut receiver = Member::open(changed, directory());
    receiver.install(&sender.image()).unwrap();
    assert_eq!(receiver.query("PRAGMA integrity_check"), "ok");
    assert_eq!(receiver.query("SELECT a FROM t ORDER BY a"), "a b c");
}

#[test]
fn image_with_an_index_that_cannot_be_rebuilt_keeps_its_rows() {
    let mut sender =
        Member::with("CREATE TABLE t (a COLLATE reversed UNIQUE)\nINSERT INTO t VALUES ('a'), ('A'), ('b')");
    let ignoring_case = |left: &str, right: &str| left.to_lowercase().cmp(&right.to_lowercase());
    let changed = Sqlite::default().on_connect(move |db| db.create_collation("reversed", ignoring_case));
    let mut receiver = Member::open(changed, directory());
    receiver.install(&sender.image()).unwrap();
    assert_eq!(receiver.query("SELECT a FROM t NOT INDEXED"), "a A b");
    assert_ne!(receiver.query("PRAGMA integrity_check"), "ok");
}

#[test]
fn corrupt_index_is_rejected_at_import() {
    let directory = stopped_with_people();
    let path = directory.path().join("state.db");
    corrupt_index_key(&path);
    let before = fs::read(&path).unwrap();
    let error = Member::import(extended(), &path).err().unwrap().to_string();
    assert!(
        error.contains("index by_name") && error.contains("REINDEX"),
        "{error}"
    );
    assert!(fs::read(&path).unwrap() == before);
    assert_eq!(file_names(directory.path()), ["state.db"]);
}

#[test]
fn unreadable_file_is_reported_as_corrupt() {
    let intact = fs::read(stopped_with_people().path().join("state.db")).unwrap();
    let with_byte = |offset: usize, value: u8| {
        let mut bytes = intact.clone();
        bytes[offset] = value;
        bytes
    };
    let truncated = intact[..intact.len() / 2].to_vec();
    // The bytes are in the file's signature, its write version and its schema format.
    for bytes in [truncated, with_byte(0, 0), with_byte(18, 6), with_byte(47, 5)] {
        let directory = directory();
        fs::write(directory.path().join("state.db"), bytes).unwrap();
        assert_corrupt(&extended().open(directory.path()).unwrap_err(), "");
    }
}

#[test]
fn failure_of_a_temporary_file_names_that_file() {
    let mut member = Member::open(extended(), stopped_with_people());
    // The savepoint's journal of this update does not fit in memory.
    let update = "UPDATE people SET photo = randomblob(length(photo))";
    fs::write(member.path("temporary"), "left by a crash").unwrap();
    assert_eq!(member.apply(update), "ok");
    assert_eq!(member.apply(update), "ok");
    assert!(!member.path("temporary").exists());
    member.commit();

    fs::create_dir(member.path("temporary")).unwrap();
    member.apply(update);
    member.apply(update);
    let error = member.db().check().unwrap_err();
    assert!(CorruptStore::of(&error).is_none());
    assert!(error.to_string().contains("/temporary: "), "{error}");
}
