//! The table that holds the node's commit metadata (the *mark*), so that it commits atomically with the data.

use rusqlite::{Connection, OptionalExtension};

pub(crate) const TABLE: &str = "quorate_mark";

pub(crate) fn create_table(db: &Connection) -> rusqlite::Result<()> {
    db.execute_batch("CREATE TABLE IF NOT EXISTS quorate_mark (mark BLOB)")
}

pub(crate) fn read(db: &Connection) -> rusqlite::Result<Option<Vec<u8>>> {
    db.query_row("SELECT mark FROM quorate_mark", [], |row| row.get(0))
        .optional()
}

pub(crate) fn write(db: &Connection, mark: &[u8]) -> rusqlite::Result<()> {
    db.execute("REPLACE INTO quorate_mark (rowid, mark) VALUES (1, ?)", [mark])
        .map(drop)
}
