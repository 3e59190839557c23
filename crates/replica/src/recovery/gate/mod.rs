//! A member's side of a recovery. Every node of a process starts through its [`Gate`], which obeys the process's
//! `Participant`: while a recovery has *fenced* the member, the gate stops the node and starts no other.
//!
//! | Module | Responsibility |
//! |---|---|
//! | `state` | The participant, and the report about the data directory |
//! | `answering` | Requests on the peer port, and their authorization |
//! | `node` | The running node |
//! | `holding` | The time without a node, including the build of a new cluster |
//! | `rejoining` | Starting an unmanaged member, which has no `Lifecycle` to get it a new ID |
//!
//! # Invariants
//!
//! - One lock serializes all access to the participant and the directory. Callers wait for it asynchronously, so a hung
//!   disk occupies only one thread.
//! - A fence can arrive while a node is starting. That node is stopped as soon as it runs, and the process reports that
//!   it is busy until then.

mod answering;
mod holding;
mod node;
mod rejoining;
mod state;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Instant;

use parking_lot::Mutex;
use quorate_node::recovery::{Applicant, Duty};
use tokio::sync::watch;

pub use self::holding::{BuildJob, CorruptSource};
use self::node::RunningNode;
use self::state::State;
use super::{Activity, Fence, LocalMember, MemberReport, Peer};
use crate::managed::{List, blocking};
use crate::storage::StorageError;
use crate::{Config, StartError};

/// The recovery state of one member's process. This is for `quorate-server`, and may change in any release.
#[derive(Clone)]
pub struct Gate(Arc<Shared>);

struct Shared {
    name: String,
    role: Role,
    data_dir: Mutex<PathBuf>,
    /// `None` until the directory has been opened.
    state: Arc<tokio::sync::Mutex<Option<State>>>,
    /// The time at which `state` was last locked.
    locked_at: Mutex<Instant>,
    /// Copies of the participant's duty and fence, which can be read without waiting for the disk.
    duty: watch::Sender<Duty>,
    fence: Mutex<Option<Fence>>,
    /// The last node, which may have stopped.
    node: Mutex<Option<Arc<RunningNode>>>,
    /// Set while an unmanaged member asks to be added.
    applicant: Mutex<Option<Applicant>>,
    /// The message that explains why startup is blocked.
    waiting: Arc<Mutex<Option<Arc<str>>>>,
}

/// The kind of process, and the members in its settings.
enum Role {
    Managed(Arc<List>),
    Unmanaged(BTreeMap<String, Peer>),
    /// An operator's tool acts for a stopped member.
    StandIn(Box<LocalMember>),
}

impl Gate {
    /// Creates the gate of an unmanaged member, whose settings list `peers`.
    #[must_use]
    pub fn unmanaged(name: &str, peers: BTreeMap<String, Peer>) -> Self {
        Self::new(name, Role::Unmanaged(peers))
    }

    pub(crate) fn managed(name: &str, list: Arc<List>) -> Self {
        Self::new(name, Role::Managed(list))
    }

    pub(super) fn of_stopped(member: &LocalMember) -> Self {
        let gate = Self::new(&member.name, Role::StandIn(Box::new(member.clone())));
        gate.set_data_dir(&member.data_dir);
        gate
    }

    fn new(name: &str, role: Role) -> Self {
        Self(Arc::new(Shared {
            name: name.to_owned(),
            role,
            data_dir: Mutex::default(),
            state: Arc::default(),
            locked_at: Mutex::new(Instant::now()),
            duty: watch::Sender::new(Duty::Run),
            fence: Mutex::default(),
            node: Mutex::default(),
            applicant: Mutex::default(),
            waiting: Arc::default(),
        }))
    }

    /// Returns the reason why startup is blocked, if it is.
    #[must_use]
    pub fn waiting(&self) -> Option<Arc<str>> {
        self.0.waiting.lock().clone()
    }

    /// Returns the slot for that reason, which a managed process also uses for its own waits.
    pub(crate) fn waiting_slot(&self) -> Arc<Mutex<Option<Arc<str>>>> {
        Arc::clone(&self.0.waiting)
    }

    /// Refuses to start a node in a fenced directory, unless a gate knows of the fence and so will enforce it. The caller
    /// holds the directory lock.
    pub(crate) fn check_start(config: &Config) -> Result<(), StartError> {
        let is_fenced = || config.data_dir.join(Fence::FILE).exists();
        if !is_fenced() {
            return Ok(());
        }
        let is_enforced = config.gate.as_ref().is_some_and(|gate| {
            // While the state is locked, the gate may have stored a fence that it has not published yet.
            gate.0.state.try_lock().is_err() || gate.duty() != Duty::Run
        });
        // The gate may also have released the fence just now.
        if is_enforced || !is_fenced() {
            return Ok(());
        }
        let problem = format!(
            "{} is part of an unfinished recovery, so starting it this way could cause split brain; start \
             the member with its usual settings, and complete the recovery with {}",
            config.data_dir.display(),
            config.host.complete_recovery()
        );
        Err(StartError::config("data_dir", problem))
    }

    pub(super) fn name(&self) -> &str {
        &self.0.name
    }

    pub(crate) fn duty(&self) -> Duty {
        self.0.duty.borrow().clone()
    }

    /// Waits until the duty differs from `duty`.
    pub(crate) async fn duty_changed(&self, duty: &Duty) {
        // This cannot fail, because `self` owns the sender.
        let _ = self.0.duty.subscribe().wait_for(|current| current != duty).await;
    }

    /// Returns what is known without reading the disk.
    pub(super) fn report_without_data(&self, activity: Activity) -> MemberReport {
        let mut report = MemberReport::default();
        report.name.clone_from(&self.0.name);
        report.is_managed = match &self.0.role {
            Role::Managed(_) => true,
            Role::Unmanaged(_) => false,
            Role::StandIn(member) => member.is_managed,
        };
        report.peers = self.configured_peers();
        report.activity = activity;
        if !matches!(self.0.role, Role::StandIn(_)) {
            report.waiting = self.waiting().map(|message| message.to_string());
            env!("CARGO_PKG_VERSION").clone_into(&mut report.version);
        }
        report.fence.clone_from(&self.0.fence.lock());
        report
    }

    fn configured_peers(&self) -> BTreeMap<String, Peer> {
        match &self.0.role {
            Role::Managed(list) => Peer::listed_in(&list.get()),
            Role::Unmanaged(peers) => peers.clone(),
            Role::StandIn(member) => member.peers.clone(),
        }
    }

    fn data_dir(&self) -> PathBuf {
        self.0.data_dir.lock().clone()
    }

    fn set_data_dir(&self, data_dir: &Path) {
        data_dir.clone_into(&mut self.0.data_dir.lock());
    }

    /// Calls `work` on a blocking thread, and publishes the resulting duty. Unless a node is running, the state is that
    /// of the directory that is currently at the data directory's path.
    async fn with_state<T: Send + 'static>(
        &self,
        work: impl FnOnce(&mut State) -> T + Send + 'static,
    ) -> Result<T, StorageError> {
        let mut slot = Arc::clone(&self.0.state).lock_owned().await;
        *self.0.locked_at.lock() = Instant::now();
        let gate = self.clone();
        let finished = blocking(move || {
            let path = gate.data_dir();
            let state = match slot.take() {
                Some(state) if gate.running_node().is_some() || state.is_at(&path) => state,
                Some(_) | None => State::open(&path)?,
            };
            let state = slot.insert(state);
            let result = work(state);

            let duty = state.participant.duty();
            *gate.0.fence.lock() = state.fence();
            gate.0.duty.send_if_modified(|current| {
                let has_changed = *current != duty;
                *current = duty;
                has_changed
            });
            Ok(result)
        });
        finished.await
    }
}
