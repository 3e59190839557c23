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

mod applying;
mod aside;
mod keeping;
mod list;
mod restoring;

use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::Mutex;
use quorate_node::managed::{Keeper, Standing};
use quorate_raft::{MemberKind, NodeId};
use quorate_wal::DirId;

#[doc(hidden)]
pub use applying::{Entrance, Recovering};
#[doc(hidden)]
pub use quorate_node::managed::Place;
pub use quorate_node::managed::{Recovery, Wanted, WantedError, WantedMember};
#[doc(hidden)]
pub use restoring::Restoring;

use crate::backup::{Entries, Succession, save_directory};
use crate::codec::MemberContext;
use crate::config::{Config, Start};
use crate::error::{StartError, Stopped};
use crate::machine::Machine;
use crate::replica::Replica;
use crate::storage::{self, ProgressFile, Remedy};
use crate::threads::random;
use crate::tls::PeerTls;
use crate::transport::{Listed, Questioner};
use aside::Directory;
use keeping::Keeping;
use list::List;

/// One process of a cluster that manages its members. It outlives the nodes that it starts. Clones share it.
#[derive(Clone)]
pub struct Managed {
    shared: Arc<Shared>,
}

struct Shared {
    name: String,
    list: List,
    /// The reason why the data in the directory must not be used, if there is one.
    fate: Mutex<Option<Fate>>,
    /// The directory whose data was last examined or used. A fate applies to no other.
    examined: Mutex<Option<DirId>>,
    /// True if the next node starts in a place that it has just got.
    is_placed: Mutex<bool>,
    /// The sentence that says why the process waits, while it does.
    waiting: Mutex<Option<Arc<str>>>,
    /// The last restore that has failed.
    failed_restore: Mutex<Option<restoring::Failure>>,
    /// The record of the last node's progress, which says if its directory has turned out to be an older copy.
    progress: Mutex<Option<ProgressFile>>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fate {
    /// It cannot be opened now.
    Damaged,
    /// Its id has no place any more.
    Outdated,
    /// Its log is empty, and stays so.
    Abandoned,
    /// A new cluster is to be made of it.
    Survivor,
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
            list,
            fate: Mutex::new(None),
            examined: Mutex::new(None),
            is_placed: Mutex::new(false),
            waiting: Mutex::new(None),
            failed_restore: Mutex::new(None),
            progress: Mutex::new(None),
        });
        Self { shared }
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
        config.check()?;
        loop {
            match self.try_start(config.clone(), machine.clone()).await {
                Ok(Some(replica)) => {
                    self.start_keeper(&replica, &config.data_dir, config.tls.clone());
                    return Ok(replica);
                }
                Ok(None) => {}
                Err(error) if self.heals(&error, &config.data_dir) => {}
                Err(error) => return Err(error),
            }
        }
    }

    /// True if a node has stopped because it needs a new id, which the next [`Self::start`] gets for it, or because
    /// its volume was mounted late.
    #[must_use]
    pub fn comes_back(&self, stopped: &Stopped) -> bool {
        if stopped.is_directory_replaced() {
            return true;
        }
        let is_listed = self.wanted().named(&self.shared.name).is_some();
        let is_outdated = self
            .shared
            .progress
            .lock()
            .as_ref()
            .is_some_and(ProgressFile::is_retired);
        let comes_back = is_listed && (stopped.is_removal() || is_outdated && *stopped != Stopped::Shutdown);
        if comes_back {
            self.shared.fate.lock().get_or_insert(Fate::Outdated);
        }
        comes_back
    }

    /// True if the directory has data with which a node should start. Otherwise call [`Self::apply`].
    #[doc(hidden)]
    pub async fn has_data(&self, data_dir: &Path) -> Result<bool, StartError> {
        let (directory, shared) = (Directory(data_dir.to_owned()), Arc::clone(&self.shared));
        blocking(move || {
            directory.finish()?;
            let found = directory.id_with_data();
            if std::mem::replace(&mut *shared.examined.lock(), found) != found && found.is_some() {
                *shared.fate.lock() = None;
            }
            let fate = *shared.fate.lock();
            if fate == Some(Fate::Abandoned) {
                directory.abandon()?;
                (*shared.examined.lock(), *shared.fate.lock()) = (None, None);
            }
            Ok(fate.is_none() && directory.has_data())
        })
        .await
    }

    /// True if the error of a start is damage that the next attempt gets past.
    #[doc(hidden)]
    #[must_use]
    pub fn heals(&self, error: &StartError, data_dir: &Path) -> bool {
        let Some(damage) = error.damage() else {
            return false;
        };
        match damage.remedy {
            _ if !Directory(data_dir.to_owned()).is_ours() => false,
            // What these files knew of the peers is lost either way, and a new id would cost a voter meanwhile.
            Remedy::DeleteFile { name, .. } => {
                let removed = std::fs::remove_file(data_dir.join(name));
                removed
                    .inspect(|()| tracing::warn!("{}; the file was deleted", damage.problem))
                    .is_ok()
            }
            Remedy::ReplaceMember if self.wanted().members().len() == 1 => false,
            Remedy::ReplaceMember => {
                tracing::warn!(problem = %damage.problem, "its data cannot be used, so this member asks for a new id");
                *self.shared.fate.lock() = Some(Fate::Damaged);
                true
            }
        }
    }

    /// Looks after the members for as long as this node runs.
    #[doc(hidden)]
    pub fn start_keeper<M: Machine>(&self, replica: &Replica<M>, data_dir: &Path, tls: Option<PeerTls>) {
        let node = &replica.shared;
        let (shared, cluster, status) = (Arc::clone(&self.shared), node.cluster, node.status.clone());
        if let Some(requests) = &node.requests {
            let same = Arc::clone(&shared);
            let standing = move || {
                Standing::of_member(&shared.name, cluster, &status.borrow(), &shared.list.get()).encode()
            };
            let addresses =
                move || Vec::from_iter(same.list.get().members().iter().map(|it| it.address.clone()));
            let (standing, addresses) = (Box::new(standing), Box::new(addresses));
            requests.set_listed(Listed { standing, addresses });
        }
        *self.shared.examined.lock() = node.directory.as_ref().map(|it| it.id());
        *self.shared.progress.lock() = Some(node.progress());
        let keeping = Keeping {
            shared: Arc::clone(&self.shared),
            directory: Directory(data_dir.to_owned()),
            cluster,
            keeper: Keeper::new(&self.shared.name, cluster, node.election_timeout),
            questioner: Questioner::new(tls),
            status: node.status.clone(),
            inbox: Arc::clone(&node.inbox),
            stop_signal: Arc::clone(&node.stop_signal),
            health: Arc::clone(&node.health),
            requests: node.requests.clone(),
        };
        tokio::spawn(keeping.run());
    }

    /// Makes one attempt. Returns `None` if the next one has something new to try.
    async fn try_start<M: Machine>(
        &self,
        mut config: Config,
        machine: impl Fn() -> M + Send + 'static,
    ) -> Result<Option<Replica<M>>, StartError> {
        let own = self.wanted().named(&self.shared.name).cloned();
        config.listen = config.listen.or(own.as_ref().map(|own| own.address.clone()));
        if config.listen.is_none() && config.listener.is_none() && config.listeners.is_empty() {
            let (setting, name) = ("the list of members", &self.shared.name);
            let problem = format!("it does not have the name {name}: add it, or set `Config::listen`");
            return Err(StartError::Config { setting, problem });
        }
        (config.peers, config.names, config.witnesses) = Default::default();
        if self.has_data(&config.data_dir).await? {
            storage::examine(&config.data_dir).map_err(|error| config.host.reword(error))?;
            if let Some(owner) = storage::owner(&config.data_dir)? {
                (config.cluster, config.node) = (owner.cluster, owner.node);
            }
            config.start = Start::Join;
        } else {
            match self.apply(&config).await? {
                Entrance::Retry => return Ok(None),
                Entrance::Place(place, start) => describe(&mut config, &place, start),
                Entrance::Recover(recovering) => {
                    return self.recover(config, machine(), recovering).await.map(|()| None);
                }
                Entrance::Restore(restoring) => {
                    return self.restore(config, machine, restoring).await.map(|()| None);
                }
            }
        }
        blocking(move || Replica::start(config, machine()))
            .await
            .map(Some)
    }

    async fn recover<M: Machine>(
        &self,
        config: Config,
        machine: M,
        recovering: Recovering,
    ) -> Result<(), StartError> {
        let Some(alone) = self
            .alone(&config, &recovering.into)?
            .filter(|_| self.wanted().recovery().is_some())
        else {
            return Ok(());
        };
        let (from, backup) = (recovering.from.clone(), recovering.backup.clone());
        let succession = Succession {
            predecessor: recovering.predecessor,
            ..Succession::default()
        };
        let restored = blocking(move || {
            save_directory(from, machine, Entries::All, &backup)?;
            alone.restore_as(&backup, succession)
        });
        let restored = restored.await;
        self.end_recovery(&config.data_dir, restored.is_ok().then_some(recovering.into))
            .await?;
        restored.map(drop).map_err(|error| StartError::Config {
            setting: "the survivor",
            problem: format!("no cluster can be made of its data: {error}"),
        })
    }

    async fn restore<M: Machine>(
        &self,
        config: Config,
        machine: impl Fn() -> M + Send + 'static,
        restoring: Restoring,
    ) -> Result<(), StartError> {
        let (Some(alone), Some(archive)) = (self.alone(&config, &restoring.into)?, config.archive) else {
            return Ok(());
        };
        let progress = restoring.progress(self);
        let outcome = blocking(move || archive.restore_latest(&alone, machine, &progress)).await;
        self.end_restore(&config.data_dir, restoring, outcome).await
    }

    /// The settings of a new cluster of this member alone, with random ids. `None` if it is not listed.
    fn alone(&self, config: &Config, data_dir: &Path) -> Result<Option<Config>, StartError> {
        let (node, cluster) = (NodeId(random()?.max(1)), random()?);
        Ok(self.wanted().named(&self.shared.name).map(|own| {
            let peers = [(node.0, own.address.clone())];
            let mut alone = config.clone().peers(peers).data_dir(data_dir).cluster(cluster);
            (alone.node, alone.start) = (node, Start::Bootstrap);
            alone.names.insert(node, own.name.clone());
            alone
        }))
    }
}

/// Sets the ids and the members of a place.
fn describe(config: &mut Config, place: &Place, start: Start) {
    (config.cluster, config.node, config.start) = (place.cluster, place.node, start);
    for node in place.members.members() {
        let info = place.members.info(node);
        let MemberContext { name, addresses } = MemberContext::of(&info);
        config
            .peers
            .extend(addresses.into_iter().next().map(|address| (node, address)));
        config.names.insert(node, name);
        config
            .witnesses
            .extend((info.kind == MemberKind::Witness).then_some(node));
    }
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
