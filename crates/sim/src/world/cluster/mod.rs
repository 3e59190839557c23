//! The simulated servers and their network. The submodules simulate the parts of a process.

pub(super) mod health;
mod log;
pub(super) mod startup;
pub(super) mod turns;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use quorate_node::codec::frame::ClusterId;
use quorate_node::managed::Directory;
use quorate_node::storage::RecordStore;
use quorate_raft::{NodeId, RoleKind, Status};

use self::startup::first_members;
use super::disk_filler::CAPACITY;
use super::environment::Environment;
use super::managed::machine;
use crate::cut::Cut;
use crate::incident::Incidents;
use crate::keyspace::Member;
use crate::network::{Network, NetworkFaultId};
use crate::ports::Input;
use crate::rng::Rng;
use crate::schedule::Time;
use crate::server::{Life, Process, Server};

/// The servers, their processes, and the network between them.
pub(super) struct Cluster {
    servers: BTreeMap<NodeId, Server>,
    network: Network,
}

/// An input for one process. Components return it, because delivering it can run a turn that involves all of them.
pub(super) struct AddressedInput {
    pub(super) node: NodeId,
    pub(super) life: Life,
    pub(super) input: Input,
}

impl Cluster {
    /// The initial members, none of which has started.
    pub(super) fn new(env: &Environment, incidents: Incidents) -> Self {
        let mut servers = first_members(env);
        if env.has_small_disks() {
            for server in servers.values_mut() {
                server.limit_disk(CAPACITY);
            }
        }
        Self {
            servers,
            network: Network::new(env.seed(), env.profile().network.clone(), incidents),
        }
    }

    /// The node that a host runs.
    pub(super) fn node(&self, host: usize) -> Option<&Process> {
        self.server(machine(host)).process.as_ref()
    }

    /// The time for which a node's process still stands still; zero if it runs.
    pub(super) fn pause_of(&self, env: &Environment, node: NodeId) -> Duration {
        self.server(node).paused_until.since(env.now())
    }

    pub(super) fn processes(&self) -> impl Iterator<Item = &Process> {
        self.servers().flat_map(|server| &server.process)
    }

    pub(super) fn process(&mut self, node: NodeId, life: Life) -> Option<&mut Process> {
        self.server_mut(node).process_of(life)
    }

    /// The process of a node that is known to run.
    pub(super) fn running(&mut self, node: NodeId) -> &mut Process {
        self.server_mut(node)
            .process
            .as_mut()
            .expect("the caller has just seen it run")
    }

    /// The leader of the highest term.
    pub(super) fn newest_leader(&self) -> Option<NodeId> {
        let running = self.servers.iter();
        let processes = running.filter_map(|(id, server)| Some((*id, server.process.as_ref()?)));
        let leaders = processes.filter(|(_, process)| process.role() == RoleKind::Leader);
        let (id, _) = leaders.max_by_key(|(_, process)| process.view().term)?;
        Some(id)
    }

    pub(super) fn any_node(&self, rng: &mut Rng) -> NodeId {
        *rng.pick(&self.remaining_nodes())
    }

    /// Tells a node's keyspace the time, and the members that it can ask for records.
    pub(super) fn prepare_keyspace(&mut self, env: &Environment, node: NodeId) {
        if !env.has_keyspace() {
            return;
        }
        let peers = self.servers.keys().filter(|peer| self.can_ask(env, node, **peer));
        let records = |peer: &NodeId| Some((*peer, Arc::downgrade(&self.records_of(*peer)?)));
        let reachable = peers.filter_map(records).collect();
        let now = env.elapsed();
        if let Some(member) = self.keyspace_member(node) {
            member.now = now;
            member.peers.reach(reachable);
        }
    }

    pub(super) fn can_ask(&self, env: &Environment, node: NodeId, peer: NodeId) -> bool {
        let is_cut = !self.network.connects(node, peer);
        peer != node && !is_cut && self.server(peer).process.is_some() && self.pause_of(env, peer).is_zero()
    }

    /// True if a new connection can be made.
    pub(super) fn connects(&self, from: usize, to: usize) -> bool {
        self.network.connects(machine(from), machine(to))
    }

    pub(super) fn directory(&self, host: usize) -> Directory {
        let disk = self.server(machine(host)).shared_disk();
        Directory::new(disk, machine(host).to_string(), Box::new(|| Ok(Box::new(()))))
    }

    pub(super) fn cluster_of(&self, host: usize) -> Option<ClusterId> {
        self.node(host).map(|_| self.server(machine(host)).owner.0)
    }

    /// Every node whose directory is not lost.
    pub(super) fn remaining_nodes(&self) -> Vec<NodeId> {
        let present = self.servers().filter(|server| !server.is_lost);
        present.map(|server| server.id).collect()
    }

    /// The status of the leader of the highest term.
    pub(super) fn leader(&self) -> Option<Status> {
        self.processes()
            .filter(|process| process.role() == RoleKind::Leader)
            .map(|process| process.driver.status())
            .max_by_key(|status| status.term)
    }

    pub(super) fn records_of(&self, node: NodeId) -> Option<Arc<RecordStore>> {
        self.server(node).process.as_ref()?.snapshots.records()
    }

    /// Ends the pauses, slowdowns and space limits of one server.
    pub(super) fn end_server_faults(&mut self, node: NodeId, now: Time) {
        let server = self.server_mut(node);
        server.paused_until = now;
        server.stalled_until = now;
        server.slow_until = now;
        server.clock.strobe_until = now;
        server.make_room();
    }

    pub(super) fn is_left(&self, node: NodeId) -> bool {
        self.servers.get(&node).is_some_and(|server| !server.is_lost)
    }

    pub(super) fn server(&self, node: NodeId) -> &Server {
        &self.servers[&node]
    }

    pub(super) fn server_mut(&mut self, node: NodeId) -> &mut Server {
        self.servers
            .get_mut(&node)
            .expect("nobody speaks of a node that was never started")
    }

    /// Returns `None` if no server with this ID has been added.
    pub(super) fn find_server(&self, node: NodeId) -> Option<&Server> {
        self.servers.get(&node)
    }

    /// All servers in the order of their IDs, including those that are permanently lost.
    pub(super) fn servers(&self) -> impl ExactSizeIterator<Item = &Server> {
        self.servers.values()
    }

    /// The IDs of [`Self::servers`].
    pub(super) fn ids(&self) -> impl Iterator<Item = NodeId> {
        self.servers.keys().copied()
    }

    pub(super) fn add_server(&mut self, server: Server) {
        self.servers.insert(server.id, server);
    }

    pub(super) fn network_mut(&mut self) -> &mut Network {
        &mut self.network
    }

    /// The keyspace of a node, if the node is running and has one.
    pub(super) fn keyspace_member(&mut self, node: NodeId) -> Option<&mut Member> {
        let process = self.servers.get_mut(&node)?.process.as_mut()?;
        process.apply.applier.machine_mut().keyspace.as_mut()
    }

    pub(super) fn network(&self) -> &Network {
        &self.network
    }

    /// Partitions a node from all others.
    pub(super) fn isolate(&mut self, node: NodeId) -> NetworkFaultId {
        let cut = Cut::around(node, &self.remaining_nodes());
        self.network.cut(cut)
    }
}
