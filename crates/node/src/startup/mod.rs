//! Decides whether a data directory may start, and as which member. Every way to start a member runs a [`Startup`].
//!
//! The caller asks the peers and reads the continuous backup, and passes the results in. One attempt to ask each peer
//! is a *round*. The entry points differ only in their [`Ids`], and in what they do about a [`Conflict`]: a managed
//! member waits until it ends, and any other member reports it as an error.
//!
//! | The directory | Evidence | Decision |
//! |---|---|---|
//! | Is empty | A peer has added this member, and has never seen it. | Join. |
//! | Is empty | A peer has seen this member before. | [`Conflict::DataLost`] |
//! | Is empty | A peer runs a restored cluster. | [`Conflict::PeerRestored`] |
//! | Is empty | A backup exists, and no peer of its cluster has data. | [`Conflict::BackupExists`] |
//! | Is empty | None | Bootstrap or join, as configured. |
//! | Has data | A recovery has replaced its cluster. | [`Conflict::Replaced`] |
//! | Has data | A peer of its cluster has a leader. | Start. |
//! | Has data | It was mounted over the data of a running node. | [`Conflict::Mounted`] |
//! | Has data | It is newly restored, and a peer has another cluster. | [`Conflict::Restore`] |
//! | Has data | The backup has later entries, or a later key. | Start with a [`Hold`]. |
//! | Has data | None | Start. |
//!
//! A managed member never reuses an ID, so it repairs an empty directory by [joining](crate::managed) with a new one.
//!
//! # Invariants
//!
//! - Nothing here changes the directory, except to record that its cluster was replaced.
//! - An unreachable peer or backup never blocks a directory that has data, except for an import.
//! - Data whose cluster has a leader is refused only if that cluster was replaced. Clients see the data already, so any
//!   other refusal would protect nothing.

mod backup;
pub mod cluster_id;
mod conflict;
mod empty;
#[cfg(test)]
mod tests;
mod used;

use std::path::Path;
use std::sync::Arc;

use quorate_raft::{Configuration, NodeId};
use quorate_wal::Disk;

use self::backup::IdOrigin;
pub use self::backup::{
    BackupAnswer, BackupCheck, BackupEvidence, BackupFailure, BackupQuestion, BackupReader, Claimant,
};
pub use self::conflict::{Conflict, Hold};
use self::empty::Empty;
pub use self::empty::{Introduced, Recognition};
use self::used::Used;
pub(crate) use self::used::{is_undecided, undecided_note};
use crate::codec::Introduction;
use crate::codec::frame::ClusterId;
use crate::storage::{StorageError, identity, metadata, refuse_data_store};
use crate::succession::{Invitation, PeerData, Provenance};

/// The decision in progress about one data directory.
pub struct Startup {
    state: State,
    /// `None` while a read of the backup is outstanding.
    backup: Option<BackupEvidence>,
}

enum State {
    Empty(Empty),
    Used(Box<Used>),
    /// The directory is corrupt, or belongs to another member or program. Opening it reports the details.
    Unusable(StartPlan),
}

/// Where a member's cluster ID and member ID come from.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Ids {
    /// They are random, and are stored only in the directory. This applies to managed members.
    Stored,
    /// They are derived from the settings, but the directory or a running cluster overrides them. This applies to
    /// etcd's flags.
    Derived(Configured),
    /// The application chooses them, and the directory must match. A restore derives a [related](cluster_id) cluster
    /// ID.
    Chosen(Configured),
}

/// What the settings of an unmanaged member say about its first start.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Configured {
    /// The ID of the cluster that the member would bootstrap.
    pub cluster: ClusterId,
    /// The member's ID in that cluster.
    pub node: NodeId,
    /// The IDs of all members of that cluster.
    pub initial_members: Vec<NodeId>,
    /// The member's peer address.
    pub address: String,
    /// What the member does with an empty directory.
    pub start: Start,
}

/// How a node with an empty data directory starts. A node with existing data always resumes from that data.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Start {
    /// Bootstrap a new cluster whose initial members are listed in `Config::peers`.
    #[default]
    Bootstrap,
    /// Join an existing cluster as a new member. The node waits until the leader contacts it.
    Join,
}

/// The answers of a round so far.
#[derive(Debug, Default)]
pub struct Round<'a> {
    /// All other members in the settings, including those that have not answered.
    pub peers: Vec<PeerAnswer<'a>>,
    /// True if no further answer can arrive.
    pub is_complete: bool,
}

/// What one peer has reported.
#[derive(Clone, Copy, Debug)]
pub struct PeerAnswer<'a> {
    /// The peer's name, or its address if it has none.
    pub name: &'a str,
    /// The state of its data.
    pub data: PeerData<'a>,
    /// Its answer to an inquiry about [`Startup::address_to_ask_about`]. Managed members send no inquiries.
    pub introduction: Option<&'a Introduction>,
}

/// The outcome of a start that is not refused.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Decision {
    /// Start a node.
    Start(StartPlan),
    /// Ask this recovered cluster for a member ID first.
    Invited(Invitation),
}

/// The member as which a node starts.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StartPlan {
    /// The cluster ID.
    pub cluster: ClusterId,
    /// The member ID.
    pub node: NodeId,
    /// Applies only if the directory has no stored configuration.
    pub start: Start,
    /// The members according to the cluster that has assigned the ID. They replace those in the settings.
    pub members: Option<Configuration>,
    /// The reason why the node must wait for a leader with newer data, if there is one.
    pub hold: Option<Hold>,
}

impl Startup {
    /// Inspects the data directory at the root of `disk`, which is `None` if the directory does not exist. Returns
    /// `None` if there are no IDs to start with, which happens only with [`Ids::Stored`].
    ///
    /// # Errors
    /// Fails if the disk fails, or the directory has a metadata file in a newer format.
    pub fn inspect(ids: Ids, disk: Option<&Arc<dyn Disk>>) -> Result<Option<Self>, StorageError> {
        if let Some(disk) = disk {
            metadata::refuse_newer(disk.as_ref())?;
        }
        let owner = disk.and_then(|disk| identity::owner(disk.as_ref()));
        let state = match (disk.zip(owner), ids) {
            (Some((_, owner)), Ids::Chosen(configured)) if !configured.matches(owner.cluster, owner.node) => {
                State::Unusable(StartPlan {
                    cluster: cluster_id::adopt(owner.cluster, configured.cluster),
                    ..configured.plan()
                })
            }
            (Some((disk, owner)), ids) => State::Used(Box::new(Used::inspect(disk, owner, ids)?)),
            (None, Ids::Stored) => return Ok(None),
            (None, Ids::Derived(configured) | Ids::Chosen(configured))
                if disk.is_some_and(|disk| has_files_of_a_database(disk.as_ref())) =>
            {
                State::Unusable(configured.plan())
            }
            (None, Ids::Derived(configured)) => State::Empty(Empty::with_derived_ids(configured)),
            (None, Ids::Chosen(configured)) => State::Empty(Empty::with_chosen_ids(configured)),
        };
        let backup = Some(BackupEvidence::default());
        Ok(Some(Self { state, backup }))
    }

    /// Tells the state machine that the member has a continuous backup. If this returns a question, the caller must ask
    /// it, and pass the result to [`Self::on_backup`]. It may ask the peers in the meantime.
    pub fn begin_backup_check(&mut self) -> Option<BackupQuestion> {
        let question = match &self.state {
            State::Empty(empty) => empty.backup_question(),
            State::Used(used) => used.backup_question(),
            State::Unusable(_) => None,
        }?;
        self.backup = None;
        Some(question)
    }

    /// Accepts the answer to the question from [`Self::begin_backup_check`].
    pub fn on_backup(&mut self, evidence: BackupEvidence) {
        assert!(self.backup.is_none(), "the backup was read without a question");
        if let State::Used(used) = &mut self.state {
            used.on_backup(&evidence);
        }
        self.backup = Some(evidence);
    }

    /// Returns the member address that the inquiries of the next round must name.
    #[must_use]
    pub fn address_to_ask_about(&self) -> &str {
        match &self.state {
            State::Empty(empty) => empty.address(),
            State::Used(used) => used.address(),
            State::Unusable(_) => "",
        }
    }

    /// Returns the conflict that keeps a directory with data from starting, as far as it is known.
    #[must_use]
    pub fn conflict(&self) -> Option<&Conflict> {
        match &self.state {
            State::Used(used) => used.conflict(),
            State::Empty(_) | State::Unusable(_) => None,
        }
    }

    /// Evaluates the evidence so far. Call it before the first round, and whenever an answer arrives. Returns `None` if
    /// more evidence is needed. If the round is complete and the backup has been read, that means another round.
    ///
    /// # Errors
    /// Fails if the member must not start. A caller that waits may continue with another round.
    pub fn decide(&mut self, round: &Round<'_>) -> Result<Option<Decision>, Conflict> {
        let backup = self.backup.as_ref();
        match &mut self.state {
            State::Empty(empty) => empty.decide(round, backup),
            State::Used(used) => Ok(used.decide(round, backup)?.map(Decision::Start)),
            State::Unusable(plan) => Ok(Some(Decision::Start(plan.clone()))),
        }
    }
}

impl Configured {
    fn matches(&self, cluster: ClusterId, node: NodeId) -> bool {
        cluster_id::belongs_to(cluster, self.cluster) && node == self.node
    }

    fn plan(&self) -> StartPlan {
        StartPlan {
            cluster: self.cluster,
            node: self.node,
            start: self.start,
            members: None,
            hold: None,
        }
    }
}

impl<'a> PeerAnswer<'a> {
    /// Describes a peer by its answer to an inquiry.
    #[must_use]
    pub fn of_inquiry(name: &'a str, introduction: Option<&'a Introduction>) -> Self {
        let data = match introduction {
            None => PeerData::Unreachable,
            Some(answer) if Provenance::of(answer).is_some_and(|data| data.is_active) => {
                PeerData::Serving(answer.cluster)
            }
            Some(answer) => PeerData::Leaderless(answer.cluster),
        };
        Self {
            name,
            data,
            introduction,
        }
    }
}

impl<'a> Round<'a> {
    fn introductions(&self) -> impl Iterator<Item = (&'a str, &'a Introduction)> {
        self.peers
            .iter()
            .filter_map(|peer| Some((peer.name, peer.introduction?)))
    }
}

impl From<Introduced> for StartPlan {
    fn from(introduced: Introduced) -> Self {
        Self {
            cluster: introduced.cluster,
            node: introduced.node,
            start: Start::Join,
            members: Some(introduced.members),
            hold: None,
        }
    }
}

/// True for a directory without a readable identity in which no new node can start.
fn has_files_of_a_database(disk: &dyn Disk) -> bool {
    let names = disk.list(Path::new("")).unwrap_or_default();
    names.iter().any(|name| name == identity::FILE) || refuse_data_store(disk, "").is_err()
}
