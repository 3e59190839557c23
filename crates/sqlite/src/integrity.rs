//! Finds corruption that no statement has reported yet, and repairs indexes.
//!
//! A wrong index entry makes lookups miss rows without any error. Members compare only the rows of their tables, and an
//! image copies pages without parsing them, so each member checks its own indexes against its tables.
//!
//! - A finding counts only if data cannot cause it. Otherwise it would stop every member.
//! - A check of an open database runs on its own thread, and never delays a command.
//! - A repair changes no row, and is kept only if the database passes the check afterward.

use std::fs::File;
use std::io::{self, Read};
use std::path::Path;
use std::sync::{Arc, OnceLock};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use rusqlite::{Connection, ErrorCode};

use crate::checkpointer::Scan;
use crate::error::{StorageError, is_storage_error};
use crate::failure::Failure;
use crate::native;
use crate::schema::quoted;

/// Fails if a b-tree or the list of free pages is corrupt, or an index disagrees with its table. The connection cannot
/// use virtual tables afterward.
pub(crate) fn check(db: &Connection) -> Result<(), StorageError> {
    // A virtual table that cannot be opened would prevent the whole check. Shadow tables are still checked.
    native::drop_modules(db);
    if run(db, &format!("integrity_check({MAX_FINDINGS})"))?.is_ok() {
        return Ok(());
    }

    // An expression has failed, or needs a collation or function that is not registered. This pragma does not compare
    // indexes with their tables, so the tables are then checked one by one.
    let _ = run(db, &format!("quick_check({MAX_FINDINGS})"))?;
    let mut select = db.prepare("SELECT DISTINCT tbl_name FROM main.sqlite_schema WHERE type = 'index'")?;
    for table in select.query_map([], |row| row.get::<_, String>(0))? {
        let table = table?;
        if let Err(error) = run(db, &format!("integrity_check({})", quoted(&table)))? {
            tracing::warn!(table, %error, "failed to compare the indexes of a table with its rows");
        }
    }
    Ok(())
}

/// Runs one of SQLite's checks. The inner result is an error that data or the schema can cause on every member.
fn run(db: &Connection, pragma: &str) -> Result<rusqlite::Result<()>, StorageError> {
    let is_cancelled =
        |error: &rusqlite::Error| error.sqlite_error_code() == Some(ErrorCode::OperationInterrupted);
    match native::with_backward_read_ahead(|| first_problem(db, pragma)) {
        Ok(None) => Ok(Ok(())),
        Ok(Some(problem)) => Err(StorageError::Corrupt(problem)),
        Err(error) if is_storage_error(&error) || is_cancelled(&error) => Err(error.into()),
        Err(error) => Ok(Err(error)),
    }
}

fn first_problem(db: &Connection, pragma: &str) -> rusqlite::Result<Option<String>> {
    let mut statement = db.prepare(&format!("PRAGMA main.{pragma}"))?;
    let mut findings = statement.query([])?;
    while let Some(row) = findings.next()? {
        // A corrupt name need not be valid UTF-8.
        let finding = String::from_utf8_lossy(row.get_ref(0)?.as_bytes()?);
        if let Some(problems) = finding.strip_prefix("*** in database main ***") {
            return Ok(Some(problems.trim().lines().take(1).collect()));
        }
        if CORRUPTION_FINDINGS.iter().any(|start| finding.starts_with(start)) {
            return Ok(Some(finding.into_owned()));
        }
    }
    Ok(None)
}

/// Checks a database, and rebuilds its indexes if that makes it pass. Otherwise, returns what the first check found.
///
/// This also adapts the indexes to a changed collation or function. If it was a row that was corrupt, the new index
/// hides that, and only a comparison with other members can find it.
pub(crate) fn check_and_repair(db: &mut Connection) -> Result<(), StorageError> {
    let Err(failure) = check(db).map_err(Failure::new) else {
        return Ok(());
    };
    if !failure.is_corruption() {
        return Err(failure.into());
    }

    let transaction = db.transaction()?;
    let rebuilt = transaction.execute_batch("REINDEX").map_err(StorageError::from);
    if let Err(error) = rebuilt.and_then(|()| check(&transaction)) {
        tracing::warn!(%error, "rebuilding the indexes did not repair the SQLite database");
        return Err(failure.into());
    }
    transaction.commit()?;
    tracing::warn!(
        problem = %failure,
        "rebuilt the indexes of the SQLite database, because they disagreed with its tables; unless a collation or \
         function has changed, the row itself may be corrupt"
    );
    Ok(())
}

/// Checks and repairs a database from a snapshot or backup, which may be the last copy. It is accepted if only an index
/// remains wrong, for example a unique one over duplicate rows.
pub(crate) fn admit_copy(db: &mut Connection) -> Result<(), StorageError> {
    // Only the main file is renamed, so nothing may be written to a WAL. A failed repair needs the rollback journal.
    db.execute_batch("PRAGMA journal_mode = DELETE; PRAGMA synchronous = OFF")?;
    match check_and_repair(db).map_err(Failure::new) {
        Err(failure) if failure.is_corruption() => {
            let structure = run(db, &format!("quick_check({MAX_FINDINGS})"));
            if let Err(error) = structure
                && !matches!(&error, StorageError::Corrupt(problem) if problem.starts_with(WRONG_COUNT))
            {
                return Err(error);
            }
            tracing::error!(problem = %failure, "an index of the SQLite database is corrupt and cannot be rebuilt");
            Ok(())
        }
        result => Ok(result?),
    }
}

/// Fails if the header of a closed database has a version that SQLite reports as unsupported instead of as corrupt. No
/// release of SQLite 3 writes such a version.
pub(crate) fn check_header(database: &Path) -> Result<(), StorageError> {
    let mut header = [0; 48];
    if File::open(database)
        .and_then(|mut file| file.read_exact(&mut header))
        .is_err()
    {
        return Ok(());
    }
    let (write_version, schema_format) = (header[18], header[47]);
    if write_version > 2 || schema_format > 4 {
        return Err(StorageError::Corrupt(
            "the header has an invalid version".to_owned(),
        ));
    }
    Ok(())
}

/// A [`check`] that runs on its own thread. Dropping it cancels the check.
pub(crate) struct BackgroundCheck {
    thread: JoinHandle<Result<(), Failure>>,
    _interest: Arc<()>,
}

impl BackgroundCheck {
    /// Starts checking the commit that `scan` sees. Corruption is also stored in `corruption`.
    pub(crate) fn start(mut scan: Scan, corruption: Arc<OnceLock<Failure>>) -> Result<Self, StorageError> {
        let interest = Arc::new(());
        let watcher = Arc::downgrade(&interest);
        let is_cancelled = move || {
            // Otherwise, a thread that handles a command can wait for this check's whole time slice.
            std::thread::yield_now();
            watcher.strong_count() == 0
        };
        scan.db
            .progress_handler(STEPS_BETWEEN_PAUSES, Some(is_cancelled))?;

        let thread = std::thread::Builder::new()
            .name("sqlite-verify".to_owned())
            .spawn(move || {
                let result = check(&scan.db).map_err(Failure::new);
                if let Err(failure) = &result
                    && failure.is_corruption()
                {
                    corruption.get_or_init(|| failure.clone());
                }
                result
            })?;
        Ok(Self {
            thread,
            _interest: interest,
        })
    }

    pub(crate) fn wait(self) -> Result<(), Failure> {
        let panicked = |_| Err(Failure::new(io::Error::other("the integrity check panicked")));
        self.thread.join().unwrap_or_else(panicked)
    }
}

/// Schedules the checks of an open database, so that they take a small share of one core whatever its size.
pub(crate) struct Scrubber {
    running: Option<(BackgroundCheck, Instant)>,
    is_requested: bool,
    next_start: Instant,
}

impl Scrubber {
    pub(crate) fn new() -> Self {
        Self {
            running: None,
            is_requested: false,
            next_start: Instant::now(),
        }
    }

    /// Requests a check after the current pause.
    pub(crate) fn request(&mut self) {
        self.is_requested = true;
    }

    /// Cancels a running check, and repeats it after the usual pause.
    pub(crate) fn postpone(&mut self) {
        if let Some((_check, started)) = self.running.take() {
            tracing::warn!(
                "postponed the integrity check of the SQLite database, because its WAL is too large"
            );
            self.pause_after(started);
            self.request();
        }
    }

    /// Collects the result of a finished check, or calls `start` if the next check is due.
    pub(crate) fn poll(
        &mut self,
        start: impl FnOnce() -> Result<BackgroundCheck, StorageError>,
    ) -> Result<(), StorageError> {
        let now = Instant::now();
        if let Some((check, started)) = self.running.take_if(|(check, _)| check.thread.is_finished()) {
            self.pause_after(started);
            check.wait()?;
        }
        if self.is_requested && self.running.is_none() && now >= self.next_start {
            self.is_requested = false;
            self.running = Some((start()?, now));
        }
        Ok(())
    }

    fn pause_after(&mut self, started: Instant) {
        self.next_start = Instant::now() + MIN_PAUSE.max(started.elapsed() * PAUSE_FACTOR);
    }
}

/// The beginnings of the findings about records and indexes. The others report violated constraints or imprecise
/// floating-point values, which every member may have.
const CORRUPTION_FINDINGS: [&str; 5] = [
    "database disk image is malformed",
    "row ",
    "rowid not at end-of-record",
    WRONG_COUNT,
    "non-unique entry in index",
];
/// The only finding about indexes that `quick_check` also reports.
const WRONG_COUNT: &str = "wrong # of entries in index";
/// Large, so that violated constraints do not hide a corrupt index. The limit bounds the report about a ruined file.
const MAX_FINDINGS: u32 = 500_000;
const STEPS_BETWEEN_PAUSES: i32 = 10_000;
/// Checks run for at most 2% of the time.
const PAUSE_FACTOR: u32 = 50;
const MIN_PAUSE: Duration = Duration::from_secs(1);
