//! Plain SQLite, with a new connection and a real transaction for each write. It uses no code from this crate.
//!
//! Only the documented differences are modeled: time and random values come from the log entry, and a command cannot
//! use the database after a `ROLLBACK` conflict.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use rusqlite::functions::FunctionFlags;
use rusqlite::types::Value;
use rusqlite::{Connection, ffi};
use tempfile::NamedTempFile;

use super::command::{Write, outcome};
use super::{App, Applied, dump, schemas};

pub(super) struct Oracle {
    file: NamedTempFile,
    commands: u64,
    /// The dump after those commands.
    contents: Vec<String>,
    pub(super) counts: Counts,
    /// The database files whose contents were compared.
    pub(super) compared: BTreeSet<String>,
}

/// How the writes of all runs have ended.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Counts {
    pub(super) successes: u64,
    pub(super) errors: u64,
    pub(super) rollbacks: u64,
    pub(super) failed_commits: u64,
    /// The errors and rollbacks that a trigger raised.
    pub(super) raised: u64,
}

impl Oracle {
    pub(super) fn new() -> Self {
        Self {
            file: NamedTempFile::new().unwrap(),
            commands: 0,
            contents: Vec::new(),
            counts: Counts::default(),
            compared: BTreeSet::new(),
        }
    }

    /// Applies the replica's latest command if it is new, and compares the outcomes and the contents.
    pub(super) fn check(&mut self, app: &App) {
        let Some(applied) = &app.latest else {
            // A new run has started.
            self.file = NamedTempFile::new().unwrap();
            self.commands = 0;
            return;
        };
        if app.commands != self.commands {
            self.commands += 1;
            assert_eq!(app.commands, self.commands);
            self.apply(applied);
            self.contents = dump::contents(&self.connect()).unwrap();
        }
        let contents = app.db.inspect(dump::contents).unwrap();
        for (actual, expected) in contents.iter().zip(&self.contents) {
            assert_eq!(actual, expected, "the contents differ from plain SQLite (right)");
        }
        assert_eq!(contents.len(), self.contents.len());
        let path: rusqlite::Result<_> = app.db.inspect(|db| Ok(db.path().unwrap().to_owned()));
        self.compared.insert(path.unwrap());
    }

    fn apply(&mut self, applied: &Applied) {
        let random_state = Arc::new(AtomicU64::new(applied.seed));
        let earlier_rollbacks = self.counts.rollbacks;
        for (write, actual) in applied.writes.iter().zip(&applied.outcomes) {
            let expected = if self.counts.rollbacks > earlier_rollbacks {
                rejected()
            } else {
                let db = self.connect();
                replace_clock(&db, applied.time).unwrap();
                replace_random(&db, Arc::clone(&random_state)).unwrap();
                self.transact(&db, write)
            };
            assert_eq!(
                *actual,
                outcome(expected),
                "{write:?} differs from plain SQLite (right)"
            );
        }
    }

    /// After an error, the caller rolls back by closing the connection.
    fn transact(&mut self, db: &Connection, write: &Write) -> rusqlite::Result<String> {
        db.execute_batch("BEGIN").unwrap();
        let result = write.run(db, || if db.is_autocommit() { rejected() } else { Ok(()) });
        self.counts.raised += u64::from(result.as_ref().is_err_and(|error| error.to_string() == "raised"));
        if db.is_autocommit() {
            self.counts.rollbacks += 1;
        } else if result.is_err() {
            self.counts.errors += 1;
        } else if let Err(error) = db.execute_batch("COMMIT") {
            self.counts.failed_commits += 1;
            return Err(error);
        } else {
            self.counts.successes += 1;
        }
        result
    }

    fn connect(&self) -> Connection {
        let db = Connection::open(self.file.path()).unwrap();
        schemas::register_collation(&db).unwrap();
        db.execute_batch("PRAGMA foreign_keys = ON; PRAGMA synchronous = OFF; PRAGMA journal_mode = MEMORY")
            .unwrap();
        db
    }
}

fn rejected<T>() -> rusqlite::Result<T> {
    Err(rusqlite::Error::SqliteFailure(
        ffi::Error::new(ffi::SQLITE_AUTH),
        None,
    ))
}

/// Replaces the date functions, which the generators use only for the current time, with constants.
fn replace_clock(db: &Connection, time: Duration) -> rusqlite::Result<()> {
    let seconds = time.as_millis() as f64 / 1000.0;
    for (name, conversion) in [
        ("current_timestamp", "datetime"),
        ("current_date", "date"),
        ("datetime", "datetime"),
        ("julianday", "julianday"),
    ] {
        let sql = format!("SELECT {conversion}(?, 'unixepoch')");
        let value: Value = db.query_row(&sql, [seconds], |row| row.get(0))?;
        db.create_scalar_function(name, -1, FunctionFlags::SQLITE_DETERMINISTIC, move |_| {
            Ok(value.clone())
        })?;
    }
    Ok(())
}

/// Uses SplitMix64. This also pins the sequence, which must stay the same for logs to be replayed.
fn replace_random(db: &Connection, state: Arc<AtomicU64>) -> rusqlite::Result<()> {
    let next = move || {
        state.fetch_add(0x9e37_79b9_7f4a_7c15, Relaxed);
        let rounds = [(30, 0xbf58_476d_1ce4_e5b9), (27, 0x94d0_49bb_1331_11eb), (31, 1)];
        rounds.iter().fold(state.load(Relaxed), |value, (shift, factor)| {
            (value ^ (value >> shift)).wrapping_mul(*factor)
        })
    };
    let next_for_blob = next.clone();
    db.create_scalar_function("random", 0, FunctionFlags::SQLITE_UTF8, move |_| {
        Ok(next().cast_signed())
    })?;
    db.create_scalar_function("randomblob", 1, FunctionFlags::SQLITE_UTF8, move |context| {
        let bytes = std::iter::repeat_with(&next_for_blob).flat_map(u64::to_le_bytes);
        Ok(Vec::from_iter(bytes.take(context.get::<u16>(0)?.into())))
    })
}
