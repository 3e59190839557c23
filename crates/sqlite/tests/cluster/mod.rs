//! Queries, imports, backups, migrations and divergence detection on real nodes.

mod app;
mod availability;
mod exports;
mod harness;
mod managed;
mod moving;
mod runaway;
mod undecided;

use std::sync::mpsc;

use quorate::backup::Entries;
use quorate::blocking::wait;
use quorate_sqlite::Sqlite;
use quorate_wal::copy_folder;
use rusqlite::{Connection, ErrorCode};
use tokio::runtime::Runtime;

use self::app::{ADD_NOTE, COUNT_NOTES, Corrected, EXTERNAL_INDEX, Faulty, New, Query, SCHEMA, SET_METADATA};
pub(crate) use self::harness::eventually;
use self::harness::{Cluster, IDS, TIMEOUT, assert_contains};
use crate::differential::dump;

#[test]
fn every_member_reads_an_acknowledged_write() {
    let mut cluster = Cluster::new();
    let nodes = cluster.start_all::<New>();
    for (count, node) in (1..=30).zip(nodes.iter().cycle()) {
        cluster.write(node.node().0, ADD_NOTE);
        let local = wait(node.read_local(Box::new(|db| dump::rows(db, COUNT_NOTES))));
        assert_eq!(local.unwrap().unwrap(), [count.to_string()]);
        for id in IDS {
            assert_eq!(cluster.select(id, COUNT_NOTES), count.to_string());
        }
    }
}

#[test]
fn running_query_blocks_nothing_and_keeps_its_view() {
    let mut cluster = Cluster::new();
    let [node, ..] = cluster.start_all::<New>();
    let (started, has_started) = mpsc::channel();
    let (open_gate, gate) = mpsc::channel();
    let query: Query = Box::new(move |db| {
        started.send(dump::rows(db, COUNT_NOTES)?).unwrap();
        gate.recv().unwrap();
        dump::rows(db, COUNT_NOTES)
    });
    let reader = std::thread::spawn(move || wait(node.read(query)).unwrap());
    assert_eq!(has_started.recv_timeout(TIMEOUT).unwrap(), ["0"]);

    cluster.write(1, ADD_NOTE);
    cluster.write(1, EXTERNAL_INDEX);
    assert_eq!(cluster.select(1, COUNT_NOTES), "1");
    open_gate.send(()).unwrap();
    assert_eq!(reader.join().unwrap().unwrap(), ["0"]);
}

#[test]
fn endless_query_is_interrupted_when_its_caller_leaves_or_the_node_stops() {
    let runtime = Runtime::new().unwrap();
    let mut cluster = Cluster::new();
    let [node, ..] = cluster.start_all::<New>();
    let (finished, errors) = mpsc::channel();
    let start_query = || {
        let (started, has_started) = mpsc::channel();
        let finished = finished.clone();
        let query: Query = Box::new(move |db| {
            // The first row shows that the statement is running. The search for a second row never ends.
            let endless =
                "WITH RECURSIVE n(i) AS (SELECT 0 UNION ALL SELECT 1 FROM n) SELECT i FROM n WHERE i = 0";
            let mut statement = db.prepare(endless)?;
            let mut rows = statement.query([])?;
            assert!(rows.next()?.is_some());
            started.send(()).unwrap();
            let error = rows.next().unwrap_err();
            finished.send(error.sqlite_error_code()).unwrap();
            Err(error)
        });
        let node = node.clone();
        let deadline = tokio::time::Instant::now() + 10 * TIMEOUT;
        let caller = runtime.spawn(async move { node.read_until(query, deadline).await });
        has_started.recv_timeout(TIMEOUT).unwrap();
        caller
    };

    let caller = start_query();
    cluster.write(1, ADD_NOTE);
    caller.abort();
    assert_eq!(
        errors.recv_timeout(TIMEOUT),
        Ok(Some(ErrorCode::OperationInterrupted))
    );
    assert_eq!(cluster.select(1, COUNT_NOTES), "1");

    let caller = start_query();
    cluster.stop(1);
    assert_eq!(
        errors.recv_timeout(TIMEOUT),
        Ok(Some(ErrorCode::OperationInterrupted))
    );
    runtime.block_on(caller).unwrap().unwrap_err();
}

#[test]
fn import_on_the_member_that_starts_last_reaches_the_others() {
    let mut cluster = Cluster::new();
    let source = cluster.path("source.db");
    let original = Connection::open(&source).unwrap();
    original
        .execute_batch(&[SCHEMA, EXTERNAL_INDEX, ADD_NOTE, SET_METADATA].join(";"))
        .unwrap();
    let expected = dump::contents(&original).unwrap();

    let node = cluster.start::<New>(1);
    cluster.start::<New>(2);
    let early_reader = std::thread::spawn(move || wait(node.read_local(Box::new(dump::contents))).unwrap());
    cluster.await_finding(1, "is waiting for n3");
    let db = Sqlite::default().import_from(source);
    cluster.config(3).machine(New { db }).bootstrap().unwrap();
    cluster.start::<New>(3);

    assert_eq!(early_reader.join().unwrap().unwrap(), expected);
    assert_eq!(cluster.contents(), expected);
    cluster.await_comparison();
}

#[test]
fn online_and_offline_backups_restore_the_whole_database() {
    let mut cluster = Cluster::new();
    let [node, ..] = cluster.start_all::<New>();
    cluster.write(1, &[EXTERNAL_INDEX, ADD_NOTE, SET_METADATA].join(";"));
    let online = cluster.contents();
    wait(node.backup(cluster.path("online"))).unwrap();
    cluster.write(
        1,
        "UPDATE tags SET name = random() || ' red ' || CURRENT_TIMESTAMP",
    );
    let offline = cluster.contents();
    cluster.stop(2);
    cluster
        .config(2)
        .machine(New::default())
        .backup(cluster.path("offline"))
        .unwrap();

    for (name, expected) in [("online", online), ("offline", offline)] {
        let restored = Cluster::restored::<New>(&cluster.path(name));
        assert_eq!(restored.contents(), expected);
        restored.write(1, ADD_NOTE);
        assert_eq!(restored.select(2, "SELECT rowid FROM search('green')"), "1; 2");
        assert_eq!(restored.select(2, "PRAGMA user_version"), "7");
        assert_eq!(
            restored.select(2, "SELECT stat FROM sqlite_stat1 WHERE idx = 'by_body'"),
            "'1 1'"
        );
    }
}

/// Returns a cluster at version 1, with data on which the faulty migration fails, and a file named `backup`.
fn cluster_with_duplicates() -> Cluster {
    let mut cluster = Cluster::new();
    let [node, ..] = cluster.start_all::<New>();
    cluster.write(1, ADD_NOTE);
    cluster.write(1, ADD_NOTE);
    wait(node.backup(cluster.path("backup"))).unwrap();
    cluster
}

#[test]
fn failed_migration_changes_nothing_and_can_be_rolled_back_and_corrected() {
    let mut cluster = cluster_with_duplicates();
    let before = cluster.contents();
    for node in cluster.start_all::<Faulty>() {
        assert_contains(wait(node.wait_for_version(2)).unwrap_err(), DUPLICATE);
        cluster.await_finding(node.node().0, DUPLICATE);
        assert_eq!(node.version(), Some(1));
    }
    assert_eq!(cluster.contents(), before);
    cluster.write(1, ADD_NOTE);

    cluster.start_all::<New>();
    cluster.write(2, ADD_NOTE);
    assert_eq!(cluster.select(3, COUNT_NOTES), "4");

    for node in cluster.start_all::<Corrected>() {
        wait(node.wait_for_version(2)).unwrap();
    }
    assert_eq!(cluster.select(1, "SELECT count(token) FROM notes"), "1");
    cluster.contents();
}

#[test]
fn rehearsal_finds_the_failure_and_accepts_the_correction() {
    let cluster = cluster_with_duplicates();
    let backup = cluster.path("backup");
    let config = cluster.config(1);
    assert_contains(
        config
            .machine(Faulty::default())
            .rehearse_migration(&backup)
            .unwrap_err(),
        DUPLICATE,
    );
    let rehearsal = config
        .machine(Corrected::default())
        .rehearse_migration(&backup)
        .unwrap();
    assert_eq!((rehearsal.from, rehearsal.to), (Some(1), 2));
    assert_eq!(cluster.select(1, COUNT_NOTES), "2");
}

#[test]
fn corrected_build_replays_a_failed_migration_without_applying_it() {
    let mut cluster = cluster_with_duplicates();
    cluster.start::<Faulty>(1);
    cluster.start::<Faulty>(2);
    cluster.stop(3);
    let crashed = cluster.path("crashed");
    copy_folder(&cluster.path("3"), &crashed).unwrap();
    let node = cluster.start::<Faulty>(3);
    assert_contains(wait(node.wait_for_version(2)).unwrap_err(), DUPLICATE);
    cluster.write(3, ADD_NOTE);
    let expected = cluster.contents();

    // Combine the new log with the earlier store, as after a power failure, so that the backup replays the attempt.
    cluster.stop(3);
    std::fs::remove_dir_all(crashed.join("wal")).unwrap();
    copy_folder(&cluster.path("3/wal"), &crashed.join("wal")).unwrap();
    let backup = cluster.path("replayed");
    let setup = cluster.config(3).data_dir(crashed).machine(Corrected::default());
    setup.backup_with(Entries::All, &backup).unwrap();
    assert_eq!(Cluster::restored::<New>(&backup).contents(), expected);
}

#[test]
fn member_with_modified_rows_stops_and_is_repaired_by_reconciling() {
    let mut cluster = cluster_with_duplicates();
    cluster.contents();
    cluster.stop(3);
    let db = Connection::open(cluster.path("3/quorate-store/state.db")).unwrap();
    assert_eq!(
        db.execute("UPDATE notes SET body = 'blue' WHERE id = 1", []),
        Ok(1)
    );
    drop(db);
    cluster.start::<New>(3);
    cluster.write(1, ADD_NOTE);
    assert_contains(cluster.await_failure(3), "differs in `notes`");

    cluster.write(1, ADD_NOTE);
    reconcile_third(&mut cluster);
    assert_eq!(cluster.select(3, "SELECT DISTINCT body FROM notes"), "'green'");
}

/// Restarts member 3 with reconciliation, and waits until it has the same contents as member 1.
fn reconcile_third(cluster: &mut Cluster) {
    cluster.stop(3);
    let expected = cluster.contents();
    let node = cluster.start_from::<New>(cluster.config(3).reconcile());
    eventually("the member is repaired", || {
        // Installing the snapshot may interrupt the query.
        let contents = wait(node.read(Box::new(dump::contents))).ok()?.ok()?;
        (contents == expected).then_some(())
    });
}

const DUPLICATE: &str = "UNIQUE constraint failed: notes.title";
