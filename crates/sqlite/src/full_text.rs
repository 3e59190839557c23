//! Detects the states of a full-text table in which it could make a commit fail.

use rusqlite::Connection;

use crate::error::is_storage_error;
use crate::schema::quoted;

/// After a tokenizer has failed on a document, FTS5 refuses all statements and the commit until a full rollback.
pub(crate) fn has_tokenizer_error(db: &Connection) -> rusqlite::Result<bool> {
    for table in fts5_tables(db)? {
        let probe = format!("SELECT 1 FROM main.{} WHERE rowid = 0", quoted(&table));
        match db.prepare(&probe).and_then(|mut probe| probe.exists([])) {
            Err(error) if is_storage_error(&error) => return Err(error),
            Err(error) if error.to_string() == "fts5 tokenizer error" => return Ok(true),
            Err(_) | Ok(_) => {}
        }
    }
    Ok(false)
}

/// FTS3 and FTS4 run their optional automatic merge during the commit. Its result would differ between members, and it
/// fails if a later write in the transaction has dropped or renamed the table.
pub(crate) fn table_with_automerge(db: &Connection) -> rusqlite::Result<Option<String>> {
    for table in owners_of(db, ["_segdir", "_stat"])? {
        let settings = quoted(&format!("{table}_stat"));
        let select = format!("SELECT 1 FROM main.{settings} WHERE id = ? AND value != 0");
        match db
            .prepare(&select)
            .and_then(|mut select| select.exists([AUTOMERGE_ROWID]))
        {
            Err(error) if is_storage_error(&error) => return Err(error),
            Ok(true) => return Ok(Some(table)),
            Err(_) | Ok(false) => {}
        }
    }
    Ok(None)
}

pub(crate) fn may_be_automerge_setting(table: &str, rowid: i64) -> bool {
    rowid == AUTOMERGE_ROWID && table.ends_with("_stat")
}

pub(crate) fn fts5_tables(db: &Connection) -> rusqlite::Result<Vec<String>> {
    owners_of(db, ["_idx", "_config"])
}

/// Lists the virtual tables that have shadow tables with both suffixes.
fn owners_of(db: &Connection, suffixes: [&str; 2]) -> rusqlite::Result<Vec<String>> {
    let mut select = db.prepare(
        "SELECT name FROM sqlite_schema AS owner WHERE type = 'table' AND rootpage = 0
         AND (SELECT count(*) FROM sqlite_schema WHERE name IN (owner.name || ?, owner.name || ?)) >= 2",
    )?;
    select.query_map(suffixes, |row| row.get(0))?.collect()
}

const AUTOMERGE_ROWID: i64 = 2;
