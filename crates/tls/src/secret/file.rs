//! Tracks the secret's file for a running member.
//!
//! - The secret in use only advances, one stage at a time. Any other file is ignored and reported, because adopting
//!   it could disconnect the member or restore trust in a retired secret.
//! - All handles for one path share their state. With separate readers, one could miss a short-lived stage that
//!   another has already reported as loaded, and would then reject every later stage.

use std::collections::BTreeMap;
use std::path::{self, Path, PathBuf};
use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use tokio::sync::watch;

use super::ClusterSecret;
use crate::files::{self, TlsError};

/// A file that contains a cluster secret, and the latest acceptable secret that was read from it.
#[derive(Clone, derive_more::Debug)]
#[debug("SecretFile({:?})", _0.path)]
pub struct SecretFile(Arc<Shared>);

struct Shared {
    path: PathBuf,
    /// The last accepted contents. The lock serializes refreshes, and only they wait for it.
    accepted: Mutex<Vec<u8>>,
    /// Replaced whenever new contents are accepted, even if the secret in them is the same.
    secret: watch::Sender<Arc<ClusterSecret>>,
    problem: Mutex<Option<String>>,
}

static OPEN_FILES: Mutex<BTreeMap<PathBuf, Weak<Shared>>> = Mutex::new(BTreeMap::new());

impl SecretFile {
    /// Reads the file. If this process already has a handle for the path, refreshes and shares that handle's state.
    ///
    /// # Errors
    /// As [`ClusterSecret::read`], unless the path is already open.
    pub fn open(file: &Path) -> Result<Self, TlsError> {
        let path = path::absolute(file).unwrap_or_else(|_| file.to_owned());
        let mut open_files = OPEN_FILES.lock();
        open_files.retain(|_, shared| shared.strong_count() > 0);
        if let Some(existing) = open_files.get(&path).and_then(Weak::upgrade).map(Self) {
            drop(open_files);
            existing.refresh();
            return Ok(existing);
        }

        let bytes = files::read(file)?;
        let secret = ClusterSecret::parse(&bytes).map_err(|problem| problem.in_file(file))?;
        let shared = Arc::new(Shared {
            path: path.clone(),
            accepted: Mutex::new(bytes),
            secret: watch::Sender::new(Arc::new(secret)),
            problem: Mutex::new(None),
        });
        open_files.insert(path, Arc::downgrade(&shared));
        Ok(Self(shared))
    }

    /// Reads the file again, blocking while it does. An unacceptable file is logged once and changes nothing.
    pub fn refresh(&self) {
        let mut accepted = self.0.accepted.lock();
        let problem = self.reload(&mut accepted).err().map(|error| error.to_string());
        if let Some(error) = &problem
            && problem != self.problem()
        {
            tracing::error!(%error, "failed to reload the cluster secret; continuing to use the previous secret");
        }
        *self.0.problem.lock() = problem;
    }

    /// The secret in use. Does not read the file.
    #[must_use]
    pub fn current(&self) -> Arc<ClusterSecret> {
        Arc::clone(&self.0.secret.borrow())
    }

    /// The reason why the last refresh ignored the file, if it did.
    #[must_use]
    pub fn problem(&self) -> Option<String> {
        self.0.problem.lock().clone()
    }

    pub(crate) fn changes(&self) -> watch::Receiver<Arc<ClusterSecret>> {
        self.0.secret.subscribe()
    }

    pub(super) fn path(&self) -> &Path {
        &self.0.path
    }

    fn reload(&self, accepted: &mut Vec<u8>) -> Result<(), TlsError> {
        let file = self.path();
        let bytes = files::read(file)?;
        if bytes == *accepted {
            return Ok(());
        }
        let earlier = self.current();
        let secret = ClusterSecret::parse(&bytes).map_err(|problem| problem.in_file(file))?;
        secret
            .check_follows(&earlier)
            .map_err(|problem| problem.in_file(file))?;
        let stage = secret.stage();
        if stage != earlier.stage() {
            tracing::info!(file = %file.display(), %stage, "reloaded the cluster secret");
        }
        *accepted = bytes;
        self.0.secret.send_replace(Arc::new(secret));
        Ok(())
    }
}
