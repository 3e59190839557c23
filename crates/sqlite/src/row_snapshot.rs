//! Restores the snapshots and backups of the `sqlite.rs` example in release 0.2.1, which contain rows instead of pages.
//!
//! Each table's definition is followed by its rows. Indexes, views and triggers come last, so no trigger fires.

use quorate::store::Row;
use rusqlite::types::ValueRef;
use rusqlite::{Connection, params_from_iter};

use crate::contents::tag;
use crate::error::StorageError;
use crate::schema::{self, TableKind, quoted};

/// Builds a database from rows.
pub(crate) struct RowLoader {
    db: Connection,
    /// The table of the previous row.
    table: Option<String>,
    /// The statement that inserts into that table. `None` if the table is read-only.
    insert: Option<String>,
}

impl RowLoader {
    pub(crate) fn new(db: Connection) -> Result<Self, StorageError> {
        // A row may precede the row that it references, and a CHECK constraint may no longer hold for an old row.
        db.execute_batch(
            "PRAGMA auto_vacuum = INCREMENTAL;
             PRAGMA foreign_keys = OFF;
             PRAGMA ignore_check_constraints = ON;
             BEGIN",
        )?;
        Ok(Self {
            db,
            table: None,
            insert: None,
        })
    }

    pub(crate) fn insert(&mut self, Row { table, bytes }: Row) -> Result<(), StorageError> {
        if table == "sqlite_schema" {
            let definition = str::from_utf8(&bytes)
                .ok()
                .filter(|sql| sql.starts_with("CREATE "));
            self.db
                .execute(definition.ok_or(StorageError::InvalidSnapshot)?, [])?;
            return Ok(());
        }
        if self.table.as_ref() != Some(&table) {
            self.insert = self.begin_table(&table)?;
            self.table = Some(table);
        }
        let values = decode(&bytes).ok_or(StorageError::InvalidSnapshot)?;
        if let Some(insert) = &self.insert {
            self.db
                .prepare_cached(insert)?
                .execute(params_from_iter(values))?;
        }
        Ok(())
    }

    pub(crate) fn finish(self) -> Result<(), StorageError> {
        // If the snapshot has sequences, they are its last table.
        if self.table.as_deref() != Some(SEQUENCES) {
            self.clear_sequences()?;
        }
        Ok(self.db.execute_batch("COMMIT")?)
    }

    /// Removes the sequences that inserting into the other tables has added.
    fn clear_sequences(&self) -> rusqlite::Result<()> {
        if self.db.table_exists(None, SEQUENCES)? {
            self.db.execute_batch("DELETE FROM sqlite_sequence")?;
        }
        Ok(())
    }

    fn begin_table(&self, name: &str) -> Result<Option<String>, StorageError> {
        let table = schema::tables(&self.db)?
            .into_iter()
            .find(|table| table.name == name);
        let table = table.ok_or(StorageError::InvalidSnapshot)?;
        if name == SEQUENCES {
            self.clear_sequences()?;
        }
        let columns = table.rowid_and_columns(&self.db)?;
        let placeholders = vec!["?"; columns.len()].join(", ");
        let insert = format!(
            "INSERT INTO {} ({}) VALUES ({placeholders})",
            quoted(name),
            columns.join(", ")
        );
        match self.db.prepare(&insert) {
            Ok(_) => Ok(Some(insert)),
            // A read-only virtual table, such as fts5vocab, derives its rows from other tables.
            Err(error)
                if table.kind == TableKind::Virtual && error.to_string().contains("may not be modified") =>
            {
                Ok(None)
            }
            Err(error) => Err(error.into()),
        }
    }
}

fn decode(mut bytes: &[u8]) -> Option<Vec<ValueRef<'_>>> {
    let mut values = Vec::new();
    while let Some(&tag) = bytes.split_off_first() {
        let number = u64::from_le_bytes(bytes.split_off(..8)?.try_into().ok()?);
        let mut data = || bytes.split_off(..usize::try_from(number).ok()?);
        values.push(match tag {
            tag::NULL => ValueRef::Null,
            tag::INTEGER => ValueRef::Integer(number.cast_signed()),
            tag::REAL => ValueRef::Real(f64::from_bits(number)),
            tag::TEXT => ValueRef::Text(data()?),
            tag::BLOB => ValueRef::Blob(data()?),
            _ => return None,
        });
    }
    Some(values)
}

const SEQUENCES: &str = "sqlite_sequence";
