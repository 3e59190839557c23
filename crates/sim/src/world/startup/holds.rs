//! Checks that no member serves data that its reachable backup contradicts (G21).
//!
//! The simulator finds out for itself how far the backup extends when a process starts. Until that process follows a
//! leader, it must not serve a shorter log, campaign with one, or vote for one. The check does not depend on Raft's
//! guarantees, so it continues after a rollback.

use std::collections::BTreeMap;

use quorate_node::codec::frame::ClusterId;
use quorate_raft::{Event, Index, NodeId, RoleKind, Term};

use crate::invariant::Violation;
use crate::liveness::ServiceRule;
use crate::world::cluster::Cluster;

/// What the backup has shown to each starting process.
#[derive(Default)]
pub(in crate::world) struct HoldChecker {
    /// The end of the backup at the start of each machine's process, until that process follows a leader.
    backed_up: BTreeMap<NodeId, Index>,
    /// The end of each candidate's log. If a rollback repeats a campaign, the longer log counts.
    campaigns: BTreeMap<(ClusterId, NodeId, Term), Index>,
}

impl HoldChecker {
    /// Records the end of the backup for the next node of `machine`. `None` means that the backup is no evidence.
    pub(in crate::world) fn note_start(&mut self, machine: NodeId, backed_up: Option<Index>) {
        self.backed_up.remove(&machine);
        self.backed_up.extend(backed_up.map(|index| (machine, index)));
    }

    /// Checks a turn of the node on `machine`.
    pub(in crate::world) fn check_turn(
        &mut self,
        cluster: &Cluster,
        machine: NodeId,
        events: &[Event],
    ) -> Result<(), Violation> {
        let server = cluster.server(machine);
        let (cluster_id, member) = server.owner;
        let process = server.process.as_ref().expect("it has just had a turn");
        let view = process.view();
        // A sole voter wins in the turn in which it campaigns, and appends an entry.
        let own_last = Index(view.last.index.0 - u64::from(view.role == RoleKind::Leader));

        for event in events {
            if let Event::BecameCandidate { term } = event {
                let last = self.campaigns.entry((cluster_id, member, *term)).or_default();
                *last = own_last.max(*last);
                self.check_log(machine, own_last, "campaigned with")?;
            }
            if let Event::VoteGranted { term, to } = event
                && let Some(last) = self.campaigns.get(&(cluster_id, *to, *term))
            {
                self.check_log(machine, *last, "voted for")?;
            }
        }
        if view.leader.is_some() {
            self.backed_up.remove(&machine);
        } else if process.serves() {
            self.check_log(machine, own_last, "served local reads from")?;
        }
        Ok(())
    }

    fn check_log(&self, machine: NodeId, last: Index, action: &str) -> Result<(), Violation> {
        let Some(backed_up) = self.backed_up.get(&machine) else {
            return Ok(());
        };
        ServiceRule::BackupIsHeeded.require(last >= *backed_up, || {
            format!(
                "{machine} {action} a log that ends at index {last}, although the backup was reachable at its \
                 start and had entries up to index {backed_up}"
            )
        })
    }
}
