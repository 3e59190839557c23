//! Queries on the pool of read-only connections.

use std::sync::atomic::{AtomicU32, Ordering::Relaxed};
use std::sync::mpsc;
use std::thread;

use quorate::store::Store;
use quorate::{Cancellation, QueryTask};
use quorate_sqlite::SqlError;
use rusqlite::ErrorCode;

use super::member::{Member, RICH, directory, extended, fill, query, run};

const ENDLESS: &str = "WITH n (i) AS (SELECT 1 UNION ALL SELECT i FROM n) SELECT count(*) FROM n";

/// Starts a query that reads `t`, waits until the sender is dropped, and then runs `script`.
fn start_paused(
    member: &mut Member,
    script: &'static str,
) -> (mpsc::Sender<()>, thread::JoinHandle<Result<String, SqlError>>) {
    let (started, has_started) = mpsc::channel();
    let (gate, opened) = mpsc::channel();
    let task = member.db().query(move |db| {
        run(db, "SELECT 1 FROM t LIMIT 1")?;
        started.send(()).expect("the test is waiting");
        let _ = opened.recv();
        run(db, script)
    });
    let thread = thread::spawn(|| task.run());
    has_started.recv().expect("the query starts");
    (gate, thread)
}

#[test]
fn queries_cannot_change_the_database_or_the_connection() {
    let mut member = Member::with(RICH);
    let before = member.contents();
    for sql in [
        "DELETE FROM t",
        "INSERT INTO search (search) VALUES ('delete-all')",
        "CREATE TEMP TABLE t (a)",
        "PRAGMA query_only = OFF",
        "PRAGMA user_version = 9",
        "PRAGMA case_sensitive_like = ON",
        "ATTACH ':memory:' AS other",
        "ANALYZE",
        "VACUUM",
    ] {
        assert!(member.query(sql).starts_with("error"), "{sql}");
    }
    assert_eq!(member.contents(), before);
}

#[test]
fn queries_have_extensions_and_may_be_nondeterministic() {
    let mut member = Member::with(RICH);
    for (script, expected) in [
        ("SELECT twice(2), hostname()", "4|host"),
        ("SELECT body FROM bodies ORDER BY 1", "red hen red fox"),
        ("SELECT date('now', 'localtime') > '2020'", "1"),
        ("SELECT count(*) > 0 FROM dbstat", "1"),
        ("SELECT docid FROM legacy WHERE body MATCH 'green'", "9"),
        ("BEGIN\nSELECT id FROM boxes\nROLLBACK", "1"),
    ] {
        assert_eq!(member.query(script), expected);
    }
}

#[test]
fn running_query_keeps_its_state_across_commits_and_installs() {
    let mut member = Member::with("CREATE TABLE t AS SELECT 1\nCREATE TABLE u AS SELECT 'old' AS a");
    let (gate, running) = start_paused(&mut member, "COMMIT\nSELECT a FROM u");
    member.write("UPDATE u SET a = 'updated'");
    assert_eq!(member.query("SELECT a FROM u"), "updated");
    member
        .install(&Member::with("CREATE TABLE u AS SELECT 'new' AS a").image())
        .unwrap();
    member.write("INSERT INTO u VALUES ('newer')");
    drop(gate);
    assert_eq!(running.join().unwrap().unwrap(), "old");
    assert_eq!(member.query("SELECT a FROM u"), "new newer");
    assert!(
        member.size("state.db-wal") > 0,
        "the old connection must not remove the new WAL"
    );
}

#[test]
fn cancellation_interrupts_only_its_own_query() {
    let mut member = Member::with("CREATE TABLE t (a)");
    member.write(&fill(2000, 1));
    let QueryTask::Background(work) = query(member.db(), ENDLESS) else {
        panic!("queries run in the background");
    };
    let checks = AtomicU32::new(0);
    let error = work(&Cancellation::when(move || checks.fetch_add(1, Relaxed) > 3)).unwrap_err();
    assert_eq!(error.code(), Some(ErrorCode::OperationInterrupted));
    assert_eq!(member.query("SELECT count(a) FROM t"), "2000");
}

#[test]
fn cancellation_interrupts_a_loop_of_short_statements() {
    let mut member = Member::new();
    let task = member
        .db()
        .query(|db| (0..1000).try_for_each(|_| db.query_row("SELECT 1", [], |_| Ok(()))));
    let QueryTask::Background(work) = task else {
        panic!("queries run in the background");
    };
    let error = work(&Cancellation::when(|| true)).unwrap_err();
    assert_eq!(error.sqlite_error_code(), Some(ErrorCode::OperationInterrupted));
}

#[test]
fn query_fails_after_the_store_has_closed() {
    let mut member = Member::new();
    let task = query(member.db(), "SELECT 1");
    drop(member);
    assert!(task.run().unwrap_err().to_string().contains("not open"));
}

#[test]
fn wal_limit_interrupts_an_endless_query() {
    let mut member = Member::open(extended().max_wal_bytes(500_000), directory());
    member.write("CREATE TABLE t (a)");
    let (gate, running) = start_paused(&mut member, ENDLESS);
    drop(gate);
    member.write(&fill(10, 100_000));
    assert!(member.db().needs_maintenance());
    super::space::finish_maintenance(&mut member);
    assert_eq!(
        running.join().unwrap().unwrap_err().code(),
        Some(ErrorCode::OperationInterrupted)
    );

    let size = member.size("state.db-wal");
    member.write(&fill(4, 100_000));
    assert_eq!(member.size("state.db-wal"), size, "the WAL is reused");
    assert_eq!(member.query("SELECT count(*) FROM t"), "14");
}
