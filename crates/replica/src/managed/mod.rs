//! A cluster that manages its own members, from a list of their names and addresses.
//!
//! Nobody chooses ids, adds, removes or replaces members. A member whose directory is empty, old or damaged comes back
//! under a new id. A cluster begins only when all listed members are empty. The members follow the list when it changes.
//!
//! ```no_run
//! # use quorate::{Config, StateMachine, Typed};
//! # use quorate::managed::Managed;
//! # async fn example<S: StateMachine>() -> Result<(), quorate::StartError> {
//! let managed = Managed::from_file("a", "/etc/counter/members")?;
//! let config = Config::new(0).data_dir("/var/lib/counter");
//! loop {
//!     let node = managed.start(&config, Typed::<S>::default).await?;
//!     // Serve clients with `node` here.
//!     if !managed.comes_back(&node.closed().await) {
//!         return Ok(());
//!     }
//! }
//! # }
//! ```

mod launch;
mod list;
mod reconciling;
mod restoring;
mod waiting;

use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use parking_lot::Mutex;
use quorate_node::managed::{Directory, Lifecycle, Stop};
use quorate_wal::{DirId, OsDisk};

#[doc(hidden)]
pub use launch::{Job, Launcher, Origin, Progress};
#[doc(hidden)]
pub use quorate_node::managed::Assignment;
pub use quorate_node::managed::{ListConflict, Recovery, Wanted, WantedError, WantedMember};

use crate::config::Config;
use crate::error::{StartError, Stopped};
use crate::local::{LocalNetwork, LocalProcess};
use crate::machine::Machine;
use crate::replica::Replica;
use crate::storage::{self, StorageError};
pub(crate) use list::List;

#[doc(hidden)]
#[deprecated(since = "0.2.1", note = "use `Assignment`")]
pub type Place = Assignment;

/// One process of a cluster that manages its members. It outlives the nodes that it starts. Clones share it.
#[derive(Clone)]
pub struct Managed {
    shared: Arc<Shared>,
}

struct Shared {
    name: String,
    list: Arc<List>,
    /// The logic that decides what this process does, and the id of its data directory. `None` before the first start.
    lifecycle: Mutex<Option<(Lifecycle, Option<DirId>)>>,
    /// Set if the process runs in memory.
    local: OnceLock<LocalProcess>,
    /// The sentence that says why the process waits, while it does.
    waiting: Mutex<Option<Arc<str>>>,
    /// The last restore that has failed. Until its pause has passed, the state of the backup counts as unknown.
    failed_restore: Mutex<Option<restoring::Failure>>,
}

impl Managed {
    /// The process with this name in a list that the program sets.
    #[must_use]
    pub fn new(name: impl Into<String>, wanted: Wanted) -> Self {
        Self::with(name.into(), List::new(wanted, None))
    }

    /// The process with this name in the list of a file, which is read again every second.
    ///
    /// # Errors
    /// If the file cannot be read, or is no list of members.
    pub fn from_file(name: impl Into<String>, file: impl Into<PathBuf>) -> Result<Self, StartError> {
        let (file, setting) = (file.into(), "the list of members");
        let wanted = list::read(&file).map_err(|problem| StartError::Config { setting, problem })?;
        Ok(Self::with(name.into(), List::new(wanted, Some(file))))
    }

    fn with(name: String, list: List) -> Self {
        let shared = Arc::new(Shared {
            name,
            list: Arc::new(list),
            lifecycle: Mutex::new(None),
            local: OnceLock::new(),
            waiting: Mutex::new(None),
            failed_restore: Mutex::new(None),
        });
        Self { shared }
    }

    /// Lets this process run in memory, for a test. The network keeps its data under its listed address, which need not
    /// exist. Call it before the first start. Recovery from a survivor's data is not supported in memory.
    #[must_use]
    pub fn on(self, network: &LocalNetwork) -> Self {
        let (wanted, name) = (self.wanted(), &self.shared.name);
        let address = wanted.named(name).map_or(name, |own| &own.address);
        self.shared.local.get_or_init(|| network.process(address.clone()));
        self
    }

    /// The present list.
    #[must_use]
    pub fn wanted(&self) -> Arc<Wanted> {
        self.shared.list.get()
    }

    /// Changes the list. Do that in every process: a list counts once a majority of the voters has it.
    pub fn set_wanted(&self, wanted: Wanted) {
        self.shared.list.set(wanted);
    }

    /// True if the list has other members.
    #[doc(hidden)]
    #[must_use]
    pub fn has_peers(&self) -> bool {
        !self.wanted().others(&self.shared.name).is_empty()
    }

    /// Notes that this process has no TLS between peers. Fails if the list has `https://`.
    #[doc(hidden)]
    pub fn refuse_https(&self) -> Result<(), StartError> {
        let setting = "the list of members";
        (self.shared.list.refuse_https()).map_err(|problem| StartError::Config { setting, problem })
    }

    /// The sentence that says why [`Self::start`] waits and what to do, while it waits.
    #[must_use]
    pub fn waiting(&self) -> Option<Arc<str>> {
        self.shared.waiting.lock().clone()
    }

    /// Starts a node. Without usable data it first waits until the cluster has a place for it, however long that takes.
    ///
    /// The ids, peers, names and witnesses in `config` are not used. With [`Config::join`], this process never begins an
    /// empty cluster. `machine` makes the machine in its initial state.
    ///
    /// # Errors
    /// As [`Replica::start`]. Damage is an error only in a cluster of one member.
    pub async fn start<M: Machine>(
        &self,
        config: &Config,
        machine: impl Fn() -> M + Clone + Send + 'static,
    ) -> Result<Replica<M>, StartError> {
        match self.shared.local.get() {
            Some(_) => config.check_local()?,
            None => config.check()?,
        }
        if config.tls.is_none() && self.shared.local.get().is_none() {
            self.refuse_https()?;
        }
        let mut library = launch::Library {
            managed: self,
            config,
            machine,
        };
        self.run(&config.data_dir, &mut library).await
    }

    /// True if a node has stopped for a reason that the next [`Self::start`] gets past: it needs a new id, its volume
    /// was mounted late, or a survivor may have begun a new cluster.
    #[must_use]
    pub fn comes_back(&self, stopped: &Stopped) -> bool {
        // The reconciler may hold the lock while a disk hangs, and the caller must not block on that. The next start
        // finds the reason again.
        let Some(mut lifecycle) = self.shared.lifecycle.try_lock_for(LONGEST_LOCK) else {
            let is_listed = self.wanted().named(&self.shared.name).is_some();
            return stopped.is_directory_replaced() || is_listed && *stopped != Stopped::Shutdown;
        };
        let stop = match stopped {
            Stopped::Shutdown => return false,
            Stopped::DirectoryReplaced(_) => return true,
            Stopped::Removed(_) => Stop::Removed,
            Stopped::Recovered(address) => Stop::Recovered(address.to_string()),
            Stopped::Failed(_) | Stopped::QueryPanicked => Stop::Failed,
        };
        lifecycle
            .as_mut()
            .is_some_and(|(lifecycle, _)| lifecycle.comes_back(stop, &self.wanted()))
    }

    /// Calls the lifecycle on a thread that may wait for a disk, with the directory to which `data_dir` leads now.
    async fn decide<T: Send + 'static>(
        &self,
        data_dir: &Path,
        call: impl FnOnce(&mut Lifecycle) -> Result<T, StorageError> + Send + 'static,
    ) -> Result<T, StartError> {
        let (shared, path) = (Arc::clone(&self.shared), data_dir.to_owned());
        let decided = blocking(move || {
            let mut slot = shared.lifecycle.lock();
            let (lifecycle, _) = match &mut *slot {
                Some(known) if known.1.is_none() || DirId::at(&path) == known.1 => known,
                Some(known) => {
                    let (directory, id) = open(&shared, &path)?;
                    known.0.mount(directory);
                    known.1 = id;
                    known
                }
                None => {
                    let (directory, id) = open(&shared, &path)?;
                    slot.insert((Lifecycle::new(&shared.name, directory), id))
                }
            };
            call(lifecycle)
        });
        Ok(decided.await?)
    }
}

fn open(shared: &Shared, path: &Path) -> Result<(Directory, Option<DirId>), StorageError> {
    if let Some(process) = shared.local.get() {
        let (disk, lock) = (Arc::new(process.disk.clone()), Box::new(|| Ok(Box::new(()) as _)));
        return Ok((Directory::new(disk, shared.name.clone(), lock), None));
    }
    // Otherwise the member could take a new id, or restore another state automatically, before its start is refused.
    if crate::backup::Staging::is_unfinished_beside(path) {
        storage::examine(path)?;
    }
    let name = path.display().to_string();
    let cause = |error| {
        storage::examine(path)
            .err()
            .unwrap_or(storage::failed(&name, error))
    };
    let disk = Arc::new(OsDisk::open(path).map_err(cause)?);
    let (id, same) = (disk.id(), Arc::clone(&disk));
    let lock = Box::new(move || Ok(Box::new(same.lock()?) as _));
    Ok((Directory::new(disk, name, lock), Some(id)))
}

/// Runs work that waits for a disk.
async fn blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> T {
    match tokio::task::spawn_blocking(work)
        .await
        .map_err(tokio::task::JoinError::try_into_panic)
    {
        Ok(done) => done,
        Err(Ok(panic)) => std::panic::resume_unwind(panic),
        // The runtime is shutting down, and drops the caller too.
        Err(Err(_cancelled)) => std::future::pending().await,
    }
}

/// The time for which the caller of [`Managed::comes_back`] waits for the end of a round.
const LONGEST_LOCK: Duration = Duration::from_secs(1);
