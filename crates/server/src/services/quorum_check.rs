//! The quorum check for membership changes: a change is refused if too few voters are active
//! (`--strict-reconfig-check`).
//!
//! - Otherwise, removing a working member while another is dead could leave a cluster without a majority, and
//!   the removal itself might never be committed.
//! - As in etcd, the member that receives the request determines itself which voters are active: it contacts
//!   each one at its peer port. A leader also requires recent Raft messages from the voter, which reveals
//!   faults that a new connection does not.
//! - etcd counts members that have been connected for five seconds. Quorate counts those that answer at this
//!   moment.
//! - Promotions are not checked here: a learner must have caught up before it votes, so it is active by then.

use std::collections::BTreeSet;

use futures::StreamExt;
use futures::future::join_all;
use futures::stream::FuturesUnordered;
use quorate::members::{Configuration, MemberKind};
use quorate::raft::{RoleKind, Status as RaftStatus};
use quorate::timeouts::QUESTION_TIMEOUT;
use quorate::{MemberContext, NodeId, Target};
use quorate_etcd_api::EtcdError;
use tonic::Status;

use crate::node::Node;

/// The state of all current and future voters at one moment.
pub(super) struct QuorumCheck {
    /// The voters that have been started at least once.
    started: BTreeSet<NodeId>,
    /// The voters that answer, and this member.
    present: BTreeSet<NodeId>,
}

impl QuorumCheck {
    /// Contacts all voters. Takes no longer than [`QUESTION_TIMEOUT`].
    ///
    /// # Errors
    /// If this member has stopped.
    pub(super) async fn take(node: &Node) -> Result<QuorumCheck, Status> {
        let status = node.raft_now().await?;
        let published = node.published_members().await?;
        let published: BTreeSet<u64> = published.into_iter().map(|member| member.id.0).collect();
        let mut voters = to_vote(&status.configuration);
        // A pending change needs majorities of the old and of the new voters.
        voters.extend(status.configuration.voters());
        let present = present(node, &status, &voters).await;
        let has_started = |voter: &NodeId| {
            // Witnesses do not publish themselves and do not store what others publish, so in these cases
            // every voter counts as started.
            let is_silent = |node| status.configuration.kind(node) == MemberKind::Witness;
            present.contains(voter)
                || published.contains(&voter.0)
                || is_silent(*voter)
                || is_silent(status.id)
        };
        Ok(QuorumCheck {
            started: voters.into_iter().filter(has_started).collect(),
            present,
        })
    }

    /// Checks that a voter may be added to `members`.
    ///
    /// # Errors
    /// If the voters that were ever started, or those that are active, would be no majority with one voter
    /// more. Also if another new voter is not active: new voters begin to vote together, so it would delay
    /// this one.
    pub(super) fn check_voter(&self, members: &Configuration) -> Result<(), EtcdError> {
        let voters = to_vote(members);
        let started = voters.intersection(&self.started).count();
        // A cluster of one may always grow. It would otherwise never get its second member.
        let is_alone = (started, voters.len()) == (1, 1);
        if !is_alone && started < majority(voters.len() + 1) {
            return Err(EtcdError::MemberNotEnoughStarted);
        }
        match members.newcomers().is_subset(&self.present) {
            true => self.check_presence(&voters),
            false => Err(EtcdError::Unhealthy),
        }
    }

    /// Checks that a learner may be added to `members`.
    ///
    /// # Errors
    /// If the active voters would be no majority once the learner votes.
    pub(super) fn check_learner(&self, members: &Configuration) -> Result<(), EtcdError> {
        self.check_presence(members.voters())
    }

    /// Checks that the active members of `voters` are a majority even after one inactive voter is added.
    fn check_presence(&self, voters: &BTreeSet<NodeId>) -> Result<(), EtcdError> {
        let present = voters.intersection(&self.present).count();
        // If all voters are active, a cluster may grow even from one member to two.
        match present == voters.len() || present >= majority(voters.len() + 1) {
            true => Ok(()),
            false => Err(EtcdError::Unhealthy),
        }
    }

    /// Checks that `leaving` may be removed from `members`. A member that does not vote may always be
    /// removed.
    ///
    /// # Errors
    /// If too few of the remaining voters were ever started or are active to form a majority, or if there is
    /// no majority now. Also if a new voter is not active: the removal would wait until that has caught up.
    pub(super) fn check_removal(&self, members: &Configuration, leaving: NodeId) -> Result<(), EtcdError> {
        if !members.is_voter(leaving) {
            return Ok(());
        }
        let mut others = to_vote(members);
        others.remove(&leaving);
        let quorum = majority(others.len());
        // Without a majority the removal would stay pending, and take effect at an unexpected time.
        let is_decided = members.has_quorum(|node| self.present.contains(&node));
        let newcomers = members.newcomers();
        if others.intersection(&self.started).count() < quorum || !newcomers.is_subset(&self.started) {
            Err(EtcdError::MemberNotEnoughStarted)
        } else if others.intersection(&self.present).count() < quorum
            || !newcomers.is_subset(&self.present)
            || !is_decided
        {
            Err(EtcdError::Unhealthy)
        } else {
            Ok(())
        }
    }
}

/// The voters after the pending membership change, if there is one.
fn to_vote(members: &Configuration) -> BTreeSet<NodeId> {
    Target::of(members).voters().clone()
}

fn majority(voters: usize) -> usize {
    voters / 2 + 1
}

async fn present(node: &Node, status: &RaftStatus, voters: &BTreeSet<NodeId>) -> BTreeSet<NodeId> {
    let was_heard = |voter: &NodeId| {
        status.role != RoleKind::Leader || status.progress.get(voter).is_some_and(|peer| peer.active)
    };
    let others = voters.iter().copied().filter(|voter| *voter != status.id);
    let asked = others.filter(was_heard).map(|voter| ask(node, status, voter));
    let answered = join_all(asked).await.into_iter().flatten();
    answered.chain([status.id]).collect()
}

/// Returns the voter if it answers at one of its addresses. All addresses are tried at once, so that a dead
/// one delays nothing.
async fn ask(node: &Node, status: &RaftStatus, voter: NodeId) -> Option<NodeId> {
    let context = MemberContext::of(&status.configuration.info(voter));
    let question = |address| is_at(node, voter, address);
    let answers: FuturesUnordered<_> = context.addresses.into_iter().map(question).collect();
    answers.any(std::future::ready).await.then_some(voter)
}

/// A question to one address of a voter: is this voter there, and in the same cluster? True if the right member
/// answers in time.
async fn is_at(node: &Node, voter: NodeId, address: String) -> bool {
    let cluster = node.identity().cluster_id;
    let dialer = node.replica().peer_dialer();
    let ask = move || dialer.inquire(std::slice::from_ref(&address), &address);
    let answered = tokio::time::timeout(QUESTION_TIMEOUT, tokio::task::spawn_blocking(ask)).await;
    matches!(answered, Ok(Ok(Ok(found))) if found.node == voter && found.cluster.0 == cluster)
}

#[cfg(test)]
mod tests {
    use super::*;

    const FEW: Result<(), EtcdError> = Err(EtcdError::MemberNotEnoughStarted);
    const UNHEALTHY: Result<(), EtcdError> = Err(EtcdError::Unhealthy);

    fn nodes(ids: impl IntoIterator<Item = u64>) -> BTreeSet<NodeId> {
        ids.into_iter().map(NodeId).collect()
    }

    fn census(started: &[u64], present: &[u64]) -> QuorumCheck {
        QuorumCheck {
            started: nodes(started.iter().copied()),
            present: nodes(present.iter().copied()),
        }
    }

    fn members(voters: u64) -> Configuration {
        Configuration::new(nodes(1..=voters), []).unwrap()
    }

    /// The columns are: voters, started, present, the member that leaves, the expected outcome.
    type Removal<'a> = (u64, &'a [u64], &'a [u64], u64, Result<(), EtcdError>);

    #[test]
    fn a_voter_leaves_only_a_majority_behind() {
        let removals: &[Removal<'_>] = &[
            (1, &[1], &[1], 1, FEW),
            (2, &[1, 2], &[1, 2], 1, Ok(())),
            (2, &[1, 2], &[1], 1, UNHEALTHY),
            (2, &[1, 2], &[1], 2, UNHEALTHY),
            (2, &[1], &[1], 1, FEW),
            (3, &[1, 2, 3], &[1, 2, 3], 1, Ok(())),
            (3, &[1, 2, 3], &[1, 2], 1, UNHEALTHY),
            (3, &[1, 2, 3], &[1, 2], 2, UNHEALTHY),
            (3, &[1, 2, 3], &[1, 2], 3, Ok(())),
            (3, &[1, 2], &[1, 2], 2, FEW),
            (3, &[1, 2], &[1, 2], 3, Ok(())),
            (4, &[1, 2, 3, 4], &[1, 2, 3], 1, Ok(())),
            (4, &[1, 2, 3, 4], &[1, 2], 1, UNHEALTHY),
            (4, &[1, 2, 3, 4], &[1, 2], 4, UNHEALTHY),
            (5, &[1, 2, 3, 4, 5], &[1, 2, 3, 4], 1, Ok(())),
            (5, &[1, 2, 3, 4, 5], &[1, 2, 3], 1, UNHEALTHY),
            (5, &[1, 2, 3, 4, 5], &[1, 2, 3], 5, Ok(())),
            // This member does not vote.
            (3, &[1, 2, 3], &[1], 9, Ok(())),
        ];
        for &(voters, started, present, leaving, expected) in removals {
            let checked = census(started, present).check_removal(&members(voters), NodeId(leaving));
            assert_eq!(checked, expected, "{voters} {started:?} {present:?} -{leaving}");
        }
    }

    #[test]
    fn a_member_comes_where_a_majority_takes_part_with_one_voter_more() {
        for (voters, started, present, as_voter, as_learner) in [
            (1, 1..=1, 1..=1, Ok(()), Ok(())),
            (2, 1..=2, 1..=2, Ok(()), Ok(())),
            (2, 1..=1, 1..=1, FEW, UNHEALTHY),
            (3, 1..=3, 1..=3, Ok(()), Ok(())),
            (3, 1..=3, 1..=2, UNHEALTHY, UNHEALTHY),
            (3, 1..=2, 1..=2, FEW, UNHEALTHY),
            (4, 1..=3, 1..=3, Ok(()), Ok(())),
            (4, 1..=4, 1..=2, UNHEALTHY, UNHEALTHY),
            (5, 1..=5, 1..=4, Ok(()), Ok(())),
            (5, 1..=5, 1..=3, UNHEALTHY, UNHEALTHY),
        ] {
            let census = QuorumCheck {
                started: nodes(started),
                present: nodes(present),
            };
            assert_eq!(census.check_voter(&members(voters)), as_voter, "{voters}");
            assert_eq!(census.check_learner(&members(voters)), as_learner, "{voters}");
        }
    }

    #[test]
    fn who_is_to_vote_counts_as_a_voter() {
        let settled = members(1);
        let target = Target::of(&settled).with_voter(NodeId(2), quorate::members::MemberInfo::default());
        let members = settled.with_learning_voters(&target.unwrap());
        let alone = census(&[1], &[1]);
        assert_eq!(alone.check_voter(&members), FEW);
        let started = census(&[1, 2], &[1]);
        assert_eq!(started.check_voter(&members), UNHEALTHY);
        assert_eq!(alone.check_learner(&members), Ok(()));
        assert_eq!(alone.check_removal(&members, NodeId(2)), Ok(()));
        assert_eq!(alone.check_removal(&members, NodeId(1)), FEW);
    }
}
