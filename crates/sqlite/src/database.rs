//! An open database file: its writer, its commits and the maintenance between them.

use std::fs::File;
use std::sync::{Arc, OnceLock};

use quorate::store::{Checkpoint, Durability, Image};
use rusqlite::config::DbConfig;

use crate::checkpointer::{Checkpointer, Scan, wal_status};
use crate::connector::Connector;
use crate::error::StorageError;
use crate::failure::Failure;
use crate::files::Files;
use crate::integrity::{BackgroundCheck, Scrubber};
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

impl Environment {
    /// Opens a connection that sees the last commit, and that `checkpointer` does not interrupt.
    fn scan(&self, checkpointer: &Checkpointer) -> Result<Scan, StorageError> {
        let db = self.connector.pinned(&self.files.database())?;
        Ok(checkpointer.register_scan(db))
    }
}

/// The writer always has an open transaction. New queries run only while this value exists.
pub(crate) struct Database {
    environment: Environment,
    /// Declared before `writer`, so that the writer is the last connection to close, and removes the WAL.
    checkpointer: Checkpointer,
    pub(crate) writer: Writer,
    vacuum: Vacuum,
    scrubber: Scrubber,
    /// Corruption that the verification of an image has found.
    corruption: Arc<OnceLock<Failure>>,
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
            scrubber: Scrubber::new(),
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

    pub(crate) fn check(&self) -> Result<(), StorageError> {
        match self.writer.failure().or(self.corruption.get()) {
            Some(failure) => Err(failure.clone().into()),
            None => Ok(()),
        }
    }

    pub(crate) fn scrub(&mut self) -> Result<(), StorageError> {
        // The query's error alone proves nothing, because data can make a full-text table report corruption.
        if self.environment.readers.take_corruption_report() {
            self.scrubber.request();
        }
        // Unlike a snapshot, a check is not worth a full disk.
        if self.checkpointer.is_at_limit() {
            self.scrubber.postpone();
        }
        self.scrubber.poll(|| {
            let scan = self.environment.scan(&self.checkpointer)?;
            // The node decides when this finding stops the member, so it must not fail the next commit.
            BackgroundCheck::start(scan, Arc::default())
        })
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
        if self.writer.has_exceeded_limit() {
            // The interrupted write may have left a large WAL file, which shrinks only after a checkpoint.
            self.checkpointer.request();
        }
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

    pub(crate) fn contents(&mut self) -> Result<Checkpoint, StorageError> {
        // The rows say nothing about the indexes.
        self.scrubber.request();
        let scan = self.environment.scan(&self.checkpointer)?;
        Ok(contents::list(scan, self.environment.files.database())?)
    }

    pub(crate) fn image(&self) -> Result<Image, StorageError> {
        // The writer holds the write lock, so all three connections see the same commit.
        let Environment { files, connector, .. } = &self.environment;
        let scan = || self.environment.scan(&self.checkpointer);
        let wal_frames = wal_status(&connector.read_write(&files.database())?)?.frames;
        let pieces = image::read(scan()?, &files.wal(), wal_frames)?;
        let check = BackgroundCheck::start(scan()?, Arc::clone(&self.corruption))?;

        let path = files.database();
        let explain = move |error: StorageError| Failure::new(error).in_database(&path);
        let explain_piece = explain.clone();
        Ok(Image {
            pieces: Box::new(pieces.map(move |piece| piece.map_err(&explain_piece))),
            verify: Box::new(move || check.wait().map_err(|failure| explain(failure.into()))),
        })
    }
}

impl Drop for Database {
    fn drop(&mut self) {
        self.environment.readers.set_admission(Admission::Wait);
        self.environment.readers.discard_connections();
    }
}
