//! Copies an existing database for `Setup::bootstrap`, and checks that it can be replicated.

use std::io;
use std::path::Path;
use std::time::SystemTime;

use rusqlite::Connection;

use crate::connector::Connector;
use crate::error::{Rejection, StorageError};
use crate::failure::Failure;
use crate::files::{Files, has_journal};
use crate::schema::{self, Table, TableKind, quoted};
use crate::writer::{Access, Writer};
use crate::{full_text, integrity, mark, vacuum};

#[derive(Debug, thiserror::Error)]
pub(crate) enum ImportError {
    #[error(transparent)]
    Storage(StorageError),
    #[error(
        "the database is corrupt: {0}. Repair a copy in the sqlite3 shell, with REINDEX if only an index is affected \
         and otherwise with `.recover`, and import that copy. If the index uses your own collation or function, \
         first check that `Sqlite::on_connect` registers the one with which the file was written"
    )]
    Corrupt(String),
    #[error("the file is not a database; to start from a Quorate backup, restore it instead")]
    NotADatabase,
    #[error("the database has no tables; check the path, or start the cluster without an import")]
    Empty,
    #[error("the database changed while it was copied; stop the application that uses it, and try again")]
    Changed,
    #[error("`{object}` cannot be replicated: {reason}")]
    Rejected { object: String, reason: String },
    #[error("{0}; register it in `Sqlite::on_connect`")]
    Unregistered(String),
}

impl From<StorageError> for ImportError {
    fn from(error: StorageError) -> Self {
        if let StorageError::Sqlite(cause) = &error
            && cause.sqlite_error_code() == Some(rusqlite::ErrorCode::NotADatabase)
        {
            return Self::NotADatabase;
        }
        let failure = Failure::new(error);
        if failure.is_corruption() {
            Self::Corrupt(failure.to_string())
        } else {
            Self::Storage(failure.into())
        }
    }
}

impl From<rusqlite::Error> for ImportError {
    fn from(error: rusqlite::Error) -> Self {
        if is_unregistered(&error) {
            Self::Unregistered(error.to_string())
        } else {
            StorageError::from(error).into()
        }
    }
}

/// Copies `source`, including the commits in its WAL, without modifying it.
pub(crate) fn copy(source: &Path, files: &Files, connector: &Connector) -> Result<(), ImportError> {
    let source = source.canonicalize().map_err(StorageError::Io)?;
    if source.is_dir() {
        return Err(StorageError::Io(io::ErrorKind::IsADirectory.into()).into());
    }
    let Some(version) = idle_version(&source).map_err(StorageError::Io)? else {
        return check_and_copy(|| connector.read_only(&source), files);
    };
    // In WAL mode, even a read-only connection would create two files, or fail if the directory is read-only.
    let result = check_and_copy(|| connector.immutable(&source), files);
    if idle_version(&source).map_err(StorageError::Io)? != Some(version) {
        return Err(ImportError::Changed);
    }
    result
}

/// Returns the modification time and size of a database, or `None` if it has a journal that SQLite must read.
fn idle_version(database: &Path) -> io::Result<Option<(SystemTime, u64)>> {
    if has_journal(database)? {
        return Ok(None);
    }
    let metadata = database.metadata()?;
    Ok(Some((metadata.modified()?, metadata.len())))
}

fn check_and_copy(
    connect: impl Fn() -> Result<Connection, StorageError>,
    files: &Files,
) -> Result<(), ImportError> {
    let db = connect()?;
    if schema::tables(&db)?.is_empty() {
        return Err(ImportError::Empty);
    }
    // A member's own database can be imported, but an application's table of this name would be overwritten.
    if db
        .prepare("SELECT 1 FROM pragma_table_info(?) WHERE name != 'mark'")?
        .exists([mark::TABLE])?
    {
        return Err(rejected(mark::TABLE, Rejection::ReservedName(mark::TABLE)));
    }
    integrity::check(&connect()?)?;
    Ok(vacuum::copy_compacted(&db, &files.database())?)
}

/// Checks the copy for anything that would make ordinary commands fail or diverge.
pub(crate) fn validate(writer: &Writer) -> Result<(), ImportError> {
    let db = writer.connection();
    // Views are exempt, because queries may be nondeterministic.
    let mut select = db.prepare("SELECT name, sql FROM sqlite_schema WHERE type IN ('table', 'trigger')")?;
    let mut definitions = select.query([])?;
    while let Some(row) = definitions.next()? {
        let name: String = row.get(0)?;
        let sql = row.get_ref(1)?.as_bytes().map_err(rusqlite::Error::from)?;
        let sql = String::from_utf8_lossy(sql).to_ascii_lowercase();
        writer
            .check_definition(&sql)
            .map_err(|reason| rejected(&name, reason))?;
        if sql.contains("random(") || sql.contains("randomblob(") {
            tracing::warn!(
                object = name,
                "the schema uses random values, which are predictable in a replicated database; if they are \
                 secrets, generate them in the application instead"
            );
        }
    }

    for table in schema::tables(db)? {
        if has_largest_rowid(db, &table)? {
            return Err(rejected(&table.name, Rejection::LargestRowid(table.name.clone())));
        }
        check_statements(writer, &table)?;
    }
    check_full_text_tables(db)
}

fn check_full_text_tables(db: &Connection) -> Result<(), ImportError> {
    if let Some(table) = full_text::table_with_automerge(db)? {
        return Err(rejected(&table, Rejection::Automerge(table.clone())));
    }
    for table in full_text::fts5_tables(db)? {
        // FTS5 loads a tokenizer only when it is used.
        let search = format!("SELECT 1 FROM {}('a')", quoted(&table));
        if let Err(error) = db.query_row(&search, [], |_| Ok(()))
            && is_unregistered(&error)
        {
            return Err(rejected(&table, ImportError::from(error)));
        }
    }
    Ok(())
}

fn has_largest_rowid(db: &Connection, table: &Table) -> rusqlite::Result<bool> {
    if !table.has_rowid || matches!(table.kind, TableKind::View | TableKind::Virtual) {
        return Ok(false);
    }
    db.prepare(&format!(
        "SELECT 1 FROM {} WHERE _rowid_ = ?",
        quoted(&table.name)
    ))?
    .exists([i64::MAX])
}

/// Prepares each kind of write, which makes SQLite compile the table's defaults, constraints, indexes and triggers.
fn check_statements(writer: &Writer, table: &Table) -> Result<(), ImportError> {
    let name = quoted(&table.name);
    let mut statements = vec![
        format!("INSERT INTO {name} DEFAULT VALUES"),
        format!("DELETE FROM {name}"),
    ];
    for column in table.columns(writer.connection()).unwrap_or_default() {
        statements.push(format!("UPDATE {name} SET {column} = NULL"));
    }
    for sql in statements {
        match writer.run(Access::Read, |db| db.prepare(&sql).map(drop)) {
            Err(error) if is_unregistered(&error) => {
                return Err(rejected(&table.name, ImportError::from(error)));
            }
            Err(error)
                if error.sqlite_error_code()
                    == Some(rusqlite::ErrorCode::AuthorizationForStatementDenied) =>
            {
                return Err(rejected(&table.name, error));
            }
            // Other errors, such as that a view cannot be modified, also occur in the original database.
            Err(_) | Ok(()) => {}
        }
    }
    Ok(())
}

/// SQLite has no result code for a missing extension.
fn is_unregistered(error: &rusqlite::Error) -> bool {
    let message = error.to_string();
    let phrases = [
        "no such function",
        "unknown function",
        "no such collation",
        "no such module",
        "no such tokenizer",
    ];
    phrases.iter().any(|phrase| message.contains(phrase))
}

fn rejected(object: &str, reason: impl ToString) -> ImportError {
    ImportError::Rejected {
        object: object.to_owned(),
        reason: reason.to_string(),
    }
}
