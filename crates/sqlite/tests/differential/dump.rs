//! Reads a database with ordinary SQL, independently of how members compare their contents.

use rusqlite::Connection;
use rusqlite::types::ValueRef;

/// Runs one statement, and returns each row as text that also shows the types of its values.
pub(crate) fn rows(db: &Connection, sql: &str) -> rusqlite::Result<Vec<String>> {
    let show_row = |row: &rusqlite::Row<'_>| {
        let columns = 0..row.as_ref().column_count();
        let values: Vec<_> = columns.map(|column| show(row.get_ref_unwrap(column))).collect();
        Ok(values.join(", "))
    };
    db.prepare_cached(sql)?.query_map([], show_row)?.collect()
}

/// Returns the schema, the header, the statistics, all rows in their stored order, and the results of searches.
pub(crate) fn contents(db: &Connection) -> rusqlite::Result<Vec<String>> {
    let mut selects = vec![
        "SELECT name, sql FROM sqlite_schema WHERE name != 'quorate_mark' ORDER BY name".to_owned(),
        "PRAGMA user_version".to_owned(),
        "PRAGMA application_id".to_owned(),
    ];
    let mut tables = db.prepare_cached(TABLES)?;
    for table in tables.query_map([], |row| <(String, String)>::try_from(row))? {
        let (name, sql) = table?;
        selects.push(if name.starts_with("sqlite_stat") {
            format!(
                "SELECT * FROM {name} WHERE tbl IN (SELECT name FROM ({TABLES})) ORDER BY tbl, idx, rowid"
            )
        } else if sql.contains("WITHOUT ROWID") || sql.starts_with("CREATE VIEW") {
            format!("SELECT * FROM {name}")
        } else {
            format!("SELECT rowid, * FROM {name}")
        });
        for (module, score) in [
            ("fts5", "rank".to_owned()),
            ("fts4", format!("matchinfo({name})")),
        ] {
            if sql.contains(module) {
                selects.push(format!(
                    "SELECT rowid, {score} FROM {name} WHERE {name} MATCH 'red OR green OR blue'"
                ));
            }
        }
    }
    // An error is a result too: for example, a view may refer to a dropped table.
    Ok(selects
        .iter()
        .map(|sql| format!("{sql}: {:?}", rows(db, sql)))
        .collect())
}

fn show(value: ValueRef<'_>) -> String {
    match value {
        ValueRef::Null => "NULL".to_owned(),
        ValueRef::Integer(number) => number.to_string(),
        ValueRef::Real(number) => format!("{number:?}"),
        ValueRef::Text(text) => format!("'{}'", String::from_utf8_lossy(text)),
        ValueRef::Blob(blob) => format!("b'{}'", blob.escape_ascii()),
    }
}

/// Leaves out the segments of full-text indexes, which are checked with searches instead.
const TABLES: &str = "
    SELECT name, sql FROM sqlite_schema WHERE type IN ('table', 'view') AND name != 'quorate_mark'
    AND name NOT GLOB '*_data' AND name NOT GLOB '*_idx' AND name NOT GLOB '*_seg*' ORDER BY name";
