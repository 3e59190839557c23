//! Importing a database that an application has used without Quorate.

use std::fs::{self, Permissions};
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::Path;

use quorate::store::Store;
use quorate_sqlite::Sqlite;
use rusqlite::config::DbConfig;

use super::member::{Member, RICH, directory, extended, file_names, plain, run};

#[test]
fn import_is_exact_and_leaves_the_source_unchanged() {
    let probe = "SELECT rowid, rank FROM search('fox')\nSELECT rowid FROM contentless('blue')
                 SELECT * FROM sqlite_stat4\nPRAGMA page_size\nPRAGMA encoding";
    let expected = Member::with(RICH).contents();
    for setting in [
        "journal_mode = DELETE",
        "journal_mode = WAL",
        "journal_mode = PERSIST",
        "auto_vacuum = FULL",
        "page_size = 1024",
        "encoding = 'UTF-16be'",
    ] {
        let directory = directory();
        let path = directory.path().join("my app?#%41.db");
        let answers = run(&plain(&path, &format!("PRAGMA {setting}\n{RICH}")), probe).unwrap();
        fs::set_permissions(&path, Permissions::from_mode(0o444)).unwrap();
        let bytes = fs::read(&path).unwrap();
        let files = file_names(directory.path());

        let mut member = Member::import(extended(), &path).expect(setting);
        assert!(member.contents() == expected, "{setting}");
        assert_eq!(member.query(probe), answers, "{setting}");
        member.write("INSERT INTO posts (body) VALUES ('more')");
        assert!(fs::read(&path).unwrap() == bytes, "{setting}");
        assert_eq!(file_names(directory.path()), files, "{setting}");
    }
}

#[test]
fn commits_in_a_leftover_wal_are_imported() {
    let directory = directory();
    let path = |name| directory.path().join(name);
    let db = plain(
        &path("app.db"),
        "PRAGMA journal_mode = WAL\nCREATE TABLE t AS SELECT 1",
    );
    db.set_db_config(DbConfig::SQLITE_DBCONFIG_NO_CKPT_ON_CLOSE, true)
        .unwrap();
    drop(db);
    symlink(path("app.db"), path("link.db")).unwrap();
    let read = || ["app.db", "app.db-wal"].map(|name| fs::read(path(name)).unwrap());
    let before = read();
    assert_eq!(
        Member::import(extended(), &path("link.db"))
            .unwrap()
            .query("SELECT * FROM t"),
        "1"
    );
    assert!(read() == before);
}

#[test]
fn database_of_a_member_can_be_imported() {
    let mut member = Member::with(RICH);
    assert_eq!(
        Member::import(extended(), &member.path("state.db"))
            .unwrap()
            .contents(),
        member.contents()
    );
}

fn assert_rejected(db: Sqlite, path: &Path, explanation: &str) {
    let error = Member::import(db, path).err().expect(explanation).to_string();
    assert!(
        error.contains(explanation) && error.contains("app.db"),
        "{explanation}: {error}"
    );
}

#[test]
fn schemas_that_cannot_be_replicated_are_rejected() {
    for (script, explanation) in [
        (
            "CREATE TABLE t (a COLLATE reversed UNIQUE)",
            "reversed; register it",
        ),
        ("CREATE TABLE t (a COLLATE reversed)", "reversed; register it"),
        ("CREATE TABLE t (a DEFAULT (twice(1)))", "register it"),
        ("CREATE TABLE t (a CHECK (twice(a)))", "register it"),
        (
            "CREATE TABLE t (a)\nCREATE INDEX i ON t (twice(a))",
            "register it",
        ),
        (
            "CREATE TABLE t (a)\nCREATE TRIGGER u UPDATE OF a ON t BEGIN SELECT twice(1); END",
            "register it",
        ),
        (
            "CREATE VIRTUAL TABLE f USING fts5(a, tokenize=picky)",
            "picky; register it",
        ),
        (
            "CREATE TABLE t (a DEFAULT (datetime('now', 'localtime')))",
            "time zone",
        ),
        (
            "CREATE TABLE t (a DEFAULT (sqlite_version()))",
            "sqlite_version()",
        ),
        (
            "CREATE TABLE t (a INTEGER PRIMARY KEY)\nINSERT INTO t VALUES (9223372036854775807)",
            "random rowids",
        ),
        ("CREATE TABLE t (a)\nCREATE TABLE quorate_mark (a)", "reserved"),
        ("CREATE VIRTUAL TABLE pages USING dbstat", "file layout"),
        (
            "CREATE VIRTUAL TABLE f USING fts4(a)\nINSERT INTO f (f) VALUES ('automerge=2')",
            "automerge=0",
        ),
    ] {
        let directory = directory();
        let path = directory.path().join("app.db");
        plain(&path, script);
        assert_rejected(Sqlite::default(), &path, explanation);
    }
}

#[test]
fn unusable_files_are_rejected() {
    let directory = directory();
    let path = directory.path().join("app.db");
    assert_rejected(extended(), &path, "No such file");
    plain(&path, "CREATE TABLE t AS SELECT 1");
    let mut corrupt = fs::read(&path).unwrap();
    corrupt[4096..].fill(0xff);
    for (bytes, explanation) in [
        (&[][..], "no tables"),
        (&[b'x'; 2000], "not a database"),
        (&corrupt, "corrupt"),
    ] {
        fs::write(&path, bytes).unwrap();
        assert_rejected(extended(), &path, explanation);
    }
}

#[test]
fn source_that_changes_during_the_import_is_rejected() {
    let directory = directory();
    let path = directory.path().join("app.db");
    plain(&path, "PRAGMA journal_mode = WAL\nCREATE TABLE t (a)");
    let source = path.clone();
    let db = extended().on_connect(move |_| {
        plain(&source, "INSERT INTO t VALUES (zeroblob(9000))");
        Ok(())
    });
    assert_rejected(db, &path, "stop the application");
}

#[test]
fn import_and_bootstrap_require_each_other() {
    let directory = directory();
    let error = extended()
        .import_from("app.db")
        .open(directory.path())
        .unwrap_err();
    assert!(error.to_string().contains("Setup::bootstrap"));
    let error = extended().prepare_import(directory.path()).unwrap_err();
    assert!(error.to_string().contains("import_from"));
}
