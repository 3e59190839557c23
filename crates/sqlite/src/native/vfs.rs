//! A thin layer over SQLite's default VFS (its operating system interface).
//!
//! Inside a [`Scope`], the clock returns the time of the log entry, and failed reads and writes are recorded. All of
//! SQLite's date functions use this clock, including those in defaults, triggers and views.
//!
//! Each store has its own VFS, which creates temporary files in the store's directory. The system's temporary directory
//! may be read-only or too small, and an ordinary write needs a temporary file for the journal of its savepoint.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::ffi::{CStr, CString, OsStr, c_int, c_void};
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::path::{Path, PathBuf};
use std::time::UNIX_EPOCH;
use std::{fs, ptr};

use parking_lot::Mutex;
use rusqlite::ffi::{self, sqlite3_file, sqlite3_io_methods, sqlite3_vfs};

use super::read_ahead;
use crate::files::Files;
use crate::meter::SPACE_CHECK_BYTES;
use crate::scope::Scope;

thread_local! {
    static FAILED_FILE: Cell<Option<PathBuf>> = const { Cell::new(None) };
    static IS_IN_QUERY: Cell<bool> = const { Cell::new(false) };
}

/// Returns the name of the VFS for the store in `directory`, which must be an absolute path.
///
/// A VFS is never freed, because a query's connection can outlive its store. It takes a few hundred bytes.
pub(crate) fn vfs_for(directory: &Path) -> &'static CStr {
    static NAMES: Mutex<BTreeMap<PathBuf, &CStr>> = Mutex::new(BTreeMap::new());
    let mut names = NAMES.lock();
    let number = names.len();
    names.entry(directory.to_owned()).or_insert_with(|| {
        let name = CString::new(format!("quorate-{number}")).expect("the name has no zero byte");
        let name = Box::leak(name.into_boxed_c_str());
        register(name, directory.join(TEMPORARY_FILE));
        name
    })
}

/// Returns the file of this thread's last failed operation, and forgets it.
pub(crate) fn take_failed_file() -> Option<PathBuf> {
    FAILED_FILE.take()
}

/// Runs a query, whose temporary files may not take the disk space that writes need.
pub(crate) fn with_limited_temporary_files<T>(query: impl FnOnce() -> T) -> T {
    struct Restore(bool);

    impl Drop for Restore {
        fn drop(&mut self) {
            IS_IN_QUERY.set(self.0);
        }
    }

    let _restore = Restore(IS_IN_QUERY.replace(true));
    query()
}

/// If registration fails, so does opening a connection.
fn register(name: &'static CStr, temporary_file: PathBuf) {
    let mut temporary_name = temporary_file.into_os_string().into_vec();
    temporary_name.extend([0, 0]);
    // SAFETY: the default VFS and the leaked copy are both valid for the rest of the process.
    unsafe {
        let default = ffi::sqlite3_vfs_find(ptr::null());
        if default.is_null() {
            return;
        }
        let file_bytes = (*default).szOsFile.unsigned_abs() as usize;
        let methods_offset = file_bytes.next_multiple_of(align_of::<Methods>());
        let base = sqlite3_vfs {
            zName: name.as_ptr(),
            szOsFile: c_int::try_from(methods_offset + size_of::<Methods>()).expect("a file object is small"),
            xOpen: Some(open),
            xCurrentTimeInt64: Some(current_time),
            ..*default
        };
        let vfs = Box::new(Vfs {
            base,
            default,
            methods_offset,
            temporary_name: temporary_name.leak(),
            temporary_name_lock: Mutex::new(()),
        });
        ffi::sqlite3_vfs_register(Box::into_raw(vfs).cast(), 0);
    }
}

/// SQLite passes pointers to `base`, which are also pointers to the whole struct.
#[repr(C)]
struct Vfs {
    base: sqlite3_vfs,
    default: *mut sqlite3_vfs,
    /// The offset of [`Methods`] in each file object, after the default VFS's own data.
    methods_offset: usize,
    /// The path of all temporary files, followed by the two zero bytes that SQLite expects. The default VFS deletes
    /// such a file as soon as it has opened it, so the name can be reused.
    temporary_name: &'static [u8],
    /// Held while a file exists under that name.
    temporary_name_lock: Mutex<()>,
}

/// A file's `pMethods` points to `base`, and so to the whole struct.
#[repr(C)]
struct Methods {
    base: sqlite3_io_methods,
    default: sqlite3_io_methods,
    /// The path of the file, which is valid until it is closed.
    name: ffi::sqlite3_filename,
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
    mut name: ffi::sqlite3_filename,
    file: *mut sqlite3_file,
    mut flags: c_int,
    out_flags: *mut c_int,
) -> c_int {
    // SAFETY: `vfs` is the registered `Vfs`. SQLite has allocated `szOsFile` aligned bytes at `file`, and does not move
    // them while the file is open. The default VFS uses only the bytes before `methods_offset`.
    unsafe {
        let vfs = vfs.cast::<Vfs>();
        let default_vfs = (*vfs).default;
        let open = (*default_vfs).xOpen.expect("every VFS can open files");
        let is_temporary = name.is_null();
        let _lock = is_temporary.then(|| (*vfs).temporary_name_lock.lock());
        if is_temporary {
            name = (*vfs).temporary_name.as_ptr().cast();
            // With this flag, SQLite would look for parameters around the name.
            flags &= !ffi::SQLITE_OPEN_URI;
            // A crash may have left the file behind. If it cannot be deleted, creating it reports the problem.
            let _ = fs::remove_file(path_of(name));
        }

        let code = open(default_vfs, name, file, flags, out_flags);
        if code == ffi::SQLITE_OK {
            let default = *(*file).pMethods;
            let base = sqlite3_io_methods {
                xRead: Some(read),
                xWrite: Some(write),
                xSync: Some(sync),
                ..default
            };
            let methods = file.byte_add((*vfs).methods_offset).cast::<Methods>();
            methods.write(Methods { base, default, name });
            (*file).pMethods = methods.cast();
        }
        recorded(code, name)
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
        recorded(read(file, buffer, length, offset), (*methods).name)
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
        let lacks_space = || is_short_of_space(&path_of((*methods).name));
        let start = offset.unsigned_abs();
        let bytes = u64::from(length.unsigned_abs());
        // A query writes only to temporary files.
        let reaches_next_step = start / SPACE_CHECK_BYTES != (start + bytes) / SPACE_CHECK_BYTES;
        if reaches_next_step && IS_IN_QUERY.get() && lacks_space() {
            return ffi::SQLITE_FULL;
        }
        // A single step can write a gigabyte, so the progress handler would be too late.
        if Scope::current(|scope| scope.measure(|meter| meter.add_bytes(bytes, lacks_space))) == Some(true) {
            return ffi::SQLITE_FULL;
        }
        recorded(write(file, buffer, length, offset), (*methods).name)
    }
}

unsafe extern "C" fn sync(file: *mut sqlite3_file, flags: c_int) -> c_int {
    // SAFETY: as in `read`.
    unsafe {
        let methods = (*file).pMethods.cast::<Methods>();
        let sync = (*methods).default.xSync.expect("every file can be synced");
        recorded(sync(file, flags), (*methods).name)
    }
}

fn is_short_of_space(file: &Path) -> bool {
    let has_space = Files::new(&file.with_file_name("")).and_then(|files| files.has_space_for(0));
    has_space.is_ok_and(|has_space| !has_space)
}

/// Records `code` if it reports a failure of the file `name`, which must be a valid C string.
unsafe fn recorded(code: c_int, name: ffi::sqlite3_filename) -> c_int {
    // SQLite routinely reads beyond the end of a file.
    if !matches!(code, ffi::SQLITE_OK | ffi::SQLITE_IOERR_SHORT_READ) {
        // SAFETY: the caller guarantees that the name is valid.
        let path = unsafe { path_of(name) };
        // The variable is gone if another thread-local variable closes a connection.
        let _ = FAILED_FILE.try_with(|file| file.set(Some(path)));
        Scope::current(|scope| *scope.storage_failure.get_or_insert(code));
    }
    code
}

/// Copies `name`, which must be a valid C string.
unsafe fn path_of(name: ffi::sqlite3_filename) -> PathBuf {
    // SAFETY: the caller guarantees that the name is valid.
    OsStr::from_bytes(unsafe { CStr::from_ptr(name) }.to_bytes()).into()
}

const PREFETCH_BYTES: u16 = 32 << 10;
const TEMPORARY_FILE: &str = "temporary";
/// 1970-01-01 is Julian day 2,440,587.5.
const UNIX_EPOCH_IN_JULIAN_MILLIS: i64 = 2_440_587 * 86_400_000 + 43_200_000;
