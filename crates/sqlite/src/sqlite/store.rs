//! The [`Store`] implementation: opening, replacing and closing the database.

use std::fs::File;
use std::io::{self, Read};
use std::path::Path;
use std::sync::Arc;

use quorate::store::{Checkpoint, CommandEnd, CommandStart, Durability, Image, Row, Store};

use super::Sqlite;
use crate::connector::Connector;
use crate::database::{Database, Environment};
use crate::error::{StorageError, not_open};
use crate::failure::Failure;
use crate::files::Files;
use crate::import::{self, ImportError};
use crate::readers::{Admission, Readers};
use crate::row_snapshot::RowLoader;
use crate::{contents, image, integrity, mark, vacuum};

impl Store for Sqlite {
    fn open(&mut self, folder: &Path) -> io::Result<()> {
        if self.import.is_some() {
            // Ignoring the import would silently serve an empty database.
            return Err(io::Error::other(
                "`Sqlite::import_from` works only with `Setup::bootstrap`; call `bootstrap` once, and \
                 then start the node without `import_from`",
            ));
        }
        let files = Files::new(folder)?;
        self.open_files(files.clone()).map_err(|error| {
            self.close();
            let cause = integrity::check_header(&files.database()).err().unwrap_or(error);
            report(&files, cause)
        })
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
        self.reporting(Self::read_mark)
    }

    fn commit(&mut self, mark: &[u8], durability: Durability) -> io::Result<()> {
        self.transaction_number += 1;
        self.reporting(|store| {
            if store.row_loader.is_none() {
                store.database_mut()?.commit(mark, durability)?;
            } else if let Some(loader) = store.row_loader.take_if(|_| durability == Durability::Synced) {
                // Only the last commit of an installation is synced, and the earlier ones need not take effect.
                loader.finish()?;
                store.finish_replacement(mark)?;
            }
            Ok(())
        })
    }

    fn check(&mut self) -> io::Result<()> {
        self.reporting(|store| store.database_mut()?.check())
    }

    fn scrub(&mut self) -> io::Result<()> {
        self.reporting(|store| store.database_mut()?.scrub())
    }

    fn transaction_number(&self) -> Option<u64> {
        Some(self.transaction_number)
    }

    fn rollback(&mut self) -> io::Result<()> {
        self.reporting(|store| store.database_mut()?.rollback())
    }

    fn begin_command(&mut self, start: CommandStart) {
        if let Some(database) = &self.database {
            database.writer.begin_command(start, self.step_limits);
        }
    }

    fn end_command(&mut self) -> CommandEnd {
        self.database
            .as_ref()
            .map_or(CommandEnd::Completed, |database| database.writer.end_command())
    }

    fn limits_work(&self) -> bool {
        true
    }

    fn has_exceeded_limit(&self) -> bool {
        self.database
            .as_ref()
            .is_some_and(|database| database.writer.has_exceeded_limit())
    }

    fn wants_commit(&self) -> bool {
        self.database.as_ref().is_some_and(Database::wants_commit)
    }

    fn needs_maintenance(&self) -> bool {
        self.database.as_ref().is_some_and(Database::needs_maintenance)
    }

    fn checkpoint(&mut self) -> io::Result<Checkpoint> {
        self.reporting(|store| store.database_mut()?.contents())
    }

    fn row_format(&self) -> u32 {
        contents::ROW_FORMAT
    }

    fn engine_version(&self) -> Option<String> {
        Some(format!("SQLite {}", rusqlite::version()))
    }

    fn image(&mut self) -> io::Result<Option<Image>> {
        self.reporting(|store| store.database_mut()?.image().map(Some))
    }

    fn install_image(&mut self, image: &mut dyn Read, mark: &[u8]) -> io::Result<()> {
        self.reporting(|store| store.replace_with_image(image, mark))
    }

    fn clear(&mut self) -> io::Result<()> {
        self.reporting(|store| {
            // The size of a snapshot with rows is not known in advance. Allow for growth since the member's last write.
            let current_bytes = store.environment()?.files.database().metadata()?.len();
            let files = store.begin_replacement(2 * current_bytes)?;
            let incoming = store.environment()?.connector.read_write(&files.incoming())?;
            store.row_loader = Some(RowLoader::new(incoming)?);
            Ok(())
        })
    }

    fn insert(&mut self, row: Row) -> io::Result<()> {
        self.reporting(|store| {
            let loader = store.row_loader.as_mut().expect("`clear` precedes `insert`");
            loader.insert(row)
        })
    }
}

impl Sqlite {
    /// Runs `work`, and [reports](report) its error, which can schedule a repair.
    fn reporting<T>(&mut self, work: impl FnOnce(&mut Self) -> Result<T, StorageError>) -> io::Result<T> {
        work(self).map_err(|error| match &self.environment {
            Some(environment) => report(&environment.files, error),
            None => io::Error::other(error),
        })
    }

    fn open_files(&mut self, files: Files) -> Result<(), StorageError> {
        self.close();
        files.recover()?;
        let connector = Connector::new(&files, &self.on_connect);
        if files.is_repair_requested()? {
            repair(&files, &connector)?;
        }
        vacuum::rebuild_if_wasteful(&files, &connector)?;
        let environment = self.environment.insert(Environment {
            readers: Arc::new(Readers::new(files.database(), connector.clone())),
            files,
            connector,
            max_wal_bytes: self.max_wal_bytes.unwrap_or(DEFAULT_MAX_WAL_BYTES),
        });
        self.database = Some(Database::open(environment)?);
        Ok(())
    }

    fn open_import(&mut self, source: &Path, files: Files) -> Result<(), ImportError> {
        import::copy(source, &files, &Connector::new(&files, &self.on_connect))?;
        self.open_files(files)?;
        import::validate(&self.database()?.writer)
    }

    fn read_mark(&mut self) -> Result<Option<Vec<u8>>, StorageError> {
        let found = mark::read(self.database_mut()?.writer.connection());
        if !matches!(found, Ok(Some(_))) {
            // This is normal only in a new database, which is checked quickly. The node would take a database that has
            // lost its mark for another program's.
            let Environment { files, connector, .. } = self.environment()?;
            integrity::check(&connector.pinned(&files.database())?)?;
        }
        Ok(found?)
    }

    fn replace_with_image(&mut self, image: &mut dyn Read, mark: &[u8]) -> Result<(), StorageError> {
        let length = image::read_length(image)?;
        // Measured first, because a deleted database occupies space until its last reader has finished.
        let available = self.environment()?.files.max_replacement_bytes()?;
        let files = self.begin_replacement(length)?;
        // The image is compressed, so the caller cannot tell from its size whether it would fill the disk.
        if length > available {
            let problem = format!(
                "the database needs {length} bytes, but only {available} are available; free up disk space"
            );
            return Err(io::Error::new(io::ErrorKind::StorageFull, problem).into());
        }
        image::write(image, length, &files.incoming())?;
        self.finish_replacement(mark)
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

    /// Checks the incoming database, adds this member's mark to it, and switches to it.
    fn finish_replacement(&mut self, mark: &[u8]) -> Result<(), StorageError> {
        let environment = self.environment()?.clone();
        let mut incoming = environment.connector.read_write(&environment.files.incoming())?;
        // Release 0.2.2 does not check the indexes that it sends, and the sender may have had another collation.
        integrity::admit_copy(&mut incoming).map_err(in_snapshot)?;
        mark::create_table(&incoming)?;
        mark::write(&incoming, mark)?;
        drop(incoming);

        self.replace_files(&environment.files)?;
        environment.files.clear_repair_request()?;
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

/// Converts an error for the node. After corruption, the next start tries to repair the database.
fn report(files: &Files, error: StorageError) -> io::Error {
    let failure = Failure::new(error);
    if failure.is_corruption()
        && let Err(error) = files.request_repair()
    {
        tracing::warn!(%error, "failed to schedule the repair of the SQLite database");
    }
    failure.in_database(&files.database())
}

/// Tries once to repair a closed database. If that fails, the member starts anyway: it may have the only copy, and can
/// serve whatever does not touch the corrupt pages, as SQLite alone would.
fn repair(files: &Files, connector: &Connector) -> Result<(), StorageError> {
    tracing::info!("checking the SQLite database, because it was found to be corrupt");
    if let Err(error) = integrity::check_and_repair(&mut connector.read_write(&files.database())?) {
        let error = Failure::new(error).in_database(&files.database());
        tracing::error!(%error, "failed to repair the SQLite database; replace the member, or restore a backup");
    }
    Ok(files.clear_repair_request()?)
}

/// Keeps the corruption of an incoming database from being attributed to the member's own.
fn in_snapshot(error: StorageError) -> StorageError {
    let failure = Failure::new(error);
    if !failure.is_corruption() {
        return failure.into();
    }
    let problem = format!("the database in the snapshot is corrupt: {failure}");
    io::Error::new(io::ErrorKind::InvalidData, problem).into()
}

impl Drop for Sqlite {
    fn drop(&mut self) {
        self.close();
    }
}

const DEFAULT_MAX_WAL_BYTES: u64 = 1 << 30;
