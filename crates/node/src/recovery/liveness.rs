//! Distinguishes a member that may be lost from one that this machine cannot talk to.
//!
//! A member without a report can be neither fenced nor compared. A new cluster may leave it behind only if the network
//! has found no process at its address, or if the operator has abandoned it by name.

use std::collections::BTreeMap;

use super::{PlanError, SourceId, Survey};

/// What a failed request shows about a member's process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Liveness {
    /// The connection was refused or timed out. The member is lost, or is behind a network partition.
    Absent,
    /// The request never left this machine, or the port accepted it and did not respond.
    Unknown,
    /// A process has responded, if only by rejecting the handshake, or holds the lock of the data directory.
    Running,
}

impl Survey {
    /// True if the member is running, although it has no report.
    #[must_use]
    pub fn is_running_unexamined(&self, name: &str) -> bool {
        self.liveness.get(name) == Some(&Liveness::Running)
    }

    /// Fails if a new cluster would leave a member behind that may still be serving the old one.
    pub(super) fn check_missing_members(&self) -> Result<(), PlanError> {
        let mut reasons = BTreeMap::new();
        for source in &self.unreachable {
            if let SourceId::Member(name, _) = &source.id
                && self.is_missing(name)
                && self
                    .liveness
                    .get(name)
                    .is_some_and(|found| *found != Liveness::Absent)
            {
                reasons.insert(name.clone(), source.reason.clone());
            }
        }
        if reasons.is_empty() {
            Ok(())
        } else {
            Err(PlanError::MayBeRunning(reasons))
        }
    }
}

/// Lists members, each with the reason why it has no report.
pub(super) fn list(reasons: &BTreeMap<String, String>) -> String {
    let members = reasons
        .iter()
        .map(|(name, reason)| format!("member {name:?} ({reason})"));
    Vec::from_iter(members).join(" and ")
}
