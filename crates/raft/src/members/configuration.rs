//! The members of a group, and the rule by which they make a quorum.
//!
//! - A configuration is simple, with one set of voters, or joint, with an outgoing set as well. In a joint
//!   one every decision needs a majority of each set (thesis §4.3).
//! - Learners receive the log and never count.
//! - A configuration says where a change under way leads, so whoever leads next can complete it.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use crate::members::membership::{MemberInfo, MemberKind, Priority, Target, list, weight_of_info};
use crate::types::{Index, NodeId};

/// The members of a group from some entry of its log on.
///
/// Always true if built by [`Configuration::new`] or [`Configuration::joint`]: there is at least one voter,
/// no learner votes, and only members have descriptions.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Configuration {
    voters: BTreeSet<NodeId>,
    outgoing: BTreeSet<NodeId>,
    learners: BTreeSet<NodeId>,
    info: BTreeMap<NodeId, MemberInfo>,
    pending: Option<Box<Target>>,
}

/// The stage that a change of members has reached.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stage<'a> {
    /// No change is under way.
    Settled,
    /// New voters receive the log and do not vote yet. The change leads to this target.
    CatchingUp(&'a Target),
    /// Decisions need a majority of the old voters and one of the new voters.
    Joint,
}

/// The reason why sets of nodes are not a configuration.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ConfigurationError {
    /// There is no voter, so nothing could ever be decided.
    #[error("a configuration needs at least one voter")]
    NoVoters,
    /// A node is both a voter and a learner.
    #[error("{0} cannot be a voter and a learner at once")]
    VotingLearner(NodeId),
    /// All voters are witnesses, so nobody would store the data.
    #[error("a configuration needs a voter that is not a witness, since witnesses store no data")]
    OnlyWitnesses,
    /// A node has a description but is not a member.
    #[error("{0} has a description but is not a member")]
    DescribedStranger(NodeId),
}

impl Configuration {
    /// A simple configuration.
    ///
    /// # Errors
    /// If there is no voter, or a voter is also a learner.
    pub fn new(
        voters: impl IntoIterator<Item = NodeId>,
        learners: impl IntoIterator<Item = NodeId>,
    ) -> Result<Self, ConfigurationError> {
        Self::joint(voters, [], learners)
    }

    /// A joint configuration, on the way from the voters `outgoing` to `voters`. Simple if `outgoing` is
    /// empty.
    ///
    /// # Errors
    /// If there is no voter, or a voter of either set is also a learner.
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

    /// The configuration of a node that joins a group and has not heard from it yet. It has no members and
    /// never a quorum.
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

    /// True if this is [`Configuration::unknown`].
    #[must_use]
    pub fn is_unknown(&self) -> bool {
        self.voters.is_empty()
    }

    /// The same members with these descriptions. A member without one is an ordinary member.
    ///
    /// # Errors
    /// If a node with a description is not a member, or all voters are witnesses.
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

    /// The same members on the way to `pending`; `None` if no change is under way.
    #[must_use]
    pub fn with_pending(mut self, pending: Option<Target>) -> Self {
        self.pending = pending.map(Box::new);
        self
    }

    /// The description of `node`. The default one if it was never described.
    #[must_use]
    pub fn info(&self, node: NodeId) -> MemberInfo {
        self.info.get(&node).cloned().unwrap_or_default()
    }

    /// The members with descriptions.
    #[must_use]
    pub fn described(&self) -> &BTreeMap<NodeId, MemberInfo> {
        &self.info
    }

    /// The kind of `node`: a full member unless described as a witness.
    #[must_use]
    pub fn kind(&self, node: NodeId) -> MemberKind {
        self.info.get(&node).map_or(MemberKind::Full, |info| info.kind)
    }

    /// The priority of `node` as a leader.
    #[must_use]
    pub fn priority(&self, node: NodeId) -> Priority {
        self.info
            .get(&node)
            .map_or(Priority::default(), |info| info.priority)
    }

    /// The target of the change under way.
    #[must_use]
    pub fn pending(&self) -> Option<&Target> {
        self.pending.as_deref()
    }

    /// The stage that a change of members has reached.
    #[must_use]
    pub fn stage(&self) -> Stage<'_> {
        match &self.pending {
            _ if self.is_joint() => Stage::Joint,
            Some(target) => Stage::CatchingUp(target),
            None => Stage::Settled,
        }
    }

    /// The nodes that are to vote and do not yet.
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

    /// The old name of [`Self::with_learning_voters`].
    #[deprecated(since = "0.2.0", note = "renamed to `with_learning_voters`")]
    #[must_use]
    pub fn toward(&self, target: &Target) -> Self {
        self.with_learning_voters(target)
    }

    /// The first configuration on the way from this simple one to `target`: new voters are learners at first,
    /// so that they can catch up (thesis §4.2.1).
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

    /// The joint configuration, in which the voters of this simple one and those of `target` decide together
    /// (thesis §4.3). If the voters are the same, this is `target` itself.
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

    /// The simple configuration that follows this joint one.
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

    /// True if these are the members of `target` and no change is under way.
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

    /// The voters; in a joint configuration the incoming ones.
    #[must_use]
    pub fn voters(&self) -> &BTreeSet<NodeId> {
        &self.voters
    }

    /// The outgoing voters of a joint configuration; empty in a simple one.
    #[must_use]
    pub fn outgoing(&self) -> &BTreeSet<NodeId> {
        &self.outgoing
    }

    /// The members that receive the log and do not vote.
    #[must_use]
    pub fn learners(&self) -> &BTreeSet<NodeId> {
        &self.learners
    }

    /// True if two majorities are needed.
    #[must_use]
    pub fn is_joint(&self) -> bool {
        !self.outgoing.is_empty()
    }

    /// True if `node` votes, in either set.
    #[must_use]
    pub fn is_voter(&self, node: NodeId) -> bool {
        self.voters.contains(&node) || self.outgoing.contains(&node)
    }

    /// True if `node` is a voter or a learner.
    #[must_use]
    pub fn is_member(&self, node: NodeId) -> bool {
        self.is_voter(node) || self.learners.contains(&node)
    }

    /// All voters and learners, each once.
    #[must_use]
    pub fn members(&self) -> BTreeSet<NodeId> {
        let mut members = self.voters.clone();
        members.extend(&self.outgoing);
        members.extend(&self.learners);
        members
    }

    /// The size that counts towards [`crate::Limits`], in bytes.
    #[must_use]
    #[cold]
    pub fn weight(&self) -> u64 {
        let pending = self.pending.as_deref().map_or(0, Target::weight);
        let members = self.voters.len() + self.outgoing.len() + self.learners.len();
        8 * members as u64 + weight_of_info(&self.info) + pending
    }

    /// True if the nodes for which `agrees` is true are a quorum: a majority of each set of voters (thesis
    /// §4.3).
    pub fn has_quorum(&self, agrees: impl Fn(NodeId) -> bool) -> bool {
        has_majority(&self.voters, &agrees)
            && (self.outgoing.is_empty() || has_majority(&self.outgoing, &agrees))
    }

    /// True if no quorum is possible without the nodes for which `refuses` is true.
    pub fn cannot_have_quorum(&self, refuses: impl Fn(NodeId) -> bool) -> bool {
        !self.has_quorum(|node| !refuses(node))
    }

    /// The highest index that a quorum has reached, where `reached` is the index of each voter.
    ///
    /// The entry there need not be committed: a leader must also check that it is of its own term (paper
    /// §5.4.2).
    pub fn quorum_index(&self, reached: impl Fn(NodeId) -> Index) -> Index {
        self.quorum_value(|node| reached(node).0)
            .map_or(Index::ZERO, Index)
    }

    /// The old name of [`Self::quorum_index`].
    #[deprecated(since = "0.2.0", note = "renamed to `quorum_index`")]
    pub fn committed_index(&self, reached: impl Fn(NodeId) -> Index) -> Index {
        self.quorum_index(reached)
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
