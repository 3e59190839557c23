//! An open database file: its writer, its commits and the maintenance between them.

use std::fs::File;
use std::io;
use std::sync::{Arc, OnceLock};

use quorate::store::{Checkpoint, Durability, Image};
use rusqlite::config::DbConfig;

use crate::checkpointer::{Checkpointer, Scan, wal_status};
use crate::connector::Connector;
use crate::error::StorageError;
use crate::files::Files;
use crate::readers::{Admission, Readers};
use crate::vacuum::Vacuum;
use crate::writer::Writer;
use crate::{contents, image, mark};

/// What stays the same when the database file is replaced.
#[derive(Clone)]
pub(crate) struct Environment {
    pub(crate) files: Files,
    pub(crate) connector: Connector,
    pub(crate) readers: Arc<Readers>,
    pub(crate) max_wal_bytes: u64,
}

/// The writer always has an open transaction. New queries run only while this value exists.
pub(crate) struct Database {
    environment: Environment,
    /// Declared before `writer`, so that the writer is the last connection to close, and removes the WAL.
    checkpointer: Checkpointer,
    pub(crate) writer: Writer,
    vacuum: Vacuum,
    /// Corruption that the verification of an image has found.
    corruption: Arc<OnceLock<String>>,
    /// True if the open transaction was rolled back and executed again.
    is_redone: bool,
}

impl Database {
    pub(crate) fn open(environment: &Environment) -> Result<Self, StorageError> {
        let writer = Writer::new(environment.connector.read_write(&environment.files.database())?)?;
        writer.begin()?;
        // A synced commit is durable only if the name of the WAL is.
        environment.files.sync_directory()?;
        let readers = Arc::clone(&environment.readers);
        let database = Self {
            environment: environment.clone(),
            checkpointer: Checkpointer::new(writer.connection(), readers, environment.max_wal_bytes)?,
            vacuum: Vacuum::new(writer.connection())?,
            writer,
            corruption: Arc::default(),
            is_redone: false,
        };
        environment.readers.set_admission(Admission::Run);
        Ok(database)
    }

    /// Closes a database that is about to be replaced, without spending time on a checkpoint.
    pub(crate) fn discard(self) -> rusqlite::Result<()> {
        self.writer
            .connection()
            .set_db_config(DbConfig::SQLITE_DBCONFIG_NO_CKPT_ON_CLOSE, true)
            .map(drop)
    }

    pub(crate) fn readers(&self) -> Arc<Readers> {
        Arc::clone(&self.environment.readers)
    }

    pub(crate) fn check(&self) -> io::Result<()> {
        match self.writer.failure().or(self.corruption.get()) {
            Some(failure) => Err(io::Error::other(format!(
                "{}: {failure}",
                self.environment.files.database().display()
            ))),
            None => Ok(()),
        }
    }

    pub(crate) fn commit(&mut self, mark: &[u8], durability: Durability) -> Result<(), StorageError> {
        self.check()?;
        let Environment {
            files,
            connector,
            readers,
            ..
        } = &self.environment;
        let db = self.writer.connection();
        assert!(
            !db.is_autocommit(),
            "a rolled-back transaction must be executed again before its mark is committed"
        );
        mark::write(db, mark)?;
        if self.vacuum.step(db)? {
            // The file shrinks only at a checkpoint.
            self.checkpointer.request();
        }
        db.execute_batch("COMMIT")?;
        if durability == Durability::Synced {
            // SQLite syncs the database file before it reuses the WAL, so this covers all earlier commits. It holds no
            // lock on the WAL, so a second file descriptor is safe.
            File::open(files.wal())?.sync_data()?;
        }

        if self.writer.has_schema_changes() {
            // An open connection notices a new schema, but not new statistics.
            readers.discard_connections();
        }
        self.checkpointer
            .after_commit(db, || connector.read_write(&files.database()))?;
        self.is_redone = false;
        Ok(self.writer.begin()?)
    }

    pub(crate) fn rollback(&mut self) -> Result<(), StorageError> {
        self.is_redone = true;
        Ok(self.writer.rollback()?)
    }

    /// Committing now ensures that the next rollback does not repeat a slow migration, or the same commands again.
    pub(crate) fn wants_commit(&self) -> bool {
        self.is_redone || self.writer.has_schema_changes()
    }

    pub(crate) fn needs_maintenance(&self) -> bool {
        // The commit that follows reports the corruption, so that an idle member stops too.
        self.vacuum.is_active() || self.checkpointer.has_work() || self.corruption.get().is_some()
    }

    pub(crate) fn contents(&self) -> Result<Checkpoint, StorageError> {
        Ok(contents::list(self.scan()?)?)
    }

    pub(crate) fn image(&self) -> Result<Image, StorageError> {
        // The writer holds the write lock, so all three connections see the same commit.
        let Environment { files, connector, .. } = &self.environment;
        let wal_frames = wal_status(&connector.read_write(&files.database())?)?.frames;
        Ok(Image {
            pieces: Box::new(image::read(self.scan()?, &files.wal(), wal_frames)?),
            verify: Box::new(image::verify(self.scan()?, Arc::clone(&self.corruption))?),
        })
    }

    fn scan(&self) -> Result<Scan, StorageError> {
        let db = self
            .environment
            .connector
            .pinned(&self.environment.files.database())?;
        Ok(self.checkpointer.register_scan(db))
    }
}

impl Drop for Database {
    fn drop(&mut self) {
        self.environment.readers.set_admission(Admission::Wait);
        self.environment.readers.discard_connections();
    }
}
