//! Member metadata and membership change requests.
//!
//! A [`Target`] describes the desired membership. It is validated on construction: at least one voter must be
//! a full member, and no node can be both a voter and a learner.
//!
//! The leader reaches the target through a sequence of [`Configuration`]s. It adds future voters as learners,
//! enters joint consensus once they have caught up, and then switches to the new voters (thesis §4.3).

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use bytes::Bytes;

use crate::members::configuration::{Configuration, ConfigurationError};
use crate::types::NodeId;

/// Specifies whether a member stores application data.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum MemberKind {
    /// A regular member, which stores complete log entries and runs the state machine.
    #[default]
    Full,
    /// A member that votes and stores log metadata (entry indexes and terms), but no commands or state
    /// machine data. A witness never becomes leader.
    Witness,
}

/// The leader priority of a member. The leader automatically transfers leadership to an up-to-date voter with
/// a higher priority. Defaults to 0.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Priority(pub u32);

/// The metadata stored for a member in the membership configuration.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct MemberInfo {
    /// Whether the member is a full member or a witness. Cannot be changed after the member is added.
    pub kind: MemberKind,
    /// The member's leader priority. Members with higher values are preferred as leader.
    pub priority: Priority,
    /// Application-defined data, such as the member's address or name. The bytes are opaque to Raft.
    pub context: Bytes,
}

/// The desired result of a membership change: the voters, the learners and their metadata.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Target {
    voters: BTreeSet<NodeId>,
    learners: BTreeSet<NodeId>,
    info: BTreeMap<NodeId, MemberInfo>,
}

/// A condition that must hold for a membership change to start. Use a precondition to prevent concurrent
/// changes from silently overwriting each other.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Precondition {
    /// Start the change regardless of the current membership.
    Any,
    /// Start the change only if the current configuration equals this configuration, including the target of
    /// any change in progress.
    Current(Box<Configuration>),
}

impl Precondition {
    /// The size that counts towards [`crate::Limits`], in bytes.
    pub(crate) fn weight(&self) -> u64 {
        match self {
            Self::Any => 0,
            Self::Current(members) => members.weight(),
        }
    }
}

impl Target {
    /// Creates a target membership with the given voters and learners.
    ///
    /// # Errors
    /// Returns an error if there is no voter other than witnesses, or if a node is both a voter and a
    /// learner.
    pub fn new(
        voters: impl IntoIterator<Item = (NodeId, MemberInfo)>,
        learners: impl IntoIterator<Item = (NodeId, MemberInfo)>,
    ) -> Result<Self, ConfigurationError> {
        let voters: BTreeMap<_, _> = voters.into_iter().collect();
        let learners: BTreeMap<_, _> = learners.into_iter().collect();
        if let Some(node) = learners.keys().find(|node| voters.contains_key(node)) {
            return Err(ConfigurationError::VotingLearner(*node));
        }
        Self {
            voters: voters.keys().copied().collect(),
            learners: learners.keys().copied().collect(),
            info: voters.into_iter().chain(learners).collect(),
        }
        .checked()
    }

    /// Returns the membership of `configuration` as a starting point for a new change. If a membership change
    /// is already in progress, returns the target of that change.
    #[must_use]
    pub fn of(configuration: &Configuration) -> Self {
        if let Some(target) = configuration.pending() {
            return target.clone();
        }
        let info = |node: &NodeId| (*node, configuration.info(*node));
        let (voters, learners) = (configuration.voters(), configuration.learners());
        Self {
            voters: voters.clone(),
            learners: learners.clone(),
            info: voters.iter().chain(learners).map(info).collect(),
        }
    }

    /// Adds or updates `node` as a voter. If the node is a learner, it is promoted.
    ///
    /// # Errors
    /// Returns an error if all voters would be witnesses.
    pub fn with_voter(mut self, node: NodeId, info: MemberInfo) -> Result<Self, ConfigurationError> {
        self.learners.remove(&node);
        self.voters.insert(node);
        self.info.insert(node, info);
        self.checked()
    }

    /// Adds or updates `node` as a learner that is not promoted automatically. If the node is a voter, it is
    /// demoted.
    ///
    /// # Errors
    /// Returns an error if no voter other than witnesses would remain.
    pub fn with_learner(mut self, node: NodeId, info: MemberInfo) -> Result<Self, ConfigurationError> {
        self.voters.remove(&node);
        self.learners.insert(node);
        self.info.insert(node, info);
        self.checked()
    }

    /// Removes `node` from the target membership.
    ///
    /// # Errors
    /// Returns an error if no voter other than witnesses would remain.
    pub fn without(mut self, node: NodeId) -> Result<Self, ConfigurationError> {
        self.voters.remove(&node);
        self.learners.remove(&node);
        self.info.remove(&node);
        self.checked()
    }

    /// Returns the voters in the target membership.
    #[must_use]
    pub fn voters(&self) -> &BTreeSet<NodeId> {
        &self.voters
    }

    /// Returns the learners in the target membership.
    #[must_use]
    pub fn learners(&self) -> &BTreeSet<NodeId> {
        &self.learners
    }

    /// Returns the member metadata, keyed by node ID.
    #[must_use]
    pub fn info(&self) -> &BTreeMap<NodeId, MemberInfo> {
        &self.info
    }

    /// Returns the size of the target membership in bytes, as counted against [`crate::Limits`].
    #[must_use]
    pub fn weight(&self) -> u64 {
        8 * (self.voters.len() + self.learners.len()) as u64 + weight_of_info(&self.info)
    }

    fn checked(self) -> Result<Self, ConfigurationError> {
        if self.voters.is_empty() {
            return Err(ConfigurationError::NoVoters);
        }
        let keeps_data = |node: &NodeId| {
            self.info
                .get(node)
                .is_none_or(|info| info.kind == MemberKind::Full)
        };
        if self.voters.iter().any(keeps_data) {
            Ok(self)
        } else {
            Err(ConfigurationError::OnlyWitnesses)
        }
    }
}

/// The size of descriptions that counts towards [`crate::Limits`], in bytes.
pub(crate) fn weight_of_info(info: &BTreeMap<NodeId, MemberInfo>) -> u64 {
    info.values().map(|info| 16 + info.context.len() as u64).sum()
}

impl fmt::Display for Target {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let kind = |node: &NodeId| self.info.get(node).map_or(MemberKind::Full, |info| info.kind);
        write!(f, "voters={}", list(&self.voters, kind))?;
        if !self.learners.is_empty() {
            write!(f, " learners={}", list(&self.learners, kind))?;
        }
        Ok(())
    }
}

/// The members of a set as text, with a `w` after each witness.
pub(crate) fn list(set: &BTreeSet<NodeId>, kind: impl Fn(&NodeId) -> MemberKind) -> String {
    let name = |node: &NodeId| match kind(node) {
        MemberKind::Full => node.to_string(),
        MemberKind::Witness => format!("{node}w"),
    };
    let names: Vec<String> = set.iter().map(name).collect();
    format!("({})", names.join(" "))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn info(kind: MemberKind) -> MemberInfo {
        MemberInfo {
            kind,
            ..MemberInfo::default()
        }
    }

    #[test]
    fn somebody_who_keeps_the_data_votes() {
        let alone = Target::new([(NodeId(1), info(MemberKind::Witness))], []);
        assert_eq!(alone, Err(ConfigurationError::OnlyWitnesses));
        let two = Target::new(
            [
                (NodeId(1), info(MemberKind::Full)),
                (NodeId(2), info(MemberKind::Witness)),
            ],
            [],
        )
        .unwrap();
        assert_eq!(
            two.clone().without(NodeId(1)),
            Err(ConfigurationError::OnlyWitnesses)
        );
        assert_eq!(two.to_string(), "voters=(n1 n2w)");
    }

    #[test]
    fn a_member_is_either_a_voter_or_a_learner() {
        let target = Target::new([(NodeId(1), MemberInfo::default())], []).unwrap();
        let learns = target
            .clone()
            .with_learner(NodeId(2), MemberInfo::default())
            .unwrap();
        assert_eq!(learns.to_string(), "voters=(n1) learners=(n2)");
        let votes = learns.with_voter(NodeId(2), MemberInfo::default()).unwrap();
        assert_eq!(votes.to_string(), "voters=(n1 n2)");
        assert_eq!(votes.without(NodeId(2)).unwrap(), target);
    }
}
