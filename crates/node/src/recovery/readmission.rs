//! How a member of an unmanaged cluster gets a new member ID after a recovery has told it to [`Rejoin`].
//!
//! The process is an *applicant*. It asks the cluster's members to add it, and each of them calls its address back to
//! learn who is there. The applicant repeats the request until a committed configuration includes its ID.
//!
//! # Invariants
//!
//! - An ID starts in an empty directory at most once. It is random, and only the identity file stores it.
//! - The old data is set aside only after the new ID is committed.
//! - Only one applicant is added at a time, and it votes only after it has caught up.

use quorate_raft::{Configuration, ConfigurationError, MemberInfo, MemberKind, NodeId, Status, Target};

use super::{Data, MemberReport, Rejoin};
use crate::codec::MemberContext;
use crate::codec::frame::ClusterId;
use crate::managed::{Assignment, Directory};
use crate::storage::StorageError;

/// A process that waits to be added to an unmanaged cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Applicant {
    /// The member name.
    pub name: String,
    /// The cluster that it was told to join.
    pub cluster: ClusterId,
    /// Its new member ID.
    pub node: NodeId,
    /// The kind of member that it was, as far as it knows.
    pub kind: MemberKind,
    /// True if it was a learner, as far as it knows.
    pub is_learner: bool,
}

/// What a running member does about an applicant.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Readmission {
    /// The current configuration is committed, and includes the applicant.
    Admitted,
    /// Propose this membership, on the condition that the configuration has not changed.
    Propose(Target),
}

/// The reason why an applicant is not added now.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum NotAdmitted {
    /// The member that was asked is not in the applicant's cluster.
    #[error("the member belongs to another cluster")]
    OtherCluster,
    /// No change can be committed.
    #[error("the cluster has no leader")]
    NoLeader,
    /// Another member is being added or removed.
    #[error(
        "a membership change is in progress; if it waits for a member that will never start, remove that member"
    )]
    ChangeInProgress,
    /// The applicant would replace a member that is known to be running.
    #[error("a running member has the same name or peer address")]
    Duplicate,
    /// The resulting membership would be invalid.
    #[error(transparent)]
    Invalid(#[from] ConfigurationError),
}

impl Rejoin {
    /// True if a node with this identity may run.
    #[must_use]
    pub fn allows(&self, cluster: ClusterId, node: NodeId) -> bool {
        cluster == self.cluster && Some(node) != self.retired
    }

    /// True if `data` has a configuration with the new ID, so that its node can start without asking the cluster.
    #[must_use]
    pub fn is_stored_in(&self, data: &Data) -> bool {
        let identity = data.cluster().zip(data.membership.as_ref());
        identity
            .is_some_and(|(cluster, (node, members))| self.allows(cluster, *node) && members.is_member(*node))
    }

    /// Returns the new ID if a node has already started with it. The applicant must keep that ID after a crash, because
    /// the cluster may be counting on its vote.
    #[must_use]
    pub fn started_id(&self, directory: &Directory) -> Option<NodeId> {
        let owner = directory.owner()?;
        self.allows(owner.cluster, owner.node).then_some(owner.node)
    }
}

impl MemberReport {
    /// True if the member is a permanent learner in the latest of its configurations that includes it.
    #[must_use]
    pub fn was_learner(&self) -> bool {
        let newest_first = self.current().into_iter().chain(self.data.values().rev());
        newest_first
            .filter_map(|data| data.membership.as_ref())
            .find(|(node, members)| members.is_member(*node))
            .is_some_and(|(node, members)| Target::of(members).learners().contains(node))
    }
}

impl Applicant {
    /// Decides what the node of `cluster` with this `status` does. The applicant must have answered at `address`, which
    /// the node must already know as that of a current or former member.
    ///
    /// # Errors
    /// See [`NotAdmitted`].
    pub fn decide(
        &self,
        address: &str,
        cluster: ClusterId,
        status: &Status,
    ) -> Result<Readmission, NotAdmitted> {
        let members = &status.configuration;
        if cluster != self.cluster {
            return Err(NotAdmitted::OtherCluster);
        }
        if status.configuration_index > status.commit_index {
            return Err(NotAdmitted::ChangeInProgress);
        }
        if members.is_member(self.node) {
            return Ok(Readmission::Admitted);
        }
        let leader = status.leader.ok_or(NotAdmitted::NoLeader)?;
        self.target(address, members, [status.id, leader])
            .map(Readmission::Propose)
    }

    /// Makes the directory ready for a node with the new ID, which the committed configuration `members` includes.
    ///
    /// After a crash before the node has stored its ID, the process applies with another one, which replaces this one.
    ///
    /// # Errors
    /// Fails if the disk fails or is too full.
    pub fn accept(&self, members: Configuration, directory: &Directory) -> Result<Assignment, StorageError> {
        assert!(members.is_member(self.node), "{} has not been added", self.node);
        if directory.owner().is_none_or(|owner| owner.node != self.node) {
            directory.set_aside()?;
        }
        Ok(Assignment {
            cluster: self.cluster,
            node: self.node,
            members,
        })
    }

    fn target(
        &self,
        address: &str,
        members: &Configuration,
        running: [NodeId; 2],
    ) -> Result<Target, NotAdmitted> {
        let target = Target::of(members);
        let find = |is_match: &dyn Fn(MemberContext) -> bool| {
            let found = target
                .info()
                .iter()
                .find(|(_, info)| is_match(MemberContext::of(info)));
            found.map(|(node, _)| *node)
        };
        // The address has been verified, so it takes precedence. A member that was added by hand may have no name.
        let replaced = find(&|member| member.addresses.iter().any(|other| other == address))
            .or_else(|| find(&|member| member.name == self.name));
        if replaced.is_some_and(|node| running.contains(&node)) {
            return Err(NotAdmitted::Duplicate);
        }
        // An ID that this applicant lost in a crash will never catch up, so it must not block its successor.
        let is_adding_another = members.newcomers().iter().any(|node| Some(*node) != replaced);
        if members.is_unknown() || members.is_joint() || is_adding_another {
            return Err(NotAdmitted::ChangeInProgress);
        }

        let info = MemberInfo {
            kind: replaced.map_or(self.kind, |node| members.kind(node)),
            ..MemberContext::at(&self.name, address).into_info()
        };
        let is_learner = replaced.map_or(self.is_learner, |node| target.learners().contains(&node));
        let target = if is_learner {
            target.with_learner(self.node, info)?
        } else {
            target.with_voter(self.node, info)?
        };
        Ok(replaced.into_iter().try_fold(target, Target::without)?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Has the voters "a" and "b", and the witness "c". Each member's address is its name.
    fn cluster() -> Configuration {
        let info = |name, kind| MemberInfo {
            kind,
            ..MemberContext::at(name, name).into_info()
        };
        let members = [
            (NodeId(1), info("a", MemberKind::Full)),
            (NodeId(2), info("b", MemberKind::Full)),
            (NodeId(3), info("c", MemberKind::Witness)),
        ];
        Configuration::new([1, 2, 3].map(NodeId), [])
            .unwrap()
            .with_info(members)
            .unwrap()
    }

    fn apply(name: &str, address: &str, node: u64, members: &Configuration) -> Result<Target, NotAdmitted> {
        let applicant = Applicant {
            name: name.into(),
            cluster: ClusterId(7),
            node: NodeId(node),
            kind: MemberKind::Full,
            is_learner: name == "learner",
        };
        applicant.target(address, members, [NodeId(1); 2])
    }

    #[test]
    fn learner_stays_one_unless_it_replaces_a_voter() {
        for (address, expected) in [("new", true), ("b", false)] {
            let target = apply("learner", address, 9, &cluster()).unwrap();
            assert_eq!(target.learners().contains(&NodeId(9)), expected);
        }
    }

    #[test]
    fn applicant_replaces_the_member_with_its_address_or_name_and_keeps_its_kind() {
        for (name, address) in [("c", "moved"), ("renamed", "c"), ("b", "c")] {
            let target = apply(name, address, 9, &cluster()).unwrap();
            assert_eq!(*target.voters(), [1, 2, 9].map(NodeId).into());
            assert_eq!(target.info()[&NodeId(9)].kind, MemberKind::Witness);
        }
        assert_eq!(apply("a", "moved", 9, &cluster()), Err(NotAdmitted::Duplicate));
    }

    #[test]
    fn pending_addition_blocks_other_applicants_but_not_a_restarted_one() {
        let pending = cluster().with_learning_voters(&apply("b", "b", 8, &cluster()).unwrap());
        assert_eq!(apply("c", "c", 9, &pending), Err(NotAdmitted::ChangeInProgress));
        let target = apply("b", "b", 9, &pending).unwrap();
        assert_eq!(*target.voters(), [1, 3, 9].map(NodeId).into());
    }
}
