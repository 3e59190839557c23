//! Keeps a member stopped after a peer has refused it, because that peer's cluster has replaced the member's.
//!
//! - Either cluster may have writes that the other lacks, so the member keeps its ID and data until an operator chooses.
//! - Nothing is persisted. After a restart, the member is refused again.

use crate::codec::frame::ClusterId;
use crate::managed::Answers;

/// A peer has refused this member's connection because it has recovered the member's cluster.
#[derive(Debug)]
pub(super) struct Refusal {
    /// The refusal does not block the data of another cluster, which a mounted volume may have.
    pub(super) old_cluster: ClusterId,
    pub(super) peer_address: String,
}

impl Refusal {
    /// True if the new cluster no longer exists, for example because the operator chose to keep the old one.
    pub(super) fn is_obsolete(&self, answers: &Answers) -> bool {
        // An unreachable peer may still be running.
        let has_peer_answered = answers.0.contains_key(&self.peer_address);
        // The new cluster can continue on other members after that peer has lost its disk. Both running nodes and
        // unusable data with a readable cluster ID count.
        let other_cluster_exists = answers
            .0
            .values()
            .any(|answer| answer.state.has_data_of_other_cluster(self.old_cluster));
        has_peer_answered && !other_cluster_exists
    }
}
