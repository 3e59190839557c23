//! Membership configurations and quorum calculation.
//!
//! - A *simple* configuration has one set of voters. A *joint* configuration has an incoming and an outgoing
//!   set, and a quorum requires a majority of each (thesis §4.3).
//! - Learners replicate the log but do not count toward a quorum.
//! - During a membership change, the configuration also records the target membership, so that a new leader
//!   can complete the change.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use crate::members::membership::{MemberInfo, MemberKind, Priority, Target, list, weight_of_info};
use crate::types::{Index, NodeId};

/// The membership of a Raft group at a given point in the log.
///
/// A configuration created by [`Configuration::new`] or [`Configuration::joint`] has at least one voter, has
/// no node that is both a voter and a learner, and holds metadata only for its members.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Configuration {
    voters: BTreeSet<NodeId>,
    outgoing: BTreeSet<NodeId>,
    learners: BTreeSet<NodeId>,
    info: BTreeMap<NodeId, MemberInfo>,
    pending: Option<Box<Target>>,
}

/// The stage of a membership change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stage<'a> {
    /// No membership change is in progress.
    Settled,
    /// The future voters are catching up with the log as learners. Contains the target membership.
    CatchingUp(&'a Target),
    /// Joint consensus: elections and commits require a majority of both the old and the new voters.
    Joint,
}

/// The error returned when a membership configuration is invalid.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ConfigurationError {
    /// The configuration has no voters, so it could never form a quorum.
    #[error("the membership must include at least one voter")]
    NoVoters,
    /// A node is listed as both a voter and a learner.
    #[error("node {0} cannot be both a voter and a learner")]
    VotingLearner(NodeId),
    /// All voters are witnesses, so no voter would store the application data.
    #[error("the membership must include a voter that is not a witness, because witnesses store no data")]
    OnlyWitnesses,
    /// Member metadata was provided for a node that is not in the configuration.
    #[error("member metadata was provided for node {0}, which is not a voter or learner")]
    DescribedStranger(NodeId),
}

impl Configuration {
    /// Creates a simple (non-joint) configuration.
    ///
    /// # Errors
    /// Returns an error if `voters` is empty or a node is both a voter and a learner.
    pub fn new(
        voters: impl IntoIterator<Item = NodeId>,
        learners: impl IntoIterator<Item = NodeId>,
    ) -> Result<Self, ConfigurationError> {
        Self::joint(voters, [], learners)
    }

    /// Creates a joint configuration for the transition from the `outgoing` voters to `voters`. If `outgoing`
    /// is empty, the result is a simple configuration.
    ///
    /// # Errors
    /// Returns an error if `voters` is empty or a voter in either set is also a learner.
    pub fn joint(
        voters: impl IntoIterator<Item = NodeId>,
        outgoing: impl IntoIterator<Item = NodeId>,
        learners: impl IntoIterator<Item = NodeId>,
    ) -> Result<Self, ConfigurationError> {
        let configuration = Self {
            voters: voters.into_iter().collect(),
            outgoing: outgoing.into_iter().collect(),
            learners: learners.into_iter().collect(),
            info: BTreeMap::new(),
            pending: None,
        };
        if configuration.voters.is_empty() {
            return Err(ConfigurationError::NoVoters);
        }
        match configuration
            .learners
            .iter()
            .find(|node| configuration.is_voter(**node))
        {
            Some(node) => Err(ConfigurationError::VotingLearner(*node)),
            None => Ok(configuration),
        }
    }

    /// Creates the placeholder configuration for a joining node that has not yet received the membership. The
    /// placeholder has no members and can never form a quorum.
    #[must_use]
    pub fn unknown() -> Self {
        Self {
            voters: BTreeSet::new(),
            outgoing: BTreeSet::new(),
            learners: BTreeSet::new(),
            info: BTreeMap::new(),
            pending: None,
        }
    }

    /// Returns `true` if this is the placeholder created by [`Configuration::unknown`].
    #[must_use]
    pub fn is_unknown(&self) -> bool {
        self.voters.is_empty()
    }

    /// Replaces the member metadata. Members not listed in `info` are full members with the default priority.
    ///
    /// # Errors
    /// Returns an error if `info` lists a node that is not a member, or if all voters would be witnesses.
    pub fn with_info(
        mut self,
        info: impl IntoIterator<Item = (NodeId, MemberInfo)>,
    ) -> Result<Self, ConfigurationError> {
        self.info = info.into_iter().collect();
        if let Some(node) = self.info.keys().find(|node| !self.is_member(**node)) {
            return Err(ConfigurationError::DescribedStranger(*node));
        }
        let full = |node: &NodeId| self.kind(*node) == MemberKind::Full;
        if !self.is_unknown() && !self.voters.iter().any(full) {
            return Err(ConfigurationError::OnlyWitnesses);
        }
        Ok(self)
    }

    /// Sets the target of the membership change in progress. Pass `None` if no change is in progress.
    #[must_use]
    pub fn with_pending(mut self, pending: Option<Target>) -> Self {
        self.pending = pending.map(Box::new);
        self
    }

    /// Returns the metadata of `node`, or the default metadata if none is set.
    #[must_use]
    pub fn info(&self, node: NodeId) -> MemberInfo {
        self.info.get(&node).cloned().unwrap_or_default()
    }

    /// Returns the explicitly stored member metadata, keyed by node ID.
    #[must_use]
    pub fn described(&self) -> &BTreeMap<NodeId, MemberInfo> {
        &self.info
    }

    /// Returns whether `node` is a full member or a witness. Defaults to [`MemberKind::Full`] if the node has
    /// no metadata.
    #[must_use]
    pub fn kind(&self, node: NodeId) -> MemberKind {
        self.info.get(&node).map_or(MemberKind::Full, |info| info.kind)
    }

    /// Returns the leader priority of `node`.
    #[must_use]
    pub fn priority(&self, node: NodeId) -> Priority {
        self.info
            .get(&node)
            .map_or(Priority::default(), |info| info.priority)
    }

    /// Returns the target of the membership change in progress, if any.
    #[must_use]
    pub fn pending(&self) -> Option<&Target> {
        self.pending.as_deref()
    }

    /// Returns the current stage of the membership change, or [`Stage::Settled`] if no change is in progress.
    #[must_use]
    pub fn stage(&self) -> Stage<'_> {
        match &self.pending {
            _ if self.is_joint() => Stage::Joint,
            Some(target) => Stage::CatchingUp(target),
            None => Stage::Settled,
        }
    }

    /// Returns the nodes that are voters in the target membership but have not been promoted yet.
    #[must_use]
    pub fn newcomers(&self) -> BTreeSet<NodeId> {
        let target = self.pending.as_deref().map(Target::voters);
        target
            .into_iter()
            .flatten()
            .copied()
            .filter(|node| !self.is_voter(*node))
            .collect()
    }

    /// Returns the first configuration in a change from this simple configuration to `target`. Future voters
    /// are added as learners, so that they can catch up before they count toward a quorum (thesis §4.2.1).
    #[must_use]
    pub fn with_learning_voters(&self, target: &Target) -> Self {
        let mut learners = self.learners.clone();
        let new_voters = target.voters().difference(&self.voters);
        // A voter that is to become a learner goes on voting until the joint configuration is left.
        learners.extend(new_voters.chain(target.learners().difference(&self.voters)));
        let mut info = self.info.clone();
        info.extend(target.info().clone());
        let mut configuration = Self {
            voters: self.voters.clone(),
            outgoing: BTreeSet::new(),
            learners,
            info: BTreeMap::new(),
            pending: Some(Box::new(target.clone())),
        };
        configuration.describe(info);
        configuration
    }

    /// Returns the joint configuration for a change from this simple configuration to `target` (thesis §4.3).
    /// If the voters are unchanged, joint consensus is unnecessary and the final configuration is returned
    /// instead.
    #[must_use]
    pub fn enter(&self, target: &Target) -> Self {
        if self.voters == *target.voters() {
            return Self::at(target);
        }
        let mut info = self.info.clone();
        info.extend(target.info().clone());
        let mut configuration = Self {
            voters: target.voters().clone(),
            outgoing: self.voters.clone(),
            learners: target.learners().difference(&self.voters).copied().collect(),
            info: BTreeMap::new(),
            pending: Some(Box::new(target.clone())),
        };
        configuration.describe(info);
        configuration
    }

    /// Returns the simple configuration that results from leaving joint consensus.
    #[must_use]
    pub fn leave(&self) -> Self {
        match &self.pending {
            Some(target) => Self::at(target),
            None => {
                let mut configuration = Self {
                    outgoing: BTreeSet::new(),
                    ..self.clone()
                };
                configuration.describe(self.info.clone());
                configuration
            }
        }
    }

    /// Returns `true` if the membership equals `target` and no membership change is in progress.
    #[must_use]
    pub fn is_at(&self, target: &Target) -> bool {
        *self == Self::at(target)
    }

    fn at(target: &Target) -> Self {
        let mut configuration = Self {
            voters: target.voters().clone(),
            outgoing: BTreeSet::new(),
            learners: target.learners().clone(),
            info: BTreeMap::new(),
            pending: None,
        };
        configuration.describe(target.info().clone());
        configuration
    }

    /// Stores the descriptions in `info` that belong to members and differ from the default.
    fn describe(&mut self, info: BTreeMap<NodeId, MemberInfo>) {
        let ordinary = MemberInfo::default();
        let info = info
            .into_iter()
            .filter(|(node, info)| self.is_member(*node) && *info != ordinary)
            .collect();
        self.info = info;
    }

    /// Returns the voters. For a joint configuration, returns only the incoming voters.
    #[must_use]
    pub fn voters(&self) -> &BTreeSet<NodeId> {
        &self.voters
    }

    /// Returns the outgoing voters of a joint configuration. The set is empty if the configuration is not
    /// joint.
    #[must_use]
    pub fn outgoing(&self) -> &BTreeSet<NodeId> {
        &self.outgoing
    }

    /// Returns the learners, which replicate the log but do not vote.
    #[must_use]
    pub fn learners(&self) -> &BTreeSet<NodeId> {
        &self.learners
    }

    /// Returns `true` if this is a joint configuration.
    #[must_use]
    pub fn is_joint(&self) -> bool {
        !self.outgoing.is_empty()
    }

    /// Returns `true` if `node` is an incoming or outgoing voter.
    #[must_use]
    pub fn is_voter(&self, node: NodeId) -> bool {
        self.voters.contains(&node) || self.outgoing.contains(&node)
    }

    /// Returns `true` if `node` is a voter or a learner.
    #[must_use]
    pub fn is_member(&self, node: NodeId) -> bool {
        self.is_voter(node) || self.learners.contains(&node)
    }

    /// Returns the IDs of all voters and learners.
    #[must_use]
    pub fn members(&self) -> BTreeSet<NodeId> {
        let mut members = self.voters.clone();
        members.extend(&self.outgoing);
        members.extend(&self.learners);
        members
    }

    /// Returns the size of the configuration in bytes, as counted against [`crate::Limits`].
    #[must_use]
    #[cold]
    pub fn weight(&self) -> u64 {
        let pending = self.pending.as_deref().map_or(0, Target::weight);
        let members = self.voters.len() + self.outgoing.len() + self.learners.len();
        8 * members as u64 + weight_of_info(&self.info) + pending
    }

    /// Returns `true` if the nodes that satisfy `agrees` form a quorum. A joint configuration requires a
    /// majority of each voter set (thesis §4.3).
    pub fn has_quorum(&self, agrees: impl Fn(NodeId) -> bool) -> bool {
        has_majority(&self.voters, &agrees)
            && (self.outgoing.is_empty() || has_majority(&self.outgoing, &agrees))
    }

    /// Returns `true` if a quorum cannot be formed after excluding the nodes that satisfy `refuses`.
    pub fn cannot_have_quorum(&self, refuses: impl Fn(NodeId) -> bool) -> bool {
        !self.has_quorum(|node| !refuses(node))
    }

    /// Returns the highest index replicated on a quorum. `reached` must return the match index of each voter.
    ///
    /// The entry at the returned index is not necessarily committed. The leader must also check that the
    /// entry is from its current term (paper §5.4.2).
    pub fn quorum_index(&self, reached: impl Fn(NodeId) -> Index) -> Index {
        self.quorum_value(|node| reached(node).0)
            .map_or(Index::ZERO, Index)
    }

    /// The highest number that a quorum has reached; `None` only without voters.
    pub(crate) fn quorum_value(&self, reached: impl Fn(NodeId) -> u64) -> Option<u64> {
        let incoming = majority_value(&self.voters, &reached);
        if self.outgoing.is_empty() {
            return incoming;
        }
        incoming.min(majority_value(&self.outgoing, &reached))
    }
}

impl fmt::Display for Configuration {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let kind = |node: &NodeId| self.kind(*node);
        write!(f, "voters={}", list(&self.voters, kind))?;
        if self.is_joint() {
            write!(f, " outgoing={}", list(&self.outgoing, kind))?;
        }
        if !self.learners.is_empty() {
            write!(f, " learners={}", list(&self.learners, kind))?;
        }
        match self.stage() {
            Stage::CatchingUp(target) => write!(f, " then ({target})"),
            Stage::Settled | Stage::Joint => Ok(()),
        }
    }
}

fn has_majority(set: &BTreeSet<NodeId>, agrees: impl Fn(NodeId) -> bool) -> bool {
    let agreeing = set.iter().filter(|node| agrees(**node)).count();
    agreeing >= majority(set.len())
}

/// The smallest number of voters that is more than half.
fn majority(voters: usize) -> usize {
    voters / 2 + 1
}

/// The highest value that a majority has reached.
///
/// Most sets are small: up to [`INLINE_VOTERS`] values are sorted without allocating memory.
fn majority_value(set: &BTreeSet<NodeId>, reached: impl Fn(NodeId) -> u64) -> Option<u64> {
    let mut inline = [0; INLINE_VOTERS];
    let mut heap = Vec::new();
    let values = match inline.get_mut(..set.len()) {
        Some(values) => values,
        None => {
            heap.resize(set.len(), 0);
            heap.as_mut_slice()
        }
    };
    for (value, node) in values.iter_mut().zip(set) {
        *value = reached(*node);
    }
    values.sort_unstable_by(|a, b| b.cmp(a));
    values.get(majority(set.len()) - 1).copied()
}

const INLINE_VOTERS: usize = 9;

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use std::collections::BTreeMap;

    use super::*;

    /// The definition itself: the highest value that more than half have reached.
    fn naive(set: &BTreeSet<NodeId>, reached: &BTreeMap<NodeId, u64>) -> u64 {
        let at = |node: &NodeId| reached.get(node).copied().unwrap_or(0);
        set.iter()
            .map(at)
            .filter(|value| 2 * set.iter().filter(|node| at(node) >= *value).count() > set.len())
            .max()
            .unwrap_or(0)
    }

    fn nodes(max: usize) -> impl Strategy<Value = BTreeSet<NodeId>> {
        prop::collection::btree_set((1..14_u64).prop_map(NodeId), 1..=max)
    }

    proptest! {
        #[test]
        fn quorum_index_is_what_a_majority_of_each_set_has_reached(
            voters in nodes(11),
            outgoing in prop::collection::btree_set((1..14_u64).prop_map(NodeId), 0..11),
            reached in prop::collection::btree_map((1..14_u64).prop_map(NodeId), 0..20_u64, 0..14),
        ) {
            let configuration = Configuration::joint(voters.clone(), outgoing.clone(), []).unwrap();
            let at = |node: NodeId| Index(reached.get(&node).copied().unwrap_or(0));
            let mut expected = naive(&voters, &reached);
            if !outgoing.is_empty() {
                expected = expected.min(naive(&outgoing, &reached));
            }
            prop_assert_eq!(configuration.quorum_index(at), Index(expected));
        }

        #[test]
        fn any_two_quorums_share_a_node(voters in nodes(9), a in nodes(14), b in nodes(14)) {
            let configuration = Configuration::new(voters, []).unwrap();
            let both = configuration.has_quorum(|n| a.contains(&n)) && configuration.has_quorum(|n| b.contains(&n));
            prop_assert!(!both || a.intersection(&b).next().is_some());
        }

        #[test]
        fn a_quorum_is_out_of_reach_exactly_when_the_rest_is_none(voters in nodes(9), refused in nodes(14)) {
            let configuration = Configuration::new(voters.clone(), []).unwrap();
            let rest = voters.iter().filter(|node| !refused.contains(node)).count();
            prop_assert_eq!(configuration.cannot_have_quorum(|n| refused.contains(&n)), 2 * rest <= voters.len());
        }
    }

    #[test]
    fn a_configuration_needs_a_voter_and_no_voting_learner() {
        assert_eq!(Configuration::new([], []), Err(ConfigurationError::NoVoters));
        let error = Configuration::joint([NodeId(1)], [NodeId(2)], [NodeId(2)]);
        assert_eq!(error, Err(ConfigurationError::VotingLearner(NodeId(2))));
    }
}
