//! Embedded stores in the simulator and on real nodes: the redb example, and the SQLite adapter that applications
//! copied from release 0.2.1.

#[rustfmt::skip]
#[allow(clippy::all, reason = "the released file must not change")]
#[path = "../../../tests/released/sqlite_adapter.rs"]
mod sqlite;

use std::fs;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use quorate::backup::Entries;
use quorate::machine::{Machine, RestoreError};
use quorate::raft::Index;
use quorate::store::{Durability, Store};
use quorate::{Config, Context, ReplicaOf, StateMachine, Typed};
use quorate_sim::{Random, Simulation};
use serde::{Deserialize, Serialize};

use crate::common::{Cluster, assert_says, eventually, small_snapshots, until, until_status};
use crate::redb_store::store::Redb;
use sqlite::Sqlite;

/// Runs the statements that it is given, and answers with the number of changes to `items` so far.
#[derive(Default, Serialize, Deserialize)]
struct Sql<const VERSION: u32 = 1> {
    commands: u64,
    #[serde(skip)]
    db: Sqlite,
}

const TABLES: [&str; 2] = [
    "CREATE TABLE history (id INTEGER PRIMARY KEY AUTOINCREMENT, \"item's\" REFERENCES items DEFERRABLE INITIALLY DEFERRED,
         twice AS (id * 2));
     CREATE TABLE items (name PRIMARY KEY, value) WITHOUT ROWID;
     CREATE INDEX by_value ON items (value);
     CREATE TRIGGER noted AFTER INSERT ON items BEGIN INSERT INTO history VALUES (NULL, new.name); END",
    "CREATE VIRTUAL TABLE words USING fts5(name); INSERT INTO words SELECT name FROM items",
];

impl<const VERSION: u32> StateMachine for Sql<VERSION> {
    type Command = String;
    type Response = Result<i64, String>;
    type Query = ();
    type Answer = i64;

    const VERSION: u32 = VERSION;

    fn embedded_store(&mut self) -> Option<&mut dyn Store> {
        Some(&mut self.db)
    }

    fn migrate(&mut self, context: &mut Context<'_, Self>) {
        let tables = TABLES[context.version() as usize - 1];
        self.db.write(|db| db.execute_batch(tables)).unwrap();
    }

    fn apply_with(&mut self, sql: String, context: &mut Context<'_, Self>) -> Self::Response {
        self.commands += 1;
        if sql.contains("0.5") {
            context.set_timer("later", Duration::from_millis(300), put(0));
        }
        self.db
            .write(|db| db.execute_batch(&sql))
            .map(|()| self.query(()))
    }

    fn query(&self, (): ()) -> i64 {
        let sql = "SELECT count(*) FROM history";
        self.db.read().query_row(sql, [], |row| row.get(0)).unwrap()
    }
}

fn put(name: u64) -> String {
    format!("INSERT INTO items VALUES ({name}, x'00ff')")
}

fn statements<S>(random: &mut Random, _: &S) -> String {
    let value = random.pick(&["NULL", "-1", "0.5", "'a'"]);
    if random.chance(9) {
        return "INSERT INTO history VALUES (NULL, last_insert_rowid())".to_owned();
    }
    format!(
        "REPLACE INTO items VALUES ('a', {value}); {}",
        put(random.below(99))
    )
}

/// Appends each command under the next number.
#[derive(Default, Serialize, Deserialize)]
struct List {
    #[serde(skip)]
    db: Redb,
}

impl StateMachine for List {
    type Command = String;
    type Response = u64;
    type Query = ();
    type Answer = u64;

    fn embedded_store(&mut self) -> Option<&mut dyn Store> {
        Some(&mut self.db)
    }

    fn apply(&mut self, text: String) -> u64 {
        let key = self.query(()).to_be_bytes();
        self.db.write(|db| db.put("list", &key, text.as_bytes())).unwrap();
        self.query(())
    }

    fn query(&self, (): ()) -> u64 {
        self.db.count("list").unwrap()
    }
}

#[test]
fn a_store_that_loses_its_unsynced_writes_loses_no_command_and_repeats_none() {
    let sqlite = Simulation::<Sql<2>>::new(statements).upgrade_from::<Sql>(statements);
    let redb = Simulation::<List>::new(statements);
    for run in [
        // With seed 16, a member that needs a copy has the turn to pause.
        sqlite.queries(|_| ()).seeds(14..17).run_with_sessions(),
        redb.queries(|_| ()).seeds(0..3).run(),
    ] {
        assert!(run.power_cuts >= run.runs && run.snapshots_sent > 0, "{run:?}");
        println!("{run:?}");
    }
}

#[test]
fn chance_or_a_clock_in_a_statement_is_noticed() {
    for value in ["random()", "unixepoch('subsec')"] {
        let sql = format!("INSERT INTO items SELECT count(*), {value} FROM items");
        let found = Simulation::<Sql>::new(move |_, _| sql.clone()).steps(5).try_run();
        assert_says(found.unwrap_err(), &["differs in `items`"]);
    }
}

fn cluster(size: u64, settings: fn(Config) -> Config) -> Cluster<Typed<Sql>> {
    Cluster::prepare_for(size, size, settings, |config| config.start().unwrap())
}

async fn write(node: &ReplicaOf<Sql>, names: std::ops::Range<u64>) {
    for name in names {
        // A repeated one violates the key.
        let _ = eventually("a write", || async { node.propose(put(name)).await.ok() }).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_empty_member_gets_a_copy_and_one_whose_rows_were_changed_gets_another() {
    let mut cluster = cluster(3, small_snapshots);
    for node in 1..=2 {
        cluster.start_node(node);
    }
    assert_eq!(
        cluster.node(1).read(()).await,
        Ok(0),
        "a query waits for the tables"
    );
    write(cluster.node(1), 0..50).await;
    for node in cluster.nodes.values() {
        until_status(node, "the log is cut", |it| it.base.index.0 > 0).await;
    }
    cluster.start_node(3);
    assert_eq!(cluster.node(3).read(()).await, Ok(50));
    cluster.stop_node(3).await;
    let db = rusqlite::Connection::open(cluster.data_dir(3).join("quorate-store/state.db"));
    // A row stays, because a table that is empty on one member is not named.
    db.unwrap()
        .execute("DELETE FROM history WHERE id > 1", [])
        .unwrap();
    cluster.start_node(3);
    write(cluster.node(1), 50..51).await;
    let reason = eventually("it stops", || async { cluster.node(3).failure() }).await;
    assert_says(reason, &["differs in `history`"]);
    cluster.stop_node(3).await;
    cluster.start_from(cluster.config(3).reconcile());
    until("it has healed", async || cluster.node(3).read(()).await == Ok(51)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_existing_database_begins_a_cluster_and_comes_back_from_each_kind_of_backup() {
    let fixture = cluster(1, |config| config);
    let path = |at| fixture.data_dir(at);
    let config = |at| fixture.config(1).data_dir(fixture.data_dir(at));
    let old = rusqlite::Connection::open(path(10)).unwrap();
    old.execute_batch(&format!("{}; {}", TABLES[0], put(0))).unwrap();
    let commands = 0;
    let db = Sqlite::existing(path(10));
    config(1).machine(Sql::<1> { commands, db }).bootstrap().unwrap();
    fs::create_dir(path(20)).unwrap();
    let first = config(1);
    #[cfg(feature = "archive")]
    let first = first.archive(crate::archive::archive_in(&path(20)));
    let node = first.clone().start().unwrap();
    write(&node, 1..3).await;
    node.backup(path(11)).await.unwrap();
    write(&node, 3..4).await;
    #[cfg(feature = "archive")]
    crate::archive::shipped(&node, first.archive.as_ref().unwrap(), 1).await;
    drop(node);
    let save = || async {
        first
            .machine(<Sql>::default())
            .backup_with(Entries::All, path(12))
            .ok()
    };
    eventually("it has ended", save).await;
    let rows = async |at| {
        let node = config(at).start::<Sql>().unwrap();
        (node.read(()).await.unwrap(), node.shutdown().await).0
    };
    config(2)
        .restore(path(11))
        .and(config(3).restore(path(12)))
        .unwrap();
    assert_eq!([rows(2).await, rows(3).await], [3, 4]);
    #[cfg(feature = "archive")]
    {
        let archive = first.archive.unwrap();
        let latest = quorate::archive::Moment::Latest;
        config(4)
            .restore_archive(&archive, latest, Typed::<Sql>::default)
            .unwrap();
        assert_eq!(rows(4).await, 4);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_store_that_does_not_fit_its_log_is_refused_and_left_untouched() {
    let fixture = cluster(1, |config| config);
    let start = |at| fixture.config(1).data_dir(fixture.data_dir(at)).start::<Sql>();
    for at in 1..=3 {
        let node = start(at).unwrap();
        write(&node, at..at + 1).await;
        node.shutdown().await;
        if at == 1 {
            quorate_wal::copy_folder(&fixture.data_dir(1), &fixture.data_dir(2)).unwrap();
        }
    }
    let file = |at| fixture.data_dir(at).join("quorate-store/state.db");
    let [older, newer, foreign] = [1, 2, 3].map(|at| fs::read(file(at)).unwrap());
    for (at, store, words) in [
        (1, newer, "the Raft log ends at"),
        (1, foreign, "another cluster"),
        (2, older, "was previously synced"),
    ] {
        fs::write(file(at), &store).unwrap();
        assert_says(start(at).unwrap_err(), &[words]);
        let stopped = fixture
            .config(1)
            .data_dir(fixture.data_dir(at))
            .machine(<Sql>::default());
        assert_says(stopped.backup(fixture.data_dir(9)).unwrap_err(), &[words]);
        assert!(fs::read(file(at)).unwrap() == store);
    }
    let full = "PRAGMA max_page_count = 1; INSERT INTO items VALUES (9, zeroblob(99999))";
    let failure = start(3).unwrap().propose(full.to_owned()).await.unwrap_err();
    assert_says(failure, &["the embedded store failed", "full"]);
}

/// Rewrites a store's mark as if the entries after `logged` had been applied before the member's own log synced them.
fn set_logged_index(folder: &Path, logged: Index) {
    // The field follows the magic number, the owner, and the index and term of the applied entry.
    const OFFSET: usize = 8 + 16 + 8 + 8;

    let mut store = Sqlite::default();
    store.open(folder).unwrap();
    let mut mark = store.mark().unwrap().unwrap();
    let (fields, checksum) = mark.split_last_chunk_mut().unwrap();
    fields[OFFSET..OFFSET + 8].copy_from_slice(&logged.0.to_le_bytes());
    *checksum = crc32c::crc32c(fields).to_le_bytes();
    store.commit(&mark, Durability::Synced).unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn member_stops_if_a_committed_entry_conflicts_with_its_store() {
    let fixture = cluster(1, |config| config);
    let original = fixture.data_dir(1);
    let rolled_back = fixture.data_dir(2);
    let start = |data_dir: &Path| fixture.config(1).data_dir(data_dir).start::<Sql>().unwrap();
    let write_and_stop = async |data_dir: &Path, names| {
        let node = start(data_dir);
        write(&node, names).await;
        let last = node.status().await.unwrap().last;
        node.shutdown().await;
        last
    };

    let common = write_and_stop(&original, 0..1).await;
    quorate_wal::copy_folder(&original, &rolled_back).unwrap();
    let lost = write_and_stop(&original, 1..100).await;
    // The next election in the older copy must begin a later term than that of the lost entries.
    while write_and_stop(&rolled_back, 0..1).await.term < lost.term {}

    let store = rolled_back.join("quorate-store");
    fs::remove_dir_all(&store).unwrap();
    quorate_wal::copy_folder(&original.join("quorate-store"), &store).unwrap();
    set_logged_index(&store, common.index);

    let node = start(&rolled_back);
    let reason = eventually("the member stops", || async { node.failure() }).await;
    assert_says(
        reason,
        &[
            "conflicts with the cluster's committed entry",
            "replace the member",
        ],
    );
    assert!(node.read(()).await.is_err());
    node.shutdown().await;

    let db = rusqlite::Connection::open(store.join("state.db")).unwrap();
    let rows: i64 = db
        .query_row("SELECT count(*) FROM items", [], |row| row.get(0))
        .unwrap();
    assert_eq!(rows, 100, "the store has the only copy of the lost writes");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_copy_without_room_fails_only_its_backup() {
    let fixture = cluster(1, small_snapshots);
    let disk = quorate_wal::MemDisk::new();
    disk.set_capacity(200 << 20);
    let node = ReplicaOf::<Sql>::start_on_disk(fixture.config(1), Typed::default(), Arc::new(disk)).unwrap();
    let large = "INSERT INTO items VALUES ('a', zeroblob(999999))";
    node.propose(large.to_owned()).await.unwrap().unwrap();
    assert_says(
        node.backup(fixture.data_dir(9)).await.unwrap_err(),
        &["full disk"],
    );
    write(&node, 0..60).await;
    until_status(&node, "snapshots go on", |it| it.snapshot.index.0 > 40).await;
}

/// Takes a snapshot into a store with this mark, and returns the machine's answer.
fn resume(mark: Option<&[u8]>, snapshot: &[u8]) -> Result<u64, RestoreError> {
    let mut machine = Typed::<List>::default();
    let folder = tempfile::tempdir()?;
    let store = machine.embedded_store().unwrap();
    store.open(folder.path())?;
    mark.map(|mark| store.commit(mark, Durability::Unsynced))
        .transpose()?;
    let mut chunks = snapshot.chunks(7).map(|chunk| Ok(chunk.to_vec().into()));
    quorate_node::embedded_store::resume(&mut machine, quorate::storage::RESTORED, &mut chunks)?;
    Ok(machine.query(()))
}

proptest::proptest! {
    #[test]
    fn the_first_formats_are_read_and_no_changed_byte_makes_a_panic(at: usize, change in 1..=255_u8) {
        let mut mark = *include_bytes!("golden/store-mark-v1.bin");
        let mut copy = *include_bytes!("golden/store-copy-v1.bin");
        assert_eq!(resume(None, &copy).unwrap(), 1);
        resume(Some(&mark), &[]).unwrap();
        assert_says(resume(None, b"QUORSYN\x01").unwrap_err(), &["was previously synced"]);
        mark[at % mark.len()] ^= change;
        copy[at % copy.len()] ^= change;
        resume(Some(&mark), &[]).unwrap_err();
        let _ = resume(None, &copy);
    }
}
