//! The pool of read-only connections on which queries run.
//!
//! - The node starts a query only after committing the commands before it, so any later commit is recent enough.
//! - Each query runs in one read transaction, and so sees a single commit.
//! - While the database is being replaced, new queries wait. Running queries keep the old files open, and finish on them.
//! - There is at most one connection for each of the node's query threads.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::time::{Duration, Instant};

use parking_lot::{Condvar, Mutex, RwLock};
use quorate::Cancellation;
use rusqlite::hooks::{AuthAction, AuthContext, Authorization};
use rusqlite::{Connection, ffi};

use crate::connector::Connector;
use crate::error::{StorageError, not_open, sqlite_error};
use crate::native;
use crate::schema::is_inspection_pragma;

pub(crate) struct Readers {
    path: PathBuf,
    connector: Connector,
    pool: Mutex<Pool>,
    admission_changed: Condvar,
    /// Held for reading while a connection is being opened, so that its files all belong to one database.
    opening: RwLock<()>,
    /// Incremented to interrupt all running queries.
    interruptions: AtomicU64,
    /// Set if SQLite has reported corruption during a query, whose error the application may have ignored.
    has_seen_corruption: AtomicBool,
}

struct Pool {
    admission: Admission,
    idle: Vec<Reader>,
    /// Connections of earlier generations are not reused.
    generation: u64,
}

/// What happens to new queries.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Admission {
    Run,
    Wait,
    Fail,
}

struct Reader {
    db: Connection,
    /// Tells the connection's hooks when the running query must stop. `None` between queries.
    stop: Arc<Mutex<Option<Cancellation>>>,
    generation: u64,
}

impl Readers {
    pub(crate) fn new(path: PathBuf, connector: Connector) -> Self {
        Self {
            path,
            connector,
            pool: Mutex::new(Pool {
                admission: Admission::Wait,
                idle: Vec::new(),
                generation: 0,
            }),
            admission_changed: Condvar::new(),
            opening: RwLock::new(()),
            interruptions: AtomicU64::new(0),
            has_seen_corruption: AtomicBool::new(false),
        }
    }

    pub(crate) fn run<T, E: From<rusqlite::Error>>(
        self: &Arc<Self>,
        cancellation: &Cancellation,
        query: impl FnOnce(&Connection) -> Result<T, E>,
    ) -> Result<T, E> {
        let result =
            native::with_limited_temporary_files(|| self.run_on_pooled_connection(cancellation, query));
        if native::take_corruption_report() {
            self.has_seen_corruption.store(true, Relaxed);
        }
        result
    }

    /// Returns true if a query has encountered corruption since the last call.
    pub(crate) fn take_corruption_report(&self) -> bool {
        self.has_seen_corruption.swap(false, Relaxed)
    }

    fn run_on_pooled_connection<T, E: From<rusqlite::Error>>(
        self: &Arc<Self>,
        cancellation: &Cancellation,
        query: impl FnOnce(&Connection) -> Result<T, E>,
    ) -> Result<T, E> {
        let reader = self.take(cancellation)?;
        let interruptions = self.interruptions.load(Relaxed);
        let readers = Arc::clone(self);
        let cancellation = cancellation.clone();
        let start = Instant::now();
        let must_stop = move || {
            if start.elapsed() >= YIELD_AFTER {
                // Otherwise, a thread that handles a command can wait for this query's whole time slice.
                std::thread::yield_now();
            }
            readers.interruptions.load(Relaxed) != interruptions || cancellation.is_cancelled()
        };
        reader.db.prepare_cached("SAVEPOINT quorate_query")?.execute([])?;
        *reader.stop.lock() = Some(Cancellation::when(must_stop));

        let mut result = query(&reader.db);
        if result.is_err()
            && reader
                .stop
                .lock()
                .as_ref()
                .is_some_and(Cancellation::is_cancelled)
        {
            // The authorizer's error would not explain why the query was stopped.
            result = Err(interrupted().into());
        }

        // After an error here, or a panic above, the connection is closed instead of reused.
        if reader.end_query().is_ok() {
            let mut pool = self.pool.lock();
            if pool.generation == reader.generation {
                pool.idle.push(reader);
            }
        }
        result
    }

    pub(crate) fn set_admission(&self, admission: Admission) {
        self.pool.lock().admission = admission;
        self.admission_changed.notify_all();
    }

    /// Makes later queries use new connections, and waits for the connections that are being opened.
    pub(crate) fn discard_connections(&self) {
        let mut pool = self.pool.lock();
        pool.generation += 1;
        pool.idle.clear();
        drop(self.opening.write());
    }

    /// Makes the running queries fail with `SQLITE_INTERRUPT`.
    pub(crate) fn interrupt(&self) {
        self.interruptions.fetch_add(1, Relaxed);
    }

    fn take(&self, cancellation: &Cancellation) -> rusqlite::Result<Reader> {
        let mut pool = self.pool.lock();
        while pool.admission == Admission::Wait {
            if cancellation.is_cancelled() {
                return Err(interrupted());
            }
            self.admission_changed.wait_for(&mut pool, WAIT_BETWEEN_CHECKS);
        }
        if pool.admission == Admission::Fail {
            return Err(not_open());
        }
        if let Some(reader) = pool.idle.pop() {
            return Ok(reader);
        }

        let generation = pool.generation;
        let _opening = self.opening.read();
        drop(pool);
        self.connect(generation)
            .map_err(|error| sqlite_error(ffi::SQLITE_CANTOPEN, error))
    }

    fn connect(&self, generation: u64) -> Result<Reader, StorageError> {
        let mut db = self.connector.read_only(&self.path)?;
        // A read-only connection could still create temporary tables, which later queries would see.
        db.execute_batch("PRAGMA query_only = ON")?;

        let stop = Arc::new(Mutex::new(None));
        let watched = Arc::clone(&stop);
        let must_stop = move || watched.lock().as_ref().is_some_and(Cancellation::is_cancelled);
        db.progress_handler(STEPS_BETWEEN_CHECKS, Some(must_stop.clone()))?;
        // Steps are counted per statement, so a loop that prepares short statements never reaches the progress handler.
        db.authorizer(Some(move |context: AuthContext<'_>| {
            if context.action == AuthAction::Select && must_stop() {
                Authorization::Deny
            } else {
                authorize_query(context)
            }
        }))?;
        Ok(Reader { db, stop, generation })
    }
}

impl Reader {
    fn end_query(&self) -> rusqlite::Result<()> {
        *self.stop.lock() = None;
        self.db
            .prepare_cached("RELEASE quorate_query")?
            .execute([])
            .map(drop)
    }
}

fn interrupted() -> rusqlite::Error {
    sqlite_error(ffi::SQLITE_INTERRUPT, "interrupted")
}

/// Denies statements that would change the connection for later queries.
#[allow(clippy::wildcard_enum_match_arm, reason = "`query_only` prevents all writes")]
fn authorize_query(context: AuthContext<'_>) -> Authorization {
    match context.action {
        // The application's own transactions become part of the query's, which a savepoint holds open.
        AuthAction::Transaction { .. } => Authorization::Ignore,
        AuthAction::Attach { .. }
        | AuthAction::Unknown {
            code: ffi::SQLITE_ATTACH,
            ..
        } => Authorization::Deny,
        AuthAction::Pragma {
            pragma_name,
            pragma_value: Some(_),
        } if !is_inspection_pragma(&pragma_name.to_ascii_lowercase()) => Authorization::Deny,
        _ => Authorization::Allow,
    }
}

/// SQLite executes this many instructions in well under a millisecond.
const STEPS_BETWEEN_CHECKS: i32 = 2000;
const WAIT_BETWEEN_CHECKS: Duration = Duration::from_millis(50);
/// Queries that run for longer than this give way to other threads when all CPUs are busy.
const YIELD_AFTER: Duration = Duration::from_millis(100);
