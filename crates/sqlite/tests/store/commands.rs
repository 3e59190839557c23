//! What the closure of a write can observe and do.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::Duration;

use quorate::store::{CommandStart, Store};
use quorate_sqlite::Sqlite;
use rusqlite::ErrorCode;

use super::member::{Member, directory, run};

const REJECTED: &[(&str, &str)] = &[
    ("ROLLBACK", "ROLLBACK"),
    ("ATTACH ':memory:' AS other", "ATTACH"),
    ("ATTACH ':mem' || 'ory:' AS other", "ATTACH"),
    ("PRAGMA recursive_triggers = ON", "PRAGMA recursive_triggers"),
    ("PRAGMA optimize", "PRAGMA optimize"),
    ("SELECT * FROM pragma_page_count", "PRAGMA page_count"),
    ("PRAGMA foreign_keys = OFF", "write_without_foreign_keys"),
    ("SELECT total_changes()", "total_changes()"),
    ("SELECT sqlite_version()", "sqlite_version()"),
    ("SELECT hostname()", "hostname()"),
    ("CREATE TABLE u (a DEFAULT (HostName ()))", "hostname()"),
    ("SELECT date('2020-01-01', 'utc')", "time zone"),
    (
        "CREATE TABLE u (a DEFAULT (date('now', 'localtime')))",
        "time zone",
    ),
    (
        "CREATE TRIGGER u DELETE ON t BEGIN SELECT time(1, 'localtime'); END",
        "time zone",
    ),
    ("EXPLAIN SELECT a FROM t", "EXPLAIN"),
    ("EXPLAIN QUERY PLAN DELETE FROM t", "EXPLAIN"),
    ("SELECT count(*) FROM dbstat", "file layout"),
    ("CREATE VIRTUAL TABLE u USING dbstat", "file layout"),
    ("SELECT count(*) FROM quorate_mark", "reserved"),
    ("DELETE FROM quorate_mark", "reserved"),
    ("DROP TABLE quorate_mark", "reserved"),
    ("CREATE TABLE u AS SELECT * FROM quorate_mark", "reserved"),
    ("INSERT INTO blobs SELECT * FROM quorate_mark", "reserved"),
    ("CREATE TABLE u (a REFERENCES Quorate_Mark)", "reserved"),
    ("RELEASE quorate_write", "reserved"),
    ("UPDATE t SET rowid = 9223372036854775807", "random rowids"),
    (
        "CREATE TABLE u AS SELECT a, a, a, a, a, a, a FROM t",
        "random names",
    ),
    ("CREATE TEMP VIEW u AS SELECT 1", "temporary object `u`"),
];

#[test]
fn rejection_undoes_the_write_even_if_the_error_is_ignored() {
    let mut member = Member::with("CREATE TABLE t (a)\nCREATE TABLE blobs (a BLOB)");
    let before = member.contents();
    for (sql, explanation) in REJECTED {
        // The repetition can find the statement in the cache.
        for prefix in ["", "try ", "try "] {
            let script = format!("INSERT INTO t VALUES (1)\n{prefix}{sql}");
            let result = member.in_command(CommandStart::default(), |db| db.write(|db| run(db, &script)));
            let error = result.expect_err(sql);
            assert!(error.to_string().contains(explanation), "{sql}: {error}");
            assert_eq!(error.code(), Some(ErrorCode::AuthorizationForStatementDenied));
        }
    }
    member.commit();
    assert_eq!(member.contents(), before);
}

#[test]
fn writing_requires_an_open_store_and_a_command() {
    let write = |db: &mut Sqlite| db.write(|db| run(db, "SELECT 1")).unwrap_err().to_string();
    assert!(write(&mut Sqlite::default()).contains("not open"));
    assert!(write(Member::new().db()).contains("only while a command"));
}

#[test]
fn defaults_and_triggers_use_the_time_and_seed_of_the_command() {
    let mut member = Member::with(
        "CREATE TABLE t (created DEFAULT CURRENT_TIMESTAMP, number DEFAULT (random()), exact, bytes)
         CREATE TRIGGER added AFTER INSERT ON t BEGIN UPDATE t SET exact = unixepoch('subsec'), bytes = randomblob(9); END",
    );
    let mut start = CommandStart::default();
    start.time = Duration::from_millis(1_000_000_000_250);
    start.seed = 1_234_567;
    let row = member.in_command(start, |db| {
        db.write(|db| run(db, "INSERT INTO t DEFAULT VALUES"))?;
        db.write(|db| run(db, "SELECT *, random() FROM t"))
    });
    // This is the SplitMix64 sequence. Members replay old commands, so it must never change.
    assert_eq!(
        row.unwrap(),
        "2001-09-09 01:46:40|6457827717110365317|1000000000.25|a50f545884f0732c77|4593380528125082431"
    );
}

#[test]
fn only_the_node_commits() {
    let mut member = Member::with("CREATE TABLE t (a)");
    assert_eq!(member.apply("BEGIN\nINSERT INTO t VALUES (1)\nCOMMIT"), "ok");
    let result = member.in_command(CommandStart::default(), |db| {
        db.write(|db| {
            let transaction = db.unchecked_transaction()?;
            transaction.execute("INSERT INTO t VALUES (2)", [])?;
            // rusqlite sees that a transaction is still open afterward, and issues a ROLLBACK.
            transaction.commit()
        })
    });
    assert!(result.unwrap_err().to_string().contains("unchecked_transaction"));
    assert_eq!(member.apply("SELECT a FROM t"), "1");
    assert_eq!(member.query("SELECT count(*) FROM t"), "0");
}

#[test]
fn inspections_can_be_nested() {
    let mut first = Member::with("CREATE TABLE t AS SELECT 1");
    let mut second = Member::with("CREATE TABLE t AS SELECT 2");
    let outer = &*first.db();
    for (inner, expected) in [(outer, "1"), (&*second.db(), "2")] {
        let rows = outer.inspect(|db| {
            let rows = inner.inspect(|db| run(db, "SELECT * FROM t"));
            run(db, "DELETE FROM t").unwrap_err();
            rows
        });
        assert_eq!(rows.unwrap(), expected);
    }
    first.write("DELETE FROM t");
    second.write("DELETE FROM t");
}

#[test]
fn panic_undoes_the_write() {
    let mut member = Member::with("CREATE TABLE t (a)");
    member.in_command(CommandStart::default(), |db| {
        let write = || db.write(|db| run(db, "DROP TABLE t").map(|_| panic!("a bug in the application")));
        catch_unwind(AssertUnwindSafe(write)).unwrap_err();
    });
    member.write("INSERT INTO t VALUES (1)");
}

#[test]
fn on_connect_can_set_pragmas_but_cannot_write() {
    let configured = |sql: &'static str| Sqlite::default().on_connect(move |db| db.execute_batch(sql));
    for (settings, script, expected) in [
        (
            "PRAGMA journal_mode = DELETE; PRAGMA locking_mode = EXCLUSIVE",
            "SELECT 1",
            "1",
        ),
        (
            "PRAGMA mmap_size = 1000000; PRAGMA temp_store = MEMORY",
            "SELECT 1",
            "1",
        ),
        (
            "PRAGMA count_changes = ON; PRAGMA trusted_schema = OFF",
            "SELECT 1",
            "1",
        ),
        ("PRAGMA case_sensitive_like = ON", "SELECT 'a' LIKE 'A'", "0"),
        ("PRAGMA foreign_keys = OFF", "INSERT INTO t VALUES (1, 2)", "ok"),
    ] {
        let mut member = Member::open(configured(settings), directory());
        member.write("CREATE TABLE t (a PRIMARY KEY, b REFERENCES t)");
        assert_eq!(member.apply(script), expected, "{settings}");
        member.commit();
        assert_eq!(Member::from_image(&member.image()).contents(), member.contents());
    }
    for sql in [
        "CREATE TABLE t (a)",
        "PRAGMA user_version = 1",
        "ATTACH ':memory:' AS other",
        "BEGIN",
    ] {
        let error = configured(sql).open(directory().path()).unwrap_err();
        assert!(error.to_string().contains("on_connect"), "{sql}: {error}");
    }
}

#[test]
fn text_in_quotes_and_comments_is_never_rejected() {
    let fragments = [
        "'",
        "\"",
        "`",
        "[",
        "(",
        ")",
        "--",
        "/*",
        "é",
        "\u{a0}",
        "hostname(",
        "date(1,'localtime')",
    ];
    let mut random = fastrand::Rng::with_seed(1);
    let mut member = Member::new();
    for _ in 0..100 {
        let text: String = (0..6).map(|_| random.choice(fragments).unwrap()).collect();
        let literal = text.replace('\'', "''");
        let comment = text.replace("*/", "");
        member.write(&format!(
            "CREATE TABLE é\u{a0} ([{text}] DEFAULT '{literal}' /* {comment} */)"
        ));
        member.write("DROP TABLE é\u{a0};");
    }
}

#[test]
fn partly_read_explain_is_rejected_but_queries_can_use_it() {
    let mut member = Member::with("CREATE TABLE t (a)");
    let sql = "EXPLAIN SELECT a FROM t";
    let result = member.in_command(CommandStart::default(), |db| {
        db.write(|db| db.prepare(sql)?.exists([]))
    });
    assert!(result.unwrap_err().to_string().contains("EXPLAIN"));
    assert!(member.query(sql).contains("OpenRead"));
    assert_eq!(member.query("SELECT min(rootpage) > 0 FROM sqlite_schema"), "1");
}

#[test]
fn cached_statement_reflects_a_schema_change_in_the_same_write() {
    let select = "SELECT * FROM t";
    for (change, expected) in [
        ("ALTER TABLE t ADD b", Some(2)),
        ("DROP TABLE t", None),
        (
            "DROP TABLE t\nCREATE VIRTUAL TABLE t USING fts5(a, b, c)",
            Some(3),
        ),
    ] {
        let mut member = Member::with("CREATE TABLE t (a)");
        member.write(select);
        let columns = member.in_command(CommandStart::default(), |db| {
            db.write(|db| {
                run(db, change).unwrap();
                db.prepare_cached(select)
                    .map(|statement| statement.column_count())
            })
        });
        assert_eq!(columns.ok(), expected, "{change}");
    }
}
