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

use std::cell::{Cell, OnceCell};
use std::collections::BTreeSet;

use quorate::store::{CommandEnd, CommandStart};
use rusqlite::config::DbConfig::{SQLITE_DBCONFIG_DEFENSIVE, SQLITE_DBCONFIG_ENABLE_FKEY};
use rusqlite::hooks::Action;
use rusqlite::{Connection, OptionalExtension, ffi};

use crate::error::{Rejection, StorageError, sqlite_error};
use crate::scope::{ForeignKeys, Scope};
use crate::{mark, native, schema};

pub(crate) struct Writer {
    db: Connection,
    /// The application's setting, which is either `Enforced` or `Disabled`.
    foreign_keys: ForeignKeys,
    rejected_functions: BTreeSet<String>,
    command: Cell<Option<Command>>,
    has_virtual_tables: Cell<bool>,
    /// True if the schema or the statistics may have changed in the open transaction.
    has_schema_changes: Cell<bool>,
    failure: OnceCell<String>,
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
        install_guards(&mut db)?;
        let is_enforced = db.db_config(SQLITE_DBCONFIG_ENABLE_FKEY)?;
        Ok(Self {
            foreign_keys: if is_enforced {
                ForeignKeys::Enforced
            } else {
                ForeignKeys::Disabled
            },
            rejected_functions,
            command: Cell::new(None),
            has_virtual_tables: Cell::new(schema::has_virtual_tables(&db)?),
            has_schema_changes: Cell::new(false),
            failure: OnceCell::new(),
            db,
        })
    }

    /// The connection, for this crate's own statements.
    pub(crate) fn connection(&self) -> &Connection {
        &self.db
    }

    pub(crate) fn failure(&self) -> Option<&String> {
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
        self.db.progress_handler(0, None::<fn() -> bool>)?;
        if !self.db.is_autocommit() {
            self.db.execute_batch("ROLLBACK")?;
        }
        if self.has_schema_changes() {
            self.reset_connection()?;
        }
        self.begin()
    }

    pub(crate) fn begin_command(&self, start: CommandStart) {
        self.command.set(Some(Command {
            start,
            random_state: start.seed,
            completed: 0,
            is_rolled_back: false,
        }));
    }

    pub(crate) fn end_command(&self) -> CommandEnd {
        match self.command.take() {
            Some(command) if command.is_rolled_back => CommandEnd::RolledBack {
                earlier_writes: command.completed,
            },
            Some(_) | None => CommandEnd::Completed,
        }
    }

    /// Runs the application's closure, and keeps its changes only if it succeeds and can be replicated.
    pub(crate) fn run<T, E: From<rusqlite::Error>>(
        &self,
        access: Access,
        code: impl FnOnce(&Connection) -> Result<T, E>,
    ) -> Result<T, E> {
        let mut scope = self.new_scope(access)?;
        self.open_savepoint(access, &scope)
            .map_err(|error| self.fail(error))?;
        // The savepoint must be closed after a panic too, because a node survives a panic in a query or a migration.
        let mut savepoint = Savepoint {
            writer: self,
            access,
            scope: &mut scope,
            is_kept: false,
        };
        let mut result = savepoint.scope.enter(|| code(&self.db));
        if result.is_ok()
            && let Err(error) = self.validate(savepoint.scope)
        {
            result = Err(error.into());
        }
        savepoint.is_kept = result.is_ok() && savepoint.scope.rejection.is_none();
        drop(savepoint);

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
            Some(command) => {
                scope.time = Some(command.start.time);
                scope.random_state = command.random_state;
            }
        }
        Ok(scope)
    }

    fn open_savepoint(&self, access: Access, scope: &Scope) -> rusqlite::Result<()> {
        native::install_error_log();
        native::reset_last_insert_rowid(&self.db);
        self.db.set_db_config(
            SQLITE_DBCONFIG_ENABLE_FKEY,
            scope.foreign_keys == ForeignKeys::Enforced,
        )?;
        if self.db.changes() != 0 {
            self.execute(RESET_CHANGES)?;
        }
        if access == Access::Read {
            self.db.execute_batch("PRAGMA query_only = ON")?;
        }
        self.execute(OPEN_SAVEPOINT)
    }

    /// Does the work of a commit that can fail because of data, while the write can still be undone.
    fn validate(&self, scope: &mut Scope) -> rusqlite::Result<()> {
        if scope.reject_if_rolled_back() {
            return Ok(());
        }
        if self.has_virtual_tables.get() || scope.needs_reset {
            // A new savepoint makes full-text indexes write their buffered changes.
            scope.enter(|| self.execute("SAVEPOINT quorate_flush"))?;
        }
        if native::has_deferred_violations(&self.db) {
            return Err(sqlite_error(
                ffi::SQLITE_CONSTRAINT_FOREIGNKEY,
                "FOREIGN KEY constraint failed",
            ));
        }
        if scope.foreign_keys == ForeignKeys::Suspended && self.foreign_keys == ForeignKeys::Enforced {
            scope.enter(|| self.check_all_foreign_keys())?;
        }
        if scope.needs_reset {
            let created = std::mem::take(&mut scope.created);
            scope.enter(|| self.validate_schema(&created))?;
        }
        Ok(())
    }

    fn check_all_foreign_keys(&self) -> rusqlite::Result<()> {
        // The order of the pragma's rows depends on the connection, and the message must not.
        let sql = r#"SELECT min("table") FROM pragma_foreign_key_check"#;
        match self
            .db
            .query_row(sql, [], |row| row.get::<_, Option<String>>(0))?
        {
            Some(table) => Err(sqlite_error(
                ffi::SQLITE_CONSTRAINT_FOREIGNKEY,
                format!("FOREIGN KEY constraint failed in table `{table}`"),
            )),
            None => Ok(()),
        }
    }

    fn validate_schema(&self, created: &[String]) -> rusqlite::Result<()> {
        let temporary = "SELECT name FROM temp.sqlite_schema WHERE name NOT GLOB 'sqlite_*'";
        if let Some(name) = self.db.query_row(temporary, [], |row| row.get(0)).optional()? {
            return Err(Rejection::TemporaryObject(name).into());
        }
        // Such a foreign key would make writing the mark fail.
        let references =
            r#"SELECT 1 FROM sqlite_schema AS s, pragma_foreign_key_list(s.name) WHERE lower("table") = ?"#;
        if self.db.prepare(references)?.exists([mark::TABLE])? {
            return Err(Rejection::ReservedName(mark::TABLE).into());
        }

        let mut definitions = self.db.prepare("SELECT sql FROM sqlite_schema WHERE name = ?")?;
        // In CREATE TABLE AS, SQLite numbers the first few duplicates of a column name, and then uses random numbers.
        let mut random_names = self
            .db
            .prepare("SELECT 1 FROM pragma_table_info(?) WHERE name GLOB '*:[0-9][0-9][0-9]*'")?;
        for name in created {
            for sql in definitions.query_map([name], |row| row.get::<_, String>(0))? {
                self.check_definition(&sql?)?;
            }
            if random_names.exists([name])? {
                return Err(Rejection::RandomColumnNames(name.clone()).into());
            }
        }
        Ok(())
    }

    /// Makes the connection equivalent to that of a member that has just restarted. In particular, the query planner
    /// must use the stored statistics, because the plan determines the order in which a statement visits rows.
    fn reset_connection(&self) -> rusqlite::Result<()> {
        self.db.flush_prepared_statement_cache();
        self.db
            .execute_batch("PRAGMA defer_foreign_keys = OFF; PRAGMA writable_schema = RESET")?;
        self.has_virtual_tables.set(schema::has_virtual_tables(&self.db)?);
        Ok(())
    }

    fn execute(&self, sql: &str) -> rusqlite::Result<()> {
        self.db.prepare_cached(sql)?.execute([]).map(drop)
    }

    fn check(&self) -> rusqlite::Result<()> {
        match self.failure() {
            Some(failure) => Err(self.fail(failure)),
            None => Ok(()),
        }
    }

    /// Records a storage failure. The node finds it before it responds to the command, and stops.
    fn fail(&self, cause: impl ToString) -> rusqlite::Error {
        sqlite_error(ffi::SQLITE_IOERR, self.failure.get_or_init(|| cause.to_string()))
    }
}

/// The open savepoint of a write. Dropping it ends the write.
struct Savepoint<'a> {
    writer: &'a Writer,
    access: Access,
    scope: &'a mut Scope,
    is_kept: bool,
}

impl Savepoint<'_> {
    fn close(&self) -> rusqlite::Result<()> {
        let writer = self.writer;
        if !self.is_kept {
            writer.execute(UNDO_SAVEPOINT)?;
        }
        writer.execute(RELEASE_SAVEPOINT)?;
        if self.access == Access::Read {
            writer.db.execute_batch("PRAGMA query_only = OFF")?;
        }
        if self.scope.needs_reset {
            writer.reset_connection()?;
        }
        Ok(())
    }
}

impl Drop for Savepoint<'_> {
    fn drop(&mut self) {
        let writer = self.writer;
        let scope = &*self.scope;
        writer
            .has_schema_changes
            .update(|earlier| earlier || scope.needs_reset);
        if let Some(mut command) = writer.command.get() {
            command.random_state = scope.random_state;
            command.is_rolled_back = scope.is_rolled_back;
            command.completed += u64::from(!scope.is_rolled_back);
            writer.command.set(Some(command));
        }

        if let Some(failure) = &scope.storage_failure {
            writer.fail(failure);
        } else if scope.is_rolled_back {
            // The savepoint no longer exists. The node calls `rollback` when the command has ended.
        } else if let Err(error) = self.close() {
            writer.fail(error);
        }
    }
}

fn install_guards(db: &mut Connection) -> Result<(), StorageError> {
    // Prevents SQL from corrupting the database, for example by writing to the schema or to a shadow table.
    db.set_db_config(SQLITE_DBCONFIG_DEFENSIVE, true)?;
    db.authorizer(Some(authorizer::authorize))?;
    native::watch_for_rollback(db);
    // After a rollback, the connection is in autocommit mode. Nothing may be committed without a mark.
    db.commit_hook(Some(|| Scope::current(|_| ()).is_some()))?;
    db.update_hook(Some(|action, _database: &str, table: &str, rowid| {
        if rowid == i64::MAX && action != Action::SQLITE_DELETE {
            Scope::current(|scope| scope.reject(Rejection::LargestRowid(table.to_owned())));
        }
    }))?;

    native::install_time_zone_guard();
    let conversion = Scope::default().enter(|| db.execute_batch("SELECT date('now', 'localtime')"));
    if conversion.is_ok() || rusqlite::version_number() < OLDEST_SQLITE {
        return Err(StorageError::UnsupportedSqlite(rusqlite::version()));
    }
    Ok(())
}

/// Before 3.51.3, a checkpoint on a second connection could corrupt the database.
const OLDEST_SQLITE: i32 = 3_051_003;

const SAVEPOINT: &str = "quorate_write";
// The application shares the statement cache, which bypasses the authorizer. The comments keep these entries separate.
const OPEN_SAVEPOINT: &str = "/* quorate */ SAVEPOINT quorate_write";
const UNDO_SAVEPOINT: &str = "/* quorate */ ROLLBACK TO quorate_write";
const RELEASE_SAVEPOINT: &str = "/* quorate */ RELEASE quorate_write";
/// Sets `changes()` to zero, for which SQLite has no function.
const RESET_CHANGES: &str = "/* quorate */ DELETE FROM quorate_mark WHERE rowid = NULL";
