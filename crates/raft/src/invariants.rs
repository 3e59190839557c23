//! Invariant checks for the state and state transitions of a single node.
//!
//! Tests and the simulator run these checks after every step. Safety properties that involve multiple nodes
//! (paper, figure 3) are checked by the simulator, which has access to the whole cluster. Invariant IDs such
//! as I6 are defined in `docs/internals/simulator.md` in the repository.

use std::fmt;

use crate::node::Node;
use crate::status::RoleKind;
use crate::types::{EntryId, Index, NodeId, Term};

/// The subset of a node's state that [`check_step`] compares before and after a step.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct View {
    /// The node ID.
    pub id: NodeId,
    /// The node's current term.
    pub term: Term,
    /// The candidate that the node voted for in the current term, if any.
    pub vote: Option<NodeId>,
    /// The node's current role.
    pub role: RoleKind,
    /// The ID of the current leader, if known. A leader reports its own ID.
    pub leader: Option<NodeId>,
    /// The highest log index known to be committed.
    pub commit_index: Index,
    /// The highest log index applied to the state machine.
    pub applied_index: Index,
    /// The ID of the last log entry.
    pub last: EntryId,
}

/// Checks the invariants that must hold in every state of a node. The cost is linear in the number of log
/// entries in memory.
///
/// # Panics
/// Panics if an invariant is violated.
pub fn check_state(node: &Node) {
    node.check();
    let view = node.view();
    assert!(
        view.last.term <= view.term,
        "the term of the last log entry is higher than the current term: {view}"
    );
    match view.role {
        RoleKind::Leader => assert_eq!(
            view.leader,
            Some(view.id),
            "leader does not report itself as the leader: {view}"
        ),
        RoleKind::Candidate => assert_eq!(
            view.vote,
            Some(view.id),
            "candidate did not vote for itself: {view}"
        ),
        RoleKind::PreCandidate => assert_eq!(view.leader, None, "pre-candidate still has a leader: {view}"),
        RoleKind::Follower => assert_ne!(
            view.leader,
            Some(view.id),
            "follower reports itself as the leader: {view}"
        ),
    }
}

/// Checks that the state transition from `before` to `after` is valid. Both views must come from the same
/// node, with no restart in between.
///
/// # Panics
/// Panics if the term, commit index or applied index decreased, if the vote changed within a term, or if a
/// leader truncated its log.
pub fn check_step(before: &View, after: &View) {
    assert!(
        before.term <= after.term,
        "I6 term decreased: {before} -> {after}"
    );
    assert!(
        before.commit_index <= after.commit_index,
        "I6 commit index decreased: {before} -> {after}"
    );
    assert!(
        before.applied_index <= after.applied_index,
        "I6 applied index decreased: {before} -> {after}"
    );
    if before.term == after.term {
        assert!(
            before.vote.is_none() || before.vote == after.vote,
            "I6 vote changed within a term: {before} -> {after}"
        );
        if before.role == RoleKind::Leader && after.role == RoleKind::Leader {
            assert!(
                before.last.index <= after.last.index,
                "I2 leader truncated its own log: {before} -> {after}"
            );
        }
    }
}

impl fmt::Display for View {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}@{} {:?}", self.id, self.term, self.role)?;
        match self.vote {
            Some(vote) => write!(f, " vote={vote}")?,
            None => write!(f, " vote=none")?,
        }
        write!(
            f,
            " commit={} applied={} last={}",
            self.commit_index, self.applied_index, self.last
        )
    }
}
