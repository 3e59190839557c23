//! Checks how the cluster reacts to full disks. L4 checks that a minority of them stops no writes.

use super::{Condition, LIMIT, Liveness, Observation, ServiceRule};
use crate::invariant::Violation;

impl Liveness {
    pub(super) fn check_full_disks(&self, seen: &Observation) -> Result<(), Violation> {
        let conditions = &seen.conditions;
        let Some(((leader, _), elected)) = self.leader else {
            return Ok(());
        };
        // Members learn of each other's disks from reports, which a faulty network withholds.
        if !conditions.cuts.is_empty() || conditions.bandwidth.is_some() {
            return Ok(());
        }
        let deadline = elected.max(self.changed) + LIMIT;

        let must_hand_over =
            conditions.of(leader) == Condition::DiskFull && conditions.reaches_healthy_majority(leader);
        ServiceRule::FullLeaderHandsOver.require(!must_hand_over || seen.now <= deadline, || {
            format!("leader {leader} has a full disk but did not transfer leadership in time; {self}")
        })?;

        let can_store =
            |node: &&_| matches!(conditions.of(**node), Condition::Healthy | Condition::DiskCrawls);
        let has_quorum = conditions.nodes.keys().filter(can_store).count() > conditions.nodes.len() / 2;
        let has_written = self.members.values().any(|service| service.written > deadline);
        ServiceRule::ReserveIsKept.require(has_quorum || !has_written, || {
            format!("a write was accepted although fewer than a quorum of nodes have free disk space; {self}")
        })
    }
}
