//! Settings that are made from files, and made again when the files change.
//!
//! - The contents are compared, not the modification times: so replaced links and copies that keep their time are
//!   noticed too.
//! - A certificate and its key are replaced one after the other. So a mismatch is reported only if it is still
//!   there at the next check.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Mutex, RwLock};
use tokio::sync::watch;
use tokio::task::spawn_blocking;

use crate::certificate::{warn_of_expiry, warn_of_old_list};
use crate::files::{Contents, Files, TlsError};
use crate::secret::SecretFile;
use crate::validity::Validity;

pub(crate) struct Reloaded<T> {
    files: Files,
    make: Make<T>,
    protocols: Vec<Vec<u8>>,
    current: RwLock<Arc<T>>,
    validity: RwLock<Option<Validity>>,
    seen: Mutex<Seen>,
    /// The logged problem with the files, until they are valid again.
    problem: RwLock<Option<String>>,
    changes: watch::Sender<()>,
    /// Each running [`Self::keep_fresh`] holds a clone.
    pollers: Arc<()>,
}

/// Makes the settings from the files, offering the given protocols.
type Make<T> = fn(&Files, &Contents, &[Vec<u8>]) -> Result<T, TlsError>;

/// The result of the last check.
struct Seen {
    found: Result<Contents, String>,
    /// The problem with the files, until it is logged.
    complaint: Option<TlsError>,
}

impl<T> Reloaded<T> {
    /// Makes the settings from `files` as they are now, offering `protocols` (ALPN).
    pub(crate) fn open(files: Files, protocols: &[&[u8]], make: Make<T>) -> Result<Self, TlsError> {
        let protocols: Vec<Vec<u8>> = protocols.iter().map(|name| name.to_vec()).collect();
        let contents = files.read()?;
        let made = make(&files, &contents, &protocols)?;
        warn_of_own(&files, &contents);
        Ok(Self {
            validity: RwLock::new(Validity::of(&files, &contents)),
            files,
            make,
            protocols,
            current: RwLock::new(Arc::new(made)),
            seen: Mutex::new(Seen {
                found: Ok(contents),
                complaint: None,
            }),
            problem: RwLock::new(None),
            changes: watch::Sender::new(()),
            pollers: Arc::new(()),
        })
    }

    pub(crate) fn current(&self) -> Arc<T> {
        Arc::clone(&self.current.read())
    }

    pub(crate) fn secret(&self) -> Option<&SecretFile> {
        self.files.secret()
    }

    /// The dates of the certificates in use. It does not wait for a refresh that is under way.
    pub(crate) fn validity(&self) -> Option<Validity> {
        self.validity.read().clone()
    }

    /// The reason why [`Self::open`] would fail now. It does not wait for a refresh that is under way.
    pub(crate) fn problem(&self) -> Option<String> {
        self.problem.read().clone()
    }

    /// Changes whenever new settings are in use.
    pub(crate) fn changes(&self) -> watch::Receiver<()> {
        self.changes.subscribe()
    }

    /// Reads the files again for a handshake, unless [`Self::keep_fresh`] already follows them.
    pub(crate) fn refresh_unless_polled(&self) {
        // A pipe has no second contents, and opening it again could block forever.
        if !self.is_polled() && !self.files.has_pipe() {
            self.refresh();
        }
    }

    fn is_polled(&self) -> bool {
        Arc::strong_count(&self.pollers) > 1
    }

    /// Reads the files again, and makes new settings if they have changed and are valid. True if it did.
    pub(crate) fn refresh(&self) -> bool {
        let mut seen = self.seen.lock();
        let read = self.files.read();
        let found = read.as_ref().map_err(ToString::to_string);
        if found == seen.found.as_ref().map_err(String::clone) {
            if let Some(error) = seen.complaint.take() {
                tracing::error!(
                    %error,
                    "failed to reload TLS certificates; continuing to use the previous certificates"
                );
                *self.problem.write() = Some(error.to_string());
            }
            return false;
        }
        if let Err(error) = found {
            seen.found = Err(error);
        }
        let made = read.and_then(|contents| {
            let made = (self.make)(&self.files, &contents, &self.protocols);
            seen.found = Ok(contents);
            made
        });
        match made {
            Ok(made) => {
                *self.current.write() = Arc::new(made);
                self.changes.send_replace(());
                seen.complaint = None;
                *self.problem.write() = None;
                tracing::info!(files = %self.files.names(), "reloaded TLS certificates for new connections");
                if let Ok(contents) = &seen.found {
                    warn_of_own(&self.files, contents);
                    *self.validity.write() = Validity::of(&self.files, contents);
                }
                true
            }
            Err(error) => {
                seen.complaint = Some(error);
                false
            }
        }
    }
}

impl<T: Send + Sync + 'static> Reloaded<T> {
    /// Returns the settings for a new connection. If the files cannot be read in time, those are the previous ones.
    pub(crate) async fn fresh(self: &Arc<Self>) -> Arc<T> {
        if !self.is_polled() {
            let settings = Arc::clone(self);
            let refresh = spawn_blocking(move || settings.refresh_unless_polled());
            let _ = tokio::time::timeout(REFRESH, refresh).await;
        }
        self.current()
    }

    /// Reads the files again every second. Never returns.
    pub(crate) async fn keep_fresh(self: Arc<Self>) {
        let _polling = Arc::clone(&self.pollers);
        let mut secret_changes = self.secret().map(SecretFile::changes);
        loop {
            if let Some(changes) = &mut secret_changes {
                // All ends of a member switch to a new secret as soon as one of them has read it.
                let _ = tokio::time::timeout(REFRESH, changes.changed()).await;
            } else {
                tokio::time::sleep(REFRESH).await;
            }
            let settings = Arc::clone(&self);
            // An error means a panic in the refresh, which is a bug and has been reported by the panic itself.
            let _ = spawn_blocking(move || settings.refresh()).await;
        }
    }
}

fn warn_of_own(files: &Files, contents: &Contents) {
    if let (Some(pair), Ok(Some(shown))) = (&files.pair, files.shown(contents)) {
        warn_of_expiry(&pair.cert_file, &shown.chain[0]);
    }
    if let (Some(file), Ok(lists)) = (&files.terms.revoked_file, files.revoked(contents)) {
        for list in lists {
            warn_of_old_list(file, &list);
        }
    }
}

const REFRESH: Duration = Duration::from_secs(1);
