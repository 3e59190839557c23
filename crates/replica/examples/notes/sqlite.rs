//! SQLite as the store of a state machine. Copy this file into your program: it works for any tables.
//!
//! It needs `rusqlite` with the feature `hooks`.

use std::io::{self, Error};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, mpsc};

use quorate::store::{Checkpoint, Durability, Row, Store};
use rusqlite::config::DbConfig::{SQLITE_DBCONFIG_ENABLE_FKEY, SQLITE_DBCONFIG_NO_CKPT_ON_CLOSE};
use rusqlite::types::{Value, ValueRef};
use rusqlite::{Connection, ErrorCode, OpenFlags, OptionalExtension, ffi, params_from_iter};

#[derive(Debug, Default)]
pub(crate) struct Sqlite {
    path: PathBuf,
    connection: Option<Connection>,
    may_commit: Arc<AtomicBool>,
    failure: Option<String>,
    /// The table whose rows are being inserted, and the beginning of the statement for that.
    inserting: (String, String),
}

impl Sqlite {
    /// A database from which `Setup::bootstrap` begins a cluster. It is only read.
    #[allow(dead_code, reason = "a new service has none")]
    pub(crate) fn existing(path: impl Into<PathBuf>) -> Self {
        let path = path.into();
        Self {
            path,
            ..Self::default()
        }
    }

    /// The connection for a query.
    pub(crate) fn read(&self) -> &Connection {
        self.connection.as_ref().expect("the node has opened the store")
    }

    /// Makes the changes of a command, all or none. An error that all members meet, such as a violated constraint, is
    /// only returned. Any other also stops this member, so `change` must pass on the errors that it gets.
    pub(crate) fn write<T>(
        &mut self,
        change: impl FnOnce(&Connection) -> rusqlite::Result<T>,
    ) -> Result<T, String> {
        use ErrorCode::{ConstraintViolation, TooBig, TypeMismatch, Unknown};
        let run = |sql| self.read().prepare_cached(sql)?.execute([]);
        let done = run("SAVEPOINT command").and_then(|_| {
            let done = isolated(self.read(), change);
            if done.is_err() && !self.read().is_autocommit() {
                run("ROLLBACK TO command")?;
            }
            let released = run("RELEASE command");
            done.and_then(|value| released.map(|_| value))
        });
        done.map_err(|error| match error.sqlite_error_code() {
            None | Some(ConstraintViolation | TooBig | TypeMismatch | Unknown) => error.to_string(),
            Some(_) => self.failure.insert(error.to_string()).clone(),
        })
    }

    fn run(&self, statements: &str) -> io::Result<()> {
        self.read().execute_batch(statements).map_err(Error::other)
    }
}

impl Store for Sqlite {
    fn open(&mut self, folder: &Path) -> io::Result<()> {
        self.path = folder.join("state.db");
        let db = (self.connection).insert(Connection::open(&self.path).map_err(Error::other)?);
        // With `OFF` in place of `NORMAL`, a loss of power could ruin the file.
        let settings =
            "PRAGMA journal_mode = WAL; PRAGMA synchronous = NORMAL; PRAGMA journal_size_limit = 67108864";
        db.execute_batch(settings).map_err(Error::other)?;
        let may_commit = Arc::clone(&self.may_commit);
        let veto = Some(move || !may_commit.swap(false, Relaxed));
        db.commit_hook(veto).map_err(Error::other)?;
        self.run(
            "PRAGMA foreign_keys = ON; BEGIN IMMEDIATE; CREATE TABLE IF NOT EXISTS quorate_mark (mark BLOB)",
        )
    }

    fn mark(&mut self) -> io::Result<Option<Vec<u8>>> {
        let mark = (self.read()).query_row("SELECT mark FROM quorate_mark", [], |row| row.get(0));
        mark.optional().map_err(Error::other)
    }

    fn commit(&mut self, mark: &[u8], durability: Durability) -> io::Result<()> {
        self.check()?;
        let replace = "REPLACE INTO quorate_mark (rowid, mark) VALUES (1, ?)";
        self.read().execute(replace, [mark]).map_err(Error::other)?;
        self.may_commit.store(true, Relaxed);
        self.run("COMMIT")?;
        if durability == Durability::Synced {
            // SQLite syncs the database itself before it reuses its log. It holds no lock on the log's file.
            std::fs::File::open(self.path.with_extension("db-wal"))?.sync_data()?;
            self.run("PRAGMA foreign_keys = ON")?;
        }
        self.run("BEGIN IMMEDIATE")
    }

    fn check(&mut self) -> io::Result<()> {
        match &self.failure {
            Some(failure) => Err(Error::other(failure.clone())),
            None if self.read().is_autocommit() => Err(Error::other("a statement has ended the transaction")),
            None => Ok(()),
        }
    }

    fn checkpoint(&mut self) -> io::Result<Checkpoint> {
        // Before SQLite 3.51.3, two connections that write could corrupt the file.
        let flags = match self.connection.is_some() && rusqlite::version_number() >= 3_051_003 {
            true => OpenFlags::SQLITE_OPEN_READ_WRITE,
            false => OpenFlags::SQLITE_OPEN_READ_ONLY,
        };
        let view = Connection::open_with_flags(&self.path, flags).map_err(Error::other)?;
        (view.set_db_config(SQLITE_DBCONFIG_NO_CKPT_ON_CLOSE, true)).map_err(Error::other)?;
        let wal = self.path.with_extension("db-wal");
        // The first read fixes the view.
        let objects = view.execute_batch("BEGIN").and_then(|()| objects(&view));
        let (objects, (sender, receiver)) = (objects.map_err(Error::other)?, mpsc::sync_channel(16));
        std::thread::Builder::new().spawn(move || {
            let (mut batch, mut bytes) = (Vec::new(), 0);
            let dumped = dump(&view, &objects, &mut |row| {
                bytes += row.bytes.len() + 64;
                batch.push(Ok(row));
                if bytes >= 256 << 10 {
                    bytes = 0;
                    sender.send(std::mem::take(&mut batch))?;
                }
                Ok(())
            });
            let view = (wal.metadata().is_ok_and(|it| it.len() > 64 << 20)).then_some(view);
            batch.extend(dumped.err().map(Error::other).map(Err));
            drop((sender.send(batch), sender));
            // SQLite's log has grown behind the view, and the next commit would take seconds to move it into the
            // database. Each pass here moves what was written during the one before.
            view.map(|it| it.execute_batch(&format!("COMMIT; {}", "PRAGMA wal_checkpoint;".repeat(16))))
        })?;
        Ok(Box::new(receiver.into_iter().flatten()))
    }

    fn clear(&mut self) -> io::Result<()> {
        // A row may come before the one to which it refers.
        (self.read().set_db_config(SQLITE_DBCONFIG_ENABLE_FKEY, false)).map_err(Error::other)?;
        self.inserting = Default::default();
        let objects = objects(self.read()).map_err(Error::other)?;
        let mut own = objects.iter().filter(|(_, name, _)| name != SEQUENCES);
        own.try_for_each(|(kind, name, _)| self.run(&format!("DROP {kind} IF EXISTS {}", quoted(name))))
    }

    fn insert(&mut self, Row { table, bytes }: Row) -> io::Result<()> {
        if table == SCHEMA {
            return self.run(&String::from_utf8_lossy(&bytes));
        }
        let (places, values) = decode(&bytes).ok_or(io::ErrorKind::InvalidData)?;
        if self.inserting.0 != table {
            let (name, columns) = (
                quoted(&table),
                columns(self.read(), &table).map_err(Error::other)?,
            );
            // The rows of other tables have counted their sequences up.
            self.run(&format!("DELETE FROM {name}"))?;
            self.inserting = (table, format!("INSERT INTO {name} ({columns})"));
        }
        let sql = format!("{} VALUES ({})", self.inserting.1, places.join(","));
        let inserted =
            (self.read().prepare_cached(&sql)).and_then(|mut it| it.execute(params_from_iter(values)));
        inserted.map(drop).map_err(Error::other)
    }
}

/// Runs a change as if it had a connection and a transaction of its own.
#[allow(unsafe_code, reason = "rusqlite has neither call")]
fn isolated<T>(
    db: &Connection,
    change: impl FnOnce(&Connection) -> rusqlite::Result<T>,
) -> rusqlite::Result<T> {
    // SAFETY: the connection is open, and only this thread uses it.
    unsafe { ffi::sqlite3_set_last_insert_rowid(db.handle(), 0) };
    let (value, which, mut violated) = (change(db)?, ffi::SQLITE_DBSTATUS_DEFERRED_FKS, 0);
    // SAFETY: as above, and both numbers outlive the call.
    unsafe { ffi::sqlite3_db_status(db.handle(), which, &mut violated, &mut 0, 0) };
    let failure = rusqlite::Error::SqliteFailure(ffi::Error::new(ffi::SQLITE_CONSTRAINT_FOREIGNKEY), None);
    if violated == 0 { Ok(value) } else { Err(failure) }
}

/// The kind, name and definition of a table, index, view or trigger.
type Object = (String, String, String);
type Outcome = Result<(), Box<dyn std::error::Error + Send + Sync>>;

/// The tables come first, so that no trigger fires while their rows are inserted.
fn objects(db: &Connection) -> rusqlite::Result<Vec<Object>> {
    let sql = "SELECT type, name, sql FROM sqlite_schema
               WHERE sql NOT NULL AND name != 'quorate_mark' AND name NOT GLOB 'sqlite_stat*'
               AND name NOT IN (SELECT name FROM pragma_table_list WHERE type = 'shadow')
               ORDER BY type != 'table', name = 'sqlite_sequence', rowid";
    db.prepare(sql)?.query_map([], |row| row.try_into())?.collect()
}

/// The columns that make up a row. The rowid decides the order of rows, and so belongs to them.
fn columns(db: &Connection, table: &str) -> rusqlite::Result<String> {
    let sql = "SELECT group_concat(printf('\"%w\"', name)) FROM (
               SELECT '_rowid_' AS name FROM pragma_table_list(?1) WHERE NOT wr
               UNION ALL SELECT name FROM pragma_table_info(?1))";
    db.query_row(sql, [table], |row| row.get(0))
}

fn dump(db: &Connection, objects: &[Object], out: &mut dyn FnMut(Row) -> Outcome) -> Outcome {
    let mut out = |table: &str, bytes| {
        out(Row {
            table: table.to_owned(),
            bytes,
        })
    };
    for (kind, name, sql) in objects {
        if name != SEQUENCES {
            out(SCHEMA, sql.clone().into())?;
        }
        if kind == "table" {
            let mut select = db.prepare(&format!("SELECT {} FROM {}", columns(db, name)?, quoted(name)))?;
            for bytes in select.query_map([], encode)? {
                out(name, bytes?)?;
            }
        }
    }
    Ok(())
}

/// Each value is its type, a number of 8 bytes, and for a text or a blob that many bytes.
fn encode(row: &rusqlite::Row<'_>) -> rusqlite::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    for column in 0..row.as_ref().column_count() {
        let (kind, number, rest): (u8, u64, &[u8]) = match row.get_ref(column)? {
            ValueRef::Null => (0, 0, &[]),
            ValueRef::Integer(number) => (1, number.cast_unsigned(), &[]),
            ValueRef::Real(number) => (2, number.to_bits(), &[]),
            ValueRef::Text(text) => (3, text.len() as u64, text),
            ValueRef::Blob(blob) => (4, blob.len() as u64, blob),
        };
        bytes.push(kind);
        bytes.extend_from_slice(&number.to_le_bytes());
        bytes.extend_from_slice(rest);
    }
    Ok(bytes)
}

/// The placeholders and the values of a row.
fn decode(mut bytes: &[u8]) -> Option<(Vec<&str>, Vec<Value>)> {
    let (mut places, mut values) = (Vec::new(), Vec::new());
    while let Some(&kind) = bytes.split_off_first() {
        let number = u64::from_le_bytes(bytes.split_off(..8)?.try_into().ok()?);
        // A text need not be valid UTF-8.
        places.push(if kind == 3 { "CAST(? AS TEXT)" } else { "?" });
        values.push(match kind {
            0 => Value::Null,
            1 => Value::Integer(number.cast_signed()),
            2 => Value::Real(f64::from_bits(number)),
            _ => Value::Blob(bytes.split_off(..number.try_into().ok()?)?.to_vec()),
        });
    }
    Some((places, values))
}

fn quoted(name: &str) -> String {
    format!("\"{}\"", name.replace('"', "\"\""))
}

const SCHEMA: &str = "sqlite_schema";
const SEQUENCES: &str = "sqlite_sequence";
