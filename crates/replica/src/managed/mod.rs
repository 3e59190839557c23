//! Managed clusters, whose membership is declared as a list of member names and addresses.
//!
//! A managed cluster assigns member IDs and adds, removes and replaces members automatically to match the
//! list. A member with an empty, stale or corrupt data directory rejoins with a new member ID. A new cluster
//! is bootstrapped only if none of the listed members has any data.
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

// `Lifecycle` makes every decision, and moves or deletes data. This module supplies its threads, clocks and network
// (docs/internals/design/membership.md), and maintains two invariants:
//
// - One mutex serializes all calls to the lifecycle.
// - Before each startup decision, the lifecycle gets the directory that is currently at the data directory's path. A
//   decision about an empty mount point is therefore not applied to a volume that was mounted there later.

mod auto_restore;
mod launch;
mod library;
mod list;
mod rebuilder;
mod reconciling;
mod restoring;
mod waiting;

use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use parking_lot::Mutex;
use quorate_node::managed::{Directory, Lifecycle, Stop};
use quorate_raft::NodeId;
use quorate_wal::{DirId, OsDisk};

#[doc(hidden)]
pub use launch::{Job, Launcher, Origin, Progress, UnmanagedLauncher};
#[doc(hidden)]
pub use quorate_node::managed::Assignment;
pub use quorate_node::managed::{ListConflict, Site, Wanted, WantedError, WantedMember, is_standby};
#[doc(hidden)]
pub use rebuilder::Rebuilder;

use crate::config::Config;
use crate::error::{MEMBERS_SETTING, StartError, Stopped};
use crate::local::{LocalNetwork, LocalProcess};
use crate::machine::Machine;
use crate::recovery::Gate;
use crate::replica::Replica;
use crate::storage::{self, StorageError};
use crate::threads::random;
pub(crate) use list::List;

/// Controls the lifecycle of one member of a managed cluster. Reuse the same value each time you restart the
/// member's node within a process. Clones share the same state.
#[derive(Clone)]
pub struct Managed {
    shared: Arc<Shared>,
}

struct Shared {
    name: String,
    list: Arc<List>,
    gate: Gate,
    /// `None` before the first start.
    lifecycle: Mutex<Option<BoundLifecycle>>,
    /// Set if the process runs in memory.
    local: OnceLock<LocalProcess>,
    /// The message that explains why startup is blocked.
    waiting: Arc<Mutex<Option<Arc<str>>>>,
    /// The last restore that has failed. Until its pause has passed, the state of the backup counts as unknown.
    failed_restore: Mutex<Option<restoring::Failure>>,
}

/// A lifecycle and the identity of the directory that its decisions refer to.
struct BoundLifecycle {
    lifecycle: Lifecycle,
    /// `None` for an in-memory disk, which cannot be replaced.
    directory_id: Option<DirId>,
}

impl BoundLifecycle {
    /// True if `path` no longer refers to the lifecycle's directory, for example because a volume was mounted.
    fn is_directory_replaced(&self, path: &Path) -> bool {
        self.directory_id.is_some() && DirId::at(path) != self.directory_id
    }
}

impl Managed {
    /// Creates a managed member with the given name and a member list that the application supplies.
    #[must_use]
    pub fn new(name: impl Into<String>, wanted: Wanted) -> Self {
        Self::with(name.into(), List::new(wanted, None))
    }

    /// Creates a managed member with the given name that reads the member list from a members file. The file
    /// is reloaded every second.
    ///
    /// # Errors
    /// Returns an error if the members file cannot be read or parsed.
    pub fn from_file(name: impl Into<String>, file: impl Into<PathBuf>) -> Result<Self, StartError> {
        Self::from_file_with(name, file, list::parse_members_file)
    }

    /// Like [`Self::from_file`], for a file in your own format. `extract` receives the text of the file on each reload,
    /// and returns the member list or an error message. After an error, the previous list stays in effect.
    ///
    /// # Errors
    /// Returns an error if the file cannot be read, or if `extract` rejects it.
    pub fn from_file_with(
        name: impl Into<String>,
        file: impl Into<PathBuf>,
        extract: impl Fn(&str) -> Result<Wanted, String> + Send + Sync + 'static,
    ) -> Result<Self, StartError> {
        let file = list::ListFile {
            path: file.into(),
            extract: Arc::new(extract),
        };
        let wanted = file
            .read()
            .map_err(|error| StartError::config(MEMBERS_SETTING, error))?;
        Ok(Self::with(name.into(), List::new(wanted, Some(file))))
    }

    fn with(name: String, list: List) -> Self {
        let list = Arc::new(list);
        let gate = Gate::managed(&name, Arc::clone(&list));
        let shared = Arc::new(Shared {
            name,
            list,
            lifecycle: Mutex::new(None),
            local: OnceLock::new(),
            waiting: gate.waiting_slot(),
            gate,
            failed_restore: Mutex::new(None),
        });
        Self { shared }
    }

    /// Runs this member on an in-memory network, for use in tests. Call this method before starting the
    /// member for the first time.
    ///
    /// The network identifies the member's data by its address in the member list, which does not have to be
    /// a real address. Recovery from quorum loss using a surviving member's data is not supported in memory.
    #[must_use]
    pub fn on(self, network: &LocalNetwork) -> Self {
        let wanted = self.wanted();
        let name = &self.shared.name;
        let address = wanted.named(name).map_or(name, |own| &own.address);
        self.shared.local.get_or_init(|| network.process(address.clone()));
        self
    }

    /// Returns the current desired member list.
    #[must_use]
    pub fn wanted(&self) -> Arc<Wanted> {
        self.shared.list.get()
    }

    /// Replaces the desired member list. Call this method on every member. The new list takes effect when a
    /// majority of the voting members have the same list.
    pub fn set_wanted(&self, wanted: Wanted) {
        self.shared.list.set(wanted);
    }

    /// Returns the gate that belongs in the settings of this member's nodes.
    #[doc(hidden)]
    #[must_use]
    pub fn gate(&self) -> &Gate {
        &self.shared.gate
    }

    /// Returns the gate, unless the process runs in memory and so cannot take part in a recovery.
    fn active_gate(&self) -> Option<&Gate> {
        self.shared.local.get().is_none().then_some(self.gate())
    }

    /// Adds what the process has decided to the settings of its next node.
    #[doc(hidden)]
    pub fn configure(&self, config: &mut Config) {
        config.is_managed = true;
        config.has_listed_peers = self.has_peers();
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
        self.shared
            .list
            .refuse_https()
            .map_err(|error| StartError::config(MEMBERS_SETTING, error))
    }

    /// Returns a message that explains what [`Self::start`] is waiting for and how to resolve it, or `None`
    /// if startup is not blocked.
    #[must_use]
    pub fn waiting(&self) -> Option<Arc<str>> {
        self.shared.waiting.lock().clone()
    }

    /// Starts the member's node. If the member has no usable data, this method waits without a timeout until
    /// the member can join or bootstrap a cluster.
    ///
    /// The IDs, peers, names and witnesses in `config` do not determine the membership. If [`Config::join`]
    /// is set, this member never bootstraps an empty cluster. `machine` must return the state machine in its
    /// initial state.
    ///
    /// If you drop the future, a disk operation that it has begun still finishes, and keeps the data directory locked.
    ///
    /// # Errors
    /// Returns the same errors as [`Replica::start`]. Data corruption is returned as an error only in a
    /// single-member cluster. In a larger cluster, the member recovers automatically.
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
        let mut library = library::Library {
            managed: self,
            config,
            machine,
        };
        self.run(&config.data_dir, &mut library).await
    }

    /// Returns `true` if the application should call [`Self::start`] again after the node stopped for the
    /// given reason.
    ///
    /// This is the case if the member needs a new member ID or a new copy of its corrupt store, if its volume was
    /// mounted after startup, or if a [recovery](crate::recovery) has stopped the node or replaced its cluster.
    #[must_use]
    pub fn comes_back(&self, stopped: &Stopped) -> bool {
        // The reconciler may hold the lock while a disk hangs, and the caller must not block on that. The next start
        // finds the reason again.
        let Some(mut slot) = self.shared.lifecycle.try_lock_for(LONGEST_LOCK) else {
            let is_listed = self.wanted().named(&self.shared.name).is_some();
            let may_rejoin = is_listed && *stopped != Stopped::Shutdown;
            return stopped.is_directory_replaced() || *stopped == Stopped::Fenced || may_rejoin;
        };
        let stop = match stopped {
            Stopped::Shutdown => return false,
            Stopped::DirectoryReplaced(_) | Stopped::Fenced => return true,
            Stopped::Removed(_) => Stop::Removed,
            Stopped::Corrupt(_) => Stop::Corrupt,
            Stopped::Recovered(_) => Stop::Replaced,
            Stopped::Failed(_)
            | Stopped::QueryPanicked
            | Stopped::QueryAborted
            | Stopped::MigrationFailed(_) => Stop::Failed,
        };
        slot.as_mut()
            .is_some_and(|bound| bound.lifecycle.on_stopped(stop, &self.wanted()))
    }

    /// Calls the lifecycle on a blocking thread, with the directory that is currently at `data_dir`.
    async fn decide<T: Send + 'static>(
        &self,
        data_dir: &Path,
        call: impl FnOnce(&mut Lifecycle) -> Result<T, StorageError> + Send + 'static,
    ) -> Result<T, StartError> {
        let shared = Arc::clone(&self.shared);
        let path = data_dir.to_owned();
        let decided = blocking(move || {
            let mut slot = shared.lifecycle.lock();
            let bound = match &mut *slot {
                Some(bound) => {
                    if bound.is_directory_replaced(&path) {
                        // `mount` forgets that the previous directory was unusable. Otherwise the intact data on
                        // the new volume could be set aside.
                        let (directory, directory_id) = open(&shared, &path)?;
                        bound.lifecycle.mount(directory);
                        bound.directory_id = directory_id;
                    }
                    bound
                }
                None => {
                    let (directory, directory_id) = open(&shared, &path)?;
                    let lifecycle = Lifecycle::new(&shared.name, directory);
                    slot.insert(BoundLifecycle {
                        lifecycle,
                        directory_id,
                    })
                }
            };
            call(&mut bound.lifecycle)
        });
        Ok(decided.await?)
    }
}

/// Opens the data directory without locking it. The lifecycle takes the lock when it needs it.
fn open(shared: &Shared, path: &Path) -> Result<(Directory, Option<DirId>), StorageError> {
    if let Some(process) = shared.local.get() {
        let disk = Arc::new(process.disk.clone());
        let lock = Box::new(|| Ok(Box::new(()) as _));
        return Ok((Directory::new(disk, shared.name.clone(), lock), None));
    }

    let (directory, id) = open_directory(path)?;
    Ok((directory, Some(id)))
}

/// As [`open`], for a directory of the operating system.
pub(crate) fn open_directory(path: &Path) -> Result<(Directory, DirId), StorageError> {
    // The lifecycle sees only the data directory, and so cannot detect an unfinished restore next to it. Without this
    // check, the member could take a new ID or restore a different state before its startup is refused.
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
    let id = disk.id();
    let disk_to_lock = Arc::clone(&disk);
    let lock = Box::new(move || Ok(Box::new(disk_to_lock.lock()?) as _));
    Ok((Directory::new(disk, name, lock), id))
}

/// Draws a random member ID. It is never 0, which means "no member" in the etcd API.
pub(crate) fn random_member_id() -> Result<NodeId, StartError> {
    Ok(NodeId(random()?.max(1)))
}

/// Runs disk I/O on a blocking thread, and propagates its panics.
pub(crate) async fn blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> T {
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

/// How long [`Managed::comes_back`] waits for the lifecycle. Only a slow disk keeps it locked for this long.
const LONGEST_LOCK: Duration = Duration::from_secs(1);
