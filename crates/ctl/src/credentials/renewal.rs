//! Follows a credentials file or cluster file while a client runs.

use super::{Credentials, file_at, read_bounded, unix_now};
use quorate_tls::{PemCredentials, TlsError};
use std::path::{Path, PathBuf};
use std::sync::{Mutex, PoisonError};

/// The current certificate, key and CA of one file.
#[derive(Debug)]
pub(super) struct Renewal {
    path: PathBuf,
    latest: Mutex<Latest>,
}

#[derive(derive_more::Debug)]
struct Latest {
    /// A cluster file yields another certificate each time that it is parsed, so changes are detected by its bytes.
    #[debug(skip)]
    bytes: Option<Vec<u8>>,
    credentials: Credentials,
}

impl Renewal {
    /// Begins with the credentials that were just read from `path`.
    pub(super) fn new(path: &Path, credentials: Credentials) -> Self {
        let bytes = read_regular_file(path);
        Self {
            path: path.to_owned(),
            latest: Mutex::new(Latest { bytes, credentials }),
        }
    }

    /// Parses the file again if it has changed, or if the certificate is about to expire.
    pub(super) fn current(&self) -> Result<PemCredentials, TlsError> {
        let mut latest = self.latest.lock().unwrap_or_else(PoisonError::into_inner);
        let validity = latest.credentials.certificate().and_then(|it| it.validity());
        let is_expiring = validity.is_some_and(|it| *it.end() - unix_now() < RENEWAL_MARGIN_SECS);
        let bytes = read_regular_file(&self.path);
        if bytes.is_some() && (bytes != latest.bytes || is_expiring) {
            let credentials = Credentials::read(&self.path).map_err(|error| TlsError::Malformed {
                file: self.path.clone(),
                problem: error.root_cause().to_string(),
            })?;
            *latest = Latest { bytes, credentials };
        }
        Ok(latest.credentials.pem.clone())
    }
}

/// Returns `None` for a pipe, which can be read only once, and for a file that has become unreadable.
fn read_regular_file(path: &Path) -> Option<Vec<u8>> {
    let file = Some(file_at(path)).filter(|file| file.is_file())?;
    read_bounded(&file).ok()
}

const RENEWAL_MARGIN_SECS: i64 = 24 * 60 * 60;
