//! The connection on which commands run.
//!
//! One SQLite transaction spans many commands, and members commit and restart at different points. A command must not
//! be able to notice that. Each write therefore behaves as if it had a new connection and its own transaction:
//!
//! - It runs in a savepoint. Whatever could make a later commit fail is checked before the savepoint is released.
//! - No connection state passes from one write to the next.
//! - An error that every member encounters fails only the write. A storage failure is kept, and stops the member.

mod authorizer;
mod definitions;
mod functions;
mod guards;
mod savepoint;
mod validation;

use std::cell::{Cell, OnceCell};
use std::collections::BTreeSet;

use quorate::store::{CommandEnd, CommandStart};
use rusqlite::config::DbConfig::SQLITE_DBCONFIG_ENABLE_FKEY;
use rusqlite::{Connection, ffi};

use self::savepoint::Savepoint;
use crate::error::{Rejection, StorageError, sqlite_error};
use crate::failure::Failure;
use crate::meter::{Meter, StepLimits};
use crate::scope::{ForeignKeys, Scope};
use crate::{mark, native, schema};

pub(crate) struct Writer {
    /// Declared before `db`, so that they are dropped first.
    statements: savepoint::Statements,
    db: Connection,
    /// The application's setting, which is either `Enforced` or `Disabled`.
    foreign_keys: ForeignKeys,
    rejected_functions: BTreeSet<String>,
    command: Cell<Option<Command>>,
    /// True if the last command was interrupted at its limit.
    has_exceeded_limit: Cell<bool>,
    has_savepoint: Cell<bool>,
    features: Cell<schema::Features>,
    /// True if the schema or the statistics may have changed in the open transaction.
    has_schema_changes: Cell<bool>,
    failure: OnceCell<Failure>,
}

/// What a closure may do.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Access {
    Read,
    Write,
    WriteWithoutForeignKeys,
}

/// The progress of the command that is being applied.
#[derive(Clone, Copy)]
struct Command {
    start: CommandStart,
    random_state: u64,
    meter: Meter,
    /// The number of closures that have run without causing a rollback.
    completed: u64,
    is_rolled_back: bool,
}

impl Writer {
    /// Configures the connection. The caller begins the first transaction.
    pub(crate) fn new(mut db: Connection) -> Result<Self, StorageError> {
        // `auto_vacuum` takes effect only in a new database. With `synchronous = NORMAL`, a power failure can lose
        // recent commits but cannot corrupt the file. The checkpointer replaces automatic checkpoints.
        db.execute_batch(
            "PRAGMA auto_vacuum = INCREMENTAL;
             PRAGMA journal_mode = WAL;
             PRAGMA synchronous = NORMAL;
             PRAGMA wal_autocheckpoint = 0;
             PRAGMA journal_size_limit = 16777216",
        )?;
        mark::create_table(&db)?;
        let rejected_functions = functions::install(&db)?;
        guards::install(&mut db)?;
        let is_enforced = db.db_config(SQLITE_DBCONFIG_ENABLE_FKEY)?;
        Ok(Self {
            foreign_keys: if is_enforced {
                ForeignKeys::Enforced
            } else {
                ForeignKeys::Disabled
            },
            rejected_functions,
            command: Cell::new(None),
            has_exceeded_limit: Cell::new(false),
            has_savepoint: Cell::new(false),
            features: Cell::new(schema::features(&db)?),
            has_schema_changes: Cell::new(false),
            failure: OnceCell::new(),
            statements: savepoint::Statements::prepare(&db)?,
            db,
        })
    }

    /// The connection, for this crate's own statements.
    pub(crate) fn connection(&self) -> &Connection {
        &self.db
    }

    pub(crate) fn failure(&self) -> Option<&Failure> {
        self.failure.get()
    }

    pub(crate) fn is_in_command(&self) -> bool {
        self.command.get().is_some()
    }

    pub(crate) fn has_schema_changes(&self) -> bool {
        self.has_schema_changes.get()
    }

    pub(crate) fn begin(&self) -> rusqlite::Result<()> {
        self.has_schema_changes.set(false);
        self.db.execute_batch("BEGIN IMMEDIATE")
    }

    /// Discards the open transaction, unless SQLite has already done so, and begins another one.
    pub(crate) fn rollback(&mut self) -> rusqlite::Result<()> {
        native::count_steps(&mut self.db)?;
        if !self.db.is_autocommit() {
            self.db.execute_batch("ROLLBACK")?;
        }
        if self.has_schema_changes() {
            self.reset_connection()?;
        }
        self.begin()
    }

    pub(crate) fn begin_command(&self, start: CommandStart, steps: StepLimits) {
        self.command.set(Some(Command {
            start,
            random_state: start.seed,
            meter: Meter::new(start.work_limit, steps),
            completed: 0,
            is_rolled_back: false,
        }));
    }

    pub(crate) fn end_command(&self) -> CommandEnd {
        let command = self.command.take();
        self.has_exceeded_limit
            .set(command.is_some_and(|it| it.meter.is_exceeded()));
        match command {
            Some(command) if command.is_rolled_back => CommandEnd::RolledBack {
                earlier_writes: command.completed,
            },
            Some(_) | None => CommandEnd::Completed,
        }
    }

    pub(crate) fn has_exceeded_limit(&self) -> bool {
        self.has_exceeded_limit.get()
    }

    /// Runs the application's closure, and keeps its changes only if it succeeds and can be replicated.
    pub(crate) fn run<T, E: From<rusqlite::Error>>(
        &self,
        access: Access,
        code: impl FnOnce(&Connection) -> Result<T, E>,
    ) -> Result<T, E> {
        if self.has_savepoint.get() {
            // Only reads can be nested, because a write borrows the store exclusively.
            return code(&self.db);
        }
        let mut scope = self.new_scope(access)?;
        // The caller may be inside a closure of another store, for example to compare two members.
        let result = Scope::suspend(|| Savepoint::open(self, access, &mut scope)?.run(code));
        self.check()?;
        match scope.rejection {
            Some(rejection) => Err(rusqlite::Error::from(rejection).into()),
            None => result,
        }
    }

    /// Checks the SQL text of a table or trigger for expressions that every write would have to reject.
    pub(crate) fn check_definition(&self, sql: &str) -> Result<(), Rejection> {
        definitions::check(sql, &self.rejected_functions)
    }

    fn new_scope(&self, access: Access) -> rusqlite::Result<Scope> {
        self.check()?;
        let mut scope = Scope {
            foreign_keys: self.foreign_keys,
            ..Scope::default()
        };
        if access == Access::WriteWithoutForeignKeys {
            scope.foreign_keys = ForeignKeys::Suspended;
        }
        match self.command.get() {
            None if access == Access::Read => {}
            None => return Err(Rejection::OutsideCommand.into()),
            Some(command)
                if command.is_rolled_back || command.start.write_limit == Some(command.completed) =>
            {
                return Err(Rejection::AfterRollback.into());
            }
            Some(command) if command.start.canceled_write == Some(command.completed) => {
                return Err(Rejection::Canceled.into());
            }
            Some(command) => {
                scope.meter = command.meter;
                scope.time = Some(command.start.time);
                scope.random_state = command.random_state;
            }
        }
        Ok(scope)
    }

    /// Makes the connection equivalent to that of a member that has just restarted. In particular, the query planner
    /// must use the stored statistics, because the plan determines the order in which a statement visits rows.
    fn reset_connection(&self) -> rusqlite::Result<()> {
        self.db.flush_prepared_statement_cache();
        self.db.execute_batch("PRAGMA writable_schema = RESET")?;
        self.features.set(schema::features(&self.db)?);
        Ok(())
    }

    fn check(&self) -> rusqlite::Result<()> {
        match self.failure() {
            Some(failure) => Err(self.fail(failure.clone())),
            None => Ok(()),
        }
    }

    /// Records a storage failure. The node finds it before it responds to the command, and stops.
    fn fail(&self, cause: impl Into<StorageError>) -> rusqlite::Error {
        sqlite_error(
            ffi::SQLITE_IOERR,
            self.failure.get_or_init(|| Failure::new(cause)),
        )
    }
}
