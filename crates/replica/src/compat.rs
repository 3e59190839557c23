//! Support for earlier releases: downgrading a data directory, and the old names of renamed items.

use std::path::Path;
use std::sync::Arc;
use std::{fs, io};

use bytes::Bytes;
use quorate_wal::{DirLock, Disk, OsDisk};
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::backup::{Backup, BackupError, Entries};
use crate::storage::{SEGMENTS_DIR, StorageError, failed, owner, remove_segments};
use crate::{
    Client, ClientConfig, ClientError, Config, Large, LargeStateMachine, Machine, Replica,
    ReplicaWithSessions, SessionLimits, StartError, StateMachine, Values,
};

/// Prepares a stopped node's data directory for a downgrade to a release that does not support segment files.
///
/// The snapshot is replaced with the output of [`export`](crate::Machine::export). Returns `false` if no
/// conversion was needed. It is safe to call this function again after a crash.
///
/// # Errors
/// Returns an error if the path is not a data directory, the directory is in use or corrupt, or the disk does
/// not have enough free space for a full copy of the state.
pub fn make_self_contained<M: Machine>(data_dir: &Path) -> Result<bool, StorageError> {
    let directory = data_dir.display().to_string();
    if owner(data_dir)?.is_none() {
        let problem = "not an initialized data directory; specify the data directory of an existing member";
        return Err(failed(
            &directory,
            io::Error::new(io::ErrorKind::NotFound, problem),
        ));
    }
    let _lock = DirLock::acquire(data_dir)?;
    let disk: Arc<dyn Disk> = Arc::new(OsDisk::open(data_dir).map_err(|error| failed(&directory, error))?);
    let changed =
        remove_segments::<M>(&disk, crate::config::FIRST_GROUP).map_err(|error| error.within(&directory))?;
    // The directory may be missing or a mount point. An empty one disturbs no release.
    let _ = fs::remove_dir(data_dir.join(SEGMENTS_DIR));
    Ok(changed)
}

impl<M: Machine> Replica<M> {
    /// Deprecated alias for [`Self::step_down`].
    #[deprecated(since = "0.2.0", note = "renamed to `step_down`")]
    pub async fn hand_over(&self) {
        self.step_down().await;
    }
}

/// Deprecated alias for [`crate::bootstrap`].
///
/// # Errors
/// Returns the same errors as [`crate::bootstrap`].
#[deprecated(since = "0.2.0", note = "renamed to `bootstrap`")]
pub fn found(
    config: &Config,
    files: &[(&str, &[u8])],
    state: &mut dyn Iterator<Item = io::Result<Bytes>>,
) -> Result<(), StartError> {
    crate::bootstrap(config, files, state)
}

/// Deprecated alias for [`crate::SnapshotDirection`].
#[deprecated(since = "0.2.0", note = "renamed to `SnapshotDirection`")]
pub type SnapshotWay = crate::SnapshotDirection;

/// Deprecated alias for [`crate::TlsPolicy`].
#[cfg(feature = "tls")]
#[deprecated(since = "0.2.0", note = "renamed to `TlsPolicy`")]
pub type TlsTerms = crate::TlsPolicy;

#[cfg_attr(not(api_check), doc(hidden))]
#[allow(missing_docs, reason = "hidden")]
impl Config {
    #[deprecated(since = "0.2.1", note = "use `machine(state).start()`")]
    pub fn start_large<S: LargeStateMachine>(self) -> Result<Replica<Large<S>>, StartError> {
        self.machine(S::default()).start()
    }

    #[deprecated(since = "0.2.1", note = "use `machine(state).with_sessions(limits).start()`")]
    pub fn start_with_sessions<S: StateMachine<Response: Serialize + DeserializeOwned>>(
        self,
        limits: SessionLimits,
    ) -> Result<ReplicaWithSessions<S>, StartError> {
        self.machine(S::default()).with_sessions(limits).start()
    }

    #[deprecated(since = "0.2.1", note = "use `machine(state).backup(file)`")]
    pub fn backup<S: StateMachine>(&self, file: impl AsRef<Path>) -> Result<Backup, BackupError> {
        self.machine(S::default()).backup(file)
    }

    #[deprecated(
        since = "0.2.1",
        note = "use `machine(state).with_sessions(limits).backup(file)`"
    )]
    pub fn backup_with_sessions<S: StateMachine<Response: Serialize + DeserializeOwned>>(
        &self,
        file: impl AsRef<Path>,
    ) -> Result<Backup, BackupError> {
        self.machine(S::default())
            .with_sessions(SessionLimits::default())
            .backup(file)
    }

    #[deprecated(since = "0.2.1", note = "use `machine(state).backup(file)`")]
    pub fn backup_large<S: LargeStateMachine>(&self, file: impl AsRef<Path>) -> Result<Backup, BackupError> {
        self.machine(S::default()).backup(file)
    }

    #[deprecated(since = "0.2.1", note = "use `machine(state).bootstrap()`")]
    pub fn bootstrap<S: StateMachine>(&self, state: S) -> Result<(), StartError> {
        self.machine(state).bootstrap()
    }

    #[deprecated(
        since = "0.2.1",
        note = "use `machine(state).with_sessions(limits).bootstrap()`"
    )]
    pub fn bootstrap_with_sessions<S: StateMachine<Response: Serialize + DeserializeOwned>>(
        &self,
        state: S,
    ) -> Result<(), StartError> {
        self.machine(state)
            .with_sessions(SessionLimits::default())
            .bootstrap()
    }

    #[deprecated(since = "0.2.1", note = "use `machine(state).bootstrap_with(fill)`")]
    pub fn bootstrap_large<S: LargeStateMachine>(
        &self,
        state: impl FnOnce(&mut Values) -> io::Result<S>,
    ) -> Result<(), StartError> {
        self.machine(S::default())
            .bootstrap_with(|it| it.begin_with(state))
    }

    #[deprecated(since = "0.2.1", note = "use `machine(state).bootstrap_with(fill)`")]
    pub fn bootstrap_machine<M: Machine>(
        &self,
        machine: M,
        fill: impl FnOnce(&mut M) -> io::Result<()>,
    ) -> Result<(), StartError> {
        self.machine(machine).bootstrap_with(fill)
    }
}

#[cfg_attr(not(api_check), doc(hidden))]
#[allow(missing_docs, reason = "hidden")]
impl ClientConfig {
    #[deprecated(since = "0.2.1", note = "use `Client::<Large<S>>::connect`")]
    pub async fn connect_large<S: LargeStateMachine<Response: Serialize + DeserializeOwned>>(
        self,
    ) -> Result<Client<Large<S>>, ClientError> {
        Client::connect(self).await
    }
}

/// Deprecated equivalent of [`crate::Setup::backup_with`].
#[deprecated(since = "0.2.1", note = "use `Setup::backup_with`")]
pub fn save_directory<M: Machine>(
    data_dir: impl AsRef<Path>,
    machine: M,
    entries: Entries,
    file: impl AsRef<Path>,
) -> Result<Backup, BackupError> {
    let config = Config::new(0).data_dir(data_dir.as_ref());
    config.machine(machine).backup_with(entries, file)
}
