//! A [`Store`] that keeps a state machine's data in redb, and a model for supporting other databases.
//!
//! - One write transaction is always open. It spans many commands, and only the node commits it.
//! - The application can write only what a checkpoint can copy. redb cannot read a table without knowing its types,
//!   so this module exposes no redb handle, and all keys and values are byte strings.
//! - An error that depends only on the data occurs on every member, and fails only its command. Arguments are validated
//!   before they reach redb, so every error from redb is a local failure, which stops this member.
//! - Checkpoints omit empty tables, so the application must not be able to tell an empty table from a missing one.

use std::cell::OnceCell;
use std::ops::Deref;
use std::path::Path;
use std::{fmt, io};

use quorate::store::{Checkpoint, Durability, Row, Store};
use redb::{
    Database, ReadableDatabase, ReadableTable, ReadableTableMetadata, TableDefinition, TableHandle,
    WriteTransaction,
};

/// Named tables that map byte strings to byte strings. Reads see all earlier writes, whether committed or not.
#[derive(Default)]
pub(crate) struct Redb {
    // Fields are dropped in order, and the transaction must end before the database closes.
    transaction: Option<WriteTransaction>,
    database: Option<Database>,
    commits: u64,
    /// The first local failure. It is never cleared, because this member may have missed a write.
    failure: OnceCell<String>,
}

/// A key and its value.
pub(crate) type Pair = (Vec<u8>, Vec<u8>);

impl Redb {
    /// Returns the value of `key`.
    pub(crate) fn get(&self, table: &str, key: &[u8]) -> Result<Option<Vec<u8>>, Error> {
        validate_name(table)?;
        self.lookup(table, key)
    }

    /// Returns the number of keys in `table`.
    pub(crate) fn count(&self, table: &str) -> Result<u64, Error> {
        validate_name(table)?;
        self.read_table(table, |table| table.len())
    }

    /// Returns the pairs whose keys start with `prefix`, ordered by key.
    pub(crate) fn scan(&self, table: &str, prefix: &[u8]) -> Result<Vec<Pair>, Error> {
        validate_name(table)?;
        self.read_table(table, |table| {
            let mut pairs = Vec::new();
            for pair in table.range(prefix..)? {
                let (key, value) = pair?;
                if !key.value().starts_with(prefix) {
                    break;
                }
                pairs.push((key.value().to_vec(), value.value().to_vec()));
            }
            Ok(pairs)
        })
    }

    /// Runs `change` atomically: if it returns an error, its writes are undone.
    pub(crate) fn write<T, E: From<Error>>(
        &mut self,
        change: impl FnOnce(&mut Writer<'_>) -> Result<T, E>,
    ) -> Result<T, E> {
        let mut writer = Writer {
            store: self,
            undo_log: Vec::new(),
        };
        let result = change(&mut writer);
        if result.is_err() {
            writer.undo()?;
        }
        result
    }

    fn lookup(&self, table: &str, key: &[u8]) -> Result<Option<Vec<u8>>, Error> {
        self.read_table(table, |table| {
            Ok(table.get(key)?.map(|value| value.value().to_vec()))
        })
    }

    /// Sets `key` to `value`, or removes it if `value` is `None`. Returns the previous value.
    fn replace(&mut self, table: &str, key: &[u8], value: Option<&[u8]>) -> Result<Option<Vec<u8>>, Error> {
        self.with_transaction(|transaction| {
            let mut table = transaction.open_table(Definition::new(table))?;
            let previous = match value {
                Some(value) => table.insert(key, value)?,
                None => table.remove(key)?,
            };
            Ok(previous.map(|value| value.value().to_vec()))
        })
    }

    /// Returns `T::default()` for a missing table. Opening the table would create it, and queries must not write.
    fn read_table<T: Default>(
        &self,
        name: &str,
        read: impl FnOnce(&Table<'_>) -> Result<T, redb::StorageError>,
    ) -> Result<T, Error> {
        self.with_transaction(|transaction| {
            let exists = transaction.list_tables()?.any(|table| table.name() == name);
            if !exists {
                return Ok(T::default());
            }
            Ok(read(&transaction.open_table(Definition::new(name))?)?)
        })
    }

    /// Records any error for [`Store::check`], so that the member stops even if the application ignores the error.
    fn with_transaction<T>(
        &self,
        work: impl FnOnce(&WriteTransaction) -> Result<T, redb::Error>,
    ) -> Result<T, Error> {
        let transaction = self.transaction.as_ref().ok_or_else(|| self.fail(NOT_OPEN))?;
        work(transaction).map_err(|error| self.fail(error))
    }

    fn fail(&self, cause: impl fmt::Display) -> Error {
        Error::Storage(self.failure.get_or_init(|| cause.to_string()).clone())
    }

    fn database(&self) -> Result<&Database, Error> {
        self.database.as_ref().ok_or_else(|| self.fail(NOT_OPEN))
    }

    fn begin_transaction(&mut self) -> io::Result<()> {
        let transaction = self.database()?.begin_write().map_err(|error| self.fail(error))?;
        self.transaction = Some(transaction);
        Ok(())
    }

    /// Ends the open transaction with `end`, and begins the next one.
    fn restart_transaction(
        &mut self,
        end: impl FnOnce(WriteTransaction) -> Result<(), redb::Error>,
    ) -> io::Result<()> {
        let transaction = self.transaction.take().ok_or_else(|| self.fail(NOT_OPEN))?;
        end(transaction).map_err(|error| self.fail(error))?;
        self.begin_transaction()
    }
}

impl Store for Redb {
    fn open(&mut self, folder: &Path) -> io::Result<()> {
        let database = Database::create(folder.join("state.redb")).map_err(io::Error::other)?;
        self.database = Some(database);
        self.begin_transaction()
    }

    fn mark(&mut self) -> io::Result<Option<Vec<u8>>> {
        Ok(self.lookup(MARK_TABLE, MARK_KEY)?)
    }

    fn commit(&mut self, mark: &[u8], durability: Durability) -> io::Result<()> {
        self.check()?;
        // The mark shares the transaction with the data, so after a crash it describes exactly the data that survived.
        self.replace(MARK_TABLE, MARK_KEY, Some(mark))?;
        self.commits += 1;
        self.restart_transaction(|mut transaction| {
            match durability {
                // redb syncs by default. Without quick repair, it would read the whole file after a crash.
                Durability::Synced => transaction.set_quick_repair(true),
                Durability::Unsynced => transaction.set_durability(redb::Durability::None)?,
            }
            Ok(transaction.commit()?)
        })
    }

    fn check(&mut self) -> io::Result<()> {
        match self.failure.get() {
            Some(cause) => Err(Error::Storage(cause.clone()).into()),
            None => Ok(()),
        }
    }

    fn transaction_number(&self) -> Option<u64> {
        Some(self.commits)
    }

    fn rollback(&mut self) -> io::Result<()> {
        self.restart_transaction(|transaction| Ok(transaction.abort()?))
    }

    fn checkpoint(&mut self) -> io::Result<Checkpoint> {
        committed_rows(self.database()?).map_err(io::Error::other)
    }

    fn clear(&mut self) -> io::Result<()> {
        self.with_transaction(|transaction| {
            for table in transaction.list_tables()? {
                transaction.delete_table(table)?;
            }
            Ok(())
        })?;
        Ok(())
    }

    fn insert(&mut self, row: Row) -> io::Result<()> {
        // The row comes from a file or from another member, so it may be invalid.
        validate_name(&row.table)?;
        let Some((key, value)) = decode_pair(&row.bytes) else {
            let message = format!("the snapshot has a truncated row in table {:?}", row.table);
            return Err(io::Error::new(io::ErrorKind::InvalidData, message));
        };
        self.replace(&row.table, key, Some(value))?;
        Ok(())
    }
}

/// Write access for one call of [`Redb::write`]. It also has the read methods of [`Redb`].
pub(crate) struct Writer<'a> {
    store: &'a mut Redb,
    /// redb cannot create a savepoint in a transaction that has already written, so old values are kept here.
    undo_log: Vec<OldValue>,
}

struct OldValue {
    table: String,
    key: Vec<u8>,
    value: Option<Vec<u8>>,
}

impl Writer<'_> {
    /// Sets the value of `key`, and creates the table if necessary.
    pub(crate) fn put(&mut self, table: &str, key: &[u8], value: &[u8]) -> Result<(), Error> {
        self.change(table, key, Some(value))
    }

    /// Removes `key` if it exists.
    pub(crate) fn remove(&mut self, table: &str, key: &[u8]) -> Result<(), Error> {
        self.change(table, key, None)
    }

    fn change(&mut self, table: &str, key: &[u8], value: Option<&[u8]>) -> Result<(), Error> {
        validate_name(table)?;
        let bytes = table.len() + key.len() + value.unwrap_or_default().len();
        if bytes > MAX_ROW_BYTES {
            return Err(Error::RowTooLarge { bytes });
        }
        let previous = self.store.replace(table, key, value)?;
        self.undo_log.push(OldValue {
            table: table.to_owned(),
            key: key.to_vec(),
            value: previous,
        });
        Ok(())
    }

    fn undo(self) -> Result<(), Error> {
        for old in self.undo_log.into_iter().rev() {
            self.store.replace(&old.table, &old.key, old.value.as_deref())?;
        }
        Ok(())
    }
}

impl Deref for Writer<'_> {
    type Target = Redb;

    fn deref(&self) -> &Redb {
        self.store
    }
}

/// The reason why a read or write failed. It is serializable, so that it can be part of a response.
#[derive(Clone, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub(crate) enum Error {
    /// The table name is empty or reserved.
    InvalidTableName(String),
    /// The table name, key and value together exceed [`MAX_ROW_BYTES`].
    RowTooLarge { bytes: usize },
    /// A local failure, such as a full disk. The member stops before it responds to another command.
    Storage(String),
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::InvalidTableName(name) => {
                write!(
                    f,
                    "the table name {name:?} is empty or reserved; use another name"
                )
            }
            Self::RowTooLarge { bytes } => {
                write!(f, "the row has {bytes} bytes, but the limit is {MAX_ROW_BYTES}")
            }
            Self::Storage(cause) => write!(f, "cannot access the redb database: {cause}"),
        }
    }
}

impl std::error::Error for Error {}

impl From<Error> for io::Error {
    fn from(error: Error) -> Self {
        Self::other(error)
    }
}

/// Rejects the mark's table, and the empty name, for which redb panics.
fn validate_name(table: &str) -> Result<(), Error> {
    if table.is_empty() || table == MARK_TABLE {
        return Err(Error::InvalidTableName(table.to_owned()));
    }
    Ok(())
}

/// Reads the rows lazily. The iterators keep their read transaction alive, so they do not see later commits.
fn committed_rows(database: &Database) -> Result<Checkpoint, redb::Error> {
    let view = database.begin_read()?;
    // Only other code can have created such a table. Skipping it would silently produce an incomplete copy.
    if let Some(table) = view.list_multimap_tables()?.next() {
        let name = redb::MultimapTableHandle::name(&table);
        return Err(redb::Error::TableIsMultimap(name.to_owned()));
    }

    let mut tables = Vec::new();
    for handle in view.list_tables()?.filter(|table| table.name() != MARK_TABLE) {
        let pairs = view.open_table(Definition::new(handle.name()))?.range_owned(..)?;
        tables.push(pairs.map(move |pair| {
            let (key, value) = pair.map_err(io::Error::other)?;
            Ok(Row {
                table: handle.name().to_owned(),
                bytes: encode_pair(key.value(), value.value()),
            })
        }));
    }
    Ok(Box::new(tables.into_iter().flatten()))
}

/// Encodes the key's length as a little-endian `u64`, followed by the key and the value. Backups contain this format.
fn encode_pair(key: &[u8], value: &[u8]) -> Vec<u8> {
    let key_length = (key.len() as u64).to_le_bytes();
    [&key_length, key, value].concat()
}

fn decode_pair(bytes: &[u8]) -> Option<(&[u8], &[u8])> {
    let (key_length, rest) = bytes.split_first_chunk()?;
    let key_length = usize::try_from(u64::from_le_bytes(*key_length)).ok()?;
    rest.split_at_checked(key_length)
}

type Definition<'a> = TableDefinition<'a, &'static [u8], &'static [u8]>;
type Table<'a> = redb::Table<'a, &'static [u8], &'static [u8]>;

/// Below redb's own limit of 3 GiB, whose error would be treated as a local failure.
pub(crate) const MAX_ROW_BYTES: usize = 1 << 30;
const MARK_TABLE: &str = "quorate_mark";
const MARK_KEY: &[u8] = &[];
const NOT_OPEN: &str = "the node has not opened it; return the store from `embedded_store`";
