//! The state machine, which runs the service's SQL on every member.

use quorate::store::Store;
use quorate::{Context, MigrationError, QueryTask, StateMachine};
use quorate_sqlite::Sqlite;
use serde::{Deserialize, Serialize};

use crate::sql::{self, Bookmark, Error};

#[derive(Default, Serialize, Deserialize)]
pub(crate) struct Bookmarks {
    #[serde(skip)]
    pub(crate) db: Sqlite,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Command {
    Add { url: String, title: String },
    Delete { id: i64 },
}

impl StateMachine for Bookmarks {
    const VERSION: u32 = 1;

    type Command = Command;
    type Response = Result<i64, Error>;
    type Query = String;
    type Answer = Result<Vec<Bookmark>, Error>;

    fn embedded_store(&mut self) -> Option<&mut dyn Store> {
        Some(&mut self.db)
    }

    fn try_migrate(&mut self, context: &mut Context<'_, Self>) -> Result<(), MigrationError> {
        let sql = match context.version() {
            1 => include_str!("schema.sql"),
            _ => return Ok(()),
        };
        Ok(self.db.write(|db| db.execute_batch(sql))?)
    }

    fn apply(&mut self, command: Command) -> Self::Response {
        self.db.write(|db| match command {
            Command::Add { url, title } => sql::add(db, &url, &title),
            Command::Delete { id } => sql::delete(db, id),
        })
    }

    fn start_query(&self, phrase: String) -> QueryTask<Self::Answer> {
        self.db.query(move |db| sql::search(db, &phrase))
    }
}
