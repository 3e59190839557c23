//! Holds the desired member list of a process, and reloads it from the members file.
//!
//! The cluster removes members that are missing from the list, so a bad read must not be mistaken for a shorter list:
//!
//! - A file that is unreadable, too large or invalid leaves the previous list in effect.
//! - A reloaded list takes effect only after two successive successful reads have returned it.
//! - A process without peer TLS rejects `https://` addresses, which it would otherwise contact in plaintext.

use std::fs::File;
use std::io::{self, Read};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Instant;

use parking_lot::Mutex;
use quorate_connections::LogThrottle;
use quorate_node::managed::Wanted;
use quorate_node::timeouts::LOG_PERIOD;

use super::blocking;
use crate::tls::contains_secret;

pub(crate) struct List {
    wanted: Mutex<Arc<Wanted>>,
    file: Option<ListFile>,
    /// The result of the last successful reload, which may not be in effect yet.
    last_read: Mutex<Option<Wanted>>,
    /// True once it is known that this process has no TLS between peers. Lists with `https://` are then refused.
    lacks_peer_tls: AtomicBool,
    reload_throttle: LogThrottle<()>,
    warning_throttle: LogThrottle<String>,
}

/// A file that contains a member list.
#[derive(Clone)]
pub(super) struct ListFile {
    pub(super) path: PathBuf,
    pub(super) extract: Extract,
}

/// Returns the member list in the text of a file, or an error message.
type Extract = Arc<dyn Fn(&str) -> Result<Wanted, String> + Send + Sync>;

/// The reason why a member list was rejected.
#[derive(Debug, thiserror::Error)]
pub(super) enum ListError {
    #[error("{}: {problem}", path.display())]
    File { path: PathBuf, problem: FileProblem },
    #[error(
        "an address uses https://, but peer TLS is not configured on this member; configure peer TLS or use \
         HOST:PORT addresses"
    )]
    HttpsWithoutTls,
}

#[derive(Debug, thiserror::Error)]
pub(super) enum FileProblem {
    #[error("{0}; check that the file exists and is readable")]
    Unreadable(#[from] io::Error),
    #[error("the file exceeds the maximum size of 1 MiB")]
    TooLarge,
    #[error("{0}")]
    Invalid(String),
}

impl List {
    pub(super) fn new(wanted: Wanted, file: Option<ListFile>) -> Self {
        Self {
            wanted: Mutex::new(Arc::new(wanted)),
            file,
            last_read: Mutex::new(None),
            lacks_peer_tls: AtomicBool::new(false),
            reload_throttle: LogThrottle::once_a_second(),
            warning_throttle: LogThrottle::once_in(LOG_PERIOD),
        }
    }

    pub(crate) fn get(&self) -> Arc<Wanted> {
        Arc::clone(&self.wanted.lock())
    }

    /// Refuses this list and all later ones if they have `https://` addresses.
    pub(super) fn refuse_https(&self) -> Result<(), ListError> {
        self.lacks_peer_tls.store(true, Ordering::Relaxed);
        if self.get().has_https() {
            Err(ListError::HttpsWithoutTls)
        } else {
            Ok(())
        }
    }

    fn warn_of_failed_reload(&self, problem: &ListError) {
        if self.warning_throttle.is_due(problem.to_string(), Instant::now()) {
            tracing::warn!("failed to reload the members file; keeping the previous list: {problem}");
        }
    }

    pub(super) fn set(&self, wanted: Wanted) {
        if wanted.has_https() && self.lacks_peer_tls.load(Ordering::Relaxed) {
            return self.warn_of_failed_reload(&ListError::HttpsWithoutTls);
        }
        let mut present = self.wanted.lock();
        if **present != wanted {
            let members = wanted
                .members()
                .iter()
                .map(|member| format!("{}={}", member.name, member.address));
            tracing::info!(members = %Vec::from_iter(members).join(","), "reloaded the members file");
            *present = Arc::new(wanted);
        }
    }

    /// Returns the list, after reading its file again if that is due. A file that cannot be used changes nothing.
    pub(super) fn refresh(&self) -> Arc<Wanted> {
        if let Some(file) = &self.file
            && self.reload_throttle.is_due((), Instant::now())
        {
            match file.read() {
                Ok(wanted) => self.set_if_stable(wanted),
                Err(problem) => self.warn_of_failed_reload(&problem),
            }
        }
        self.get()
    }

    /// Calls [`Self::refresh`] on a blocking thread.
    pub(crate) async fn refreshed(self: &Arc<Self>) -> Arc<Wanted> {
        let list = Arc::clone(self);
        blocking(move || list.refresh()).await
    }

    /// Accepts `wanted` if the previous read returned it too. A partly written file can parse as a shorter list.
    fn set_if_stable(&self, wanted: Wanted) {
        let previous = self.last_read.lock().replace(wanted.clone());
        if previous.as_ref() == Some(&wanted) {
            self.set(wanted);
        }
    }
}

impl ListFile {
    pub(super) fn read(&self) -> Result<Wanted, ListError> {
        self.parse().map_err(|problem| ListError::File {
            path: self.path.clone(),
            problem,
        })
    }

    fn parse(&self) -> Result<Wanted, FileProblem> {
        let mut bytes = Vec::new();
        let length = File::open(&self.path)?
            .take(MAX_BYTES + 1)
            .read_to_end(&mut bytes)?;
        // Parsing only the beginning of the file could drop members from the list.
        if length as u64 > MAX_BYTES {
            return Err(FileProblem::TooLarge);
        }
        (self.extract)(&encoding_rs::UTF_8.decode(&bytes).0).map_err(FileProblem::Invalid)
    }
}

pub(super) fn parse_members_file(text: &str) -> Result<Wanted, String> {
    // A syntax error would quote a line of the secret.
    if contains_secret(text.as_bytes()) {
        let problem = "the file contains a cluster secret, so it is not a members file; pass it to \
            `--cluster-file`, or to `Config::cluster_secret` in the library";
        return Err(problem.to_owned());
    }
    text.parse::<Wanted>().map_err(|error| error.to_string())
}

/// Far above any real list. Bounds the read if the path names a device or an unrelated large file.
const MAX_BYTES: u64 = 1 << 20;
