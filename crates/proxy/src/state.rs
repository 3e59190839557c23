//! The proxy's state file, which `docs/internals/formats/proxy.md` specifies.
//!
//! The file holds two copies of the state, which are overwritten in place and synced one after the other. A crash can
//! therefore tear only one of them. An update needs neither free space nor a new file descriptor, so running out of
//! either does not leave clients paused.

use std::fs::{DirBuilder, File, OpenOptions, TryLockError};
use std::io::{self, Read};
use std::os::unix::fs::{DirBuilderExt, FileExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use prost::Message;
use quorate_migration::directive::{Directive, Route};
use quorate_migration::{Pairing, Proxy};

use crate::control::Key;

/// Everything that a proxy remembers across restarts.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct State {
    /// The pairing to which the directive belongs. Epochs of different pairings cannot be compared.
    #[prost(message, required, tag = "1")]
    pub key: Key,
    /// The entry with which this proxy registered.
    #[prost(message, required, tag = "2")]
    pub identity: Proxy,
    /// The greatest directive that the proxy has adopted.
    #[prost(message, required, tag = "3")]
    pub directive: Directive,
    /// True once the proxy has listened on all of etcd's public addresses.
    #[prost(bool, tag = "4")]
    pub has_taken_over: bool,
}

/// The open state file. It is locked against other proxies.
pub struct StateFile {
    file: File,
    path: PathBuf,
}

/// The reason why the state file cannot be used.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// A file operation failed.
    #[error("cannot access {0}: {1}; check --data-dir, its permissions and its free space")]
    Io(PathBuf, io::Error),
    /// Another process holds the lock.
    #[error("another proxy is using {0}; stop it, or give each proxy its own --data-dir")]
    Locked(PathBuf),
    /// Neither copy is valid.
    #[error(
        "{0} is corrupt; delete it and restart the proxy, which then recovers its state from Quorate and the other proxies"
    )]
    Corrupt(PathBuf),
    /// A later release wrote the file.
    #[error("{0} has format version {1}, which this release cannot read; upgrade Quorate on this machine")]
    Version(PathBuf, u8),
    /// An update would not survive a restart.
    #[error("{0} was deleted while the proxy was running; restart the proxy")]
    Deleted(PathBuf),
    /// The state does not fit.
    #[error("the list of proxies does not fit into {0}; advertise fewer client URLs")]
    TooLarge(PathBuf),
}

impl State {
    /// Returns the first state of a proxy, or `None` if the pairing does not use proxies. The pairing must be committed.
    #[must_use]
    pub fn new(pairing: &Pairing, identity: Proxy) -> Option<State> {
        Some(State {
            key: Key::of(pairing)?,
            identity,
            directive: Directive::of(pairing)?,
            has_taken_over: false,
        })
    }

    /// Reads the state of a proxy that may be running. Returns `None` if it has not registered.
    ///
    /// # Errors
    /// If the file is missing, unreadable or corrupt.
    pub fn read(directory: &Path) -> Result<Option<State>, Error> {
        let path = directory.join(FILE_NAME);
        let bytes = File::open(&path).and_then(|file| read_copies(&file));
        decode(&bytes.map_err(|error| Error::Io(path.clone(), error))?, &path)
    }

    /// Returns this proxy's route.
    #[must_use]
    pub fn route(&self) -> Route {
        self.directive.route(&self.identity)
    }

    /// Returns the other registered proxies.
    #[must_use]
    pub fn peers(&self) -> Vec<Proxy> {
        let proxies = self.directive.proxies.iter();
        proxies
            .filter(|proxy| proxy.address != self.identity.address)
            .cloned()
            .collect()
    }
}

impl StateFile {
    /// Opens or creates the file, and returns the state in it.
    ///
    /// # Errors
    /// If the file is inaccessible, locked or corrupt.
    pub fn open(directory: &Path) -> Result<(StateFile, Option<State>), Error> {
        let path = directory.join(FILE_NAME);
        let io_error = |error| Error::Io(path.clone(), error);
        let file = open_durably(directory, &path).map_err(io_error)?;
        file.try_lock().map_err(|error| match error {
            TryLockError::WouldBlock => Error::Locked(path.clone()),
            TryLockError::Error(error) => io_error(error),
        })?;
        let bytes = read_copies(&file).map_err(io_error)?;
        let state = decode(&bytes, &path)?;

        let file = StateFile { file, path };
        match &state {
            Some(state) => file.repair(&bytes, state)?,
            // Allocating the space now makes a full disk fail before the proxy registers.
            None => file.write(0, &bytes)?,
        }
        Ok((file, state))
    }

    /// Replaces the state durably.
    ///
    /// # Errors
    /// If the file cannot be written. A restart may then find either state.
    pub fn store(&self, state: &State) -> Result<(), Error> {
        if self.file.metadata().is_ok_and(|metadata| metadata.nlink() == 0) {
            return Err(Error::Deleted(self.path.clone()));
        }
        let record = encode(state, &self.path)?;
        self.write(0, &record)?;
        self.write(COPY_BYTES, &record)
    }

    /// Completes an interrupted update. Otherwise, a second crash could bring back a state before the one in use.
    fn repair(&self, bytes: &[u8], state: &State) -> Result<(), Error> {
        let record = encode(state, &self.path)?;
        for offset in [0, COPY_BYTES] {
            if !bytes[offset..].starts_with(&record) {
                self.write(offset, &record)?;
            }
        }
        Ok(())
    }

    fn write(&self, offset: usize, bytes: &[u8]) -> Result<(), Error> {
        self.file
            .write_all_at(bytes, offset as u64)
            .and_then(|()| self.file.sync_data())
            .map_err(|error| Error::Io(self.path.clone(), error))
    }
}

fn open_durably(directory: &Path, path: &Path) -> io::Result<File> {
    let is_new_directory = !directory.exists();
    DirBuilder::new().recursive(true).mode(0o700).create(directory)?;
    if is_new_directory {
        File::open(directory.join(".."))?.sync_all()?;
    }
    let file = OpenOptions::new()
        .read(true)
        .write(true)
        .create(true)
        .truncate(false)
        .mode(0o600)
        .open(path)?;
    // The previous process may have been killed between a write and its sync.
    file.sync_all()?;
    File::open(directory)?.sync_all()?;
    Ok(file)
}

fn read_copies(file: &File) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    file.take(2 * COPY_BYTES as u64).read_to_end(&mut bytes)?;
    bytes.resize(2 * COPY_BYTES, 0);
    Ok(bytes)
}

fn encode(state: &State, path: &Path) -> Result<Vec<u8>, Error> {
    let too_large = || Error::TooLarge(path.to_owned());
    let body = state.encode_to_vec();
    let length = u16::try_from(body.len()).map_err(|_| too_large())?;
    let mut record = [MAGIC, &[VERSION], &length.to_be_bytes(), &body].concat();
    record.extend(crc32c::crc32c(&record).to_be_bytes());
    if record.len() > COPY_BYTES {
        return Err(too_large());
    }
    Ok(record)
}

fn decode(bytes: &[u8], path: &Path) -> Result<Option<State>, Error> {
    if bytes.iter().all(|byte| *byte == 0) {
        return Ok(None);
    }
    let corrupt = || Error::Corrupt(path.to_owned());
    let (version, body) = bytes.chunks(COPY_BYTES).find_map(verify).ok_or_else(corrupt)?;
    if version != VERSION {
        return Err(Error::Version(path.to_owned(), version));
    }
    State::decode(body).map(Some).map_err(|_| corrupt())
}

/// Returns the version and the body of a copy whose checksum matches.
fn verify(copy: &[u8]) -> Option<(u8, &[u8])> {
    let (version, rest) = copy.strip_prefix(MAGIC)?.split_first()?;
    let (length, rest) = rest.split_first_chunk()?;
    let (body, rest) = rest.split_at_checked(u16::from_be_bytes(*length).into())?;
    let checksum = crc32c::crc32c(&copy[..copy.len() - rest.len()]);
    rest.starts_with(&checksum.to_be_bytes())
        .then_some((*version, body))
}

pub(crate) fn fuzz(input: &[u8]) {
    let path = Path::new(FILE_NAME);
    let _ = decode(input, path);
    if let Ok(state) = State::decode(input)
        && let Ok(record) = encode(&state, path)
    {
        assert_eq!(decode(&record, path).ok(), Some(Some(state)));
    }
}

const FILE_NAME: &str = "PROXY";
const MAGIC: &[u8] = b"QRTPROXY";
const VERSION: u8 = 1;
const COPY_BYTES: usize = 64 << 10;
