//! The [`Store`] implementation: opening, replacing and closing the database.

use std::fs::File;
use std::io::{self, Read};
use std::path::Path;
use std::sync::Arc;

use quorate::store::{Checkpoint, CommandEnd, CommandStart, Durability, Image, Row, Store};

use super::Sqlite;
use crate::database::{Database, Environment};
use crate::error::{StorageError, not_open};
use crate::files::Files;
use crate::import::{self, ImportError};
use crate::readers::{Admission, Readers};
use crate::row_snapshot::RowLoader;
use crate::{contents, image, mark, vacuum};

impl Store for Sqlite {
    fn open(&mut self, folder: &Path) -> io::Result<()> {
        if self.import.is_some() {
            // Ignoring the import would silently serve an empty database.
            return Err(io::Error::other(
                "`Sqlite::import_from` works only with `Setup::bootstrap`; call `bootstrap` once, and \
                 then start the node without `import_from`",
            ));
        }
        Ok(self.open_files(Files::new(folder)?)?)
    }

    fn prepare_import(&mut self, scratch: &Path) -> io::Result<()> {
        let Some(source) = self.import.take() else {
            return Err(io::Error::other(
                "there is no database to import; select one with `Sqlite::import_from`",
            ));
        };
        self.open_import(&source, Files::new(scratch)?)
            .map_err(|error| io::Error::other(format!("failed to import {}: {error}", source.display())))
    }

    fn waits_for_import(&self) -> bool {
        true
    }

    fn mark(&mut self) -> io::Result<Option<Vec<u8>>> {
        mark::read(self.database_mut()?.writer.connection()).map_err(io::Error::other)
    }

    fn commit(&mut self, mark: &[u8], durability: Durability) -> io::Result<()> {
        self.transaction_number += 1;
        if self.row_loader.is_none() {
            self.database_mut()?.commit(mark, durability)?;
        } else if let Some(loader) = self.row_loader.take_if(|_| durability == Durability::Synced) {
            // Only the last commit of an installation is synced, and the earlier ones need not take effect.
            loader.finish()?;
            self.finish_replacement(mark)?;
        }
        Ok(())
    }

    fn check(&mut self) -> io::Result<()> {
        self.database_mut()?.check()
    }

    fn transaction_number(&self) -> Option<u64> {
        Some(self.transaction_number)
    }

    fn rollback(&mut self) -> io::Result<()> {
        Ok(self.database_mut()?.rollback()?)
    }

    fn begin_command(&mut self, start: CommandStart) {
        if let Some(database) = &self.database {
            database.writer.begin_command(start);
        }
    }

    fn end_command(&mut self) -> CommandEnd {
        self.database
            .as_ref()
            .map_or(CommandEnd::Completed, |database| database.writer.end_command())
    }

    fn wants_commit(&self) -> bool {
        self.database.as_ref().is_some_and(Database::wants_commit)
    }

    fn needs_maintenance(&self) -> bool {
        self.database.as_ref().is_some_and(Database::needs_maintenance)
    }

    fn checkpoint(&mut self) -> io::Result<Checkpoint> {
        Ok(self.database_mut()?.contents()?)
    }

    fn row_format(&self) -> u32 {
        contents::ROW_FORMAT
    }

    fn engine_version(&self) -> Option<String> {
        Some(format!("SQLite {}", rusqlite::version()))
    }

    fn image(&mut self) -> io::Result<Option<Image>> {
        Ok(Some(self.database_mut()?.image()?))
    }

    fn install_image(&mut self, image: &mut dyn Read, mark: &[u8]) -> io::Result<()> {
        let length = image::read_length(image)?;
        // Measured first, because a deleted database occupies space until its last reader has finished.
        let available = self.environment()?.files.max_replacement_bytes()?;
        let files = self.begin_replacement(length)?;
        // The image is compressed, so the caller cannot tell from its size whether it would fill the disk.
        if length > available {
            let problem = format!(
                "{} needs {length} bytes, but only {available} are available; free up disk space",
                files.database().display()
            );
            return Err(io::Error::new(io::ErrorKind::StorageFull, problem));
        }
        image::write(image, length, &files.incoming())?;
        Ok(self.finish_replacement(mark)?)
    }

    fn clear(&mut self) -> io::Result<()> {
        // The size of a snapshot with rows is not known in advance. Allow for growth since the member's last write.
        let current_bytes = self.environment()?.files.database().metadata()?.len();
        let files = self.begin_replacement(2 * current_bytes)?;
        self.row_loader = Some(RowLoader::new(self.connector.read_write(&files.incoming())?)?);
        Ok(())
    }

    fn insert(&mut self, row: Row) -> io::Result<()> {
        let loader = self.row_loader.as_mut().expect("`clear` precedes `insert`");
        Ok(loader.insert(row)?)
    }
}

impl Sqlite {
    fn open_files(&mut self, files: Files) -> Result<(), StorageError> {
        self.close();
        files.recover()?;
        vacuum::rebuild_if_wasteful(&files, &self.connector)?;
        let environment = self.environment.insert(Environment {
            readers: Arc::new(Readers::new(files.database(), self.connector.clone())),
            files,
            connector: self.connector.clone(),
            max_wal_bytes: self.max_wal_bytes.unwrap_or(DEFAULT_MAX_WAL_BYTES),
        });
        self.database = Some(Database::open(environment)?);
        Ok(())
    }

    fn open_import(&mut self, source: &Path, files: Files) -> Result<(), ImportError> {
        import::copy(source, &files, &self.connector)?;
        self.open_files(files)?;
        import::validate(&self.database()?.writer)
    }

    /// Makes space for an incoming database of the given size.
    fn begin_replacement(&mut self, bytes: u64) -> Result<Files, StorageError> {
        let Environment { files, readers, .. } = self.environment()?.clone();
        self.row_loader = None;
        files.remove_incoming()?;
        if !files.has_space_for(bytes)? {
            // The old database is obsolete, because the node has made the snapshot durable. After a crash, it finds an
            // empty store and installs the snapshot again. Queries wait until the new database is open.
            File::create_new(files.incoming())?;
            self.replace_files(&files)?;
            // A deleted file occupies space until its last reader has finished.
            readers.interrupt();
        }
        Ok(files)
    }

    /// Adds this member's mark to the incoming database, and switches to it.
    fn finish_replacement(&mut self, mark: &[u8]) -> Result<(), StorageError> {
        let environment = self.environment()?.clone();
        let incoming = self.connector.read_write(&environment.files.incoming())?;
        // Only the main file is renamed, so the mark must not be written to a WAL.
        incoming.execute_batch("PRAGMA journal_mode = OFF; PRAGMA synchronous = OFF")?;
        mark::create_table(&incoming)?;
        mark::write(&incoming, mark)?;
        drop(incoming);

        self.replace_files(&environment.files)?;
        self.database = Some(Database::open(&environment)?);
        Ok(())
    }

    fn replace_files(&mut self, files: &Files) -> Result<(), StorageError> {
        self.transaction_number += 1;
        if let Some(database) = self.database.take() {
            database.discard()?;
        }
        Ok(files.install_incoming()?)
    }

    fn close(&mut self) {
        self.transaction_number += 1;
        self.row_loader = None;
        self.database = None;
        if let Some(environment) = self.environment.take() {
            environment.readers.set_admission(Admission::Fail);
        }
    }

    fn environment(&self) -> Result<&Environment, StorageError> {
        Ok(self.environment.as_ref().ok_or_else(not_open)?)
    }

    fn database_mut(&mut self) -> Result<&mut Database, StorageError> {
        Ok(self.database.as_mut().ok_or_else(not_open)?)
    }
}

impl Drop for Sqlite {
    fn drop(&mut self) {
        self.close();
    }
}

const DEFAULT_MAX_WAL_BYTES: u64 = 1 << 30;
