//! The servers, the network and the clients on one virtual clock.
//!
//! Within a millisecond the order is fixed: packets by number, then disks and ticks by node, then load and chaos.

mod background;
mod commands;
mod members;
mod observer;
mod replicas;
mod work;

use quorate_node::driver::DriverInput;
use quorate_raft::{Configuration, Delivery, Limits, Node, NodeId, RoleKind};

use crate::client::Clients;
use crate::command::Stop;
use crate::journal::Journal;
use crate::network::{Content, Network, Packet};
use crate::safety::Safety;
use crate::script::RAFT;
use crate::server::{Process, Server};
use crate::{Error, Lesson, Millis, Script, refuse};
use background::Background;

pub(crate) struct Cluster {
    /// In order of their ids.
    pub(crate) servers: Vec<Server>,
    pub(crate) network: Network,
    pub(crate) clients: Clients,
    pub(crate) safety: Safety,
    pub(crate) journal: Journal,
    pub(crate) background: Background,
    /// True if each node is a cluster of its own.
    pub(crate) is_without_raft: bool,
    /// True in the lesson on state machine replication.
    pub(crate) has_counter: bool,
    /// The members of the newest configuration that was applied.
    members: Configuration,
    last_id: NodeId,
    limits: Limits,
    seed: u64,
}

impl Cluster {
    pub(crate) fn new(script: &Script) -> Result<Self, Error> {
        let ids = || (1..=script.nodes).map(NodeId);
        let members = Configuration::new(ids(), []).map_err(Error::new)?;
        let mut limits = Limits {
            retained_entries: RETAINED_ENTRIES,
            ..Limits::default()
        };
        if script.lesson.is_some() {
            // A lesson shows each entry in a message of its own, and a snapshot's whole effect.
            (limits.max_message_bytes, limits.retained_entries) = (1, 0);
        }
        let is_without_raft = script.bug.as_deref() == Some(RAFT);
        let server = |id| {
            let voters = ids().filter(|voter| !is_without_raft || *voter == id);
            let members = Configuration::new(voters, []).map_err(Error::new)?;
            Ok(Server::new(id, script.seed, members))
        };
        let mut cluster = Self {
            servers: ids().map(server).collect::<Result<_, Error>>()?,
            network: Network::new(script.seed),
            clients: Clients::default(),
            safety: if is_without_raft {
                Safety::off()
            } else {
                Safety::default()
            },
            is_without_raft,
            has_counter: script.lesson.is_some_and(Lesson::has_counter),
            journal: Journal::default(),
            background: Background::new(script.seed),
            members,
            last_id: NodeId(script.nodes),
            limits,
            seed: script.seed,
        };
        ids().for_each(|id| cluster.start(id));
        cluster.settle();
        Ok(cluster)
    }

    pub(crate) fn now(&self) -> Millis {
        self.journal.now
    }

    /// The next moment at which something happens.
    pub(crate) fn next_time(&self) -> Millis {
        let mut next = self.background.next_time();
        for packet in &self.network.packets {
            next = next.min(packet.arrives);
        }
        for server in &self.servers {
            let tick = server.process.as_ref().map(|process| process.next_tick);
            for time in [tick, server.sync_ends(), server.retires] {
                next = next.min(time.unwrap_or(Millis::MAX));
            }
        }
        next.max(self.now() + 1)
    }

    /// Sets the clock, at most to [`Self::next_time`], and does all that is due.
    pub(crate) fn step(&mut self, now: Millis) {
        (self.journal.now, self.clients.now) = (now, now);
        while let Some(packet) = self.network.take_arrived(now) {
            let to = packet.to;
            let delivered = self.deliver(packet);
            self.stop_if_failed(to, delivered);
            self.settle();
        }
        for index in 0..self.servers.len() {
            let done = self.sync_and_tick(index);
            self.stop_if_failed(self.servers[index].id, done);
        }
        self.settle();
        self.retire_removed();
        self.run_background();
    }

    /// The running leader with the highest term.
    pub(crate) fn leader(&self) -> Option<NodeId> {
        self.nodes()
            .map(Node::view)
            .filter(|view| view.role == RoleKind::Leader)
            .max_by_key(|view| view.term)
            .map(|view| view.id)
    }

    /// The cores of the servers that run.
    pub(crate) fn nodes(&self) -> impl Iterator<Item = &Node> {
        self.servers.iter().filter_map(Server::node)
    }

    pub(crate) fn find(&self, id: NodeId) -> Option<&Server> {
        self.servers.iter().find(|server| server.id == id)
    }

    fn ids(&self) -> Vec<NodeId> {
        self.servers.iter().map(|server| server.id).collect()
    }

    fn running(&self) -> Vec<NodeId> {
        self.nodes().map(|node| node.view().id).collect()
    }

    fn server(&mut self, id: NodeId) -> Result<&mut Server, Error> {
        match self.servers.iter_mut().find(|server| server.id == id) {
            Some(server) => Ok(server),
            None => refuse!("node {id} does not exist"),
        }
    }

    fn process(&mut self, id: NodeId) -> Result<&mut Process, Error> {
        match &mut self.server(id)?.process {
            Some(process) => Ok(process),
            None => refuse!("{id} is down; start it with `start {id}`"),
        }
    }

    fn sync_and_tick(&mut self, index: usize) -> Result<(), Error> {
        let now = self.now();
        let server = &mut self.servers[index];
        let (sync_ends, tick_time) = (server.sync_ends(), server.tick_time());
        let Some(process) = &mut server.process else {
            return Ok(());
        };
        if sync_ends.is_some_and(|end| end <= now) {
            process.syncing_since = None;
            let seq = process.storage.sync()?;
            process.give(DriverInput::Persisted(seq));
            let durable = process.driver.status().durable_index;
            self.journal
                .trace(format_args!("{} durable={durable}", server.id));
        }
        if process.next_tick <= now {
            process.next_tick = now + tick_time;
            process.give(DriverInput::Tick);
        }
        Ok(())
    }

    fn send(&mut self, from: NodeId, to: NodeId, content: Content) {
        self.send_late(from, to, content, 0);
    }

    fn send_late(&mut self, from: NodeId, to: NodeId, content: Content, delay: Millis) {
        let mut packet = self.network.address(self.now(), from, to, content);
        packet.arrives += delay;
        if self.network.is_cut(from, to) {
            return self.lose(&packet);
        }
        if let Content::Message(envelope) = &packet.content {
            packet.reason = self.watch_sending(envelope);
        }
        self.journal
            .trace(format_args!("#{} send {packet}", packet.number));
        self.network.packets.push(packet);
    }

    fn lose(&mut self, packet: &Packet) {
        self.journal
            .trace(format_args!("#{} lose {packet}", packet.number));
        self.report_snapshot(packet, Delivery::Failed);
    }

    fn deliver(&mut self, packet: Packet) -> Result<(), Error> {
        if !self.handshake(packet.from, packet.to)? || self.process(packet.to).is_err() {
            self.lose(&packet);
            return Ok(());
        }
        self.journal
            .trace(format_args!("#{} deliver {packet}", packet.number));
        self.report_snapshot(&packet, Delivery::Delivered);
        let (from, to) = (packet.from, packet.to);
        match packet.content {
            Content::Message(envelope) => {
                let next_index = self.next_index(&envelope);
                self.process(to)?.give(DriverInput::Receive(envelope.clone()));
                self.watch_arrival(&envelope, next_index);
            }
            Content::Closed => self.process(to)?.give(DriverInput::PeerGone(from)),
            Content::Snapshot(_, frames) => {
                self.process(to)?.receive_snapshot(from, packet.number, frames)?
            }
        }
        Ok(())
    }

    fn report_snapshot(&mut self, packet: &Packet, outcome: Delivery) {
        if let Content::Snapshot(request, _) = &packet.content
            && let Ok(sender) = self.process(packet.from)
        {
            sender.give(DriverInput::SnapshotSent(request.ended(outcome)));
        }
    }

    /// A node stops at the first error of its storage or its state machine, as in production.
    fn stop_if_failed(&mut self, id: NodeId, outcome: Result<(), Error>) {
        if let Err(error) = outcome {
            self.journal.trace(format_args!("{id} fails"));
            self.journal
                .note("fault", format!("{id} stops because of an error: {error}."));
            self.stop(id, Stop::Kill);
        }
    }
}

const RETAINED_ENTRIES: u64 = 16;
