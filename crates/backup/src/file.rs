//! A backup file: its integrity check, its database and its summary.

use std::fs::File;
use std::io::Seek;
use std::io::{self, Read};
use std::os::fd::AsFd;
use std::path::{Path, PathBuf};

use quorate_bbolt::{Database, ReadError};
use serde::Serialize;
use sha2::{Digest, Sha256};
use thiserror::Error;

use crate::etcd_log;
use crate::format::{KEY, parse_revision};
use crate::position::Position;

/// The reason why a backup cannot be used, in one line that says what to do.
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum BackupError {
    /// The file cannot be opened or read.
    #[error("{}: {source}", path.display())]
    Io {
        /// The path of the file.
        path: PathBuf,
        /// The error of the operating system.
        source: io::Error,
    },
    /// The file does not end with a hash.
    #[error(
        "{} has no integrity hash: the file is empty, truncated, or was copied from an etcd data \
         directory; save a snapshot with `etcdctl snapshot save`, or pass --skip-hash-check to use the \
         file without verification",
        path.display()
    )]
    NoHash {
        /// The path of the file.
        path: PathBuf,
    },
    /// The path is a directory.
    #[error(
        "{} is a directory, not a snapshot file: save a snapshot from a running member with \
         `etcdctl snapshot save backup.db`, or from a stopped Quorate member with \
         `quorate snapshot save backup.db --data-dir DIR`",
        path.display()
    )]
    Directory {
        /// The path.
        path: PathBuf,
    },
    /// The file is from etcd's data directory, and may lack writes that etcd has acknowledged.
    #[error("{} {what}", path.display())]
    Incomplete {
        /// The path of the file.
        path: PathBuf,
        /// The reason, and what to do.
        what: String,
    },
    /// The hash does not match the contents.
    #[error(
        "{} is corrupt: SHA-256 mismatch (expected {expected}, got {found}); use another copy of the \
         snapshot",
        path.display()
    )]
    Hash {
        /// The path of the file.
        path: PathBuf,
        /// The hash at the end of the file.
        expected: String,
        /// The hash of the contents.
        found: String,
    },
    /// The database is damaged.
    #[error("{}: {}", path.display(), database_problem(source))]
    Database {
        /// The path of the file.
        path: PathBuf,
        /// The damage.
        source: ReadError,
    },
    /// An entry is malformed, or contradicts others.
    #[error("{}: bucket {bucket}, {entry}: {what}", path.display())]
    Entry {
        /// The path of the file.
        path: PathBuf,
        /// The name of the bucket.
        bucket: String,
        /// The number of the entry, and the beginning of its key in hexadecimal.
        entry: String,
        /// The problem.
        what: String,
    },
    /// The file is a bbolt database, but not from etcd.
    #[error("{} is not an etcd snapshot: the bbolt database does not contain the etcd buckets", path.display())]
    NotEtcds {
        /// The path of the file.
        path: PathBuf,
    },
    /// The parts of the backup contradict each other.
    #[error("{}: {what}", path.display())]
    Contradiction {
        /// The path of the file.
        path: PathBuf,
        /// The contradiction.
        what: String,
    },
}

fn database_problem(error: &ReadError) -> String {
    if matches!(error, ReadError::NotADatabase) {
        format!("not a valid snapshot file: {error}")
    } else {
        error.to_string()
    }
}

/// The rule for the hash at the end of a backup.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HashCheck {
    /// The hash must be present and correct.
    Required,
    /// The hash must be correct if it is present.
    IfThere,
    /// The hash is ignored.
    Skipped,
}

/// An open backup file.
#[derive(Debug)]
pub struct Backup {
    path: PathBuf,
    pub(crate) database: Database<File>,
    /// The SHA-256 of the database, as computed from the file.
    digest: [u8; 32],
    has_hash: bool,
}

/// The summary of a backup, as shown by etcd's tools.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Status {
    /// The CRC-32C over the names of all buckets and all keys and values.
    pub hash: u32,
    /// The latest revision at which something was written; 0 if nothing was.
    pub revision: i64,
    /// The number of entries in all buckets.
    pub total_key: u64,
    /// The size of the database in bytes.
    pub total_size: u64,
}

impl Backup {
    /// Opens a backup of etcd or Quorate, and reads it once to compute its hash. `-` is the standard input.
    ///
    /// # Errors
    /// If the file cannot be read, its hash is missing or wrong and `check` does not allow that, or it is not
    /// a database of etcd.
    pub fn open(path: &Path, check: HashCheck) -> Result<Backup, BackupError> {
        let failed = |source| BackupError::Io {
            path: path.to_owned(),
            source,
        };
        let mut file = open_seekable(path).map_err(failed)?;
        let found = file.metadata().map_err(failed)?;
        if found.is_dir() {
            let path = path.to_owned();
            return Err(BackupError::Directory { path });
        }
        let length = found.len();
        // A database consists of pages, whose sizes are multiples of 512 bytes. Any remainder is the hash.
        let has_hash = length % 512 == HASH_BYTES;
        let bytes = length - if has_hash { HASH_BYTES } else { 0 };
        if check == HashCheck::Required && !has_hash {
            let path = path.to_owned();
            return Err(BackupError::NoHash { path });
        }
        let digest = digest(&mut (&mut file).take(bytes)).map_err(failed)?;
        if has_hash && check != HashCheck::Skipped {
            let mut expected = [0; 32];
            file.read_exact(&mut expected).map_err(failed)?;
            if expected != digest {
                return Err(BackupError::Hash {
                    path: path.to_owned(),
                    expected: hex(&expected),
                    found: hex(&digest),
                });
            }
        }
        let database = Database::open(file, bytes).map_err(|source| BackupError::Database {
            path: path.to_owned(),
            source,
        })?;
        let backup = Backup {
            path: path.to_owned(),
            database,
            digest,
            has_hash,
        };
        match backup.found(backup.database.bucket(KEY))? {
            Some(_) => Ok(backup),
            None => Err(BackupError::NotEtcds { path: backup.path }),
        }
    }

    /// Checks that a file from etcd's data directory has all writes in the log beside it. Returns a warning for such
    /// a file, and `None` for a backup.
    ///
    /// # Errors
    /// If etcd still uses the file, or its log has writes that the file may lack.
    pub fn check_complete(&self) -> Result<Option<String>, BackupError> {
        match self.has_hash {
            true => Ok(None),
            false => etcd_log::check(self, &self.path).map(Some),
        }
    }

    /// Reads the whole backup and summarizes it.
    ///
    /// # Errors
    /// If the backup is damaged.
    pub fn status(&self) -> Result<Status, BackupError> {
        let mut status = Status {
            hash: 0,
            revision: 0,
            total_key: 0,
            total_size: self.database.bytes(),
        };
        let mut buckets = self.found(self.database.entries(&self.database.root()))?;
        while let Some(name) = self.found(buckets.next_entry())? {
            status.hash = crc32c::crc32c_append(status.hash, name.key);
            let Some(bucket) = self.found(name.bucket())? else {
                return Err(
                    self.contradiction("the database contains a top-level entry that is not a bucket")
                );
            };
            let is_keys = name.key == KEY;
            let mut entries = self.found(self.database.entries(&bucket))?;
            while let Some(entry) = self.found(entries.next_entry())? {
                status.hash = crc32c::crc32c_append(status.hash, entry.key);
                status.hash = crc32c::crc32c_append(status.hash, entry.value);
                status.total_key += 1;
                if is_keys {
                    let revision = parse_revision(entry.key);
                    let number = status.total_key;
                    let revision = revision.map_err(|what| self.wrong(KEY, number, entry.key, what))?;
                    // Entries are in the order of their revisions, so the last one counts.
                    status.revision = revision.0.0;
                }
            }
        }
        Ok(status)
    }

    /// The position in its cluster's history. Files from etcd and from releases up to 0.2.1 do not record one.
    #[must_use]
    pub fn position(&self) -> Option<Position> {
        Position::decode(&self.database.annotation()?)
    }

    /// The SHA-256 of the database.
    #[must_use]
    pub fn digest(&self) -> &[u8; 32] {
        &self.digest
    }

    pub(crate) fn found<T>(&self, outcome: Result<T, ReadError>) -> Result<T, BackupError> {
        outcome.map_err(|source| BackupError::Database {
            path: self.path.clone(),
            source,
        })
    }

    pub(crate) fn wrong(&self, bucket: &[u8], number: u64, key: &[u8], what: impl ToString) -> BackupError {
        let start = &key[..key.len().min(SHOWN_BYTES)];
        BackupError::Entry {
            path: self.path.clone(),
            bucket: bucket.escape_ascii().to_string(),
            entry: format!("entry {number} (key {})", hex(start)),
            what: what.to_string(),
        }
    }

    pub(crate) fn contradiction(&self, what: impl ToString) -> BackupError {
        BackupError::Contradiction {
            path: self.path.clone(),
            what: what.to_string(),
        }
    }
}

/// Opens a file. What comes from a pipe is copied to a temporary file without a name, because it is not read in order.
fn open_seekable(path: &Path) -> io::Result<File> {
    let mut file = if path == Path::new("-") {
        File::from(io::stdin().as_fd().try_clone_to_owned()?)
    } else {
        File::open(path)?
    };
    if file.stream_position().is_ok_and(|position| position == 0) {
        return Ok(file);
    }
    let copy = tempfile::tempfile()
        .and_then(|mut copy| io::copy(&mut file, &mut copy).and(copy.rewind()).map(|()| copy));
    copy.map_err(|error| {
        io::Error::other(format!(
            "cannot copy the snapshot to a temporary file ({error}): set TMPDIR to a directory with \
             enough free space"
        ))
    })
}

fn digest(input: &mut impl Read) -> io::Result<[u8; 32]> {
    let mut sha = Sha256::new();
    let mut buffer = vec![0; READ_BYTES];
    loop {
        match input.read(&mut buffer)? {
            0 => return Ok(sha.finalize().into()),
            length => sha.update(&buffer[..length]),
        }
    }
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

const HASH_BYTES: u64 = 32;
const READ_BYTES: usize = 256 << 10;
/// The number of bytes of a key that are shown in errors.
const SHOWN_BYTES: usize = 32;
