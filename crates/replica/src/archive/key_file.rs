//! Loads a backup's encryption keys from a key file, or from a file that contains a cluster secret.
//!
//! - An unusable file is an error. Continuing without keys would upload plaintext.
//! - A file with any part of a cluster secret is never parsed as a key file, so its public text cannot become a key.

use std::fs::File;
use std::io::{self, Read};
use std::panic::AssertUnwindSafe;
use std::path::Path;
use std::sync::Arc;

use quorate_archive::{ArchiveError, Keys, KeysError};
use quorate_tls::{ClusterSecret, SecretError, SecretFile, TlsError};

use super::ArchiveConfig;

impl ArchiveConfig {
    /// Like [`Self::key_file`], but reads the file now, for a caller that cannot access it later.
    #[doc(hidden)]
    pub fn load_key_file(self, file: &Path) -> Result<Self, ArchiveError> {
        let bytes = read_key_file(file).map_err(|problem| key_file_error(file, &problem))?;
        Ok(Self {
            key_bytes: Some(bytes),
            ..self.key_file(file)
        })
    }

    /// Returns the keys for a restore. The file is read once, so it can be a pipe.
    pub(super) fn keys_for_reading(&self) -> Result<Keys, ArchiveError> {
        self.keys(|_, bytes| {
            if !ClusterSecret::is_in(bytes) {
                return Ok(Keys::parse(bytes)?);
            }
            let keys = backup_keys(&ClusterSecret::parse(bytes)?);
            Ok(Keys::from_source(move || keys.clone()))
        })
    }

    /// Returns the keys for a member. It shares the state of a cluster secret with its TLS settings, so a member that
    /// reports a stage of a rotation also uses that stage's backup keys.
    pub(super) fn keys_for_writing(&self) -> Result<Keys, ArchiveError> {
        self.keys(|file, bytes| {
            if !ClusterSecret::is_in(bytes) {
                return Ok(Keys::for_writing(bytes)?);
            }
            // The secret is only ever replaced as a whole, so a panic cannot leave it inconsistent.
            let secret = AssertUnwindSafe(SecretFile::open(file).map_err(Box::new)?);
            Ok(Keys::from_source(move || backup_keys(&secret.current())))
        })
    }

    /// Returns a function that says why the key file would fail at the next start. Returns `None` for a pipe, which can
    /// be read only once, and for a cluster file, which has its own check.
    pub(crate) fn key_file_check(&self) -> Option<impl Fn() -> Option<String> + use<>> {
        let file = self.key_file.as_ref().filter(|file| file.is_file())?;
        if ClusterSecret::is_in(&read_key_file(file).ok()?) {
            return None;
        }
        let mut config = self.clone();
        config.key_bytes = None;
        Some(move || config.keys_for_writing().err().map(|error| error.to_string()))
    }

    fn keys(&self, parse: fn(&Path, &[u8]) -> Result<Keys, KeyFileError>) -> Result<Keys, ArchiveError> {
        let Some(file) = &self.key_file else {
            return Ok(Keys::default());
        };
        let bytes = self.key_bytes.clone().map_or_else(|| read_key_file(file), Ok);
        bytes
            .and_then(|bytes| parse(file, &bytes))
            .map_err(|problem| key_file_error(file, &problem))
    }
}

fn backup_keys(secret: &ClusterSecret) -> Vec<Vec<u8>> {
    secret.backup_keys().into_iter().map(Vec::from).collect()
}

#[derive(Debug, thiserror::Error)]
enum KeyFileError {
    #[error("{0}; specify the path to a file that contains the encryption key")]
    Unreadable(#[from] io::Error),
    #[error("the file must be smaller than 64 KiB")]
    TooLarge,
    #[error(transparent)]
    Invalid(#[from] KeysError),
    #[error(transparent)]
    InvalidSecret(#[from] SecretError),
    #[error(transparent)]
    SecretFile(#[from] Box<TlsError>),
}

fn key_file_error(file: &Path, problem: &KeyFileError) -> ArchiveError {
    // An operator may have passed the key itself instead of a path. It must not end up in the log.
    let looks_like_path = file.exists() || file.extension().is_some();
    let name = if looks_like_path {
        format!("the key file {}", file.display())
    } else {
        "the key file".to_owned()
    };
    ArchiveError::Setting(format!("failed to load {name}: {problem}"))
}

fn read_key_file(file: &Path) -> Result<Arc<[u8]>, KeyFileError> {
    let mut bytes = Vec::new();
    let length = File::open(file)?.take(KEY_FILE_LIMIT).read_to_end(&mut bytes)?;
    // Using only the beginning of the file could truncate or omit a key.
    if length as u64 == KEY_FILE_LIMIT {
        return Err(KeyFileError::TooLarge);
    }
    Ok(bytes.into())
}

/// Enough for hundreds of keys. Bounds the read if the path names a device such as `/dev/urandom`.
const KEY_FILE_LIMIT: u64 = 64 << 10;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn encryption_key_changes_when_the_secret_is_retired() {
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("cluster.conf");
        let original = ClusterSecret::create(&file).unwrap();
        let config = ArchiveConfig::new("/backup").unwrap().key_file(&file);
        let keys = config.keys_for_writing().unwrap();
        let first = keys.fingerprint().unwrap();
        let shared = SecretFile::open(&file).unwrap();

        let rotated = original.rotate().unwrap();
        rotated.replace_in(&file).unwrap();
        shared.refresh();
        assert_eq!(keys.fingerprint().unwrap(), first);
        assert_eq!(format!("{keys:?}"), "2 keys");

        rotated.retire().replace_in(&file).unwrap();
        shared.refresh();
        assert_ne!(keys.fingerprint().unwrap(), first);
        let reading = config.keys_for_reading().unwrap();
        assert_eq!(reading.fingerprint(), keys.fingerprint());
        assert_eq!(format!("{reading:?}"), "2 keys");
    }

    #[test]
    fn truncated_secret_is_not_used_as_a_key_file() {
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("cluster.conf");
        let text = ClusterSecret::generate().unwrap().to_text();
        let line = text.lines().nth(2).unwrap();
        std::fs::write(&file, line).unwrap();

        let config = ArchiveConfig::new("/backup").unwrap().key_file(&file);
        for keys in [config.keys_for_reading(), config.keys_for_writing()] {
            let error = keys.unwrap_err().to_string();
            assert!(error.contains("cluster.conf") && !error.contains(line), "{error}");
        }
    }
}
