//! Installs the callbacks through which SQLite reports what a write does.

use rusqlite::Connection;
use rusqlite::config::DbConfig::SQLITE_DBCONFIG_DEFENSIVE;
use rusqlite::hooks::Action;

use super::authorizer;
use crate::error::{Rejection, StorageError};
use crate::scope::Scope;
use crate::{full_text, native};

pub(super) fn install(db: &mut Connection) -> Result<(), StorageError> {
    // Prevents SQL from corrupting the database, for example by writing to the schema or to a shadow table.
    db.set_db_config(SQLITE_DBCONFIG_DEFENSIVE, true)?;
    db.authorizer(Some(authorizer::authorize))?;
    native::watch_for_rollback(db);
    native::count_steps(db)?;
    // After a rollback, the connection is in autocommit mode. Nothing may be committed without a mark.
    db.commit_hook(Some(|| Scope::current(|_| ()).is_some()))?;
    db.update_hook(Some(|action, _database: &str, table: &str, rowid| {
        if rowid == i64::MAX && action != Action::SQLITE_DELETE {
            Scope::current(|scope| scope.reject(Rejection::LargestRowid(table.to_owned())));
        }
        if full_text::may_be_automerge_setting(table, rowid) {
            Scope::current(|scope| scope.may_have_enabled_automerge = true);
        }
    }))?;

    native::install_time_zone_guard();
    let conversion = Scope::default().enter(|| db.execute_batch("SELECT date('now', 'localtime')"));
    if conversion.is_ok() || rusqlite::version_number() < OLDEST_SQLITE {
        return Err(StorageError::UnsupportedSqlite(rusqlite::version()));
    }
    Ok(())
}

/// The oldest tested version. Isolating writes relies on details of how SQLite and its extensions undo changes.
const OLDEST_SQLITE: i32 = 3_055_000;
