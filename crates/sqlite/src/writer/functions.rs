//! Replaces the SQL functions whose results would differ between members.
//!
//! Functions are replaced instead of denied by the authorizer, because SQLite does not authorize column defaults.

use std::collections::BTreeSet;

use rusqlite::functions::{Context, FunctionFlags};
use rusqlite::types::ValueRef;
use rusqlite::{Connection, ffi};

use crate::error::{Rejection, sqlite_error};
use crate::scope::Scope;

/// Seeds the random functions from the command, and makes other nondeterministic functions fail. Returns their names.
pub(super) fn install(db: &Connection) -> rusqlite::Result<BTreeSet<String>> {
    let flags = FunctionFlags::SQLITE_UTF8 | FunctionFlags::SQLITE_INNOCUOUS;
    let built_in = list(&Connection::open_in_memory()?)?;
    let mut rejected = BTreeSet::new();
    for function in list(db)? {
        let is_safe = if built_in.contains(&function) {
            !MEMBER_SPECIFIC.contains(&function.name.as_str())
        } else {
            // `PRAGMA case_sensitive_like` registers SQLite's own function again, without the flag.
            function.is_deterministic || function.name == "like"
        };
        if is_safe {
            continue;
        }
        let rejection = Rejection::Function(function.name.clone());
        db.create_scalar_function(function.name.as_str(), function.arguments, flags, move |_| {
            Scope::current(|scope| scope.reject(rejection.clone()));
            Err::<i64, _>(rejection.clone().into())
        })?;
        rejected.insert(function.name);
    }

    // Like SQLite's own function, this never returns the one value for which `abs` fails.
    db.create_scalar_function("random", 0, flags, |_| {
        Ok(next_random()?.cast_signed().max(-i64::MAX))
    })?;
    db.create_scalar_function("randomblob", 1, flags, random_blob)?;
    Ok(rejected)
}

#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Function {
    name: String,
    arguments: i32,
    is_deterministic: bool,
}

fn list(db: &Connection) -> rusqlite::Result<BTreeSet<Function>> {
    let mut select = db.prepare("SELECT lower(name), narg, flags & ? FROM pragma_function_list")?;
    let functions = select.query_map([ffi::SQLITE_DETERMINISTIC], |row| {
        Ok(Function {
            name: row.get(0)?,
            arguments: row.get(1)?,
            is_deterministic: row.get(2)?,
        })
    })?;
    functions.collect()
}

#[allow(
    clippy::cast_possible_truncation,
    reason = "SQLite truncates a fractional length too"
)]
fn random_blob(context: &mut Context<'_>) -> rusqlite::Result<Vec<u8>> {
    let length = match context.get_raw(0) {
        ValueRef::Null => 0.0,
        ValueRef::Integer(length) => length as f64,
        ValueRef::Real(length) => length,
        ValueRef::Text(text) | ValueRef::Blob(text) => {
            String::from_utf8_lossy(text).trim().parse().unwrap_or(0.0)
        }
    };
    let length = (length as usize).max(1);
    if length > MAX_BLOB_BYTES {
        return Err(sqlite_error(ffi::SQLITE_TOOBIG, "string or blob too big"));
    }
    let mut blob = vec![0; length];
    for bytes in blob.chunks_mut(8) {
        bytes.copy_from_slice(&next_random()?.to_le_bytes()[..bytes.len()]);
    }
    Ok(blob)
}

/// SplitMix64. It is implemented here because its output must never change: members replay old commands.
fn next_random() -> Result<u64, Rejection> {
    let state = Scope::current(|scope| {
        scope.random_state = scope.random_state.wrapping_add(0x9e37_79b9_7f4a_7c15);
        scope.random_state
    });
    let mut value = state.ok_or(Rejection::OutsideCommand)?;
    value = (value ^ (value >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    value = (value ^ (value >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    Ok(value ^ (value >> 31))
}

/// The built-in functions that depend on a member's SQLite build, files or connection history.
const MEMBER_SPECIFIC: [&str; 10] = [
    "fts3_tokenizer",
    "fts5_source_id",
    "load_extension",
    "sqlite_compileoption_get",
    "sqlite_compileoption_used",
    "sqlite_log",
    "sqlite_offset",
    "sqlite_source_id",
    "sqlite_version",
    "total_changes",
];
/// SQLite's default `SQLITE_MAX_LENGTH`.
const MAX_BLOB_BYTES: usize = 1_000_000_000;
