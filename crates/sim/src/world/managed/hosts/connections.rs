//! The connections between managed nodes. Production's `Roster` and `Admission` decide who is dialed and admitted.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use quorate_node::codec::frame::ClusterId;
use quorate_node::managed::Examination;
use quorate_node::roster::Roster;
use quorate_node::storage::AtAddress;
use quorate_raft::{Configuration, EntryId, Envelope, Message, NodeId, Status};

use super::Hosts;
use crate::schedule::Time;
use crate::world::cluster::Cluster;
use crate::world::environment::Environment;
use crate::world::managed::admin::Admin;
use crate::world::managed::checker::replacement::Observed;
use crate::world::managed::{HealingMark, host_of, machine};

/// A running node's view of the others.
pub(in crate::world::managed) struct Peers {
    pub(in crate::world::managed) roster: Roster,
    /// The host to which it is connected for each node, in one of its turns.
    links: BTreeMap<NodeId, (usize, u64)>,
    /// The time at which each follower last answered this node in its present term.
    pub(in crate::world::managed) answered: BTreeMap<NodeId, Time>,
    /// The end of its log when it last reported that the cluster has stopped.
    pub(in crate::world::managed) halted_at: Option<EntryId>,
    /// True if its health reports a member of another cluster.
    pub(in crate::world::managed) reports_other_cluster: bool,
    /// The time since which its own log says that it is removed.
    pub(in crate::world::managed) removed_since: Option<Time>,
    /// The work on its old data, while its disk stalls.
    pub(in crate::world::managed) examination: Option<Examination>,
    pub(in crate::world::managed) observed: Observed,
    moved: BTreeMap<NodeId, String>,
}

impl Hosts {
    /// The machine that gets what the machine `from` sends to a node.
    pub(in crate::world) fn route(&self, env: &Environment, from: NodeId, to: NodeId) -> Option<NodeId> {
        if !env.is_managed() {
            return Some(to);
        }
        let (peer, turn) = self.peers(host_of(from))?.links.get(&to)?;
        (self.host(*peer).turn == *turn).then(|| machine(*peer))
    }

    pub(in crate::world) fn note_arrival(
        &mut self,
        env: &Environment,
        cluster: &mut Cluster,
        at: NodeId,
        envelope: &Envelope,
    ) {
        let now = env.now();
        let term = cluster.running(at).view().term;
        if let Some(peers) = &mut self.host_mut(host_of(at)).peers
            && envelope.term == term
        {
            peers.observed.terms.insert(envelope.from, term);
            if matches!(envelope.message, Message::HeartbeatResponse(_)) {
                peers.answered.insert(envelope.from, now);
            }
        }
    }

    /// Updates the roster of a node, and returns the contacts to which it has no working connection.
    pub(in crate::world::managed) fn contacts_to_dial(
        &mut self,
        env: &Environment,
        cluster: &Cluster,
        node: NodeId,
    ) -> Vec<(NodeId, String)> {
        let host = host_of(node);
        let Some(peers) = self.peers(host) else {
            return Vec::new();
        };
        let is_cut = |peer| cluster.network().is_cut(node, peer) && cluster.network().is_cut(peer, node);
        let contacts = peers.roster.contacts().iter();
        let missing = contacts.filter(|(to, _)| self.route(env, node, **to).is_none_or(is_cut));
        let missing = Vec::from_iter(missing.map(|(to, contact)| (*to, contact.address.clone())));
        if peers.roster.has_later() && !self.may_be_behind(cluster, host) {
            self.change_roster(host, |roster| roster.with_later(&[]));
        }
        missing
    }

    pub(in crate::world::managed) fn change_roster(
        &mut self,
        host: usize,
        change: impl FnOnce(&Roster) -> Roster,
    ) {
        if let Some(peers) = &mut self.host_mut(host).peers {
            peers.roster = change(&peers.roster);
        }
    }

    /// Tells the process on `peer` that a member of this cluster has dialed it.
    pub(in crate::world::managed) fn on_peer_connection(
        &mut self,
        env: &Environment,
        peer: usize,
        cluster: ClusterId,
        sender: Option<String>,
    ) {
        let now = env.now();
        let called = self.host_mut(peer);
        if let Some(lifecycle) = &mut called.lifecycle {
            called.called = Some(now);
            lifecycle.on_peer_connection(cluster);
            // An inquiry follows the refused handshake.
            if let Some(address) = sender {
                lifecycle.on_inquiry(address);
            }
        }
    }

    /// Connects `host` to the node `to`, which runs on the host `peer`.
    pub(in crate::world::managed) fn add_connection(&mut self, host: usize, to: NodeId, peer: usize) {
        let turn = self.host(peer).turn;
        if let Some(peers) = &mut self.host_mut(host).peers {
            peers.links.insert(to, (peer, turn));
        }
    }

    /// Lets a node that may be behind learn of the members that its contacts and the listed hosts know.
    pub(in crate::world::managed) fn ask_for_later_members(
        &mut self,
        env: &mut Environment,
        cluster: &Cluster,
        admin: &Admin,
        host: usize,
    ) {
        let own = self.host(host);
        let Some(peers) = own.peers.as_ref().filter(|_| self.may_be_behind(cluster, host)) else {
            return;
        };
        let listed = own.list.members().iter().map(|listed| &listed.address);
        let mut of_peers = Vec::new();
        for address in BTreeSet::from_iter(peers.roster.known_addresses().chain(listed).cloned()) {
            let peer = reach_address(env, cluster, admin, host, &address)
                .filter(|peer| cluster.cluster_of(*peer) == cluster.cluster_of(host));
            let peers = peer.and_then(|peer| self.peers(peer));
            of_peers.extend(peers.map(|peers| Configuration::clone(peers.roster.configuration())));
        }
        self.change_roster(host, |roster| roster.with_later(&of_peers));
        if self.peers(host).is_some_and(|peers| peers.roster.has_later()) {
            env.reach_healing(HealingMark::LaterMembers);
        }
    }

    fn may_be_behind(&self, cluster: &Cluster, host: usize) -> bool {
        let own = cluster.node(host).zip(self.peers(host));
        own.is_some_and(|(node, peers)| {
            Roster::may_be_behind(peers.roster.configuration(), node.view().id, node.view().leader)
        })
    }
}

impl Peers {
    /// The node dials the members of `told` until its log names some.
    pub(in crate::world::managed) fn new(status: &Status, told: Option<Configuration>) -> Self {
        let told = Roster::new(
            status.id,
            Arc::new(told.unwrap_or_else(Configuration::unknown)),
            &BTreeMap::new(),
        );
        Self {
            roster: Roster::new(status.id, Arc::clone(&status.configuration), told.contacts()),
            links: BTreeMap::new(),
            answered: BTreeMap::new(),
            halted_at: None,
            reports_other_cluster: false,
            removed_since: None,
            examination: None,
            observed: Observed::default(),
            moved: BTreeMap::new(),
        }
    }

    pub(in crate::world::managed) fn disconnect(&mut self, node: NodeId) {
        self.links.remove(&node);
    }

    pub(in crate::world::managed) fn set_moved(&mut self, moved: &BTreeMap<NodeId, String>) {
        if self.moved != *moved {
            self.roster = self.roster.with_moved(moved);
            self.moved.clone_from(moved);
        }
    }
}

/// The host to which `host` gets a connection at an address.
pub(in crate::world::managed) fn reach_address(
    env: &mut Environment,
    cluster: &Cluster,
    admin: &Admin,
    host: usize,
    address: &str,
) -> Option<usize> {
    admin
        .resolve(env, host, address)
        .filter(|peer| cluster.connects(host, *peer))
}

/// The process that `host` finds when it connects back to the address of `peer`.
pub(in crate::world::managed) fn call_back(
    env: &mut Environment,
    cluster: &Cluster,
    admin: &Admin,
    host: usize,
    peer: NodeId,
    address: &str,
) -> AtAddress {
    let there = reach_address(env, cluster, admin, host, address).and_then(|at| cluster.node(at));
    let start = there
        .filter(|it| it.view().id == peer)
        .and_then(|it| it.progress.start());
    start.map_or(AtAddress::Nobody, |start| AtAddress::Start(start.name()))
}
