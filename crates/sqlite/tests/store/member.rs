//! A state machine that runs SQL scripts, and a member that drives it as a node would.

use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{fs, io};

use quorate::machine::Machine;
use quorate::raft::{EntryId, Index, Term};
use quorate::store::{CommandStart, Durability, Image, Store};
use quorate::{Context, QueryTask, StateMachine, Typed};
use quorate_sqlite::{SqlError, Sqlite};
use rusqlite::Connection;
use rusqlite::functions::FunctionFlags;
use rusqlite::types::ValueRef;
use serde::{Deserialize, Serialize};
use tempfile::TempDir;

#[derive(Default, Serialize, Deserialize)]
pub(super) struct Scripts {
    /// An in-memory field, which scripts read as `$failures`.
    failures: u64,
    #[serde(skip)]
    db: Sqlite,
}

impl StateMachine for Scripts {
    type Command = String;
    type Response = String;
    type Query = String;
    type Answer = String;

    fn embedded_store(&mut self) -> Option<&mut dyn Store> {
        Some(&mut self.db)
    }

    /// A line with `then` separates the parts of a command. A part is a write, unless its first line says otherwise.
    fn apply_with(&mut self, command: String, context: &mut Context<'_, Self>) -> String {
        let mut responses = Vec::new();
        for part in command.split("\nthen\n") {
            let part = part.replace("$failures", &self.failures.to_string());
            let result = match part.split_once(":\n") {
                Some(("timer", script)) => {
                    context.set_timer(script, Duration::ZERO, script.to_owned());
                    continue;
                }
                Some(("query", script)) => query(&self.db, script).run(),
                Some(("without foreign keys", script)) => {
                    self.db.write_without_foreign_keys(|db| run(db, script))
                }
                _ => self.db.write(|db| run(db, &part)),
            };
            self.failures += u64::from(result.is_err());
            responses.push(describe(result));
        }
        responses.join(" / ")
    }

    fn start_query(&self, script: String) -> QueryTask<String> {
        query(&self.db, &script).map(describe)
    }
}

pub(super) struct Member {
    pub(super) machine: Typed<Scripts>,
    pub(super) directory: TempDir,
    applied: u64,
}

impl Member {
    pub(super) fn new() -> Self {
        Self::open(extended(), directory())
    }

    pub(super) fn open(mut db: Sqlite, directory: TempDir) -> Self {
        db.open(directory.path()).expect("the store opens");
        Self::of(db, directory)
    }

    pub(super) fn import(db: Sqlite, source: &Path) -> io::Result<Self> {
        let scratch = directory();
        let mut db = db.import_from(source);
        db.prepare_import(scratch.path())?;
        let image = Self::of(db, scratch).image();
        Ok(Self::from_image(&image))
    }

    pub(super) fn from_image(image: &[u8]) -> Self {
        let mut member = Self::new();
        member.install(image).expect("the image is valid");
        member
    }

    /// Creates a member that has committed the script.
    pub(super) fn with(script: &str) -> Self {
        let mut member = Self::new();
        member.write(script);
        member
    }

    fn of(db: Sqlite, directory: TempDir) -> Self {
        Self {
            machine: Scripts { failures: 0, db }.into(),
            directory,
            applied: 0,
        }
    }

    pub(super) fn db(&mut self) -> &mut Sqlite {
        let store: &mut dyn std::any::Any = self.machine.embedded_store().expect("there is a store");
        store.downcast_mut().expect("the store is SQLite")
    }

    pub(super) fn apply(&mut self, script: &str) -> String {
        self.applied += 1;
        let id = EntryId::new(Index(self.applied), Term(1));
        let command = Typed::<Scripts>::encode(script.to_owned()).expect(script);
        self.machine.apply(id, command).expect(script)
    }

    /// Applies and commits a script that must succeed.
    pub(super) fn write(&mut self, script: &str) {
        assert_eq!(self.apply(script), "ok", "{script}");
        self.commit();
    }

    pub(super) fn in_command<T>(&mut self, start: CommandStart, code: impl FnOnce(&mut Sqlite) -> T) -> T {
        self.db().begin_command(start);
        let result = code(self.db());
        self.db().end_command();
        result
    }

    pub(super) fn commit(&mut self) {
        self.db()
            .commit(b"committed", Durability::Unsynced)
            .expect("the commit succeeds");
    }

    pub(super) fn query(&mut self, script: &str) -> String {
        self.machine.query(script.to_owned())
    }

    /// Closes the store, which loses its open transaction.
    pub(super) fn stop(self) -> TempDir {
        self.directory
    }

    pub(super) fn restart(&mut self) {
        let path = self.directory.path().to_owned();
        self.db().open(&path).expect("the store opens again");
    }

    pub(super) fn begin_image(&mut self) -> Image {
        self.db()
            .image()
            .expect("the store is readable")
            .expect("SQLite has images")
    }

    pub(super) fn image(&mut self) -> Vec<u8> {
        finish_image(self.begin_image()).expect("the image passes verification")
    }

    pub(super) fn install(&mut self, mut image: &[u8]) -> io::Result<()> {
        self.db().install_image(&mut image, b"installed")
    }

    /// The rows that members compare. They are sorted because the node's hash ignores their order.
    pub(super) fn contents(&mut self) -> Vec<(String, Vec<u8>)> {
        let rows = self.db().checkpoint().expect("the store is readable");
        let mut rows: Vec<_> = rows
            .map(|row| row.expect("the row is readable"))
            .map(|row| (row.table, row.bytes))
            .collect();
        rows.sort();
        rows
    }

    pub(super) fn path(&self, file: &str) -> PathBuf {
        self.directory.path().join(file)
    }

    pub(super) fn size(&self, file: &str) -> u64 {
        self.path(file).metadata().expect(file).len()
    }
}

pub(super) fn directory() -> TempDir {
    TempDir::new().expect("the temporary directory is writable")
}

pub(super) fn file_names(directory: &Path) -> Vec<String> {
    let entries = fs::read_dir(directory).expect("the directory exists").flatten();
    let mut names: Vec<_> = entries
        .map(|entry| entry.file_name().to_string_lossy().into_owned())
        .collect();
    names.sort();
    names
}

pub(super) fn finish_image(image: Image) -> io::Result<Vec<u8>> {
    let pieces = image.pieces.collect::<io::Result<Vec<_>>>()?;
    (image.verify)()?;
    Ok(pieces.concat())
}

/// A store with an application's own functions, collation and tokenizer.
pub(super) fn extended() -> Sqlite {
    Sqlite::default().on_connect(extend)
}

/// Runs a script on a database file without Quorate.
pub(super) fn plain(path: &Path, script: &str) -> Connection {
    let db = Connection::open(path).expect("the file opens");
    extend(&db).expect("the extensions are valid");
    run(&db, &format!("PRAGMA synchronous = OFF\n{script}")).expect(script);
    db
}

fn extend(db: &Connection) -> rusqlite::Result<()> {
    super::tokenizer::register(db);
    let deterministic = FunctionFlags::SQLITE_UTF8 | FunctionFlags::SQLITE_DETERMINISTIC;
    db.create_scalar_function("twice", 1, deterministic, |call| Ok(2 * call.get::<i64>(0)?))?;
    db.create_scalar_function("hostname", 0, FunctionFlags::SQLITE_UTF8, |_| Ok("host"))?;
    db.create_collation("reversed", |left, right| right.cmp(left))
}

pub(super) fn query(db: &Sqlite, script: &str) -> QueryTask<Result<String, SqlError>> {
    let script = script.to_owned();
    db.query(move |db| run(db, &script))
}

/// Runs one cached statement per line, and returns all rows. The prefix `try` ignores a statement's error.
pub(super) fn run(db: &Connection, script: &str) -> Result<String, SqlError> {
    let mut output = Vec::new();
    for line in script.lines().map(str::trim).filter(|line| !line.is_empty()) {
        match line.strip_prefix("try ") {
            Some(sql) => drop(rows(db, sql)),
            None => output.extend(rows(db, line)?),
        }
    }
    Ok(output.join(" "))
}

fn rows(db: &Connection, sql: &str) -> rusqlite::Result<Vec<String>> {
    let format_row = |row: &rusqlite::Row<'_>| {
        let values = (0..row.as_ref().column_count()).map(|column| match row.get_ref_unwrap(column) {
            ValueRef::Null => "NULL".to_owned(),
            ValueRef::Integer(number) => number.to_string(),
            ValueRef::Real(number) => number.to_string(),
            ValueRef::Text(text) => String::from_utf8_lossy(text).into_owned(),
            ValueRef::Blob(blob) => hex(blob),
        });
        Ok(values.collect::<Vec<_>>().join("|"))
    };
    db.prepare_cached(sql)?.query_map([], format_row)?.collect()
}

fn describe(result: Result<String, SqlError>) -> String {
    match result {
        Ok(rows) if rows.is_empty() => "ok".to_owned(),
        Ok(rows) => rows,
        Err(error) => format!("error: {error}"),
    }
}

pub(super) fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

/// A statement that adds rows of the given size to `t (a)`.
pub(super) fn fill(rows: u32, bytes: u32) -> String {
    format!(
        "WITH n (i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n LIMIT {rows}) \
         INSERT INTO t SELECT printf('%{bytes}d', random()) FROM n"
    )
}

/// A database with everything that a copy of rows would lose.
pub(super) const RICH: &str = "
    CREATE TABLE t (a)
    INSERT INTO t (rowid, a) VALUES (3, NULL), (5, -1), (8, 1.5), (13, 'é'), (21, x'00ff')
    CREATE TABLE posts (id INTEGER PRIMARY KEY AUTOINCREMENT, body COLLATE reversed, double AS (twice(id)))
    CREATE INDEX by_body ON posts (body)
    CREATE VIRTUAL TABLE search USING fts5(body, content=posts, content_rowid=id)
    CREATE TRIGGER added AFTER INSERT ON posts BEGIN INSERT INTO search (rowid, body) VALUES (new.id, new.body); END
    INSERT INTO posts (body) VALUES ('red fox'), ('red hen')
    INSERT INTO search (search, rank) VALUES ('rank', 'bm25(10.0)')
    CREATE VIRTUAL TABLE contentless USING fts5(body, content='')
    INSERT INTO contentless (rowid, body) VALUES (7, 'blue')
    CREATE VIRTUAL TABLE legacy USING fts4(body, content='')
    INSERT INTO legacy (docid, body) VALUES (9, 'green')
    CREATE VIRTUAL TABLE boxes USING rtree(id, low, high)
    INSERT INTO boxes VALUES (1, 2, 3)
    CREATE TABLE pairs (k PRIMARY KEY, v) WITHOUT ROWID
    INSERT INTO pairs VALUES (1, 2)
    CREATE VIEW bodies AS SELECT body FROM posts
    ANALYZE posts
    PRAGMA user_version = 4
    PRAGMA application_id = 5";
