//! The store of the `redb_store` example. `stores.rs` also runs it in the simulator.

#[path = "../examples/redb_store/store.rs"]
pub(crate) mod store;

use quorate::StateMachine;
use quorate::store::{Checkpoint, Durability, Row, Store};
use redb::{Database, MultimapTableDefinition, TableDefinition, WriteTransaction};
use tempfile::TempDir;

use crate::common::{Cluster, assert_says};
use store::{Error, MAX_ROW_BYTES, Redb};

/// Opens a store on a database that `prepare` has written directly.
fn open_with(prepare: impl FnOnce(&WriteTransaction)) -> (TempDir, Redb) {
    let directory = tempfile::tempdir().unwrap();
    let database = Database::create(directory.path().join("state.redb")).unwrap();
    let transaction = database.begin_write().unwrap();
    prepare(&transaction);
    transaction.commit().unwrap();
    drop(database);
    let mut store = Redb::default();
    store.open(directory.path()).unwrap();
    (directory, store)
}

fn put(store: &mut Redb, key: &str, value: &str) {
    store
        .write(|db| db.put("items", key.as_bytes(), value.as_bytes()))
        .unwrap();
}

fn items(store: &Redb, prefix: &str) -> Vec<String> {
    let pairs = store.scan("items", prefix.as_bytes()).unwrap();
    pairs
        .iter()
        .map(|(key, value)| format!("{}={}", key.escape_ascii(), value.escape_ascii()))
        .collect()
}

fn rows(checkpoint: Checkpoint) -> Vec<Row> {
    checkpoint.map(Result::unwrap).collect()
}

fn row(table: &str, bytes: &[u8]) -> Row {
    Row {
        table: table.to_owned(),
        bytes: bytes.to_vec(),
    }
}

#[test]
fn failed_write_is_undone_and_keeps_earlier_uncommitted_writes() {
    let (_directory, mut store) = open_with(|_| ());
    put(&mut store, "a", "1");
    put(&mut store, "b", "2");
    let result = store.write(|db| {
        db.put("items", b"a", b"3")?;
        db.put("items", b"a", b"4")?;
        db.remove("items", b"b")?;
        db.put("items", b"c", b"5")?;
        assert_eq!(items(db, ""), ["a=4", "c=5"]);
        // The pages of this allocation are never touched.
        db.put("items", b"d", &vec![0; MAX_ROW_BYTES])
    });
    assert!(matches!(result, Err(Error::RowTooLarge { .. })), "{result:?}");
    assert_eq!(items(&store, ""), ["a=1", "b=2"]);
    store.check().unwrap();
}

#[test]
fn scan_returns_only_keys_with_the_prefix() {
    let (_directory, mut store) = open_with(|_| ());
    assert!(items(&store, "").is_empty());
    for key in ["c", "bb", "b", "a"] {
        put(&mut store, key, "1");
    }
    assert_eq!(items(&store, "b"), ["b=1", "bb=1"]);
}

#[test]
fn rollback_returns_to_the_last_commit_and_keeps_the_transaction_number() {
    let (_directory, mut store) = open_with(|_| ());
    let first = store.transaction_number().unwrap();
    put(&mut store, "a", "1");
    store.commit(b"mark", Durability::Unsynced).unwrap();
    let second = store.transaction_number().unwrap();
    assert_ne!(first, second);

    put(&mut store, "a", "2");
    store.rollback().unwrap();
    put(&mut store, "b", "3");
    assert_eq!(store.transaction_number(), Some(second));
    assert_eq!(store.mark().unwrap().unwrap(), b"mark");
    assert_eq!(items(&store, ""), ["a=1", "b=3"]);
}

#[test]
fn local_failure_persists_even_if_the_application_ignores_it() {
    let (_directory, mut store) = open_with(|transaction| {
        transaction
            .open_table(TableDefinition::<u64, u64>::new("foreign"))
            .unwrap();
    });
    assert!(matches!(store.get("foreign", b"a"), Err(Error::Storage(_))));
    assert_says(store.check().unwrap_err(), &["foreign"]);
    store.rollback().unwrap();
    assert_says(store.check().unwrap_err(), &["foreign"]);
    assert_says(
        store.commit(b"mark", Durability::Synced).unwrap_err(),
        &["foreign"],
    );
}

#[test]
fn checkpoint_fails_instead_of_omitting_a_multimap_table() {
    let (_directory, mut store) = open_with(|transaction| {
        transaction
            .open_multimap_table(MultimapTableDefinition::<u64, u64>::new("foreign"))
            .unwrap();
    });
    assert_says(store.checkpoint().err().unwrap(), &["foreign"]);
}

#[test]
fn file_layout_and_rows_match_release_0_2_1() {
    let (_directory, mut store) = open_with(|transaction| {
        for (name, key, value) in [("quorate_mark", "", "mark"), ("items", "a", "1")] {
            let definition = TableDefinition::<&[u8], &[u8]>::new(name);
            let mut table = transaction.open_table(definition).unwrap();
            table.insert(key.as_bytes(), value.as_bytes()).unwrap();
        }
    });
    assert_eq!(store.mark().unwrap().unwrap(), b"mark");
    assert_eq!(items(&store, ""), ["a=1"]);
    assert_eq!(
        rows(store.checkpoint().unwrap()),
        [row("items", b"\x01\0\0\0\0\0\0\0a1")]
    );
}

#[test]
fn invalid_snapshot_rows_are_rejected() {
    let (_directory, mut store) = open_with(|_| ());
    for (row, message) in [
        (row("", &[0; 8]), "empty or reserved"),
        (row("quorate_mark", &[0; 8]), "empty or reserved"),
        (row("items", &[0; 7]), "truncated"),
        (row("items", &[1; 8]), "truncated"),
    ] {
        assert_says(store.insert(row).unwrap_err(), &[message]);
    }
}

/// Writes one key to each table that a command names. A query counts the keys of a table.
#[derive(Default, serde::Serialize, serde::Deserialize)]
struct Tables {
    #[serde(skip)]
    db: Redb,
}

impl StateMachine for Tables {
    type Command = Vec<String>;
    type Response = Result<(), Error>;
    type Query = &'static str;
    type Answer = Result<u64, Error>;

    fn embedded_store(&mut self) -> Option<&mut dyn Store> {
        Some(&mut self.db)
    }

    fn apply(&mut self, tables: Vec<String>) -> Self::Response {
        self.db
            .write(|db| tables.iter().try_for_each(|table| db.put(table, b"", b"value")))
    }

    fn query(&self, table: &'static str) -> Self::Answer {
        self.db.count(table)
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn invalid_table_name_fails_only_its_request() {
    let mut cluster = Cluster::prepare_for(1, 1, |config| config, |config| config.start::<Tables>().unwrap());
    cluster.start_node(1);
    let node = cluster.node(1);
    for name in ["", "quorate_mark"] {
        let error = Error::InvalidTableName(name.to_owned());
        let command = vec!["undone".to_owned(), name.to_owned()];
        assert_eq!(node.propose(command).await.unwrap(), Err(error.clone()));
        assert_eq!(node.read(name).await.unwrap(), Err(error));
    }
    node.propose(vec!["kept".to_owned()]).await.unwrap().unwrap();

    cluster.stop_node(1).await;
    cluster.start_node(1);
    assert_eq!(cluster.node(1).read("undone").await.unwrap(), Ok(0));
    assert_eq!(cluster.node(1).read("kept").await.unwrap(), Ok(1));
}
