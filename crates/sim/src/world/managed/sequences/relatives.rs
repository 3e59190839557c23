//! The inquiries with which a node learns its cluster's ancestry, and finds successors and rivals.

use quorate_node::managed::Stop;
use quorate_node::succession::{Discovery, Provenance};
use quorate_raft::RoleKind;

use crate::liveness::ServiceRule;
use crate::scenario::Scenario;
use crate::world::World;
use crate::world::managed::{Checked, letter, machine};

impl World {
    /// Runs one round. Only the clusters of the scenario `recovery` record an ancestry.
    pub(super) fn ask_relatives(&mut self, host: usize) -> Checked {
        if self.env.scenario() != Scenario::Recovery || self.hosts.peers(host).is_none() {
            return Ok(());
        }
        let mut answers = Vec::new();
        let mut has_met_other_leader = false;
        let is_reachable = |peer: &usize| *peer != host && self.cluster.connects(host, *peer);
        for peer in self.hosts.hosts().filter(is_reachable) {
            let Some(node) = self.cluster.node(peer) else {
                continue;
            };
            let provenance = node.admission.relatives.provenance();
            let is_other = self.cluster.cluster_of(peer) != self.cluster.cluster_of(host);
            has_met_other_leader |= is_other && provenance.is_active && node.role() == RoleKind::Leader;
            answers.push((format!("{}:2380", letter(peer)), provenance.clone()));
        }

        self.note_successor(host, &answers);

        let disk = self.cluster.server(machine(host)).disk.clone();
        let roster = &self.hosts.peers(host).expect("the node runs").roster;
        let node = self.cluster.running(machine(host));
        let status = node.driver.status();
        node.admission.note_status(&status);
        let relatives = &mut node.admission.relatives;
        let discovery = relatives.end_round(&answers, roster);
        if relatives.end_sibling_check() {
            node.driver.end_election_hold();
        }
        match discovery {
            Some((address, Discovery::Replaced)) => self.leave(
                host,
                "a recovery has replaced the cluster",
                Stop::Recovered(address),
            ),
            Some((_, Discovery::Ancestry(ancestry))) => {
                if ancestry.write(&disk).is_ok() {
                    relatives.on_ancestry_saved(ancestry);
                }
                Ok(())
            }
            None => {
                let must_report = has_met_other_leader && status.role == RoleKind::Leader;
                let is_reported = relatives.finding(status.id).is_some();
                ServiceRule::SplitBrainIsReported.require_of(
                    host,
                    is_reported || !must_report,
                    || "met the leader of another cluster, but its health does not report split brain",
                )
            }
        }
    }

    /// G1 lets a node keep running if it had a leader when it first learned of a recovery. An inquiry can precede the
    /// handshake that tells it.
    fn note_successor(&mut self, host: usize, answers: &[(String, Provenance)]) {
        let (cluster, _) = self.cluster.server(machine(host)).owner;
        let is_replaced = answers.iter().any(|(_, peer)| peer.ancestry.replaces(cluster));
        if is_replaced && self.cluster.running(machine(host)).view().leader.is_some() {
            let peers = self.hosts.host_mut(host).peers.as_mut().expect("the node runs");
            peers.was_led.get_or_insert(true);
        }
    }
}
