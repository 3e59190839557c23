//! Two callbacks that SQLite offers only for the whole process. Outside a [`Scope`], neither changes any result.

use std::cell::Cell;
use std::ffi::{CStr, c_char, c_int, c_void};
use std::ptr;
use std::sync::Once;

use rusqlite::ffi;

use crate::error::{Rejection, is_storage_failure};
use crate::scope::Scope;

thread_local! {
    static HAS_SEEN_CORRUPTION: Cell<bool> = const { Cell::new(false) };
}

/// Returns true if SQLite has reported corruption on this thread since the last call, in any database.
pub(crate) fn take_corruption_report() -> bool {
    HAS_SEEN_CORRUPTION.take()
}

/// Routes SQLite's error log to the current scope and to `tracing`. This reveals corruption and failed allocations
/// even if the application ignores the error.
///
/// The call is cheap, and is repeated before each write in case the application has installed its own log.
pub(crate) fn install_error_log() {
    unsafe extern "C" fn on_error(_: *mut c_void, code: c_int, message: *const c_char) {
        // SAFETY: SQLite passes a C string that is valid during the call.
        let message = unsafe { CStr::from_ptr(message) }.to_string_lossy();
        tracing::trace!(code, "{message}");
        let is_local_failure = is_storage_failure(code) && !is_allocation_limit(code, &message);
        if code & 0xff == ffi::SQLITE_CORRUPT {
            HAS_SEEN_CORRUPTION.set(true);
        }
        Scope::current(|scope| {
            scope.reject_if_rolled_back();
            let is_routine = matches!(
                code & 0xff,
                ffi::SQLITE_CONSTRAINT | ffi::SQLITE_SCHEMA | ffi::SQLITE_WARNING
            );
            scope.may_have_tokenizer_error |= !is_routine;
            if is_local_failure {
                scope.storage_failure.get_or_insert(code);
            }
        });
    }

    let callback: unsafe extern "C" fn(_, _, _) = on_error;
    // SAFETY: since SQLite 3.42, this option may be set at any time. The arguments have the documented types.
    unsafe { ffi::sqlite3_config(ffi::SQLITE_CONFIG_LOG, callback, ptr::null_mut::<c_void>()) };
}

/// Returns true if this message does not show a real shortage of memory.
///
/// SQLite refuses allocations of 2 GiB or more on every member, with the same result code. Only a real shortage makes
/// the allocator log its own message first, unless the application has set a heap limit.
fn is_allocation_limit(code: c_int, message: &str) -> bool {
    // The order matters: the allocator logs while it holds the mutex that protects the limit.
    if code != ffi::SQLITE_NOMEM || message.starts_with("failed ") {
        return false;
    }
    // SAFETY: a negative argument only reads the limit.
    unsafe { ffi::sqlite3_hard_heap_limit64(-1) == 0 }
}

/// Makes time zone conversions fail inside a scope. A modifier can come from a parameter or a column, so it cannot be
/// found in the SQL text.
///
/// The only hook for this is in SQLite's testing interface, so the writer checks that it works when it starts.
pub(crate) fn install_time_zone_guard() {
    /// Returns zero on success.
    unsafe extern "C" fn to_local_time(time: *const c_void, result: *mut c_void) -> c_int {
        if Scope::current(|scope| scope.reject(Rejection::TimeZone)).is_some() {
            return 1;
        }
        // SAFETY: SQLite passes the arguments that it would pass to this function itself.
        unsafe { libc::localtime_r(time.cast(), result.cast()) }
            .is_null()
            .into()
    }

    const USE_CALLBACK: c_int = 2;
    static INSTALLED: Once = Once::new();
    INSTALLED.call_once(|| {
        let callback: unsafe extern "C" fn(_, _) -> _ = to_local_time;
        // SAFETY: the arguments have the types that this operation reads.
        unsafe { ffi::sqlite3_test_control(ffi::SQLITE_TESTCTRL_LOCALTIME_FAULT, USE_CALLBACK, callback) };
    });
}
