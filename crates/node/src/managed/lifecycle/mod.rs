//! All that a managed process decides from its start to its end: with which data a node starts, and when it stops.
//!
//! ```text
//! start ─┬─ Open ───────────────────────────────> on_started, keep … ─> comes_back ─> start
//!        ├─ Recover ─> end_recovery ─> start           ^
//!        └─ decide … ─┬─ Open, Begin, Join ────────────┘
//!                     ├─ Restore ─> end_recovery ─> start
//!                     └─ Retry ─> start
//! ```
//!
//! The *owner* is the caller, which runs the nodes and the network. A *line* is the list's `recover` line. It names the
//! *survivor*: the member from whose data a new cluster begins after the majority is lost.
//!
//! - Data is moved or deleted only here, and only in the directory that the decision was about.
//! - Nothing but the directory outlasts the process. After a crash it finds each reason again.

mod running;

mod waiting;

mod blocker;

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use quorate_raft::{Index, NodeId, Status, Target};

pub use self::blocker::Blocker;
pub use self::running::{Actions, Stop};
use super::old_data::{Examination, OldData, superseded};
use super::recovery::{RecoveryStage, RecoveryWatch};
use super::{
    Action, Answers, Assignment, Backup, Directory, GiveUpReason, JoinDecision, Joiner, PriorData,
    ProcessStatus, Reconciler, Recovery, Wait, Wanted,
};
use crate::codec::frame::ClusterId;
use crate::health::Finding;
use crate::storage::{Damage, ProgressFile, Remedy, StorageError};

/// One process of a cluster that manages its members. It outlives the nodes that it starts.
pub struct Lifecycle {
    name: String,
    directory: Arc<Directory>,
    /// The reason why the data in the directory must not be used, if there is one.
    unusable: Option<UnusableData>,
    recovery: RecoveryWatch,
    state: State,
}

#[derive(Debug, PartialEq, Eq)]
enum UnusableData {
    /// It cannot be opened now.
    Corrupt,
    /// The node id of the data was given up, for example because the cluster has removed it.
    Outdated,
    /// Its log is empty, and stays so.
    Abandoned,
    /// This `recover` line names the member as the survivor, so a new cluster is to be made from its data.
    Survivor(Recovery),
}

enum State {
    /// No node runs, and [`Lifecycle::start`] comes next.
    Stopped,
    /// The process has usable data of this cluster, but must first ask whether a survivor has begun a new one. Either
    /// the list names that survivor, or the survivor has refused this member.
    AwaitingSurvivor(ClusterId),
    /// The data is corrupt, and the disk has no space to set it aside. The process waits for free space, or for a peer
    /// that can repair the data.
    AwaitingSpace {
        error: StorageError,
        since: Option<Duration>,
    },
    /// The process has no usable data. The value says what the directory shows of an earlier cluster.
    NoUsableData(PriorData),
    /// The process has drawn a new id, and waits to join or begin a cluster.
    Joining(Box<Joining>),
    /// A node starts in an empty directory.
    Assigned(Assigned),
    /// A new cluster is being made: of the backup, or of the old data by this line.
    Recovering(Option<Recovery>),
    Running(Box<Running>),
}

struct Joining {
    joiner: Joiner,
    found: PriorData,
    since: Duration,
    line: Option<Recovery>,
    wait: Option<Wait>,
}

/// What a process has learned when it joined. The first members of a cluster have the default.
#[derive(Default)]
struct Assigned {
    /// A commit index at which the new id is a member.
    joined_at: Index,
    /// The directories in `set-aside` to delete once the node runs, and so holds the lock on the data directory.
    superseded: Vec<PathBuf>,
}

struct Running {
    cluster: ClusterId,
    reconciler: Reconciler,
    progress: ProgressFile,
    old_data: OldData,
    /// True if it was stopped only until the survivor answers.
    is_held: bool,
}

/// What the owner knows in a round without a node.
#[derive(Clone, Debug)]
pub struct Inputs {
    /// The list of members.
    pub wanted: Arc<Wanted>,
    /// The time.
    pub now: Duration,
    /// A random id, for the case that a new one is needed.
    pub fresh_id: NodeId,
    /// The latest look at the continuous backup.
    pub backup: Backup,
    /// True if the settings say that there has been a cluster. No empty cluster begins then.
    pub expects_cluster: bool,
}

/// What the owner of a [`Lifecycle`] does next.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Next {
    /// It starts a node from the directory.
    Open,
    /// It starts one of the first members in the directory, which is empty.
    Begin(Assignment),
    /// It starts a node that joins in the directory, which is empty.
    Join(Assignment),
    /// It makes a cluster of this member alone in [`Directory::NEW_DATA`], from the data of this cluster.
    Recover(Option<ClusterId>),
    /// It makes such a cluster from the continuous backup.
    Restore,
    /// It calls [`Lifecycle::start`] again.
    Retry,
}

impl Lifecycle {
    /// The process with this name.
    #[must_use]
    pub fn new(name: &str, directory: Directory) -> Self {
        Self {
            name: name.to_owned(),
            directory: Arc::new(directory),
            unusable: None,
            recovery: RecoveryWatch::default(),
            state: State::Stopped,
        }
    }

    /// Replaces the directory with the one to which the path leads now. No node may be running.
    pub fn mount(&mut self, directory: Directory) {
        (self.directory, self.unusable) = (Arc::new(directory), None);
        // A joiner whose volume was unmounted remembers that it had data, and so begins no empty cluster.
        if !matches!(self.state, State::Joining(_)) || self.directory.prior_data() != PriorData::Nothing {
            self.state = State::Stopped;
        }
    }

    /// Looks at the directory. Returns `None` if rounds of [`Self::questions`] and [`Self::decide`] must come first.
    ///
    /// # Errors
    /// If the disk fails, or another process uses the directory.
    pub fn start(&mut self, wanted: &Wanted) -> Result<Option<Next>, StorageError> {
        self.state = State::Stopped;
        self.directory.finish_interrupted_moves()?;
        // Without this check, each restart would make the cluster admit a new id that can never start.
        if let Some(unusable) = &self.unusable
            && let Err(error) = self.directory.check_move_fits()
        {
            if *unusable != UnusableData::Corrupt {
                return Err(error);
            }
            self.state = State::AwaitingSpace { error, since: None };
            return Ok(None);
        }
        let cluster = self.directory.owner().map(|owner| owner.cluster);
        if self
            .unusable
            .take_if(|unusable| *unusable == UnusableData::Abandoned)
            .is_some()
        {
            self.directory.abandon()?;
        }
        if let Some(UnusableData::Survivor(line)) = self
            .unusable
            .take_if(|unusable| matches!(unusable, UnusableData::Survivor(_)))
            && wanted.recovery() == Some(&line)
        {
            self.directory.clear_scratch()?;
            self.state = State::Recovering(Some(line));
            return Ok(Some(Next::Recover(cluster)));
        }
        let is_held = |it: &ClusterId| {
            self.recovery.pending(*it, wanted).is_some() || self.recovery.survivor_of(*it).is_some()
        };
        self.state = match cluster.filter(is_held) {
            _ if self.unusable.is_some()
                || !self.directory.has_data()
                || self.directory.is_being_restored() =>
            {
                State::NoUsableData(self.directory.prior_data())
            }
            Some(cluster) => State::AwaitingSurvivor(cluster),
            None => return Ok(Some(Next::Open)),
        };
        Ok(None)
    }

    /// Ends a recovery or a restore, which can take minutes. If it `is_made`, and the answers of the
    /// [others](Wanted::others) still allow it, its result becomes this member's data. Returns whether it has.
    ///
    /// # Errors
    /// As [`Self::start`].
    pub fn end_recovery(
        &mut self,
        is_made: bool,
        wanted: &Wanted,
        answers: &Answers,
    ) -> Result<bool, StorageError> {
        // A volume that was mounted meanwhile has changed the state, and must not get the result.
        let State::Recovering(line) = std::mem::replace(&mut self.state, State::Stopped) else {
            return Ok(false);
        };
        let is_allowed = match line {
            None => !answers.show_data() && !self.directory.has_data(),
            Some(line) => {
                let has_rival = answers
                    .members()
                    .any(|it| it.cluster != line.cluster || it.has_leader);
                wanted.recovery() == Some(&line) && !has_rival
            }
        };
        match is_made && is_allowed {
            true => self.directory.install_new_data().map(|()| true),
            false => self.directory.discard_scratch().map(|()| false),
        }
    }

    /// Handles damage that has kept a node from starting, and deletes the damaged file if a node can do without it.
    /// Returns true if the next [`Self::start`] gets past the damage.
    pub fn on_damage(&mut self, damage: &Damage, wanted: &Wanted) -> bool {
        match damage.remedy {
            _ if !self.directory.belongs_to_quorate() => false,
            // What these files knew of the peers is lost either way, and a new id would cost a voter meanwhile.
            Remedy::DeleteFile { name, .. } => self.directory.delete_file(name).is_ok(),
            Remedy::ReplaceMember if wanted.members().len() == 1 => false,
            Remedy::ReplaceMember => {
                self.unusable = Some(UnusableData::Corrupt);
                true
            }
        }
    }
}
