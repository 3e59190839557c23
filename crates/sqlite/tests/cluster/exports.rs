//! An export is an ordinary SQLite file, and never replaces another file. A verification covers the indexes.

use std::fs;

use quorate_sqlite::{Sqlite, export, export_backup, verify_backup};
use rusqlite::{Connection, OpenFlags};
use tokio::runtime::Runtime;

use super::app::{ADD_NOTE, EXTERNAL_INDEX, New, Old, SET_METADATA};
use super::harness::{Cluster, assert_contains};
use super::managed::ManagedCluster;
use crate::differential::dump;

#[test]
fn member_and_backup_are_exported_without_the_mark() {
    let runtime = Runtime::new().unwrap();
    let mut cluster = Cluster::new();
    let [node, ..] = cluster.start_all::<New>();
    cluster.write(2, &[EXTERNAL_INDEX, ADD_NOTE, SET_METADATA].join(";"));
    let directory = cluster.path("exports");
    fs::create_dir(&directory).unwrap();

    runtime
        .block_on(export(&node, directory.join("member.db")))
        .unwrap();
    runtime.block_on(node.backup(cluster.path("backup"))).unwrap();
    export_backup(cluster.path("backup"), directory.join("backup.db")).unwrap();

    for name in ["member.db", "backup.db"] {
        let db = Connection::open_with_flags(directory.join(name), OpenFlags::SQLITE_OPEN_READ_ONLY).unwrap();
        assert_eq!(dump::contents(&db).unwrap(), cluster.contents());
        assert_eq!(dump::rows(&db, "PRAGMA journal_mode").unwrap(), ["'delete'"]);
        assert!(!db.table_exists(None, "quorate_mark").unwrap());
    }
    assert_eq!(fs::read_dir(&directory).unwrap().count(), 2);
}

#[test]
fn failed_export_changes_nothing() {
    let runtime = Runtime::new().unwrap();
    let mut cluster = Cluster::new();
    let directory = cluster.path("exports");
    fs::create_dir(&directory).unwrap();
    let [node, ..] = cluster.start_all::<Old>();
    cluster.write(1, ADD_NOTE);
    runtime.block_on(node.backup(cluster.path("rows"))).unwrap();
    let [node, ..] = cluster.start_all::<New>();
    cluster.write(1, ADD_NOTE);
    runtime.block_on(node.backup(cluster.path("image"))).unwrap();
    let image = fs::read(cluster.path("image")).unwrap();
    fs::write(cluster.path("truncated"), &image[..image.len() - 1]).unwrap();
    fs::write(directory.join("taken.db"), "mine").unwrap();
    fs::write(directory.join("deleted.db-wal"), "mine").unwrap();

    for (backup, database, problem) in [
        ("image", "taken.db", "already exists"),
        ("image", "deleted.db", "already exists"),
        ("image", "missing/new.db", "No such file"),
        ("truncated", "new.db", "corrupt"),
        ("rows", "new.db", "not written by `quorate-sqlite`"),
    ] {
        let error = export_backup(cluster.path(backup), directory.join(database)).unwrap_err();
        assert_contains(error, problem);
    }
    assert_eq!(fs::read_dir(&directory).unwrap().count(), 2);
    assert_eq!(fs::read(directory.join("taken.db")).unwrap(), b"mine");
}

#[test]
fn verification_finds_a_wrong_index_despite_valid_checksums() {
    // The member's own check uses this collation too, so it passes an index that is in the wrong order.
    let reversed = || Sqlite::default().on_connect(|db| db.create_collation("NOCASE", |a, b| b.cmp(a)));
    let cluster = ManagedCluster::start(1, reversed);
    let (backup, scratch) = (cluster.path("backup"), cluster.path("scratch"));
    fs::create_dir(&scratch).unwrap();
    let back_up = || {
        cluster
            .block_on(cluster.node(1).unwrap().backup(&backup))
            .unwrap()
    };
    cluster.write(1, "INSERT INTO notes (title) VALUES ('a'), ('b'), ('c')");
    back_up();
    verify_backup(&backup, &scratch).unwrap();

    cluster.write(1, "CREATE INDEX by_title ON notes (title COLLATE NOCASE)");
    back_up();
    quorate::backup::verify(&backup).unwrap();
    assert_contains(verify_backup(&backup, &scratch).unwrap_err(), "index by_title");
    assert_eq!(fs::read_dir(&scratch).unwrap().count(), 0);
}
