//! Lists the logical contents of a database, which members hash and compare.
//!
//! The list has the schema, the rows with their rowids, sequences, statistics and header fields. It leaves out what can
//! differ between correct members: the page layout, and the internal structure of full-text and R-tree indexes.
//!
//! Any change to the list or its encoding requires a new [`ROW_FORMAT`].

use std::io;
use std::path::PathBuf;
use std::sync::mpsc::{self, SyncSender};

use quorate::store::{Checkpoint, Row};
use rusqlite::types::ValueRef;
use rusqlite::{Connection, ffi};

use crate::checkpointer::Scan;
use crate::error::{is_storage_error, sqlite_error};
use crate::failure::Failure;
use crate::schema::{self, Table, TableKind, quoted};

/// Format 0 is that of the `sqlite.rs` example in release 0.2.1.
pub(crate) const ROW_FORMAT: u32 = 1;

/// Reads the contents on a separate thread, which exits when the iterator is dropped. An empty database has no rows.
pub(crate) fn list(scan: Scan, database: PathBuf) -> io::Result<Checkpoint> {
    let (sender, receiver) = mpsc::sync_channel(QUEUED_BATCHES);
    std::thread::Builder::new()
        .name("sqlite-scan".to_owned())
        .spawn(move || {
            let mut output = Output {
                sender,
                batch: Vec::new(),
                batch_bytes: 0,
                is_abandoned: false,
            };
            if let Err(error) = output.add_database(&scan.db) {
                output.batch.push(Err(Failure::new(error).in_database(&database)));
            }
            drop(scan);
            output.flush();
        })?;
    Ok(Box::new(receiver.into_iter().flatten()))
}

struct Output {
    sender: SyncSender<Vec<io::Result<Row>>>,
    batch: Vec<io::Result<Row>>,
    batch_bytes: usize,
    is_abandoned: bool,
}

impl Output {
    fn add_database(&mut self, db: &Connection) -> rusqlite::Result<()> {
        self.add_rows(db, "sqlite_schema", SCHEMA)?;
        self.add_rows(db, "(the database header)", HEADER)?;
        for table in schema::tables(db)? {
            match self.add_table(db, &table) {
                Err(error) if self.is_abandoned || is_storage_error(&error) => return Err(error),
                // For example, a virtual table's tokenizer is not registered. That must not stop every member.
                Err(error) => {
                    tracing::warn!(table = table.name, %error, "failed to compare a table between members")
                }
                Ok(()) => {}
            }
        }
        Ok(())
    }

    fn add_table(&mut self, db: &Connection, table: &Table) -> rusqlite::Result<()> {
        let name = table.name.as_str();
        let select = |columns: &str, table: &str| format!("SELECT {columns} FROM main.{}", quoted(table));
        let (owner, suffix) = name.rsplit_once('_').unwrap_or_default();
        match (table.kind, suffix) {
            (TableKind::Ordinary, _) | (TableKind::Shadow, "content" | "docsize" | "config") => {
                self.add_rows(db, name, &select(&table.rowid_and_columns(db)?.join(", "), name))
            }
            (TableKind::Internal, "sequence") => self.add_rows(db, name, &select("*", name)),
            (TableKind::Internal, "stat1") => self.add_rows(db, name, STATISTICS),
            // An R-tree is represented by its visible rows, and a full-text index by its vocabulary.
            (TableKind::Shadow, "node") => self.add_rows(db, owner, &select("*", owner)),
            (TableKind::Shadow, "idx") => {
                self.add_terms(db, owner, &format!("fts5vocab(main, {}, row)", quoted(owner)))
            }
            (TableKind::Shadow, "segdir") => {
                self.add_terms(db, owner, &format!("fts4aux(main, {})", quoted(owner)))
            }
            _ => Ok(()),
        }
    }

    fn add_terms(&mut self, db: &Connection, table: &str, module: &str) -> rusqlite::Result<()> {
        db.execute_batch("DROP TABLE IF EXISTS temp.terms")?;
        db.execute_batch(&format!("CREATE VIRTUAL TABLE temp.terms USING {module}"))?;
        self.add_rows(db, table, "SELECT * FROM temp.terms")
    }

    fn add_rows(&mut self, db: &Connection, table: &str, select: &str) -> rusqlite::Result<()> {
        for bytes in db.prepare(select)?.query_map([], encode)? {
            let row = Row {
                table: table.to_owned(),
                bytes: bytes?,
            };
            self.batch_bytes += size_of::<Row>() + row.bytes.len();
            self.batch.push(Ok(row));
            if self.batch_bytes >= BATCH_BYTES {
                self.flush();
            }
            if self.is_abandoned {
                return Err(sqlite_error(
                    ffi::SQLITE_INTERRUPT,
                    "the comparison was abandoned",
                ));
            }
        }
        Ok(())
    }

    fn flush(&mut self) {
        self.batch_bytes = 0;
        self.is_abandoned = self.sender.send(std::mem::take(&mut self.batch)).is_err();
    }
}

/// Each value is a type tag, an 8-byte number and, for text or a blob, that many bytes.
fn encode(row: &rusqlite::Row<'_>) -> rusqlite::Result<Vec<u8>> {
    let mut bytes = Vec::with_capacity(TYPICAL_ROW_BYTES);
    let mut put = |tag: u8, number: u64, data: &[u8]| {
        bytes.push(tag);
        bytes.extend_from_slice(&number.to_le_bytes());
        bytes.extend_from_slice(data);
    };
    for column in 0..row.as_ref().column_count() {
        match row.get_ref(column)? {
            ValueRef::Null => put(tag::NULL, 0, &[]),
            ValueRef::Integer(number) => put(tag::INTEGER, number.cast_unsigned(), &[]),
            ValueRef::Real(number) => put(tag::REAL, number.to_bits(), &[]),
            ValueRef::Text(text) => put(tag::TEXT, text.len() as u64, text),
            ValueRef::Blob(blob) => put(tag::BLOB, blob.len() as u64, blob),
        }
    }
    Ok(bytes)
}

/// The type tags of encoded values.
pub(crate) mod tag {
    pub(crate) const NULL: u8 = 0;
    pub(crate) const INTEGER: u8 = 1;
    pub(crate) const REAL: u8 = 2;
    pub(crate) const TEXT: u8 = 3;
    pub(crate) const BLOB: u8 = 4;
}

const SCHEMA: &str = "
    SELECT sql FROM sqlite_schema
    WHERE name != 'quorate_mark' AND name NOT GLOB 'sqlite_*'
    AND name NOT IN (SELECT name FROM pragma_table_list WHERE type = 'shadow')";
/// The `sqlite.rs` example of release 0.2.1 also analyzes the mark, and its snapshots restructure shadow tables.
const STATISTICS: &str = "
    SELECT * FROM main.sqlite_stat1
    WHERE tbl != 'quorate_mark' AND tbl NOT IN (SELECT name FROM pragma_table_list WHERE type = 'shadow')";
const HEADER: &str = "
    SELECT user_version, application_id FROM pragma_user_version, pragma_application_id
    WHERE user_version != 0 OR application_id != 0";
const TYPICAL_ROW_BYTES: usize = 256;
const BATCH_BYTES: usize = 256 << 10;
/// More than the node hashes in one tick, so that it rarely waits for the disk.
const QUEUED_BATCHES: usize = 16;
