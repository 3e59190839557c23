//! Decides whether a member may keep running while a `recover` line in the list names its cluster.
//!
//! The line names the *survivor*, from whose data a new cluster begins, and the last entry of its log. The survivor may
//! begin that cluster at any time, and the old cluster's later writes would be missing there. So a member takes part
//! only while the survivor answers with the old cluster's data. The line is void once the survivor has stored and
//! committed a later entry. A member whose list lacks the line learns of the recovery when the survivor refuses it, and
//! waits for the operator.

use super::{Answers, Membership, PriorData, Recovery, State, Wanted};
use crate::codec::frame::ClusterId;
use crate::roster::address_of;

/// Follows the line in a process's list.
#[derive(Debug, Default)]
pub(super) struct RecoveryWatch {
    /// A line that can never take effect.
    void: Option<Recovery>,
    /// A cluster, and the address at which its survivor has refused this member.
    pub(super) survivor: Option<(ClusterId, String)>,
}

/// The state of a recovery after a round of questions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum RecoveryStage {
    /// There is no line, or the survivor still takes part in the old cluster.
    NotStarted,
    /// The survivor may have begun a new cluster. The member stops its node, and waits.
    Unknown,
    /// The survivor has begun a new cluster. The member gives up its id, to join that one.
    Done,
}

impl RecoveryWatch {
    /// The line that may still end this cluster.
    pub(super) fn pending<'a>(&self, cluster: ClusterId, wanted: &'a Wanted) -> Option<&'a Recovery> {
        let line = wanted.recovery()?;
        (line.cluster == cluster && self.void.as_ref() != Some(line)).then_some(line)
    }

    /// The address at which a survivor of this cluster has answered.
    pub(super) fn survivor_of(&self, cluster: ClusterId) -> Option<&String> {
        let (of, address) = self.survivor.as_ref()?;
        (*of == cluster).then_some(address)
    }

    /// Judges the answers of all listed addresses, for the member `name`.
    pub(super) fn stage(
        &mut self,
        name: &str,
        cluster: ClusterId,
        wanted: &Wanted,
        answers: &Answers,
    ) -> RecoveryStage {
        // A silent survivor may still run. Forget it only if its address answers and no answer shows another cluster.
        self.survivor.take_if(|(of, address)| {
            answers.0.contains_key(address)
                && !answers
                    .0
                    .values()
                    .any(|it| it.state.has_data_of_other_cluster(*of))
        });
        let is_known = self.survivor_of(cluster).is_some();
        let Some(line) = self.pending(cluster, wanted) else {
            return if is_known {
                RecoveryStage::Unknown
            } else {
                RecoveryStage::NotStarted
            };
        };
        match wanted.named(&line.survivor).and_then(|it| answers.of(it)) {
            _ if has_survivor_bootstrapped(cluster, wanted, answers) => RecoveryStage::Done,
            _ if is_known => RecoveryStage::Unknown,
            Some(State::Member(survivor)) => {
                // Release 0.2.0 reports neither its list nor its durable index.
                let is_durable = survivor.list_checksum.is_none() || survivor.durable_index > line.last.index;
                if survivor.commit_index > line.last.index && is_durable {
                    self.void = Some(line.clone());
                }
                RecoveryStage::NotStarted
            }
            // It asks for a new id, and its newest data is still of the old cluster.
            Some(State::Unjoined(it)) if it.prior_data == PriorData::Cluster(cluster) => {
                RecoveryStage::NotStarted
            }
            Some(State::Unjoined(_)) | None if line.survivor == name => RecoveryStage::NotStarted,
            Some(State::Unjoined(_)) | None => RecoveryStage::Unknown,
        }
    }
}

/// True if the list names a survivor of `cluster`, and that is a member of another cluster now.
pub(super) fn has_survivor_bootstrapped(cluster: ClusterId, wanted: &Wanted, answers: &Answers) -> bool {
    let recovery = wanted.recovery().filter(|recovery| recovery.cluster == cluster);
    let Some(survivor) = recovery.and_then(|recovery| wanted.named(&recovery.survivor)) else {
        return false;
    };
    // The survivor's own address says nothing if an old copy has been put back there. The new cluster lists it.
    // So do the remains of any earlier cluster, but they have no leader.
    let lists_survivor = |peer: &Membership| {
        let is_there = |node| address_of(&peer.members, node).as_ref() == Some(&survivor.address);
        peer.cluster != cluster && peer.has_leader && peer.members.members().into_iter().any(is_there)
    };
    matches!(answers.of(survivor), Some(State::Member(peer)) if peer.cluster != cluster)
        || answers.members().any(lists_survivor)
}
