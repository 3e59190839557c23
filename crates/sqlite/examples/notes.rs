//! Replicates a SQLite database of notes across three nodes in one process, using the blocking API instead of
//! a Tokio runtime. The data is kept between runs in `./quorate-notes`.
//!
//! Usage: `cargo run --release -p quorate-sqlite --example notes`

use std::io::{Write, stdout};

use quorate::store::Store;
use quorate::{Config, Context, MigrationError, QueryTask, StateMachine};
use quorate_sqlite::{Sqlite, rusqlite};

#[derive(Default, serde::Serialize, serde::Deserialize)]
struct Notes {
    #[serde(skip)]
    db: Sqlite,
}

impl StateMachine for Notes {
    type Command = String;
    type Response = rusqlite::Result<i64>;
    type Query = i64;
    type Answer = rusqlite::Result<String>;

    fn embedded_store(&mut self) -> Option<&mut dyn Store> {
        Some(&mut self.db)
    }

    fn try_migrate(&mut self, _context: &mut Context<'_, Self>) -> Result<(), MigrationError> {
        let sql = "CREATE TABLE notes (id INTEGER PRIMARY KEY, text TEXT NOT NULL)";
        Ok(self.db.write(|db| db.execute_batch(sql))?)
    }

    fn apply(&mut self, text: String) -> Self::Response {
        let sql = "INSERT INTO notes (text) VALUES (?)";
        self.db.write(|db| db.prepare_cached(sql)?.insert([text]))
    }

    fn start_query(&self, id: i64) -> QueryTask<Self::Answer> {
        let sql = "SELECT text FROM notes WHERE id = ?";
        self.db.query(move |db| db.query_row(sql, [id], |row| row.get(0)))
    }
}

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let start = |id| {
        let config = Config::new(id).peers([1, 2, 3].map(|id| (id, format!("127.0.0.1:714{id}"))));
        config.data_dir(format!("quorate-notes/{id}")).start::<Notes>()
    };
    let nodes = [start(1)?, start(2)?, start(3)?].map(|node| node.blocking());
    let id = nodes[0].propose("buy milk".to_owned())??;
    nodes[0].shutdown();
    let text = nodes[1].read(id)??;
    writeln!(stdout(), "stopped n1; n2 still has note {id}: {text}")?;
    Ok(())
}
