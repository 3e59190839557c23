//! Queries about a database's schema.

use rusqlite::Connection;

use crate::mark;

pub(crate) struct Table {
    pub(crate) name: String,
    pub(crate) kind: TableKind,
    pub(crate) has_rowid: bool,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum TableKind {
    Ordinary,
    View,
    Virtual,
    /// A table in which a virtual table keeps its data.
    Shadow,
    /// One of SQLite's own tables, such as `sqlite_sequence`.
    Internal,
}

/// Lists the tables and views by name, except for the schema table and the mark.
pub(crate) fn tables(db: &Connection) -> rusqlite::Result<Vec<Table>> {
    let mut select = db.prepare(
        "SELECT name, type, NOT wr FROM pragma_table_list
         WHERE schema = 'main' AND name NOT IN ('sqlite_schema', ?) ORDER BY name",
    )?;
    let tables = select.query_map([mark::TABLE], |row| {
        let name: String = row.get(0)?;
        let kind = match row.get_ref(1)?.as_str()? {
            "view" => TableKind::View,
            "virtual" => TableKind::Virtual,
            "shadow" => TableKind::Shadow,
            _ if name.starts_with("sqlite_") => TableKind::Internal,
            _ => TableKind::Ordinary,
        };
        Ok(Table {
            name,
            kind,
            has_rowid: row.get(2)?,
        })
    })?;
    tables.collect()
}

impl Table {
    /// The quoted names of the columns, except for generated and hidden ones.
    pub(crate) fn columns(&self, db: &Connection) -> rusqlite::Result<Vec<String>> {
        let mut select = db.prepare("SELECT name FROM pragma_table_info(?, 'main')")?;
        select
            .query_map([&self.name], |row| Ok(quoted(row.get_ref(0)?.as_str()?)))?
            .collect()
    }

    /// Like [`Self::columns`], but starts with the rowid if there is one.
    pub(crate) fn rowid_and_columns(&self, db: &Connection) -> rusqlite::Result<Vec<String>> {
        let mut columns = self.columns(db)?;
        if self.has_rowid {
            columns.insert(0, "_rowid_".to_owned());
        }
        Ok(columns)
    }
}

/// The features of a schema that require extra work after each write.
#[derive(Clone, Copy)]
pub(crate) struct Features {
    pub(crate) has_virtual_tables: bool,
    pub(crate) may_defer_foreign_keys: bool,
}

pub(crate) fn features(db: &Connection) -> rusqlite::Result<Features> {
    let any_table = |condition: &str| {
        db.prepare(&format!(
            "SELECT 1 FROM sqlite_schema WHERE type = 'table' AND {condition}"
        ))?
        .exists([])
    };
    Ok(Features {
        has_virtual_tables: any_table("rootpage = 0")?,
        may_defer_foreign_keys: any_table("instr(lower(sql), 'deferred')")?,
    })
}

/// Returns true for the lowercase name of a pragma that only reads the schema or the data, whatever its argument is.
pub(crate) fn is_inspection_pragma(name: &str) -> bool {
    matches!(
        name,
        "table_list"
            | "table_info"
            | "table_xinfo"
            | "index_list"
            | "index_info"
            | "index_xinfo"
            | "foreign_key_list"
            | "foreign_key_check"
            | "integrity_check"
            | "quick_check"
    )
}

pub(crate) fn quoted(name: &str) -> String {
    format!("\"{}\"", name.replace('"', "\"\""))
}
