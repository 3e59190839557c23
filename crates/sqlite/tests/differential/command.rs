//! The application code that runs both on the cluster and on plain SQLite.

use rusqlite::{Connection, ErrorCode};
use serde::{Deserialize, Serialize};

use super::dump::rows;

/// The statements of one transaction.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Write {
    pub(super) statements: Vec<String>,
    /// If true, the application continues after a failed statement, which distinguishes `FAIL` from `ABORT`.
    pub(super) ignores_errors: bool,
}

/// The results of a write's statements, or its error with the extended code and the message.
pub(super) type Outcome = Result<String, String>;

impl Write {
    pub(super) fn run(
        &self,
        db: &Connection,
        after_statement: impl Fn() -> rusqlite::Result<()>,
    ) -> rusqlite::Result<String> {
        let mut results = Vec::new();
        for sql in &self.statements {
            results.push(match rows(db, sql) {
                Ok(rows) => format!(
                    "{rows:?}, {} changes, rowid {}",
                    db.changes(),
                    db.last_insert_rowid()
                ),
                Err(error) if self.ignores_errors => format!("{error:?}"),
                Err(error) => return Err(error),
            });
            after_statement()?;
        }
        Ok(results.join("; "))
    }
}

pub(super) fn outcome(result: rusqlite::Result<String>) -> Outcome {
    result.map_err(|error| {
        if error.sqlite_error_code() == Some(ErrorCode::AuthorizationForStatementDenied) {
            // Plain SQLite has no message to compare with.
            "rejected".to_owned()
        } else {
            format!("{error:?}")
        }
    })
}
