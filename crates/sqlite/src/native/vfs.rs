//! A thin layer over SQLite's default VFS (its operating system interface).
//!
//! Inside a [`Scope`], the clock returns the time of the log entry, and failed reads and writes are recorded. All of
//! SQLite's date functions use this clock, including those in defaults, triggers and views.

use std::ffi::{CStr, c_int, c_void};
use std::ptr;
use std::sync::Once;
use std::time::UNIX_EPOCH;

use rusqlite::ffi::{self, sqlite3_file, sqlite3_io_methods, sqlite3_vfs};

use super::process_hooks::record_storage_failure;
use super::read_ahead;
use crate::scope::Scope;

/// Registers the VFS on the first call, and returns its name. If registration fails, so does opening a connection.
pub(crate) fn vfs_name() -> &'static CStr {
    static REGISTERED: Once = Once::new();
    // SAFETY: the default VFS and the leaked copy are both valid for the rest of the process.
    REGISTERED.call_once(|| unsafe {
        let default = ffi::sqlite3_vfs_find(ptr::null());
        if default.is_null() {
            return;
        }
        let file_bytes = (*default).szOsFile.unsigned_abs() as usize;
        let methods_offset = file_bytes.next_multiple_of(align_of::<Methods>());
        let base = sqlite3_vfs {
            zName: NAME.as_ptr(),
            szOsFile: c_int::try_from(methods_offset + size_of::<Methods>()).expect("a file object is small"),
            xOpen: Some(open),
            xCurrentTimeInt64: Some(current_time),
            ..*default
        };
        let vfs = Box::new(Vfs {
            base,
            default,
            methods_offset,
        });
        ffi::sqlite3_vfs_register(Box::into_raw(vfs).cast(), 0);
    });
    NAME
}

/// SQLite passes pointers to `base`, which are also pointers to the whole struct.
#[repr(C)]
struct Vfs {
    base: sqlite3_vfs,
    default: *mut sqlite3_vfs,
    /// The offset of [`Methods`] in each file object, after the default VFS's own data.
    methods_offset: usize,
}

/// A file's `pMethods` points to `base`, and so to the whole struct.
#[repr(C)]
struct Methods {
    base: sqlite3_io_methods,
    default: sqlite3_io_methods,
}

unsafe extern "C" fn current_time(_: *mut sqlite3_vfs, julian_millis: *mut i64) -> c_int {
    let entry_time = Scope::current(|scope| scope.time).flatten();
    let time = entry_time.unwrap_or_else(|| UNIX_EPOCH.elapsed().unwrap_or_default());
    let millis = i64::try_from(time.as_millis()).unwrap_or(i64::MAX);
    // SAFETY: SQLite passes a valid pointer for the result.
    unsafe { *julian_millis = UNIX_EPOCH_IN_JULIAN_MILLIS.saturating_add(millis) };
    ffi::SQLITE_OK
}

unsafe extern "C" fn open(
    vfs: *mut sqlite3_vfs,
    name: ffi::sqlite3_filename,
    file: *mut sqlite3_file,
    flags: c_int,
    out_flags: *mut c_int,
) -> c_int {
    // SAFETY: `vfs` is the registered `Vfs`. SQLite has allocated `szOsFile` aligned bytes at `file`, and does not move
    // them while the file is open. The default VFS uses only the bytes before `methods_offset`.
    unsafe {
        let vfs = vfs.cast::<Vfs>();
        let default_vfs = (*vfs).default;
        let open = (*default_vfs).xOpen.expect("every VFS can open files");
        let code = open(default_vfs, name, file, flags, out_flags);
        if code == ffi::SQLITE_OK {
            let default = *(*file).pMethods;
            let base = sqlite3_io_methods {
                xRead: Some(read),
                xWrite: Some(write),
                ..default
            };
            let methods = file.byte_add((*vfs).methods_offset).cast::<Methods>();
            methods.write(Methods { base, default });
            (*file).pMethods = methods.cast();
        }
        recorded(code)
    }
}

unsafe extern "C" fn read(file: *mut sqlite3_file, buffer: *mut c_void, length: c_int, offset: i64) -> c_int {
    // SAFETY: `open` has set `pMethods` to a `Methods`, and the arguments are passed on unchanged. A prefetch
    // passes the length of its own buffer.
    unsafe {
        let methods = (*file).pMethods.cast::<Methods>();
        let read = (*methods).default.xRead.expect("every file can be read");
        if let Some(range) = read_ahead::before_read(offset) {
            // Only the effect on the operating system's cache matters, so errors are ignored too.
            let mut discarded = vec![0_u8; PREFETCH_BYTES.into()];
            for start in range.step_by(discarded.len()) {
                read(file, discarded.as_mut_ptr().cast(), PREFETCH_BYTES.into(), start);
            }
        }
        recorded(read(file, buffer, length, offset))
    }
}

unsafe extern "C" fn write(
    file: *mut sqlite3_file,
    buffer: *const c_void,
    length: c_int,
    offset: i64,
) -> c_int {
    // SAFETY: as in `read`.
    unsafe {
        let methods = (*file).pMethods.cast::<Methods>();
        let write = (*methods).default.xWrite.expect("every file can be written");
        recorded(write(file, buffer, length, offset))
    }
}

fn recorded(code: c_int) -> c_int {
    // SQLite routinely reads beyond the end of a file.
    if !matches!(code, ffi::SQLITE_OK | ffi::SQLITE_IOERR_SHORT_READ) {
        Scope::current(|scope| record_storage_failure(scope, code));
    }
    code
}

const PREFETCH_BYTES: u16 = 32 << 10;
const NAME: &CStr = c"quorate";
/// 1970-01-01 is Julian day 2,440,587.5.
const UNIX_EPOCH_IN_JULIAN_MILLIS: i64 = 2_440_587 * 86_400_000 + 43_200_000;
