//! The two-step agreement with which processes without data bootstrap a cluster. Performs no I/O.
//!
//! Each such process, a *joiner*, has a random *candidate* member ID and repeatedly polls the members that are listed
//! in the members file ([`Wanted`]). Once all of them answer that they have no data and the same file:
//!
//! 1. The joiner derives a cluster ID from all candidate IDs, and reports in its status that it has *agreed* to it.
//! 2. When all listed members report that cluster ID, the joiner starts its node. If the cluster is to be restored
//!    from a backup, only one member restores it, and the others join that member.
//!    The caller also starts the node if a peer already runs the agreed cluster, which proves that all members agreed.
//!
//! A member with the `standby` keyword must agree too, because it may have the last copy of an earlier cluster. It is
//! not an initial member, and is added by the first leader.
//!
//! One step would not be enough. Answers can be stale, and one address can lead to two processes, so joiners can see
//! different sets of IDs and would bootstrap different clusters.
//!
//! # Invariants
//!
//! - A candidate ID agrees to at most one cluster, and a cluster needs the agreement of all its members. Two clusters
//!   therefore never share a member ID.
//! - The agreement is only in memory. A crash also discards the candidate ID, so it cannot agree a second time. Peers
//!   that are still waiting see the new ID and start over. To peers that have started, it is a member that lost its
//!   data.

use std::collections::BTreeMap;

use quorate_raft::{Configuration, NodeId};

use super::{Assignment, Backup, JoinDecision, Joiner, ListedJoiner, Wait};
use crate::codec::frame::ClusterId;
use crate::managed::{Site, Wanted};

/// The cluster that a joiner has agreed to bootstrap.
#[derive(Debug)]
pub(super) struct Agreement {
    pub(super) assignment: Assignment,
    /// The checksum of the members file from which the configuration was built.
    file_checksum: u32,
}

impl Agreement {
    /// False for a standby, which joins once the cluster has a leader.
    pub(super) fn is_initial_member(&self) -> bool {
        self.assignment.members.is_voter(self.assignment.node)
    }
}

/// The cluster that follows from the latest answers.
struct Proposal<'a> {
    cluster: ClusterId,
    joiners: BTreeMap<NodeId, &'a ListedJoiner<'a>>,
}

/// The data with which the cluster starts.
#[derive(Clone, Copy, PartialEq, Eq)]
enum InitialData {
    Empty,
    Backup,
}

impl Joiner {
    /// Advances the agreement. `joiners` has the latest status of every listed member, including this one. The caller
    /// has checked that all of them answered, have no data on disk and have the same file, and that the backup is
    /// either known to be absent or allowed to be restored.
    pub(super) fn agree(&mut self, wanted: &Wanted, joiners: &[ListedJoiner]) -> JoinDecision {
        assert_all_are_empty(wanted, joiners);
        let initial_data = match self.backup {
            Backup::Absent => InitialData::Empty,
            Backup::Restorable => InitialData::Backup,
            Backup::Unknown(_) | Backup::RestoreDisabled | Backup::InUse(_) => {
                unreachable!("bootstrap would ignore a backup")
            }
        };
        let proposal = Proposal::new(joiners, initial_data);

        // Only a joiner without an agreement may make one. If `accept` declines, the next round tries again.
        let Some(agreement) = &self.agreement else {
            self.agreement = proposal.accept(self.candidate, wanted);
            return JoinDecision::Wait(Wait::ForAgreement);
        };

        // A peer has restarted, or the file or the backup has changed, so waiting could last forever. A peer may
        // already have acted on the old agreement, so agreeing to something else requires a new candidate ID. On
        // `Withdraw`, the caller replaces this joiner with one that has a new ID. The checksum is compared separately,
        // because the cluster ID does not cover names, addresses or kinds.
        let is_obsolete =
            agreement.assignment.cluster != proposal.cluster || agreement.file_checksum != wanted.checksum();
        if is_obsolete {
            return JoinDecision::Withdraw;
        }
        // A member that has not agreed yet could still agree to a different cluster.
        if !proposal.is_unanimous() {
            return JoinDecision::Wait(Wait::ForAgreement);
        }

        match initial_data {
            InitialData::Empty if !agreement.is_initial_member() => JoinDecision::Wait(Wait::ForAgreement),
            InitialData::Empty => JoinDecision::Bootstrap(agreement.assignment.clone()),
            InitialData::Backup => self.restore_or_wait(wanted),
        }
    }

    /// Returns the agreement to report to peers along with the checksum of `wanted`.
    pub(super) fn agreed_cluster(&self, wanted: &Wanted) -> Option<ClusterId> {
        let agreement = self.agreement.as_ref()?;
        // The cluster ID does not cover addresses. If an agreement made with an earlier file counted, members could
        // start the same cluster with different initial configurations.
        let is_for_this_file = agreement.file_checksum == wanted.checksum();
        is_for_this_file.then_some(agreement.assignment.cluster)
    }

    /// Each restore creates its own cluster, so only one member may restore. All members have the same list, sorted
    /// by name, and so select the same one.
    fn restore_or_wait(&self, wanted: &Wanted) -> JoinDecision {
        let restorer = wanted.first_full_member();
        if restorer.name == self.name {
            JoinDecision::Restore
        } else {
            JoinDecision::Wait(Wait::ForRestore(restorer.name.clone()))
        }
    }
}

impl<'a> Proposal<'a> {
    fn new(joiners: &'a [ListedJoiner<'a>], initial_data: InitialData) -> Self {
        let joiners: BTreeMap<_, _> = joiners
            .iter()
            .map(|joiner| (joiner.status.candidate, joiner))
            .collect();
        // With one ID for both cases, one member could restore while the others bootstrap an empty cluster.
        let offset = match initial_data {
            InitialData::Empty => CLUSTER_OFFSET,
            InitialData::Backup => CLUSTER_OFFSET + 1,
        };
        // The IDs are random, so different sets have different sums with overwhelming probability.
        let cluster = ClusterId(joiners.keys().fold(offset, |sum, node| sum.wrapping_add(node.0)));
        Self { cluster, joiners }
    }

    /// Step 1: returns the agreement of `candidate` to this proposal, unless the proposal cannot succeed.
    fn accept(&self, candidate: NodeId, wanted: &Wanted) -> Option<Agreement> {
        // Two members reported the same candidate ID, and would vote as one member.
        if self.joiners.len() != wanted.members().len() {
            return None;
        }
        // A peer that agreed to another cluster is about to change its ID. Agreeing now would force this joiner to
        // withdraw in turn, and the two could invalidate each other's agreements forever.
        let mut agreed = self.joiners.values().filter_map(|joiner| joiner.status.agreed);
        if agreed.any(|cluster| cluster != self.cluster) {
            return None;
        }

        let info: BTreeMap<_, _> = self
            .joiners
            .iter()
            .filter(|(_, joiner)| joiner.listed.site == Site::Primary)
            .map(|(node, joiner)| (*node, joiner.listed.info()))
            .collect();
        // Defensive: these fail only without a full member, and a valid members file always lists one.
        let voters = Configuration::new(info.keys().copied(), []).ok()?;
        let members = voters.with_info(info).ok()?;
        assert!(
            self.joiners.contains_key(&candidate),
            "{candidate} would agree to a proposal that omits it"
        );

        Some(Agreement {
            assignment: Assignment {
                cluster: self.cluster,
                node: candidate,
                members,
            },
            file_checksum: wanted.checksum(),
        })
    }

    /// Step 2: true if all members report that they have agreed to this proposal.
    fn is_unanimous(&self) -> bool {
        self.joiners
            .values()
            .all(|joiner| joiner.status.agreed == Some(self.cluster))
    }
}

/// The caller must have ruled out an existing cluster, whose data a new cluster would hide.
fn assert_all_are_empty(wanted: &Wanted, joiners: &[ListedJoiner]) {
    // `exists` means data on disk. It is false for a joiner that only knows of a backup.
    let empty = joiners.iter().filter(|joiner| !joiner.status.prior_data.exists());
    assert_eq!(
        empty.count(),
        wanted.members().len(),
        "bootstrap requires every listed member to report that it has no data"
    );
}

/// Makes the ID of a single-member cluster differ from its member's ID. The value is arbitrary, but must be the same
/// in all releases, or their joiners could never agree.
const CLUSTER_OFFSET: u64 = 0x9e37_79b9_7f4a_7c15;
