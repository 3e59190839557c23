//! The state machines under test. They share their command and query types, so one client works with all of them.

use std::sync::atomic::{AtomicU32, Ordering};

use quorate::store::Store;
use quorate::{Context, MigrationError, QueryTask, StateMachine};
use rusqlite::Connection;
use serde::{Deserialize, Serialize};

use crate::content::Content;
use crate::old_adapter;
use crate::shared::{COUNT_ROWS, CREATE_TABLE, INSERT_TEXT, SELECT_TEXT};

#[derive(Clone, Serialize, Deserialize)]
pub enum Command {
    Insert {
        text: String,
        rows: usize,
    },
    Execute {
        sql: String,
    },
    /// Inserts distinct rows as long as `padding`, which makes the Raft log grow as it does with `Insert`.
    Generate {
        content: Content,
        padding: String,
        rows: usize,
    },
}

#[derive(Serialize, Deserialize)]
pub enum Query {
    Text {
        id: i64,
    },
    RowCount,
    /// Keeps a core busy and a read transaction open until it is cancelled.
    Endless,
}

#[derive(Debug, Serialize, Deserialize)]
pub enum Answer {
    Text(String),
    Count(i64),
}

/// A result that can be sent to a client.
pub type Outcome<T> = Result<T, String>;

/// Any of the state machines in this module.
pub trait Texts:
    StateMachine<Command = Command, Response = Outcome<()>, Query = Query, Answer = Outcome<Answer>>
{
}

impl<A: Adapter> Texts for InSqlite<A> {}
impl Texts for InMemory {}

/// The number of times that this process has started to execute [`Query::Endless`].
pub static ENDLESS_QUERIES: AtomicU32 = AtomicU32::new(0);

#[derive(Default, Serialize, Deserialize)]
#[serde(bound = "")]
pub struct InSqlite<A: Adapter> {
    #[serde(skip)]
    db: A,
}

impl<A: Adapter> StateMachine for InSqlite<A> {
    type Command = Command;
    type Response = Outcome<()>;
    type Query = Query;
    type Answer = Outcome<Answer>;

    fn embedded_store(&mut self) -> Option<&mut dyn Store> {
        Some(&mut self.db)
    }

    fn try_migrate(&mut self, _context: &mut Context<'_, Self>) -> Result<(), MigrationError> {
        let sql = CREATE_TABLE.to_owned();
        Ok(self.db.run_command(Command::Execute { sql })?)
    }

    fn apply(&mut self, command: Command) -> Outcome<()> {
        self.db.run_command(command)
    }

    fn start_query(&self, query: Query) -> QueryTask<Outcome<Answer>> {
        self.db
            .run_query(query)
            .map(|answer| answer.map_err(|error| error.to_string()))
    }
}

/// A store for SQLite.
pub trait Adapter: Store + Default {
    fn run_command(&mut self, command: Command) -> Outcome<()>;
    fn run_query(&self, query: Query) -> QueryTask<rusqlite::Result<Answer>>;
}

impl Adapter for quorate_sqlite::Sqlite {
    fn run_command(&mut self, command: Command) -> Outcome<()> {
        self.write(|db| execute(db, command))
            .map_err(|error| error.to_string())
    }

    fn run_query(&self, query: Query) -> QueryTask<rusqlite::Result<Answer>> {
        self.query(move |db| answer(db, query))
    }
}

impl Adapter for old_adapter::Sqlite {
    fn run_command(&mut self, command: Command) -> Outcome<()> {
        self.write(|db| execute(db, command))
    }

    fn run_query(&self, query: Query) -> QueryTask<rusqlite::Result<Answer>> {
        QueryTask::Ready(answer(self.read(), query))
    }
}

fn execute(db: &Connection, command: Command) -> rusqlite::Result<()> {
    match command {
        Command::Insert { text, rows } => {
            let mut insert = db.prepare_cached(INSERT_TEXT)?;
            for _ in 0..rows {
                insert.execute([&text])?;
            }
            Ok(())
        }
        Command::Execute { sql } => db.execute_batch(&sql),
        Command::Generate {
            content,
            padding,
            rows,
        } => {
            let existing_rows: i64 = db.prepare_cached(COUNT_ROWS)?.query_row([], |row| row.get(0))?;
            let mut random = fastrand::Rng::with_seed(existing_rows.cast_unsigned());
            let mut insert = db.prepare_cached(INSERT_TEXT)?;
            for _ in 0..rows {
                insert.execute([content.generate(&mut random, padding.len())])?;
            }
            Ok(())
        }
    }
}

fn answer(db: &Connection, query: Query) -> rusqlite::Result<Answer> {
    let count = |sql| db.query_row(sql, [], |row| row.get(0)).map(Answer::Count);
    match query {
        Query::Text { id } => {
            let mut select = db.prepare_cached(SELECT_TEXT)?;
            select.query_row([id], |row| row.get(0)).map(Answer::Text)
        }
        Query::RowCount => count(COUNT_ROWS),
        Query::Endless => {
            ENDLESS_QUERIES.fetch_add(1, Ordering::Relaxed);
            count(ENDLESS_JOIN)
        }
    }
}

#[derive(Default, Serialize, Deserialize)]
pub struct InMemory {
    texts: Vec<String>,
}

impl StateMachine for InMemory {
    type Command = Command;
    type Response = Outcome<()>;
    type Query = Query;
    type Answer = Outcome<Answer>;

    fn apply(&mut self, command: Command) -> Outcome<()> {
        let Command::Insert { text, rows } = command else {
            return Err(ONLY_INSERTS.to_owned());
        };
        self.texts.extend(std::iter::repeat_n(text, rows));
        Ok(())
    }

    fn query(&self, _query: Query) -> Outcome<Answer> {
        Err(ONLY_INSERTS.to_owned())
    }
}

/// Visits at least 10^12 combinations of the preloaded rows, in constant memory.
const ENDLESS_JOIN: &str = "SELECT count(*) FROM texts a, texts b, texts c WHERE (a.id + b.id + c.id) % 2";
const ONLY_INSERTS: &str = "the in-memory state machine supports only inserts";
