//! The state machine of a managed process, and its decision about which data a node starts with.
//!
//! A *process* outlives the Raft *nodes* that it runs: when its data becomes unusable, it starts another node with a
//! new member ID. Whether intact data may start is decided by [`Startup`](crate::startup::Startup), as for any member.
//! The caller runs the nodes and the network, and executes each [`Next`] step.
//!
//! ```text
//! start ─┬─ Open ───────────────────────────────> on_started, reconcile … ─> on_stopped ─> start
//!        ├─ Diagnose ─> (on_damage) ─> start           ^
//!        └─ decide … ─┬─ Open, Bootstrap, Join ────────┘
//!                     ├─ Restore ─> end_restore ─> start
//!                     └─ Retry ─> start
//! ```
//!
//! `decide` (in [`waiting`]) and `reconcile` (in [`running`]) each end a *round* of status requests to the addresses in
//! the members file ([`Wanted`]). To *set data aside* is to move it to the `set-aside` subdirectory.
//!
//! # Invariants
//!
//! - A decision to move or delete data applies only to the directory that it was made for. Mounting another volume
//!   cancels it.
//! - Marking data as unusable changes nothing on disk. After a crash, the process detects the reason again.
//! - A restore builds its result in a scratch directory, and checks its preconditions again before it installs the
//!   result.

mod blocker;
mod contested;
mod late_mount;
mod rejoin;
mod running;
mod waiting;

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use quorate_raft::{Index, NodeId};

pub use self::blocker::Blocker;
use self::contested::Contested;
use self::late_mount::Hidden;
use self::rejoin::Destination;
use self::running::Running;
pub use self::running::{Actions, Stop};
use self::waiting::Joining;
use super::{Answers, Assignment, Backup, Directory, PriorData, Wanted};
use crate::codec::frame::ClusterId;
use crate::source::Data;
use crate::startup::{BackupReader, StartPlan};
use crate::storage::ancestry::{Ancestry, Attempt};
use crate::storage::{Damage, Remedy, StorageError, identity};

/// Decides when a process in a managed cluster starts, stops and replaces its node.
pub struct Lifecycle {
    name: String,
    directory: Arc<Directory>,
    /// The reason why the data in the directory must not be used, if there is one.
    unusable: Option<UnusableData>,
    /// Set if a disaster recovery has chosen the cluster that this process joins.
    destination: Option<Destination>,
    /// The directory of the last node, if a volume was mounted over it and its data has not been examined yet.
    hidden: Option<Hidden>,
    /// True if this process has seen `directory` without any data.
    was_found_empty: bool,
    /// The cluster that has objected to an automatic restore by this process.
    backup_owner: Option<ClusterId>,
    /// The newest local data, once a wait has needed to read it.
    local_data: Option<Data>,
    /// `None` without a continuous backup.
    backup_reader: Option<BackupReader>,
    state: State,
}

#[derive(Debug, PartialEq, Eq)]
enum UnusableData {
    /// A node failed to start from the data, or found its store corrupt. A peer may be able to repair it later.
    Corrupt,
    /// The member ID was given up, for example because the cluster has removed it.
    Outdated,
    /// The log is empty, and no leader will ever replicate to it.
    Abandoned,
}

enum State {
    /// No node is running, and no round is needed.
    Stopped,
    /// The process has usable data, but another cluster may compete with it.
    Contested(Box<Contested>),
    /// The data is corrupt, and the disk has no space to set it aside. The process waits for free space, or for a peer
    /// that can repair the data.
    AwaitingSpace {
        error: StorageError,
        since: Option<Duration>,
    },
    /// The process needs a new member ID, which it draws in the next round.
    NoUsableData(PriorData),
    /// The process has drawn a new ID, and waits to join or bootstrap a cluster.
    Joining(Box<Joining>),
    /// The caller is starting a node with the new ID in an empty directory.
    Assigned(Assigned),
    /// The caller is building the data of a new cluster from the backup.
    Restoring,
    Running(Box<Running>),
}

/// What a process learned when it joined. The initial members of a cluster use the default.
#[derive(Default)]
struct Assigned {
    /// A commit index at which the new ID is a member.
    joined_at: Index,
    /// The directories in `set-aside` to delete once the node runs, and so holds the lock on the data directory.
    superseded: Vec<PathBuf>,
}

/// The caller's inputs to a round in which no node is running.
#[derive(Clone, Debug)]
pub struct Inputs {
    /// The members file.
    pub wanted: Arc<Wanted>,
    /// The current time, measured from an arbitrary origin.
    pub now: Duration,
    /// A newly drawn random member ID, which is used if the process needs one.
    pub fresh_id: NodeId,
    /// The latest known state of the continuous backup.
    pub backup: Backup,
    /// True if the process is configured to join an existing cluster. It then never bootstraps an empty one.
    pub expects_cluster: bool,
}

/// The step that the caller of a [`Lifecycle`] executes next.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Next {
    /// Start a node from the existing data.
    Open(StartPlan),
    /// Find out why the directory has data but no readable identity, and pass corruption to [`Lifecycle::on_damage`].
    Diagnose,
    /// Start an initial member of a new cluster in the empty directory.
    Bootstrap(Assignment),
    /// Start a new member of an existing cluster in the empty directory.
    Join(Assignment),
    /// Claim the backup location, and build a single-member cluster from it in [`Directory::NEW_DATA`].
    Restore,
    /// Call [`Lifecycle::start`] again.
    Retry,
}

impl Lifecycle {
    /// Creates the lifecycle of the member `name`.
    #[must_use]
    pub fn new(name: &str, directory: Directory) -> Self {
        Self {
            name: name.to_owned(),
            directory: Arc::new(directory),
            unusable: None,
            destination: None,
            hidden: None,
            was_found_empty: false,
            backup_owner: None,
            local_data: None,
            backup_reader: None,
            state: State::Stopped,
        }
    }

    /// Makes the process compare its data with the continuous backup.
    pub fn set_backup_reader(&mut self, reader: BackupReader) {
        self.backup_reader = Some(reader);
    }

    /// Switches to the directory that the data path refers to after a mount or unmount. No node may be running. The
    /// caller checks for a changed directory before each call that can move or delete the current data.
    pub fn mount(&mut self, directory: Directory) {
        let previous = std::mem::replace(&mut self.directory, Arc::new(directory));
        // Clients have seen the data of the node that has just stopped, so it must not vanish beneath the mount point.
        if matches!(self.state, State::Running(_)) {
            self.hidden = Some(Hidden {
                directory: previous,
                was_found_empty: self.was_found_empty,
            });
        }
        // The verdict on the previous volume must not cause this one to be moved or deleted.
        self.unusable = None;
        self.destination = None;

        // A joiner whose volume was unmounted must remember that it had data, or it could bootstrap an empty cluster.
        // `Nothing` means that the new directory has no data, not even set aside. In every other case, `Stopped`
        // cancels the step in progress and leads back to `start`, which inspects the new directory.
        let keeps_joining =
            matches!(self.state, State::Joining(_)) && self.directory.prior_data() == PriorData::Nothing;
        self.was_found_empty = keeps_joining;
        if !keeps_joining {
            self.state = State::Stopped;
        }
    }

    /// Inspects the data directory. Returns `None` if rounds of [`Self::addresses_to_poll`] and [`Self::decide`] must
    /// follow.
    ///
    /// # Errors
    /// Fails if the disk fails or is too full, or if another process has locked the directory.
    pub fn start(&mut self) -> Result<Option<Next>, StorageError> {
        self.state = State::Stopped;
        // A partially moved directory would look corrupt or empty.
        self.directory.finish_interrupted_moves()?;
        self.rescue_hidden_data()?;
        self.local_data = None;
        if self.has_retired_data() {
            self.unusable = Some(UnusableData::Outdated);
        }

        // Unusable data must be moved before another node starts, which takes free space if part of it is on another
        // file system. Without this check, each restart would make the cluster admit a new ID that can never start.
        if let Some(unusable) = &self.unusable
            && let Err(error) = self.directory.check_move_fits()
        {
            // Only corrupt data can become usable again without a move, through a repair.
            if *unusable != UnusableData::Corrupt {
                return Err(error);
            }
            self.state = State::AwaitingSpace { error, since: None };
            return Ok(None);
        }

        // `None` if the identity file is missing or unreadable.
        let cluster = self.directory.owner().map(|owner| owner.cluster);
        match self.unusable.take() {
            // If these files were set aside instead, they would count as data and prevent a new bootstrap. After a
            // crash, the next start either completes the deletion or finds the empty log again.
            Some(UnusableData::Abandoned) => self.directory.abandon()?,
            // The data may be the last copy. It stays in place until the cluster has committed a new ID.
            Some(reason @ (UnusableData::Corrupt | UnusableData::Outdated)) => self.unusable = Some(reason),
            None => {}
        }

        // `Open` would fail or revive an ID that was given up. `prior_data` also covers data that is set aside, and
        // tells the peers not to bootstrap an empty cluster.
        if !self.has_usable_data() {
            let found = self.directory.prior_data();
            self.was_found_empty |= found == PriorData::Nothing;
            self.state = State::NoUsableData(found);
            return Ok(None);
        }
        match cluster {
            Some(cluster) => self.begin_startup(cluster),
            None => Ok(Some(Next::Diagnose)),
        }
    }

    /// Marks the result of a restore as the cluster of a recovery, if [`Self::end_restore`] would install it. Returns
    /// its ID and first revision, with which the caller completes the takeover of the backup location before the
    /// installation.
    ///
    /// # Errors
    /// Fails if the disk fails.
    pub fn adopt_restored(
        &self,
        wanted: &Wanted,
        answers: &Answers,
    ) -> Result<Option<(ClusterId, u64)>, StorageError> {
        let is_restoring = matches!(self.state, State::Restoring);
        if !is_restoring || !self.may_install(answers) {
            return Ok(None);
        }
        let data = self.directory.subdirectory(Path::new(Directory::NEW_DATA));
        let Some(owner) = identity::owner(data.as_ref()) else {
            return Ok(None);
        };
        let mut ancestry = Ancestry::read(data.as_ref())?;
        // The cluster ID is random, and no member was fenced.
        ancestry.recovery = Some(Attempt {
            number: 0,
            nonce: owner.cluster.0,
        });
        ancestry.peers = wanted
            .members()
            .iter()
            .map(|listed| listed.address.clone())
            .collect();
        ancestry.write(data.as_ref())?;
        Ok(Some((owner.cluster, ancestry.first_revision)))
    }

    /// Records that `owner` has objected to a restore. The process does not try again, because sooner or later a
    /// healthy owner would miss the chance to object.
    pub fn on_objection(&mut self, owner: ClusterId) {
        self.backup_owner = Some(owner);
    }

    /// Ends a restore. If the caller has built the new data (`is_made`), and fresh answers from the
    /// [other members](Wanted::others) still allow it, installs that data. Returns whether it was installed.
    ///
    /// A crash before the installation leaves the directory empty. Once the installation has begun, the next start
    /// completes it.
    ///
    /// # Errors
    /// See [`Self::start`].
    pub fn end_restore(&mut self, is_made: bool, answers: &Answers) -> Result<bool, StorageError> {
        // Mounting a volume resets the state. That volume's data must not be replaced with the result.
        let State::Restoring = std::mem::replace(&mut self.state, State::Stopped) else {
            return Ok(false);
        };

        // A failed build leaves incomplete files. Discarding a result loses nothing, because its source is kept.
        let is_allowed = self.may_install(answers);
        if is_made && is_allowed {
            self.directory.install(Directory::NEW_DATA)?;
            Ok(true)
        } else {
            self.directory.discard_scratch()?;
            Ok(false)
        }
    }

    /// Handles corruption that prevented a node from starting. Returns true if the caller should call [`Self::start`]
    /// again, and false if it should report the error. `damage` is assumed to come from the current directory: a mount
    /// between the failed start and this call does not cancel it.
    pub fn on_damage(&mut self, damage: &Damage, wanted: &Wanted) -> bool {
        // With a wrong path, another program's files look like corrupt data. They must not be moved or deleted.
        if !self.directory.belongs_to_quorate() {
            return false;
        }

        match damage.remedy {
            // A node can start without this metadata file. Its contents are lost either way, and a new ID would also
            // cost the cluster a voter for a while. If a crash undoes the deletion, the next start repeats it. A failed
            // deletion is not retried, because the same error would recur in a loop.
            Remedy::DeleteFile { name, .. } => self.directory.delete_file(name).is_ok(),
            // A sole member has no peer to get the data from, and would wait forever.
            Remedy::ReplaceMember if wanted.members().len() == 1 => false,
            // Votes or acknowledged entries may be lost, so this ID must not run unless the data is repaired.
            Remedy::ReplaceMember => {
                self.unusable = Some(UnusableData::Corrupt);
                true
            }
        }
    }

    /// Files that an operator's restore is still writing are incomplete, and so are not usable yet.
    fn has_usable_data(&self) -> bool {
        self.unusable.is_none() && self.directory.has_data() && !self.directory.is_being_restored()
    }

    fn backup_state(&self, inputs: &Inputs) -> Backup {
        match (&inputs.backup, self.backup_owner) {
            (Backup::Restorable, Some(owner)) => Backup::InUse(owner),
            (backup, _) => backup.clone(),
        }
    }

    fn begin_restore(&mut self) -> Result<(), StorageError> {
        // Files from an attempt that crashed must not become part of the result.
        self.directory.clear_scratch()?;
        self.state = State::Restoring;
        Ok(())
    }

    /// Checks the preconditions of a restore again, because building the data can take minutes.
    fn may_install(&self, answers: &Answers) -> bool {
        // A busy peer may be building a cluster itself, and data that has appeared on any member may be newer than the
        // backup. A peer that does not answer is no obstacle: it reported no data before the restore.
        !answers.has_busy_peer() && !answers.show_data() && !self.directory.has_data()
    }
}
