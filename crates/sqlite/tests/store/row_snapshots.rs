//! Restoring the snapshots that the `sqlite.rs` example of release 0.2.1 wrote.

use std::io;

use quorate::store::{Durability, Row, Store};

use super::member::{Member, directory, plain};
use crate::old_adapter;

const TABLES: &str = r#"
    CREATE TABLE "a ""child""" (id REFERENCES parent, value, derived AS (id + 1))
    CREATE TABLE parent (id INTEGER PRIMARY KEY AUTOINCREMENT)
    CREATE TABLE log (id PRIMARY KEY) WITHOUT ROWID
    CREATE TRIGGER added AFTER INSERT ON parent BEGIN INSERT INTO log VALUES (new.id); END
    INSERT INTO parent VALUES (1), (9)
    DELETE FROM parent WHERE id = 9
    INSERT INTO "a ""child""" VALUES (1, 0), (1, NULL), (1, 1.5), (1, ''), (1, x''), (1, CAST(x'ff00' AS TEXT))
    DELETE FROM "a ""child""" WHERE value = 0"#;

const VIRTUAL_TABLES: &str = "
    CREATE VIRTUAL TABLE search USING fts5(body, content=posts, content_rowid=id)
    CREATE TABLE posts (id INTEGER PRIMARY KEY, body)
    CREATE VIRTUAL TABLE terms USING fts5vocab(search, row)
    INSERT INTO posts VALUES (4, 'red fox'), (6, 'red hen')
    INSERT INTO search (search) VALUES ('rebuild')
    CREATE VIRTUAL TABLE f4 USING fts4(a)
    INSERT INTO f4 (docid, a) VALUES (3, 'word')
    CREATE VIRTUAL TABLE f5 USING fts5(a)
    INSERT INTO f5 (rowid, a) VALUES (3, 'word')
    CREATE VIRTUAL TABLE boxes USING rtree(id, low, high, +name)
    INSERT INTO boxes VALUES (7, 0.1, 0.3, 'box')";

fn old_rows(script: &str) -> Vec<Row> {
    let directory = directory();
    let path = directory.path().join("state.db");
    plain(&path, script);
    let rows = old_adapter::Sqlite::existing(path).checkpoint();
    rows.and_then(Iterator::collect).expect(script)
}

fn load(store: &mut dyn Store, rows: Vec<Row>) -> io::Result<()> {
    store.clear()?;
    for row in rows {
        store.insert(row)?;
        store.commit(b"unfinished", Durability::Unsynced)?;
    }
    Ok(())
}

#[test]
fn rows_are_installed_exactly_and_atomically() {
    let without_sequences = format!("{TABLES}\nDELETE FROM sqlite_sequence");
    for script in ["", TABLES, VIRTUAL_TABLES, &without_sequences] {
        let mut member = Member::with("CREATE TABLE t AS SELECT 'old'");
        load(member.db(), old_rows(script)).unwrap();
        assert_eq!(member.query("SELECT * FROM t"), "old");
        member.restart();
        assert_eq!(member.db().mark().unwrap().unwrap(), b"committed");

        load(member.db(), old_rows(script)).unwrap();
        member.db().commit(b"finished", Durability::Synced).unwrap();
        assert_eq!(member.db().mark().unwrap().unwrap(), b"finished");
        assert!(member.contents() == Member::with(script).contents(), "{script}");
    }
}

#[test]
fn check_constraints_are_not_evaluated_again() {
    let script =
        "CREATE TABLE t (a CHECK (a > 0))\nPRAGMA ignore_check_constraints = ON\nINSERT INTO t VALUES (0)";
    let mut member = Member::new();
    load(member.db(), old_rows(script)).unwrap();
    member.db().commit(b"finished", Durability::Synced).unwrap();
    assert_eq!(member.query("SELECT a FROM t"), "0");
    assert!(member.apply("INSERT INTO t VALUES (0)").contains("CHECK"));
}

#[test]
fn mutated_rows_never_cause_a_panic() {
    let original = old_rows(&[TABLES, VIRTUAL_TABLES].concat());
    let mut random = fastrand::Rng::with_seed(1);
    let mut member = Member::with("CREATE TABLE t AS SELECT 'old'");
    let mut failures = 0;
    for _ in 0..100 {
        let mut rows = original.clone();
        let row = random.choice(&mut rows).unwrap();
        let at = random.usize(..row.bytes.len());
        match random.u8(..4) {
            0 => row.bytes.truncate(at),
            1 => row.table.clone_from(&random.choice(&original).unwrap().table),
            _ => row.bytes[at] = random.u8(..),
        }
        failures += u32::from(load(member.db(), rows).is_err());
    }
    assert!(failures > 30, "{failures}");
    assert_eq!(member.query("SELECT * FROM t"), "old");
}
