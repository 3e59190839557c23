//! The type that applications use. The `store` module implements the node's side of it.

mod store;

use std::path::PathBuf;
use std::sync::Arc;

use quorate::QueryTask;
use rusqlite::Connection;

use crate::connector::OnConnect;
use crate::database::{Database, Environment};
use crate::error::not_open;
use crate::meter::StepLimits;
use crate::row_snapshot::RowLoader;
use crate::writer::Access;

/// A replicated SQLite database.
///
/// Add a field of this type to your state machine, mark it `#[serde(skip)]`, and return it from
/// [`embedded_store`](quorate::StateMachine::embedded_store). The node opens the database in its data directory.
///
/// The closures that you pass to this type receive a shared connection. Use it to run SQL, and change its settings,
/// functions and collations only in [`Self::on_connect`].
#[derive(Default, derive_more::Debug)]
#[debug("Sqlite {{ .. }}")]
pub struct Sqlite {
    on_connect: Vec<OnConnect>,
    max_wal_bytes: Option<u64>,
    step_limits: StepLimits,
    import: Option<PathBuf>,
    /// `None` until the node opens the store.
    environment: Option<Environment>,
    /// Also `None` while the database is being replaced.
    database: Option<Database>,
    /// Set while a snapshot with rows is being installed.
    row_loader: Option<RowLoader>,
    transaction_number: u64,
}

impl Sqlite {
    /// Runs `configure` on every connection, to register functions, collations and virtual table modules, or to set
    /// pragmas. It must do the same on every member. Call this method in your state machine's `Default` implementation.
    ///
    /// Commands can call only functions that are registered with `SQLITE_DETERMINISTIC`. Foreign keys are enforced
    /// unless `configure` turns them off. Pragmas for journaling and syncing are ignored.
    #[must_use]
    pub fn on_connect(
        mut self,
        configure: impl Fn(&Connection) -> rusqlite::Result<()> + Send + Sync + 'static,
    ) -> Self {
        self.on_connect.push(Arc::new(configure));
        self
    }

    /// Limits how much SQLite's write-ahead log may grow because of running queries. The default is 1 GiB.
    ///
    /// At the limit, new queries wait briefly, and those that are still running after a second fail with
    /// `SQLITE_INTERRUPT`.
    #[must_use]
    pub fn max_wal_bytes(mut self, bytes: u64) -> Self {
        self.max_wal_bytes = Some(bytes);
        self
    }

    /// Limits the work of one command or migration, in steps of SQLite's virtual machine. Each 16 bytes written count as
    /// a step too. The default is 5 billion, which takes about a minute. The minimum is 400 million, and a
    /// lower value counts as that.
    ///
    /// A write that no member can finish within its limit fails with `SQLITE_INTERRUPT` on all members. You can change
    /// the setting with a rolling restart.
    #[must_use]
    pub fn max_write_steps(mut self, steps: u64) -> Self {
        self.step_limits.full = steps;
        self
    }

    /// Lets this crate's tests reach the limits quickly. Changing the value of an existing cluster can make its members
    /// diverge.
    #[doc(hidden)]
    #[must_use]
    pub fn preliminary_steps(mut self, steps: u64) -> Self {
        self.step_limits.preliminary = steps;
        self
    }

    /// Selects an existing database file for [`Setup::bootstrap`](quorate::Setup::bootstrap) to import. The file is not
    /// modified. Its schema must match the state machine's current `VERSION`.
    #[must_use]
    pub fn import_from(mut self, path: impl Into<PathBuf>) -> Self {
        self.import = Some(path.into());
        self
    }

    /// Runs `change` as one transaction of a command or a migration. If it returns an error, it has no effect.
    /// Inside it, `BEGIN` and `COMMIT` do nothing, while `ROLLBACK` and `unchecked_transaction` are rejected.
    ///
    /// SQL functions for the current time and for random values use the time and seed of the log entry. The random
    /// values are predictable, so do not use them as secrets.
    ///
    /// # Errors
    /// Returns the closure's error, or a violation of a deferred foreign key. SQL that cannot be replicated fails with
    /// `SQLITE_AUTH` and an explanation, even if the closure ignores that error. After a `ROLLBACK` conflict, the rest
    /// of the command cannot use the database. After a storage failure, the member stops without responding.
    pub fn write<T, E: From<rusqlite::Error>>(
        &mut self,
        change: impl FnOnce(&Connection) -> Result<T, E>,
    ) -> Result<T, E> {
        self.database()?.writer.run(Access::Write, change)
    }

    /// Like [`Self::write`], but suspends foreign key constraints and actions. Use it in a migration that rebuilds a
    /// table, where `DROP TABLE` would otherwise cascade.
    ///
    /// # Errors
    /// Also fails if any row in the database violates a foreign key afterward.
    pub fn write_without_foreign_keys<T, E: From<rusqlite::Error>>(
        &mut self,
        change: impl FnOnce(&Connection) -> Result<T, E>,
    ) -> Result<T, E> {
        self.database()?
            .writer
            .run(Access::WriteWithoutForeignKeys, change)
    }

    /// Returns a task that runs `read` on a read-only connection, concurrently with commands and other queries. Return
    /// the task from [`start_query`](quorate::StateMachine::start_query).
    ///
    /// All statements in `read` see one consistent state, which includes every command that preceded the query and
    /// possibly later ones. They are interrupted if the query is cancelled.
    pub fn query<T: 'static, E: From<rusqlite::Error> + 'static>(
        &self,
        read: impl FnOnce(&Connection) -> Result<T, E> + Send + 'static,
    ) -> QueryTask<Result<T, E>> {
        let database = match self.database() {
            Ok(database) => database,
            Err(error) => return QueryTask::Ready(Err(error.into())),
        };
        if database.writer.is_in_command() {
            // A pooled connection sees the member's last commit, on which a command must not depend.
            return QueryTask::Ready(self.inspect(read));
        }
        let readers = database.readers();
        QueryTask::background(move |cancellation| readers.run(cancellation, read))
    }

    /// Runs `read` immediately, on exactly the state that matches the state machine's other fields. Use it in
    /// simulator invariants. It delays commands and cannot be cancelled, so prefer [`Self::query`] for queries.
    ///
    /// # Errors
    /// Returns the same errors as [`Self::write`], and fails if `read` tries to write.
    pub fn inspect<T, E: From<rusqlite::Error>>(
        &self,
        read: impl FnOnce(&Connection) -> Result<T, E>,
    ) -> Result<T, E> {
        self.database()?.writer.run(Access::Read, read)
    }

    fn database(&self) -> rusqlite::Result<&Database> {
        self.database.as_ref().ok_or_else(not_open)
    }
}
