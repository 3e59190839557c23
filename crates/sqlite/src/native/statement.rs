//! A prepared statement that can be stored next to its connection, which `rusqlite`'s lifetimes do not allow.

use std::ffi::{CStr, c_int};
use std::ptr;

use rusqlite::{Connection, ffi};

/// A statement without parameters or results.
///
/// It must be owned by the struct that owns its connection, so that one thread uses both, and must be dropped first,
/// because SQLite does not close a connection that has statements.
pub(crate) struct OwnedStatement(*mut ffi::sqlite3_stmt);

// SAFETY: SQLite lets a statement move between threads together with its connection.
unsafe impl Send for OwnedStatement {}

impl OwnedStatement {
    pub(crate) fn prepare(db: &Connection, sql: &CStr) -> rusqlite::Result<Self> {
        let mut statement = Self(ptr::null_mut());
        // SAFETY: the connection is open, and `sql` ends with a zero byte.
        check(unsafe {
            ffi::sqlite3_prepare_v2(db.handle(), sql.as_ptr(), -1, &mut statement.0, ptr::null_mut())
        })?;
        Ok(statement)
    }

    pub(crate) fn execute(&self) -> rusqlite::Result<()> {
        // SAFETY: the statement has not been finalized, so its connection is open too.
        unsafe {
            let code = ffi::sqlite3_step(self.0);
            ffi::sqlite3_reset(self.0);
            check(code)
        }
    }
}

impl Drop for OwnedStatement {
    fn drop(&mut self) {
        // SAFETY: the pointer is null or a statement, and is not used again.
        unsafe { ffi::sqlite3_finalize(self.0) };
    }
}

fn check(code: c_int) -> rusqlite::Result<()> {
    match code {
        ffi::SQLITE_OK | ffi::SQLITE_DONE => Ok(()),
        _ => Err(rusqlite::Error::SqliteFailure(ffi::Error::new(code), None)),
    }
}
