//! The builds of an application whose commands are SQL text.

use quorate::store::Store;
use quorate::{Context, MigrationError, QueryTask, StateMachine};
use quorate_sqlite::Sqlite;
use rusqlite::Connection;
use serde::{Deserialize, Serialize};

use crate::old_adapter;

pub(super) type Old = App<old_adapter::Sqlite, NO_MIGRATION>;
pub(super) type New = App<Sqlite, NO_MIGRATION>;
/// Version 2, whose migration fails if two notes have the same title.
pub(super) type Faulty = App<Sqlite, 1>;
/// Version 2, whose migration removes such notes first.
pub(super) type Corrected = App<Sqlite, 2>;

pub(super) type Rows = rusqlite::Result<Vec<String>>;
pub(super) type Query = Box<dyn FnOnce(&Connection) -> Rows + Send>;

#[derive(Default, Serialize, Deserialize)]
pub(super) struct App<A, const MIGRATION: usize> {
    #[serde(skip)]
    pub(super) db: A,
}

impl<A: Adapter, const MIGRATION: usize> StateMachine for App<A, MIGRATION> {
    type Command = String;
    type Response = Result<(), String>;
    type Query = Query;
    type Answer = Rows;

    const VERSION: u32 = if MIGRATION == NO_MIGRATION { 1 } else { 2 };

    fn embedded_store(&mut self) -> Option<&mut dyn Store> {
        Some(&mut self.db)
    }

    fn try_migrate(&mut self, context: &mut Context<'_, Self>) -> Result<(), MigrationError> {
        let writes = if context.version() == 1 {
            &[SCHEMA]
        } else {
            MIGRATIONS[MIGRATION]
        };
        Ok(writes.iter().try_for_each(|sql| self.db.execute(sql))?)
    }

    fn apply(&mut self, sql: String) -> Self::Response {
        self.db.execute(&sql)
    }

    fn start_query(&self, query: Query) -> QueryTask<Rows> {
        self.db.start_query(query)
    }
}

pub(super) trait Adapter: Store + Default {
    fn execute(&mut self, sql: &str) -> Result<(), String>;
    fn start_query(&self, query: Query) -> QueryTask<Rows>;
}

impl Adapter for Sqlite {
    fn execute(&mut self, sql: &str) -> Result<(), String> {
        self.write(|db| db.execute_batch(sql))
            .map_err(|error| error.to_string())
    }

    fn start_query(&self, query: Query) -> QueryTask<Rows> {
        self.query(query)
    }
}

impl Adapter for old_adapter::Sqlite {
    fn execute(&mut self, sql: &str) -> Result<(), String> {
        self.write(|db| db.execute_batch(sql))
    }

    fn start_query(&self, query: Query) -> QueryTask<Rows> {
        QueryTask::Ready(query(self.read()))
    }
}

pub(super) const SCHEMA: &str = "
    CREATE TABLE notes (id INTEGER PRIMARY KEY AUTOINCREMENT, title TEXT, body TEXT);
    CREATE INDEX by_body ON notes (body);
    CREATE VIRTUAL TABLE tags USING fts5(name);
    INSERT INTO tags VALUES ('red'), ('green blue')";
pub(super) const EXTERNAL_INDEX: &str = "
    CREATE VIRTUAL TABLE search USING fts5(title, body, content=notes, content_rowid=id);
    CREATE TRIGGER indexed AFTER INSERT ON notes BEGIN
        INSERT INTO search (rowid, title, body) VALUES (new.id, new.title, new.body);
    END";
/// Sets what the old adapter's snapshots leave out.
pub(super) const SET_METADATA: &str = "
    INSERT INTO tags (tags, rank) VALUES ('rank', 'bm25(10.0)');
    PRAGMA user_version = 7;
    PRAGMA application_id = 42;
    ANALYZE";
pub(super) const ADD_NOTE: &str = "INSERT INTO notes (title, body) VALUES ('red', 'green')";
pub(super) const COUNT_NOTES: &str = "SELECT count(*) FROM notes";

const NO_MIGRATION: usize = 0;
/// Each statement is a separate write, so the node has to undo the writes that precede a failure.
const MIGRATIONS: [&[&str]; 3] = [
    &[],
    &[ADD_COLUMN, ADD_UNIQUE_INDEX],
    &[
        ADD_COLUMN,
        "DELETE FROM notes WHERE id NOT IN (SELECT min(id) FROM notes GROUP BY title)",
        ADD_UNIQUE_INDEX,
    ],
];
const ADD_COLUMN: &str = "ALTER TABLE notes ADD token; UPDATE notes SET token = random() || julianday('now')";
const ADD_UNIQUE_INDEX: &str = "CREATE UNIQUE INDEX by_title ON notes (title)";
