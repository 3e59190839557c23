//! Observes the statements that the application runs, for the cases that the authorizer cannot handle.

use std::ffi::{c_int, c_uint, c_void};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::{mem, ptr};

use rusqlite::{Connection, ffi};

use crate::error::Rejection;
use crate::meter::STATEMENT_STEPS;
use crate::scope::Scope;

/// While `code` runs, counts the statements, rejects `EXPLAIN`, and empties the statement cache after each schema change.
///
/// This uses the profile event, because SQLite reports no other one for `EXPLAIN`. The event reads the clock twice per
/// statement, which is cheap in a command, where the VFS returns the entry's time.
pub(crate) fn watch_statements<T>(db: &Connection, code: impl FnOnce(&Connection) -> T) -> T {
    struct Unregister<'a>(&'a Connection);

    impl Drop for Unregister<'_> {
        fn drop(&mut self) {
            // SAFETY: the connection is open and used only by this thread.
            unsafe { ffi::sqlite3_trace_v2(self.0.handle(), 0, None, ptr::null_mut()) };
        }
    }

    let _unregister = Unregister(db);
    let context = ptr::from_ref(db).cast_mut().cast();
    // SAFETY: the callback is removed before the borrow of `db` ends, even if `code` panics.
    unsafe { ffi::sqlite3_trace_v2(db.handle(), ffi::SQLITE_TRACE_PROFILE, Some(on_finished), context) };
    code(db)
}

/// Called when a statement that has started completes, fails or is reset.
unsafe extern "C" fn on_finished(
    _: c_uint,
    context: *mut c_void,
    statement: *mut c_void,
    _: *mut c_void,
) -> c_int {
    // SAFETY: the subject of a profile event is a statement that has not been finalized.
    let is_explain = unsafe { ffi::sqlite3_stmt_isexplain(statement.cast()) != 0 };
    // SAFETY: as above.
    let is_write = unsafe { ffi::sqlite3_stmt_readonly(statement.cast()) == 0 };
    Scope::current(|scope| scope.measure(|meter| meter.add_steps(STATEMENT_STEPS)));
    if is_explain {
        Scope::current(|scope| scope.reject(Rejection::Explain));
    } else if is_write && Scope::current(|scope| mem::take(&mut scope.needs_cache_flush)) == Some(true) {
        // SAFETY: `context` is the connection that `watch_statements` is borrowing on this thread.
        flush_cache(unsafe { &*context.cast::<Connection>() });
    }
    0
}

/// A cached statement reports its old columns until it runs, and members have different caches. Once they have all
/// emptied theirs at the same statement, the caches stay equal for the rest of the write.
fn flush_cache(db: &Connection) {
    // `prepare_cached` borrows the cache while it prepares, which is why the authorizer cannot do this. A write finishes
    // during that time only if the application's own virtual table writes when it connects. The resulting panic must
    // not unwind into SQLite, so the next write tries again.
    if catch_unwind(AssertUnwindSafe(|| db.flush_prepared_statement_cache())).is_err() {
        Scope::current(|scope| scope.needs_cache_flush = true);
    }
}
