//! Isolates one write from the others in the same transaction.

use std::io;

use rusqlite::config::DbConfig::SQLITE_DBCONFIG_ENABLE_FKEY;
use rusqlite::{Connection, ffi};

use super::{Access, Writer};
use crate::error::Rejection;
use crate::native::{self, OwnedStatement};
use crate::scope::{ForeignKeys, Scope};

/// The open savepoint of a write. Dropping it ends the write, because a node survives a panic in a query or a migration.
pub(super) struct Savepoint<'a> {
    writer: &'a Writer,
    access: Access,
    scope: &'a mut Scope,
    /// True if the closure and its validation returned no error. The write can still have been rejected.
    has_succeeded: bool,
}

impl<'a> Savepoint<'a> {
    pub(super) fn open(writer: &'a Writer, access: Access, scope: &'a mut Scope) -> rusqlite::Result<Self> {
        begin(writer, access, scope.foreign_keys).map_err(|error| writer.fail(error))?;
        writer.has_savepoint.set(true);
        Ok(Self {
            writer,
            access,
            scope,
            has_succeeded: false,
        })
    }

    pub(super) fn run<T, E: From<rusqlite::Error>>(
        mut self,
        code: impl FnOnce(&Connection) -> Result<T, E>,
    ) -> Result<T, E> {
        let value = self
            .scope
            .enter(|| native::watch_statements(&self.writer.db, code))?;
        self.writer.validate(self.scope)?;
        self.has_succeeded = true;
        Ok(value)
    }

    fn close(&mut self) -> rusqlite::Result<()> {
        let writer = self.writer;
        if self.access == Access::Read {
            writer.db.execute_batch("PRAGMA query_only = OFF")?;
        }
        if self.scope.is_rolled_back || writer.needs_full_rollback(self.scope)? {
            // The node calls `rollback` when the command has ended, and nothing can run until then.
            self.scope.is_rolled_back = true;
            if self.has_succeeded {
                self.scope.reject(Rejection::AfterRollback);
            }
            return Ok(());
        }

        let is_kept = self.has_succeeded && self.scope.rejection.is_none();
        if !is_kept {
            writer.statements.undo.execute()?;
        }
        writer.statements.release.execute()?;
        // Repairing old foreign key violations can make SQLite's count of deferred ones negative, which would hide a
        // later violation or fail the commit. Preparing this pragma resets the count and the setting. It is not
        // executed, because that would invalidate all cached statements.
        if writer.features.get().may_defer_foreign_keys || self.scope.needs_reset {
            writer.db.prepare("PRAGMA defer_foreign_keys = OFF")?;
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
        if let Some(code) = self.scope.storage_failure {
            writer.fail(rusqlite::Error::SqliteFailure(ffi::Error::new(code), None));
        } else if let Err(error) = self.close() {
            writer.fail(error);
        }

        let scope = &*self.scope;
        writer.has_savepoint.set(false);
        writer
            .has_schema_changes
            .update(|earlier| earlier || scope.needs_reset);
        if let Some(mut command) = writer.command.get() {
            command.random_state = scope.random_state;
            command.meter = scope.meter;
            command.is_rolled_back = scope.is_rolled_back;
            command.completed += u64::from(!scope.is_rolled_back);
            writer.command.set(Some(command));
        } else if scope.is_rolled_back {
            // The node executes the lost commands again only after a command.
            writer.fail(io::Error::other(
                "a statement in `Sqlite::inspect` rolled back the transaction",
            ));
        }
    }
}

fn begin(writer: &Writer, access: Access, foreign_keys: ForeignKeys) -> rusqlite::Result<()> {
    let db = &writer.db;
    native::install_error_log();
    native::reset_last_insert_rowid(db);
    db.set_db_config(SQLITE_DBCONFIG_ENABLE_FKEY, foreign_keys == ForeignKeys::Enforced)?;
    if db.changes() != 0 {
        writer.statements.reset_changes.execute()?;
    }
    if access == Access::Read {
        db.execute_batch("PRAGMA query_only = ON")?;
    }
    writer.statements.open.execute()
}

/// The statements around each write. They are not in the statement cache, whose lookups cost more than running them,
/// and through which the application could bypass the authorizer.
pub(super) struct Statements {
    open: OwnedStatement,
    undo: OwnedStatement,
    release: OwnedStatement,
    /// Sets `changes()` to zero, for which SQLite has no function.
    reset_changes: OwnedStatement,
}

impl Statements {
    pub(super) fn prepare(db: &Connection) -> rusqlite::Result<Self> {
        Ok(Self {
            open: OwnedStatement::prepare(db, c"SAVEPOINT quorate_write")?,
            undo: OwnedStatement::prepare(db, c"ROLLBACK TO quorate_write")?,
            release: OwnedStatement::prepare(db, c"RELEASE quorate_write")?,
            reset_changes: OwnedStatement::prepare(db, c"DELETE FROM quorate_mark WHERE rowid = NULL")?,
        })
    }
}

pub(super) const NAME: &str = "quorate_write";
