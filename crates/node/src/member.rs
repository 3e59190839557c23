//! Assembles the components of a running member from its data directory.
//!
//! Each part is a state machine of its own, so that an owner can give each a thread, or drive all in one. The owner only
//! carries their inputs and outputs. In a managed cluster, a [`Lifecycle`](crate::managed::Lifecycle) decides when a
//! member is started and stopped.

use std::sync::Arc;

use quorate_raft::{Config, ConfigError, ElectionHold, EntryId, Index, MemberKind, Node, Stored};
use quorate_wal::Disk;

use crate::admission::Admission;
use crate::apply::{Applier, ApplyFailure, Reconciliation, Remedies, Respond, SnapshotPolicy};
use crate::contract::{CommandId, Machine};
use crate::embedded_store::{ClaimError, claim};
use crate::founding::{Founders, Founding};
use crate::saver::Saver;
use crate::startup::Hold;
use crate::storage::{Allowance, Damage, LogHold, Opened, SpaceManager, Storage, StorageError};
use crate::transfer::Receiver;

/// The parts of a node that has started. `A` takes the answers to queries.
pub struct Member<M: Machine, A> {
    /// The consensus core, for a [`Driver`](crate::driver::Driver) with the owner's ports.
    pub node: Node,
    /// The log.
    pub storage: Storage,
    /// The machine, with the state of the newest snapshot.
    pub applier: Applier<M, A>,
    /// Writes the member's own snapshots.
    pub saver: Saver,
    /// Receives snapshots from other members.
    pub receiver: Receiver,
    /// Checks the handshakes of peers.
    pub admission: Admission,
}

/// The settings of a [`Member`].
#[derive(Clone, Debug)]
pub struct Settings {
    /// The name of the directory in errors.
    pub directory: String,
    /// The settings of the core. Its `kind` is used only if no stored configuration contains this node.
    pub core: Config,
    /// True if the cluster manages its own membership. Only the log then says whether this node is a witness.
    pub is_managed: bool,
    /// True if the member should resolve differences between the members' states instead of stopping.
    pub reconciles: bool,
    /// The committed commands that an operator has given up.
    pub skipped_commands: Vec<CommandId>,
    /// The members that a new cluster needs, if its store waits for an import.
    pub founders: Founders,
    /// See [`Node::with_learned_timeout`].
    pub learns_timeout: bool,
    /// The amount of log after which a snapshot is made.
    pub snapshots: SnapshotPolicy,
    /// The room for the log. `None` if nothing is to be given up when the disk is short of room.
    pub allowance: Option<Allowance>,
    /// The entries that a continuous backup still needs.
    pub hold: Option<LogHold>,
    /// The evidence of outdated data that the member's [`Startup`](crate::startup::Startup) has found.
    pub startup_hold: Option<Hold>,
    /// True if the node may have lost its data while former peers still dial its address. The owner must then end the
    /// election hold when [`LoneBootstrap::end_wait`](crate::succession::LoneBootstrap::end_wait) says so.
    pub may_have_former_peers: bool,
    /// True if the owner runs the rounds of [`Relatives`](crate::succession::Relatives). It must then end the election
    /// hold when [`end_sibling_check`](crate::succession::Relatives::end_sibling_check) says so.
    pub asks_relatives: bool,
}

impl Settings {
    /// The settings of a member with the usual snapshots, a fixed election timeout, and no limits for its log.
    #[must_use]
    pub fn new(directory: String, core: Config) -> Self {
        Self {
            directory,
            core,
            is_managed: false,
            reconciles: false,
            skipped_commands: Vec::new(),
            founders: Founders::All,
            learns_timeout: false,
            snapshots: SnapshotPolicy::default(),
            allowance: None,
            hold: None,
            startup_hold: None,
            may_have_former_peers: false,
            asks_relatives: false,
        }
    }
}

/// The reason why a member does not start.
#[derive(Debug, thiserror::Error)]
pub enum StartFailure {
    /// The state cannot be restored from the newest snapshot.
    #[error(transparent)]
    State(#[from] ApplyFailure),
    /// The core refuses its settings, or the data.
    #[error(transparent)]
    Core(#[from] ConfigError),
    /// The records about its peers cannot be read, or a managed member is not named in its log.
    #[error(transparent)]
    Storage(#[from] StorageError),
}

impl StartFailure {
    /// The damage that this failure reports, if it reports any.
    #[must_use]
    pub fn damage(&self) -> Option<Damage> {
        match self {
            Self::State(failure) => failure.damage(),
            Self::Storage(error) => error.damage(),
            Self::Core(_) => None,
        }
    }
}

impl<M: Machine, A: Respond<M::Answer>> Member<M, A> {
    /// Starts from an open storage. `machine` is in its initial state, and its store is open. The first argument is
    /// unused, because all files are reached through [`Storage::guard`].
    ///
    /// # Errors
    /// See [`StartFailure`].
    pub fn start(
        _disk: &Arc<dyn Disk>,
        (storage, opened): (Storage, Opened),
        mut machine: M,
        mut settings: Settings,
    ) -> Result<Self, StartFailure> {
        let id = settings.core.id;
        let stored = opened.stored;
        let later = stored.configurations.iter().rev().map(|(_, members)| members);
        let naming = later
            .chain([&stored.snapshot.configuration])
            .find(|it| it.is_member(id));
        match naming.map(|members| members.kind(id)) {
            Some(kind) => settings.core.kind = kind,
            None if settings.is_managed && stored.last != EntryId::ZERO => {
                let directory = settings.directory;
                let reason =
                    "this member is not part of the cluster membership recorded in its Raft log".to_owned();
                return Err(StorageError::Outdated { directory, reason }.into());
            }
            None => {}
        }

        if let Some(store) = machine.embedded_store() {
            claim(store, opened.identity.incarnation.0, stored.last.index).map_err(claim_failure)?;
        }

        let disk: Arc<dyn Disk> = storage.guard();
        let waits_for_import = machine.embedded_store().is_some_and(|it| it.waits_for_import());
        let founding = waits_for_import.then(|| open_founding(disk.as_ref(), &stored, &settings));
        let restore = match settings.core.kind {
            MemberKind::Full => Applier::new,
            MemberKind::Witness => Applier::new_witness,
        };
        let mut applier = restore(machine, storage.snapshots(), &stored.snapshot, settings.snapshots)?;
        applier.replay_first(opened.committed);
        if waits_for_import && opened.committed == Index::ZERO {
            // Until the first entry is applied, the empty store may not be a state that the cluster ever had.
            applier.replay_first(Index(1));
        }
        let last = stored.last.index;
        applier.skip_commands(&settings.skipped_commands);
        applier.check_skipped_commands()?;
        applier.set_remedies(Remedies {
            heals_alone: settings.is_managed,
            reconciliation: settings.reconciles.then_some(Reconciliation { node: id, last }),
        });

        let progress = storage.progress_file();
        let mut admission = Admission::open(&disk, &settings.directory, opened.identity, &progress)?;
        admission.founding = founding.transpose()?.unwrap_or_default();
        let election_hold = begin_election_hold(&mut admission, &stored, &settings);
        let node = Node::restarted(settings.core, stored, opened.committed)?
            .with_unique_commands(M::is_unique)
            .with_election_hold(election_hold);
        let space_manager = |allowance| {
            SpaceManager::new(storage.reader(), storage.snapshots(), allowance).with_hold(settings.hold)
        };
        Ok(Self {
            node: if settings.learns_timeout {
                node.with_learned_timeout()
            } else {
                node
            },
            applier,
            saver: Saver::new(storage.snapshots(), settings.allowance.map(space_manager)),
            admission,
            receiver: Receiver::new(id, storage.snapshots()).with_progress(progress),
            storage,
        })
    }
}

fn claim_failure(error: ClaimError) -> ApplyFailure {
    match error {
        ClaimError::Store(error) => ApplyFailure::of_store(&error),
        ClaimError::Mismatch(_) => ApplyFailure::Refused(error.to_string()),
    }
}

/// Decides whether the node must wait before its first election, and tells `admission` what it waits for.
fn begin_election_hold(
    admission: &mut Admission,
    stored: &Stored,
    settings: &Settings,
) -> Option<ElectionHold> {
    admission.hold = settings.startup_hold;
    if let Some(hold) = settings.startup_hold {
        return Some(hold.on_elections());
    }
    let members = stored.snapshot.configuration.members();
    if !members.into_iter().eq([settings.core.id]) {
        return None;
    }

    if settings.may_have_former_peers && stored.last.index == Index::ZERO {
        admission.lone_bootstrap.begin_wait();
    } else if settings.asks_relatives {
        admission.relatives.begin_sibling_check(stored.last);
    }
    let must_wait = admission.lone_bootstrap.is_waiting() || admission.relatives.is_checking_siblings();
    must_wait.then_some(ElectionHold::NoCampaign)
}

fn open_founding(disk: &dyn Disk, stored: &Stored, settings: &Settings) -> Result<Founding, StorageError> {
    let mut founding = Founding::open(disk).map_err(|error| error.within(&settings.directory))?;
    // Managed members start an empty cluster only after all of them have reported that they have no data.
    if stored.last == EntryId::ZERO && !settings.is_managed {
        let members = stored.snapshot.configuration.as_ref().clone();
        founding.wait_for_import(settings.core.id, members, settings.founders);
    }
    Ok(founding)
}
