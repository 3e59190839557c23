//! The errors that applications see, and the storage failures that stop a member.

use std::io;
use std::num::NonZeroI32;

use rusqlite::{ErrorCode, ffi};
use serde::{Deserialize, Serialize};

use crate::failure::Failure;

/// A serializable form of [`rusqlite::Error`]. Use it in responses and answers if you use sessions or remote clients,
/// which must encode them. The `?` operator performs the conversion.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[non_exhaustive]
pub enum SqlError {
    /// A statement that was expected to return a row returned none.
    #[error("the query returned no rows")]
    NoRows,
    /// SQLite reported an error, or the statement was rejected because it cannot be replicated.
    #[error("{message}")]
    Sqlite {
        /// The [extended result code](https://sqlite.org/rescode.html). It is `SQLITE_AUTH` for rejected statements.
        extended_code: NonZeroI32,
        /// The error message.
        message: String,
    },
    /// Another error from `rusqlite`, such as a failed type conversion.
    #[error("{0}")]
    Other(String),
}

impl SqlError {
    /// Returns SQLite's primary result code, such as [`ErrorCode::ConstraintViolation`].
    #[must_use]
    pub fn code(&self) -> Option<ErrorCode> {
        match self {
            Self::Sqlite { extended_code, .. } => Some(ffi::Error::new(extended_code.get()).code),
            Self::NoRows | Self::Other(_) => None,
        }
    }
}

impl From<rusqlite::Error> for SqlError {
    fn from(error: rusqlite::Error) -> Self {
        use rusqlite::Error::{QueryReturnedNoRows, SqlInputError, SqliteFailure};

        if let SqlInputError {
            error: cause, msg, ..
        } = error
        {
            // A member that has the statement in its cache reports the same error without the SQL text.
            Self::Sqlite {
                extended_code: cause.extended_code,
                message: msg,
            }
        } else if let SqliteFailure(cause, _) = &error {
            Self::Sqlite {
                extended_code: cause.extended_code,
                message: error.to_string(),
            }
        } else if error == QueryReturnedNoRows {
            Self::NoRows
        } else {
            Self::Other(error.to_string())
        }
    }
}

/// Something that works in SQLite but cannot be replicated. Every member rejects it at the same point.
///
/// The messages can become part of responses, which members compare, so they must not depend on the member.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Rejection {
    #[error(
        "ROLLBACK and `unchecked_transaction` are not allowed, because each `Sqlite::write` is already a \
         transaction; return an error to roll back, or use SAVEPOINT"
    )]
    Rollback,
    #[error("ATTACH is not allowed, because only the main database is replicated")]
    Attach,
    #[error(
        "PRAGMA {0} is not allowed here, because it can differ between members; configure connections in \
         `Sqlite::on_connect`"
    )]
    Pragma(String),
    #[error(
        "PRAGMA foreign_keys has no effect inside a transaction; use \
         `Sqlite::write_without_foreign_keys`, or set it in `Sqlite::on_connect`"
    )]
    ForeignKeysPragma,
    #[error(
        "{0}() can return different results on different members; pass its result in the command, or \
         register your function with SQLITE_DETERMINISTIC if it is deterministic"
    )]
    Function(String),
    #[error(
        "the 'localtime' and 'utc' modifiers depend on each member's time zone; store UTC, and convert it \
         in queries"
    )]
    TimeZone,
    #[error("dbstat describes the file layout, which differs between members; use it only in queries")]
    FileLayout,
    #[error("the output of EXPLAIN differs between members; use it only in queries")]
    Explain,
    #[error("the name `{0}` is reserved by Quorate; use another name")]
    ReservedName(&'static str),
    #[error(
        "table `{0}` cannot have the rowid 9223372036854775807, because SQLite would then assign random \
         rowids; use a smaller value"
    )]
    LargestRowid(String),
    #[error("SQLite gave random names to duplicate columns of table `{0}`; name the columns with AS")]
    RandomColumnNames(String),
    #[error(
        "the temporary object `{0}` would be lost when a member restarts; drop it before `Sqlite::write` \
         returns"
    )]
    TemporaryObject(String),
    #[error(
        "a temporary table cannot use AUTOINCREMENT, because its sequence table would remain until a \
         member restarts; use INTEGER PRIMARY KEY alone"
    )]
    TemporarySequence,
    #[error(
        "the automerge option of the FTS3 or FTS4 table `{0}` depends on when each member commits; set \
         'automerge=0' and use the 'merge' command, or use FTS5"
    )]
    Automerge(String),
    #[error(
        "an earlier statement rolled back the transaction, so this command cannot continue to use the \
         database; return that statement's error, or use ABORT instead of ROLLBACK"
    )]
    AfterRollback,
    #[error("`Sqlite::write` can be called only while a command or a migration is being applied")]
    OutsideCommand,
    #[error(
        "the write was canceled, because it exceeded `Sqlite::max_write_steps` or the free disk space; check it for \
         endless recursion, or raise the limit"
    )]
    Canceled,
}

impl From<Rejection> for rusqlite::Error {
    fn from(rejection: Rejection) -> Self {
        if rejection == Rejection::Canceled {
            sqlite_error(ffi::SQLITE_INTERRUPT, rejection)
        } else {
            sqlite_error(ffi::SQLITE_AUTH, rejection)
        }
    }
}

/// A local failure of the store, which stops the member or rejects an import.
#[derive(Debug, thiserror::Error)]
pub(crate) enum StorageError {
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error(transparent)]
    Sqlite(#[from] rusqlite::Error),
    #[error(
        "`Sqlite::on_connect` failed: {0}. It may register functions and set pragmas, but must not write \
         to or attach a database"
    )]
    OnConnect(rusqlite::Error),
    #[error("SQLite {0} is not supported; use the SQLite that is bundled with rusqlite")]
    UnsupportedSqlite(&'static str),
    #[error("{0}")]
    Corrupt(String),
    /// A failure that was recorded earlier.
    #[error(transparent)]
    Recorded(#[from] Failure),
    #[error("the SQLite data in the snapshot is malformed, or was written by a newer release")]
    InvalidSnapshot,
}

pub(crate) fn sqlite_error(code: i32, message: impl ToString) -> rusqlite::Error {
    rusqlite::Error::SqliteFailure(ffi::Error::new(code), Some(message.to_string()))
}

pub(crate) fn not_open() -> rusqlite::Error {
    sqlite_error(
        ffi::SQLITE_MISUSE,
        "the database is not open; return it from `StateMachine::embedded_store`, and start the node",
    )
}

/// Returns true if the result code reports a problem of this member, which the other members may not have.
///
/// Two codes sound like that, but can be caused by data. `SQLITE_CORRUPT_VTAB` reports a full-text index that does not
/// match its content table. `SQLITE_FULL` also reports an exhausted AUTOINCREMENT sequence, so a full disk is detected
/// in the VFS instead.
pub(crate) fn is_storage_failure(extended_code: i32) -> bool {
    match extended_code & 0xff {
        ffi::SQLITE_CORRUPT => extended_code != ffi::SQLITE_CORRUPT_VTAB,
        ffi::SQLITE_IOERR
        | ffi::SQLITE_NOMEM
        | ffi::SQLITE_CANTOPEN
        | ffi::SQLITE_NOTADB
        | ffi::SQLITE_PROTOCOL => true,
        _ => false,
    }
}

/// Returns true for a storage failure that is in the database file itself.
pub(crate) fn is_corruption(error: &rusqlite::Error) -> bool {
    let is_about_contents = matches!(
        error.sqlite_error_code(),
        Some(ErrorCode::DatabaseCorrupt | ErrorCode::NotADatabase)
    );
    is_about_contents && is_storage_error(error)
}

/// Applies [`is_storage_failure`] to an error from `rusqlite`.
pub(crate) fn is_storage_error(error: &rusqlite::Error) -> bool {
    error
        .sqlite_error()
        .is_some_and(|cause| is_storage_failure(cause.extended_code.get()))
}
