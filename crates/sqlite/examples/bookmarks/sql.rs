//! The service's SQL. These functions work on any `rusqlite` connection, replicated or not.

use quorate_sqlite::SqlError;
use quorate_sqlite::rusqlite::{self, Connection};
use serde::{Deserialize, Serialize};

#[derive(Debug, Serialize)]
pub(crate) struct Bookmark {
    id: i64,
    url: String,
    title: String,
    created: String,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Error {
    NotFound,
    Sql(SqlError),
}

impl From<rusqlite::Error> for Error {
    fn from(error: rusqlite::Error) -> Self {
        Self::Sql(error.into())
    }
}

pub(crate) fn add(db: &Connection, url: &str, title: &str) -> Result<i64, Error> {
    let mut insert = db.prepare_cached("INSERT INTO bookmarks (url, title) VALUES (?, ?)")?;
    Ok(insert.insert([url, title])?)
}

pub(crate) fn delete(db: &Connection, id: i64) -> Result<i64, Error> {
    match db.execute("DELETE FROM bookmarks WHERE id = ?", [id])? {
        0 => Err(Error::NotFound),
        _ => Ok(id),
    }
}

pub(crate) fn search(db: &Connection, phrase: &str) -> Result<Vec<Bookmark>, Error> {
    let mut select = db.prepare_cached(
        "SELECT id, url, title, created FROM bookmarks
         WHERE id IN (SELECT rowid FROM search WHERE search MATCH ?) ORDER BY id LIMIT 100",
    )?;
    // Without the quotes, FTS5 would interpret punctuation as query syntax.
    let quoted = format!("\"{}\"", phrase.replace('"', "\"\""));
    let bookmarks = select.query_map([quoted], |row| {
        Ok(Bookmark {
            id: row.get(0)?,
            url: row.get(1)?,
            title: row.get(2)?,
            created: row.get(3)?,
        })
    })?;
    Ok(bookmarks.collect::<Result<_, _>>()?)
}
