//! The conditions under which all members can confirm an operation without a log entry (ADR 0005).
//!
//! If every member of a view reports an equal view, the leader among them knows every committed entry, as with a read
//! index. The server and the simulator use this to renew leases in memory.

use std::collections::BTreeSet;

use quorate_raft::{Configuration, EntryId, MemberKind, NodeId, Status, Term};

/// The part of their Raft state on which all members must agree.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClusterView {
    /// The current term.
    pub term: Term,
    /// The members that must confirm.
    pub members: BTreeSet<NodeId>,
}

impl ClusterView {
    /// The view of a member that has applied the log through `applied`, or `None` if the member must not confirm.
    /// `status` must have been read after the operation began.
    #[must_use]
    pub fn of(status: &Status, applied: EntryId) -> Option<Self> {
        let leader = status.leader?;
        let members = full_members(&status.configuration);
        // A member whose removal is not committed could still lead, without having confirmed.
        let is_settled = status.configuration_index <= status.commit_index && members.contains(&leader);
        // Thesis §6.4: a leader knows the commit index only once an entry of its own term is committed.
        let is_up_to_date = applied.term >= status.term && applied.index >= status.commit_index;
        let may_confirm = is_settled && (leader != status.id || is_up_to_date);
        may_confirm.then_some(Self {
            term: status.term,
            members,
        })
    }
}

/// The members that apply commands, which is all but the witnesses.
#[must_use]
pub fn full_members(configuration: &Configuration) -> BTreeSet<NodeId> {
    let mut members = configuration.members();
    members.retain(|node| configuration.kind(*node) == MemberKind::Full);
    members
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::sync::Arc;

    use quorate_raft::{Index, Load, MemberInfo, RoleKind};

    use super::*;

    const COMMITTED: EntryId = EntryId {
        index: Index(10),
        term: Term(3),
    };

    /// The status of member 1. Member 3 is a witness, and member 4 is a learner.
    fn led_by(leader: u64) -> Status {
        let witness = MemberInfo {
            kind: MemberKind::Witness,
            ..MemberInfo::default()
        };
        let members = Configuration::new([1, 2, 3].map(NodeId), [NodeId(4)]).unwrap();
        Status {
            id: NodeId(1),
            term: COMMITTED.term,
            role: if leader == 1 {
                RoleKind::Leader
            } else {
                RoleKind::Follower
            },
            leader: Some(NodeId(leader)),
            commit_index: COMMITTED.index,
            applied_index: Index::ZERO,
            last: COMMITTED,
            durable_index: COMMITTED.index,
            base: EntryId::ZERO,
            snapshot: EntryId::ZERO,
            configuration: Arc::new(members.with_info([(NodeId(3), witness)]).unwrap()),
            configuration_index: COMMITTED.index,
            removed: false,
            refuses: None,
            progress: BTreeMap::new(),
            load: Load::default(),
        }
    }

    #[test]
    fn view_includes_learners_but_not_witnesses() {
        let view = ClusterView::of(&led_by(1), COMMITTED).unwrap();
        assert_eq!(view.term, Term(3));
        assert_eq!(view.members, BTreeSet::from([1, 2, 4].map(NodeId)));
    }

    #[test]
    fn only_the_leader_must_have_applied_all_commits_and_an_entry_of_its_term() {
        for applied in [EntryId::new(Index(9), Term(3)), EntryId::new(Index(10), Term(2))] {
            assert_eq!(ClusterView::of(&led_by(1), applied), None);
            assert!(ClusterView::of(&led_by(2), applied).is_some());
        }
    }

    #[test]
    fn leader_must_be_a_known_full_member() {
        for leader in [None, Some(NodeId(3)), Some(NodeId(9))] {
            assert_eq!(ClusterView::of(&Status { leader, ..led_by(2) }, COMMITTED), None);
        }
    }

    #[test]
    fn membership_must_be_committed() {
        let status = Status {
            configuration_index: Index(11),
            ..led_by(2)
        };
        assert_eq!(ClusterView::of(&status, COMMITTED), None);
    }
}
