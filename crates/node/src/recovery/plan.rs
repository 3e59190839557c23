//! What an operator asks of a recovery, and what the planner answers.

use std::collections::{BTreeMap, BTreeSet};

use super::{Site, Source, SourceId};
use crate::codec::frame::ClusterId;
use crate::health::Size;
use crate::storage::ancestry::Ancestry;

/// What the operator wants to achieve.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum Intent {
    /// Make the cluster available again, with the newest data.
    #[default]
    Repair,
    /// Continue with this source, and give up any history that conflicts with it. A member stands for the newest copy
    /// of its history. Any other source is used as it is, even if it is not the newest.
    Keep(SourceId),
    /// Return to an earlier state in the continuous backup. The caller selects and restores that state. The text
    /// identifies it, so that a repeated request can be recognized.
    PointInTime(String),
    /// Give this member a new copy of the data from the running cluster.
    Replace(String),
    /// Make the site of this member the active one, without losing any write.
    Switchover(String),
}

/// A recovery that is waiting for the operator's confirmation.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Plan {
    /// The request that the plan fulfills. This is [`Intent::Repair`] if it completes an interrupted recovery.
    pub intent: Intent,
    /// What happens to the cluster.
    pub action: Action,
    /// The members that set their data aside, and join with new member IDs.
    pub rejoining: BTreeSet<String>,
    /// The members that continue with their data, after an interrupted recovery has left them fenced or waiting.
    pub resuming: BTreeSet<String>,
    /// The visible writes that the cluster will not have. Unreachable members and sources may have others.
    pub losses: Vec<Loss>,
}

/// What a plan does to the cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Action {
    /// This cluster continues with its ID and its revisions.
    Continue(ClusterId),
    /// This cluster continues, and its votes move to this site.
    Switchover(ClusterId, Site),
    /// A new cluster replaces all existing ones.
    Rebuild(Box<Rebuild>),
}

/// How a new cluster is built.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Rebuild {
    /// The data of the new cluster.
    pub source: Source,
    /// The member that builds it.
    pub builder: String,
    /// The clusters that it replaces, and their peer addresses.
    pub ancestry: Ancestry,
    /// The highest revision in any source. The new cluster starts far above it, so that no revision is reused.
    pub highest_revision: u64,
    /// The site that is active afterward.
    pub site: Site,
    /// True if the other site was active before.
    pub is_failover: bool,
}

/// Writes that a source has, or may have, but that the cluster will lack.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Loss {
    /// The source has this many entries beyond the chosen data. It is corrupt, is a witness, or was not selected.
    Newer(SourceId, u64),
    /// The end of the source's log conflicts with the chosen one. Raft would overwrite these entries too, but only an
    /// unreachable member can know whether they were acknowledged.
    Conflicting(SourceId),
    /// The source belongs to the history that is given up.
    OtherHistory(SourceId),
    /// The source cannot be compared with the chosen data.
    Unknown(SourceId),
}

/// The reason why there is no plan. Nothing has been changed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum PlanError {
    /// The cluster has a leader, and no reachable member needs a recovery.
    #[error("the cluster has a quorum, and no reachable member needs to be recovered")]
    Healthy,
    /// The reachable members can elect a leader without losing any write.
    #[error(
        "a quorum of members has intact data, so no recovery is needed; start any stopped members, and check the \
         network between them"
    )]
    QuorumIntact,
    /// Fulfilling the request again would discard the writes since then. See [`start_over`](super::start_over).
    #[error("the cluster has already been recovered to this state, and may have accepted writes since")]
    AlreadyDone,
    /// The operator must complete the other recovery, or [`start_over`](super::start_over).
    #[error("a different recovery has created a new cluster, and is unfinished")]
    OtherRecovery,
    /// The operator must repeat that request, or cancel it with [`start_over`](super::start_over).
    #[error("this would cancel an interrupted recovery ({})", .0.request.join(" "))]
    Interrupted(super::Interrupted),
    /// Members of the cluster are running at these addresses, which the member list lacks.
    #[error(
        "members of the cluster are running at {}, which the member list lacks, so a new cluster could cause split \
         brain",
        Vec::from_iter(.0.iter().map(String::as_str)).join(", ")
    )]
    RunningElsewhere(BTreeSet<String>),
    /// This member's report is incomplete. Survey the cluster again shortly.
    #[error("member {0:?} is starting, stopping or reading its data; try again shortly")]
    Busy(String),
    /// No source can be restored.
    #[error("no reachable member or backup has data that can be restored")]
    NoSource,
    /// The operator must choose between histories with a common origin. Each is represented by its newest source.
    #[error("split brain: {} have diverged, and their writes cannot be merged", list(.0))]
    SplitBrain(Vec<Source>),
    /// The cluster has a leader, but lacks committed entries of this backup lineage. The operator must choose.
    #[error(
        "acknowledged writes that {} has are missing on the members, for example because their volumes were \
         restored from snapshots",
        .0.id
    )]
    RolledBack(Box<Source>),
    /// These sources have no known common origin.
    #[error("{} belong to different clusters", list(.0))]
    DifferentClusters(Vec<Source>),
    /// One of these sources does not record its position, so the operator must choose.
    #[error("cannot determine which of {} is the newest", list(.0))]
    Incomparable(Vec<Source>),
    /// The source or member that the operator named is not available.
    #[error("{0} is unreachable or has no data that can be restored")]
    Unavailable(SourceId),
    /// This member may be running a recovered cluster, so continuing without it could cause split brain.
    #[error("an interrupted recovery may have created a new cluster on member {0:?}, which is unreachable")]
    BuilderUnreachable(String),
    /// These members cannot be fenced, for these reasons, and nothing suggests that they are down.
    #[error("{} may be running, so a new cluster could cause split brain", super::liveness::list(.0))]
    MayBeRunning(BTreeMap<String, String>),
    /// This member cannot be fenced, and its data cannot be examined.
    #[error("{0} runs an older release, which cannot take part in a recovery; upgrade it first")]
    OlderRelease(SourceId),
    /// A backup or file is restored by the local member, which is a witness.
    #[error("member {0:?} is a witness and cannot store data; run the recovery on another member's machine")]
    LocalWitness(String),
    /// The operation needs a leader, and a quorum that does not depend on the replaced member.
    #[error("too few other members are serving to do this without losing writes; repair the cluster first")]
    NoQuorum,
    /// The site of this member is already active.
    #[error("the site of member {0:?} is already active")]
    AlreadyActive(String),
    /// This member of the other site is not replicating.
    #[error("member {0:?} is not replicating the cluster's data; a switchover needs all members of its site")]
    SiteNotReady(String),
    /// The builder cannot hold the new data next to the old.
    #[error(
        "member {member:?} needs {} of free disk space but has {}; delete unrelated files or enlarge the disk",
        Size(*required), Size(*free)
    )]
    NoSpace {
        /// The member's name.
        member: String,
        /// The required space in bytes.
        required: u64,
        /// The free space in bytes.
        free: u64,
    },
}

impl Intent {
    /// True for [`Self::PointInTime`].
    #[must_use]
    pub fn is_point_in_time(&self) -> bool {
        matches!(self, Self::PointInTime(_))
    }

    /// True unless the operator has selected one exact state.
    #[must_use]
    pub fn seeks_newest(&self) -> bool {
        matches!(self, Self::Repair | Self::Keep(SourceId::Member(..)))
    }
}

impl Plan {
    /// Returns how the new cluster is built, if there will be one.
    #[must_use]
    pub fn rebuild(&self) -> Option<&Rebuild> {
        match &self.action {
            Action::Rebuild(rebuild) => Some(rebuild),
            Action::Continue(_) | Action::Switchover(..) => None,
        }
    }

    /// Returns the members whose nodes the recovery stops.
    #[must_use]
    pub fn participants(&self) -> BTreeSet<String> {
        let builder = self.rebuild().map(|rebuild| &rebuild.builder);
        self.rejoining
            .iter()
            .chain(&self.resuming)
            .chain(builder)
            .cloned()
            .collect()
    }
}

fn list(sources: &[Source]) -> String {
    Vec::from_iter(sources.iter().map(|source| source.id.to_string())).join(" and ")
}
