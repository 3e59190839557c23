//! The inquiries with which a node learns its cluster's ancestry, and finds successors and rivals.

use std::collections::BTreeSet;

use quorate_node::codec::Inquiry;
use quorate_node::managed::Stop;
use quorate_node::succession::{Discovery, replacement};
use quorate_raft::RoleKind;

use crate::liveness::ServiceRule;
use crate::scenario::Scenario;
use crate::world::World;
use crate::world::managed::hosts::connections::reach_address;
use crate::world::managed::{Checked, HealingMark, letter, machine};

impl World {
    /// Runs one round. Most runs have only one cluster, for which it can find nothing.
    pub(super) fn ask_relatives(&mut self, host: usize) -> Checked {
        let node = self.cluster.node(host);
        let is_recovered = node.is_some_and(|node| node.admission.relatives.is_checking_siblings());
        if (self.checker.clusters().len() < 2 && !is_recovered) || self.hosts.peers(host).is_none() {
            return Ok(());
        }
        let mut answers = Vec::new();
        let mut has_met_other_leader = false;
        let peers = self.relatives_in_reach(host);
        for (address, peer) in &peers {
            let Some(node) = self.cluster.node(*peer) else {
                continue;
            };
            let provenance = node.admission.relatives.provenance();
            let is_other = self.cluster.cluster_of(*peer) != self.cluster.cluster_of(host);
            has_met_other_leader |= is_other && provenance.is_active && node.role() == RoleKind::Leader;
            answers.push((address.clone(), provenance.clone()));
        }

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
            Some((_, Discovery::Replaced)) => self.leave_replaced(host, HealingMark::SuccessorMet),
            Some((_, Discovery::Ancestry(ancestry))) => {
                if ancestry.write(&disk).is_ok() {
                    relatives.on_ancestry_saved(ancestry);
                }
                Ok(())
            }
            None => {
                // The other scenarios also have unrelated clusters.
                let is_related = self.env.scenario() == Scenario::Recovery;
                let must_report = is_related && has_met_other_leader && status.role == RoleKind::Leader;
                let is_reported = relatives.finding(status.id).is_some();
                ServiceRule::OneClusterIsLive.require_of(
                    host,
                    is_reported || !must_report,
                    || "met the leader of another cluster, but its health does not report split brain",
                )?;
                self.tell_rival(host, &peers)
            }
        }
    }

    /// Returns the addresses that the node on `host` asks, each with the other host that it reaches there.
    fn relatives_in_reach(&mut self, host: usize) -> Vec<(String, usize)> {
        if self.env.scenario() == Scenario::Recovery {
            let is_reachable = |peer: &usize| *peer != host && self.cluster.connects(host, *peer);
            let peers = self.hosts.hosts().filter(is_reachable);
            return peers
                .map(|peer| (format!("{}:2380", letter(peer)), peer))
                .collect();
        }
        let roster = &self.hosts.peers(host).expect("the node runs").roster;
        let ancestry = &self
            .cluster
            .running(machine(host))
            .admission
            .relatives
            .provenance()
            .ancestry;
        let mut addresses: BTreeSet<String> = ancestry.peers.clone();
        addresses.extend(roster.contacts().values().map(|contact| contact.address.clone()));
        addresses.extend(
            self.hosts
                .host(host)
                .list
                .members()
                .iter()
                .map(|listed| listed.address.clone()),
        );
        let reached = addresses.into_iter().filter_map(|address| {
            let peer = reach_address(&mut self.env, &self.cluster, &self.admin, host, &address)?;
            (peer != host).then_some((address, peer))
        });
        reached.collect()
    }

    /// Sends this cluster's provenance to a rival, which may know none of its addresses.
    fn tell_rival(&mut self, host: usize, peers: &[(String, usize)]) -> Checked {
        let relatives = &self
            .cluster
            .node(host)
            .expect("the node runs")
            .admission
            .relatives;
        let rival = relatives.found_rival();
        let Some((_, peer)) = peers
            .iter()
            .find(|(address, _)| rival.is_some_and(|(_, at)| at == address))
        else {
            return Ok(());
        };
        let inquiry = Inquiry {
            provenance: relatives.provenance().encode(),
            ..Inquiry::default()
        };
        let receiver = self.cluster.node(*peer).zip(self.hosts.peers(*peer));
        let is_awake = self.cluster.pause_of(&self.env, machine(*peer)).is_zero();
        if is_awake
            && receiver.is_some_and(|(node, peers)| node.admission.yields_to_sender(&inquiry, &peers.roster))
        {
            return self.leave_replaced(*peer, HealingMark::SuccessorMet);
        }
        Ok(())
    }

    /// Stops the node on `host`, which has learned that its cluster was replaced.
    pub(super) fn leave_replaced(&mut self, host: usize, mark: HealingMark) -> Checked {
        let server = self.cluster.server(machine(host));
        let (cluster, _) = server.owner;
        let _ = replacement::record(&server.disk, cluster);
        self.env.reach_healing(mark);
        self.checker.note_replaced(cluster);
        self.leave(host, "a recovery has replaced the cluster", Stop::Replaced)
    }
}
