//! An FTS5 tokenizer named `picky`, which fails for texts of more than three bytes.

#![allow(unsafe_code, reason = "rusqlite cannot register tokenizers")]

use std::ffi::{c_char, c_int, c_void};
use std::ptr;

use rusqlite::Connection;
use rusqlite::ffi::{self, Fts5Tokenizer};

type OnToken = unsafe extern "C" fn(*mut c_void, c_int, *const c_char, c_int, c_int, c_int) -> c_int;

pub(super) fn register(db: &Connection) {
    let mut methods = ffi::fts5_tokenizer {
        xCreate: Some(create),
        xDelete: Some(delete),
        xTokenize: Some(tokenize),
    };
    let mut api: *mut ffi::fts5_api = ptr::null_mut();
    let mut select = ptr::null_mut();
    // SAFETY: the statement stores a pointer that lives as long as the connection, and FTS5 copies `methods`.
    unsafe {
        ffi::sqlite3_prepare_v2(
            db.handle(),
            c"SELECT fts5(?)".as_ptr(),
            -1,
            &mut select,
            ptr::null_mut(),
        );
        ffi::sqlite3_bind_pointer(select, 1, (&raw mut api).cast(), c"fts5_api_ptr".as_ptr(), None);
        ffi::sqlite3_step(select);
        ffi::sqlite3_finalize(select);
        if let Some(add) = api.as_ref().and_then(|api| api.xCreateTokenizer) {
            add(api, c"picky".as_ptr(), ptr::null_mut(), &mut methods, None);
        }
    }
}

unsafe extern "C" fn create(
    _: *mut c_void,
    _: *mut *const c_char,
    _: c_int,
    out: *mut *mut Fts5Tokenizer,
) -> c_int {
    // SAFETY: `out` is valid, and FTS5 never dereferences a tokenizer.
    unsafe { *out = ptr::dangling_mut() };
    ffi::SQLITE_OK
}

extern "C" fn delete(_: *mut Fts5Tokenizer) {}

unsafe extern "C" fn tokenize(
    _: *mut Fts5Tokenizer,
    context: *mut c_void,
    _: c_int,
    text: *const c_char,
    length: c_int,
    on_token: Option<OnToken>,
) -> c_int {
    match on_token {
        // SAFETY: the only token is the text that FTS5 passed.
        Some(on_token) if length <= 3 => unsafe { on_token(context, 0, text, length, 0, length) },
        _ => ffi::SQLITE_ERROR,
    }
}
