//! Safe wrappers for the parts of SQLite's C interface that `rusqlite` lacks. No other module has unsafe code.

#![allow(unsafe_code, reason = "rusqlite does not wrap these functions")]

mod process_hooks;
mod read_ahead;
mod statement;
mod trace;
mod vfs;

use std::ffi::{c_int, c_void};
use std::ptr;

use rusqlite::{Connection, ffi};

pub(crate) use self::process_hooks::{install_error_log, install_time_zone_guard, take_corruption_report};
pub(crate) use self::read_ahead::with_backward_read_ahead;
pub(crate) use self::statement::OwnedStatement;
pub(crate) use self::trace::watch_statements;
pub(crate) use self::vfs::{take_failed_file, vfs_for, with_limited_temporary_files};
use crate::meter::PROGRESS_STEPS;
use crate::scope::Scope;

pub(crate) fn reset_last_insert_rowid(db: &Connection) {
    // SAFETY: the connection is open, and `Connection` is not `Sync`, so no other thread uses it.
    unsafe { ffi::sqlite3_set_last_insert_rowid(db.handle(), 0) };
}

/// Unregisters all virtual table modules from the connection.
pub(crate) fn drop_modules(db: &Connection) {
    // SAFETY: the connection is open and used only by this thread. A null list means that no module is kept.
    unsafe { ffi::sqlite3_drop_modules(db.handle(), ptr::null_mut()) };
}

/// Returns true if a commit would fail because of a deferred foreign key constraint.
pub(crate) fn has_deferred_violations(db: &Connection) -> bool {
    let mut current = 0;
    let mut highest = 0;
    // SAFETY: the connection is open and used only by this thread, and both numbers outlive the call.
    unsafe {
        ffi::sqlite3_db_status(
            db.handle(),
            ffi::SQLITE_DBSTATUS_DEFERRED_FKS,
            &mut current,
            &mut highest,
            0,
        )
    };
    current != 0
}

/// Records a rollback of the whole transaction in the current scope, and interrupts the scope's later statements.
///
/// The progress handler that does so is installed only then, because it slows statements down. The caller replaces it
/// by calling [`count_steps`].
pub(crate) fn watch_for_rollback(db: &Connection) {
    unsafe extern "C" fn on_rollback(handle: *mut c_void) {
        if Scope::current(|scope| scope.is_rolled_back = true).is_some() {
            // SAFETY: `handle` is the connection that is calling this hook. The call only stores its arguments.
            unsafe { ffi::sqlite3_progress_handler(handle.cast(), 1, Some(on_progress), ptr::null_mut()) };
        }
    }

    extern "C" fn on_progress(_: *mut c_void) -> c_int {
        Scope::current(Scope::reject_if_rolled_back)
            .unwrap_or(false)
            .into()
    }

    // SAFETY: the hook's argument is the connection itself, so it is valid whenever the hook is called.
    unsafe { ffi::sqlite3_rollback_hook(db.handle(), Some(on_rollback), db.handle().cast()) };
}

/// Counts the steps of the current scope's statements, and interrupts them at the command's limit.
pub(crate) fn count_steps(db: &mut Connection) -> rusqlite::Result<()> {
    let count = |scope: &mut Scope| scope.measure(|meter| meter.add_steps(PROGRESS_STEPS.into()));
    db.progress_handler(
        PROGRESS_STEPS.into(),
        Some(move || Scope::current(count).unwrap_or(false)),
    )
}

/// Reads from the database file, with zeros beyond its end.
///
/// This uses SQLite's own file descriptor, because closing another one would release all of the process's POSIX locks
/// on the file.
pub(crate) fn read_database_file(db: &Connection, offset: u64, buffer: &mut [u8]) -> rusqlite::Result<()> {
    assert!(
        buffer.len() <= MAX_PAGE_BYTES,
        "SQLite's VFS reads at most 64 KiB at once"
    );
    let length = c_int::try_from(buffer.len()).expect("the length is at most 64 KiB");
    let mut file: *mut ffi::sqlite3_file = ptr::null_mut();
    // SAFETY: this file control stores a pointer to the connection's file, which lives as long as the connection.
    // `xRead` writes exactly `length` bytes to the buffer.
    let code = unsafe {
        ffi::sqlite3_file_control(
            db.handle(),
            c"main".as_ptr(),
            ffi::SQLITE_FCNTL_FILE_POINTER,
            (&raw mut file).cast(),
        );
        match file.as_ref().and_then(|file| file.pMethods.as_ref()?.xRead) {
            Some(read) => read(file, buffer.as_mut_ptr().cast(), length, offset.cast_signed()),
            None => ffi::SQLITE_MISUSE,
        }
    };
    match code {
        ffi::SQLITE_OK | ffi::SQLITE_IOERR_SHORT_READ => Ok(()),
        _ => Err(rusqlite::Error::SqliteFailure(ffi::Error::new(code), None)),
    }
}

/// SQLite's largest page size, which is a multiple of all others.
pub(crate) const MAX_PAGE_BYTES: usize = 64 << 10;
