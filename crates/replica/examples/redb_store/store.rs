//! A `Store` implementation that keeps a state machine's data in redb. Copy this file into your application.
//! It supports any table whose keys and values are byte slices.

use std::io::{self, Error};
use std::path::Path;

use quorate::store::{Checkpoint, Durability, Row, Store};
use redb::{Database, ReadableDatabase, ReadableTable, TableDefinition, TableHandle, WriteTransaction};

pub(crate) type Table<'a> = TableDefinition<'a, &'static [u8], &'static [u8]>;

#[derive(Default)]
pub(crate) struct Redb {
    transaction: Option<WriteTransaction>,
    database: Option<Database>,
    failure: Option<redb::Error>,
}

impl Redb {
    /// The transaction for a query.
    pub(crate) fn read(&self) -> &WriteTransaction {
        self.transaction.as_ref().expect("the node has opened the store")
    }

    /// Makes the changes of a command. After an error the member stops, and the response is never sent.
    pub(crate) fn write<T>(
        &mut self,
        change: impl FnOnce(&WriteTransaction) -> Result<T, redb::Error>,
    ) -> Option<T> {
        change(self.read())
            .map_err(|error| self.failure = Some(error))
            .ok()
    }

    fn database(&self) -> io::Result<&Database> {
        self.database.as_ref().ok_or(io::ErrorKind::NotFound.into())
    }

    fn put(&mut self, table: &str, key: &[u8], value: &[u8]) -> io::Result<()> {
        self.write(|it| Ok(it.open_table(Table::new(table))?.insert(key, value).map(drop)?));
        self.check()
    }
}

impl Store for Redb {
    fn open(&mut self, folder: &Path) -> io::Result<()> {
        self.database = Some(Database::create(folder.join("state.redb")).map_err(Error::other)?);
        self.transaction = Some(self.database()?.begin_write().map_err(Error::other)?);
        Ok(())
    }

    fn mark(&mut self) -> io::Result<Option<Vec<u8>>> {
        let table = self.read().open_table(Table::new(MARK)).map_err(Error::other)?;
        Ok(table
            .first()
            .map_err(Error::other)?
            .map(|(_, mark)| mark.value().to_vec()))
    }

    fn commit(&mut self, mark: &[u8], durability: Durability) -> io::Result<()> {
        self.put(MARK, &[], mark)?;
        let mut transaction = self.transaction.take().expect("it has just written");
        match durability {
            // Otherwise a start after a crash reads the whole file.
            Durability::Synced => transaction.set_quick_repair(true),
            Durability::Unsynced => {
                (transaction.set_durability(redb::Durability::None)).map_err(Error::other)?
            }
        }
        transaction.commit().map_err(Error::other)?;
        self.transaction = Some(self.database()?.begin_write().map_err(Error::other)?);
        Ok(())
    }

    fn check(&mut self) -> io::Result<()> {
        self.failure.take().map(Error::other).map_or(Ok(()), Err)
    }

    /// A row is the length of its key in 8 bytes, the key and the value.
    fn checkpoint(&mut self) -> io::Result<Checkpoint> {
        let view = self.database()?.begin_read().map_err(Error::other)?;
        let mut tables = Vec::new();
        if view.list_multimap_tables().map_err(Error::other)?.count() > 0 {
            return Err(Error::other("this store cannot copy a multimap table"));
        }
        for handle in (view.list_tables().map_err(Error::other)?).filter(|it| it.name() != MARK) {
            let table = view.open_table(Table::new(handle.name())).map_err(Error::other)?;
            tables.push(table.range_owned(..).map_err(Error::other)?.map(move |pair| {
                let (key, value) = pair.map_err(Error::other)?;
                let table = handle.name().to_owned();
                let length = (key.value().len() as u64).to_le_bytes();
                let bytes = [&length, key.value(), value.value()].concat();
                Ok(Row { table, bytes })
            }));
        }
        Ok(Box::new(tables.into_iter().flatten()))
    }

    fn clear(&mut self) -> io::Result<()> {
        self.write(|it| {
            for table in it.list_tables()? {
                it.delete_table(table)?;
            }
            Ok(())
        });
        self.check()
    }

    fn insert(&mut self, Row { table, bytes }: Row) -> io::Result<()> {
        if table.is_empty() {
            return Err(io::ErrorKind::InvalidData.into());
        }
        let pair = bytes
            .split_first_chunk()
            .and_then(|(length, rest)| rest.split_at_checked(u64::from_le_bytes(*length).try_into().ok()?));
        let (key, value) = pair.ok_or(io::ErrorKind::InvalidData)?;
        self.put(&table, key, value)
    }
}

const MARK: &str = "quorate_mark";
