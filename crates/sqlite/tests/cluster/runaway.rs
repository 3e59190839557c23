//! A write that never ends fails on all members, and the cluster continues.

use quorate::backup::Entries;
use quorate::blocking::wait;
use quorate::store::Store;
use quorate::{Context, MigrationError, QueryTask, StateMachine};
use quorate_sqlite::Sqlite;
use quorate_wal::copy_folder;
use serde::{Deserialize, Serialize};

use super::app::{Adapter, Query, Rows, SCHEMA};
use super::harness::{Cluster, IDS, assert_contains};

/// Version 2 has a migration that takes several million steps.
#[derive(Serialize, Deserialize)]
struct Limited<const MAX_STEPS: u64, const VERSION: u32 = 1> {
    #[serde(skip)]
    db: Sqlite,
}

impl<const MAX_STEPS: u64, const VERSION: u32> Default for Limited<MAX_STEPS, VERSION> {
    fn default() -> Self {
        Self {
            db: Sqlite::default()
                .preliminary_steps(50_000)
                .max_write_steps(MAX_STEPS),
        }
    }
}

impl<const MAX_STEPS: u64, const VERSION: u32> StateMachine for Limited<MAX_STEPS, VERSION> {
    type Command = String;
    type Response = Result<(), String>;
    type Query = Query;
    type Answer = Rows;

    const VERSION: u32 = VERSION;

    fn embedded_store(&mut self) -> Option<&mut dyn Store> {
        Some(&mut self.db)
    }

    fn try_migrate(&mut self, context: &mut Context<'_, Self>) -> Result<(), MigrationError> {
        let sql = if context.version() == 1 {
            SCHEMA
        } else {
            ADD_LARGE_TOTAL
        };
        Ok(self.db.execute(sql)?)
    }

    fn apply(&mut self, sql: String) -> Self::Response {
        self.db.execute(&sql)
    }

    fn start_query(&self, query: Query) -> QueryTask<Rows> {
        self.db.query(query)
    }
}

type Usual = Limited<1_000_000>;
type Raised = Limited<1_000_000_000>;

#[test]
fn endless_delete_fails_and_the_cluster_continues() {
    // The third of three members is down in the second case.
    for (members, running) in [(3, 3), (3, 2), (1, 1)] {
        let mut cluster = Cluster::with_size(members);
        let nodes = Vec::from_iter((1..=members).map(|id| cluster.start::<Usual>(id)));
        cluster.write(1, CYCLE);
        (running + 1..=members).for_each(|id| cluster.stop(id));

        let error = cluster.try_write(1, DELETE_SUBTREE).unwrap_err();
        assert_contains(error, "max_write_steps");
        cluster.write(running, "DELETE FROM tree WHERE id = 1");
        assert!(nodes[0].failure().is_none());
        for id in 1..=members {
            cluster.start::<Usual>(id);
        }
        (1..=members).for_each(|id| assert_eq!(cluster.select(id, "SELECT id FROM tree"), "2"));
        cluster.contents();
    }
}

#[test]
fn canceled_write_is_followed_by_a_snapshot() {
    let mut cluster = Cluster::with_size(1);
    let node = cluster.start::<Usual>(1);
    cluster.write(1, CYCLE);
    let before = wait(node.status()).unwrap().commit_index;
    cluster.try_write(1, DELETE_SUBTREE).unwrap_err();
    super::eventually("a snapshot covers the write", || {
        (wait(node.status()).unwrap().snapshot.index > before).then_some(())
    });
}

#[test]
fn decision_arrives_behind_more_entries_than_a_member_normally_buffers() {
    let mut cluster = Cluster::with_size(1);
    let mut config = cluster.config(1);
    config.limits.max_applying_bytes = 1;
    cluster.start_from::<Usual>(config);
    cluster.write(1, CYCLE);
    assert_contains(
        cluster.try_write(1, DELETE_SUBTREE).unwrap_err(),
        "max_write_steps",
    );
}

#[test]
fn raised_limit_admits_the_write_but_does_not_change_the_past() {
    let mut cluster = Cluster::without_compaction();
    cluster.start_all::<Usual>();
    cluster.write(1, "");
    cluster.stop(3);
    let earlier = cluster.path("earlier");
    copy_folder(&cluster.path("3"), &earlier).unwrap();
    assert_contains(
        cluster.try_write(1, ADD_LARGE_TOTAL).unwrap_err(),
        "max_write_steps",
    );

    cluster.start_all::<Raised>();
    cluster.write(1, ADD_LARGE_TOTAL);
    IDS.into_iter()
        .for_each(|id| assert_eq!(cluster.select(id, "SELECT count(*) FROM notes"), "1"));
    let expected = cluster.contents();

    // With the earlier store and the new log, the backup replays both writes.
    cluster.stop(3);
    std::fs::remove_dir_all(earlier.join("wal")).unwrap();
    copy_folder(&cluster.path("3/wal"), &earlier.join("wal")).unwrap();
    let backup = cluster.path("backup");
    let setup = cluster.config(3).data_dir(earlier).machine(Raised::default());
    setup.backup_with(Entries::All, &backup).unwrap();
    assert_eq!(Cluster::restored::<Raised>(&backup).contents(), expected);
}

#[test]
fn migration_above_the_limit_fails_its_trial_until_the_limit_is_raised() {
    let mut cluster = Cluster::new();
    cluster.start_all::<Usual>();
    cluster.write(1, "");
    let [node, ..] = cluster.start_all::<Limited<1_000_000, 2>>();
    assert_contains(wait(node.wait_for_version(2)).unwrap_err(), "max_write_steps");
    assert_eq!(cluster.select(1, "SELECT count(*) FROM notes"), "0");

    let [.., node] = cluster.start_all::<Limited<1_000_000_000, 2>>();
    wait(node.wait_for_version(2)).unwrap();
    assert_eq!(cluster.select(1, "SELECT count(*) FROM notes"), "1");
}

#[test]
fn endless_insert_leaves_no_large_file() {
    let mut cluster = Cluster::with_size(1);
    cluster.start::<Limited<4_000_000>>(1);
    let endless = "WITH n (i) AS (SELECT 1 UNION ALL SELECT i FROM n)
                   INSERT INTO notes (title) SELECT zeroblob(1000000) FROM n";
    assert_contains(cluster.try_write(1, endless).unwrap_err(), "max_write_steps");
    super::eventually("the WAL shrinks", || {
        cluster.write(1, "");
        let wal = cluster.path("1/quorate-store/state.db-wal").metadata().unwrap();
        (wal.len() <= 16 << 20).then_some(())
    });
}

const CYCLE: &str =
    "CREATE TABLE tree (id INTEGER PRIMARY KEY, parent); INSERT INTO tree VALUES (1, 2), (2, 1)";
const DELETE_SUBTREE: &str = "
    WITH RECURSIVE subtree (id) AS (SELECT 1 UNION ALL SELECT tree.id FROM tree, subtree WHERE parent = subtree.id)
    DELETE FROM tree WHERE id IN subtree";
const ADD_LARGE_TOTAL: &str = "
    WITH n (i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 150000)
    INSERT INTO notes (title) SELECT sum(i) FROM n";
