//! Replicates an application's SQLite database with [`quorate`].
//!
//! Every member executes the same commands on its own database, through an ordinary [`rusqlite::Connection`]. SQL
//! either has the same effect on every member, or fails with an error. The
//! [tutorial](https://github.com/quorate/quorate/blob/main/docs/4-library/sqlite.md) ports a web service step by step.
//!
//! ```
//! use quorate::store::Store;
//! use quorate::{Context, MigrationError, QueryTask, StateMachine};
//! use quorate_sqlite::{Sqlite, rusqlite};
//!
//! #[derive(Default, serde::Serialize, serde::Deserialize)]
//! struct Notes {
//!     #[serde(skip)]
//!     db: Sqlite,
//! }
//!
//! impl StateMachine for Notes {
//!     type Command = String;
//!     type Response = rusqlite::Result<usize>;
//!     type Query = ();
//!     type Answer = rusqlite::Result<i64>;
//!
//!     fn embedded_store(&mut self) -> Option<&mut dyn Store> {
//!         Some(&mut self.db)
//!     }
//!
//!     fn try_migrate(&mut self, _: &mut Context<'_, Self>) -> Result<(), MigrationError> {
//!         let schema = "CREATE TABLE notes (text TEXT, created TEXT DEFAULT CURRENT_TIMESTAMP)";
//!         Ok(self.db.write(|db| db.execute_batch(schema))?)
//!     }
//!
//!     fn apply(&mut self, text: String) -> Self::Response {
//!         self.db.write(|db| db.execute("INSERT INTO notes (text) VALUES (?)", [text]))
//!     }
//!
//!     fn start_query(&self, (): ()) -> QueryTask<Self::Answer> {
//!         self.db.query(|db| db.query_row("SELECT count(*) FROM notes", [], |row| row.get(0)))
//!     }
//! }
//! ```

// Reading order (docs/internals/design/sqlite.md explains the design):
//
// - `sqlite` is the public type, and `database` combines the parts of an open database.
// - `writer` runs commands. `scope` connects it to SQLite's callbacks, and `native` has all unsafe code.
// - `readers` runs queries, and `contents` lists the rows that members compare.
// - `image`, `row_snapshot`, `import` and `export` copy databases, and `files` replaces one atomically.
// - `integrity` finds corruption and rebuilds indexes, and `failure` describes storage failures to the node.
// - `checkpointer` and `vacuum` keep the files small.

mod checkpointer;
mod connector;
mod contents;
mod database;
mod error;
mod export;
mod failure;
mod files;
mod full_text;
mod image;
mod import;
mod integrity;
mod mark;
mod meter;
mod native;
mod readers;
mod row_snapshot;
mod schema;
mod scope;
mod sqlite;
mod vacuum;
mod writer;

pub use error::SqlError;
pub use export::{export, export_backup, verify_backup};
pub use rusqlite;
pub use sqlite::Sqlite;
