//! Decides whether a member may run while its cluster may be being replaced after quorum loss. Performs no I/O.
//!
//! An operator starts a recovery by adding a `recover` line to the members file ([`Wanted`]). The line names the old
//! cluster, the *survivor* whose data bootstraps the new cluster, and the last entry in the survivor's log. The
//! survivor acts only while its log ends at that entry. If the other members came back and formed a quorum without
//! it, they would acknowledge writes that the new cluster lacks: split brain.
//!
//! # Invariants
//!
//! - A member whose file has the line stops after a round of status requests in which the survivor does not answer with
//!   the old cluster's data, unless the line can no longer take effect. A running node continues until that round ends.
//!   The survivor itself is exempt, because only a running node starts a recovery.
//! - A member whose file lacks the line learns of the recovery when the survivor refuses its connection. It then waits
//!   for the operator. Only the line authorizes it to give up its member ID.
//! - Nothing is persisted. After a restart, the member reads the line again or is refused again.

use super::{Answers, Membership, PriorData, Recovery, State, Wanted};
use crate::codec::frame::ClusterId;
use crate::roster::address_of;

/// What a process has learned about the recovery of its cluster.
#[derive(Debug, Default)]
pub(super) struct RecoveryWatch {
    /// A line that can never take effect. It is remembered so that a later outage of its survivor stops no member.
    expired_line: Option<Recovery>,
    /// Set by the caller when a refusal stops the node, and cleared by it whenever a node starts.
    pub(super) refusal: Option<Refusal>,
}

/// A peer has refused this member's connection because it has recovered the member's cluster.
#[derive(Debug)]
pub(super) struct Refusal {
    pub(super) old_cluster: ClusterId,
    pub(super) survivor_address: String,
}

/// How far a recovery has progressed, according to the latest answers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum RecoveryStage {
    /// No recovery is requested, or the survivor still belongs to the old cluster. The member may run.
    NotStarted,
    /// The survivor may have bootstrapped a new cluster. The member stops its node, but keeps its ID and data.
    Unknown,
    /// The survivor has bootstrapped a new cluster. The member gives up its ID in order to join that cluster.
    Done,
}

impl RecoveryWatch {
    /// Returns the line that may still replace `cluster`. The new cluster has another ID, and so ignores the line.
    pub(super) fn pending<'a>(&self, cluster: ClusterId, wanted: &'a Wanted) -> Option<&'a Recovery> {
        let line = wanted.recovery()?;
        let is_expired = self.expired_line.as_ref() == Some(line);
        (line.cluster == cluster && !is_expired).then_some(line)
    }

    /// Returns the address of the survivor of `cluster`, if it has refused this member. The cluster IDs differ only if
    /// the directory has received another cluster's data since the refusal, with no node started in between, for
    /// example because a volume was mounted. The refusal must not block that data.
    pub(super) fn survivor_of(&self, cluster: ClusterId) -> Option<&String> {
        let refusal = self.refusal.as_ref()?;
        (refusal.old_cluster == cluster).then_some(&refusal.survivor_address)
    }

    /// Evaluates the answers from the addresses in the members file, for the member `name` of `cluster`.
    pub(super) fn stage(
        &mut self,
        name: &str,
        cluster: ClusterId,
        wanted: &Wanted,
        answers: &Answers,
    ) -> RecoveryStage {
        // Otherwise the member would wait until it is restarted, even though the new cluster is gone.
        self.refusal.take_if(|refusal| refusal.is_obsolete(answers));

        let line = self.pending(cluster, wanted);
        // `has_survivor_bootstrapped` also accepts an expired line, which must not authorize giving up the ID here.
        if line.is_some() && has_survivor_bootstrapped(cluster, wanted, answers) {
            return RecoveryStage::Done;
        }
        // The refusal proves a recovery that the check above did not confirm. Either cluster may have writes that the
        // other lacks, so without a line the operator has to choose between them.
        if self.survivor_of(cluster).is_some() {
            return RecoveryStage::Unknown;
        }
        let Some(line) = line else {
            return RecoveryStage::NotStarted;
        };

        // A `Member` runs a node. An `Unjoined` process has no usable data, and `prior_data` describes its newest
        // unusable data. `None` means that no process with the survivor's name answered at its address.
        match wanted.named(&line.survivor).and_then(|listed| answers.of(listed)) {
            // The survivor has not recovered yet. Running lets the old cluster regain its quorum without losing writes.
            Some(State::Member(survivor)) => {
                assert_eq!(
                    survivor.cluster, cluster,
                    "a survivor in another cluster has completed the recovery"
                );
                if has_passed(survivor, line) {
                    self.expired_line = Some(line.clone());
                }
                RecoveryStage::NotStarted
            }
            // The survivor's newest data is still from the old cluster, which must run to give it a new ID.
            Some(State::Unjoined(joiner)) if joiner.prior_data == PriorData::Cluster(cluster) => {
                RecoveryStage::NotStarted
            }
            // Only a running node starts a recovery, so the survivor must not wait for its own answer.
            Some(State::Unjoined(_)) | None if line.survivor == name => RecoveryStage::NotStarted,
            // The survivor may run a new cluster behind a partition, or may have lost its disk after creating one.
            Some(State::Unjoined(_)) | None => RecoveryStage::Unknown,
        }
    }
}

impl Refusal {
    /// True if the new cluster no longer exists, for example because the operator chose to keep the old one.
    fn is_obsolete(&self, answers: &Answers) -> bool {
        // An unreachable survivor may still be running.
        let survivor_answered = answers.0.contains_key(&self.survivor_address);
        // The new cluster can continue on other members after the survivor has lost its disk. Both running nodes and
        // unusable data with a readable cluster ID count.
        let other_cluster_exists = answers
            .0
            .values()
            .any(|answer| answer.state.has_data_of_other_cluster(self.old_cluster));
        survivor_answered && !other_cluster_exists
    }
}

/// True if the survivor's log can never again end at the entry in `line`.
fn has_passed(survivor: &Membership, line: &Recovery) -> bool {
    // A later entry could be truncated unless it is committed, and lost in a crash unless it is durable.
    let is_committed = survivor.commit_index > line.last.index;
    let is_durable = survivor.durable_index > line.last.index;
    // Release 0.2.0 reports neither a checksum nor a durable index, so its line would never expire.
    let omits_durable_index = survivor.list_checksum.is_none();
    is_committed && (is_durable || omits_durable_index)
}

/// True if the members file names a survivor of `cluster`, and that survivor is a member of another cluster.
pub(super) fn has_survivor_bootstrapped(cluster: ClusterId, wanted: &Wanted, answers: &Answers) -> bool {
    // The line may stay in the file after the recovery. Without the filter, a member of the new cluster could give up
    // its ID when the survivor is restarted from a copy of its old data.
    let line = wanted.recovery().filter(|line| line.cluster == cluster);
    // The parser rejects a line whose survivor is not listed, so this returns only if there is no such line.
    let Some(survivor) = line.and_then(|line| wanted.named(&line.survivor)) else {
        return false;
    };
    // A recovery always creates a new cluster ID. The survivor's own answer counts even before it has a leader.
    if matches!(answers.of(survivor), Some(State::Member(peer)) if peer.cluster != cluster) {
        return true;
    }

    // The survivor may be down, or may have been restarted from an old copy of its directory. The new cluster's
    // configuration still has its address. So do leftover members of earlier clusters, but those have no leader.
    // Without the address check, an unrelated cluster at a mistyped address would make this member give up its ID.
    answers.members().any(|peer| {
        let has_survivor_address = |node| address_of(&peer.members, node).as_ref() == Some(&survivor.address);
        let is_other_live_cluster = peer.cluster != cluster && peer.has_leader;
        is_other_live_cluster && peer.members.members().into_iter().any(has_survivor_address)
    })
}
