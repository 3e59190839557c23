//! The connections between nodes. Production's [`Roster`] and record of starts decide who is dialed and admitted.

use std::collections::BTreeSet;

use quorate_node::codec::StartRecord;
use quorate_node::roster::Roster;
use quorate_node::storage::{AtAddress, OldCopy, Unproven};
use quorate_raft::{Configuration, Envelope, NodeId};

use super::HealingMark;
use super::member::Member;
use super::process::Process;
use super::volume::Condition;
use super::world::{Event, Life, Local, World};

impl World {
    pub(super) fn send(&mut self, host: usize, envelope: Envelope) {
        let link = self
            .member(host)
            .and_then(|member| member.links.get(&envelope.to));
        if let Some(peer) = link.copied()
            && let Some(delay) = self.latency()
        {
            let receive = Local::Receive(host, Box::new(envelope));
            self.schedule.after(delay, Event::At(peer, receive));
        }
    }

    /// Drops the connections that are broken, and dials each contact that has none.
    pub(super) fn dial_all(&mut self, host: usize) {
        let Some(member) = self.member(host) else { return };
        let is_broken = |peer: &Life| {
            !self.is_alive(*peer)
                || !(self.faults.carries(host, peer.host) || self.faults.carries(peer.host, host))
        };
        let broken = member.links.iter().filter(|(_, peer)| is_broken(peer));
        let broken: Vec<NodeId> = broken.map(|(node, _)| *node).collect();
        let is_missing = |node: &NodeId| !member.links.contains_key(node) || broken.contains(node);
        let missing = member
            .roster
            .contacts()
            .iter()
            .filter(|(node, _)| is_missing(node));
        let missing = Vec::from_iter(missing.map(|(node, contact)| (*node, contact.address.clone())));
        if let Some((member, _)) = self.running(host) {
            member.links.retain(|node, _| !broken.contains(node));
            if member.roster.has_later() && !member.may_be_behind() {
                member.roster = member.roster.with_later(&[]);
            }
        }
        for (node, address) in missing {
            if let Some(peer) = self.reach_address(host, &address) {
                self.dial(host, node, peer);
            }
        }
    }

    /// The host to which `host` gets a connection at an address.
    fn reach_address(&mut self, host: usize, address: &str) -> Option<usize> {
        let peer = self.resolve(host, address)?;
        self.faults.connects(host, peer).then_some(peer)
    }

    /// The handshake of `host` with the process at which it expects `node`.
    fn dial(&mut self, host: usize, node: NodeId, peer: usize) {
        let own = self
            .running(host)
            .map(|(_, data)| (data.cluster, data.node, data.start));
        let Some((cluster, id, start)) = own else { return };
        if let Process::Applying(applying) = &mut self.hosts[peer].process {
            applying.applicant.note_call(cluster);
        }
        let Some((other, data)) = self
            .running(peer)
            .filter(|(_, data)| (data.cluster, data.node) == (cluster, node))
        else {
            return;
        };
        if !other.roster.admits(id) {
            let says_removed = data.met.contains(&id);
            if other.may_be_behind() {
                self.ask_for_later_members(peer);
            }
            if says_removed && let Some((member, _)) = self.running(host) {
                member.removed_by.insert(node);
                if member
                    .roster
                    .was_removed(|node| member.removed_by.contains(&node))
                {
                    self.leave(host, "most voters say that it was removed");
                }
            }
            return;
        }
        let life = self.life(peer);
        if self.check_caller(peer, id, &start).is_ok() && self.meet(peer, host) && self.meet(host, peer) {
            let is_stale = |host: usize| {
                let data = self.hosts[host].volume.data.as_ref();
                data.is_some_and(|data| data.condition == Condition::Stale)
            };
            if is_stale(host) || is_stale(peer) {
                self.end(HealingMark::CopyUnnoticed);
            } else if let Some((member, _)) = self.running(host) {
                member.removed_by.remove(&node);
                member.links.insert(node, life);
            }
        }
    }

    /// Lets `host` call a node back that reports a new start.
    pub(super) fn check_caller(
        &mut self,
        host: usize,
        node: NodeId,
        start: &StartRecord,
    ) -> Result<(), Unproven> {
        let member = self
            .member(host)
            .filter(|member| !member.starts.knows(node, start));
        let Some(contact) = member.and_then(|member| member.roster.contacts().get(&node).cloned()) else {
            return Ok(());
        };
        let found = self
            .reach_address(host, &contact.address)
            .and_then(|at| self.running(at));
        let found = found.filter(|(_, data)| data.node == node);
        let found = found.map_or(AtAddress::Nobody, |(_, data)| AtAddress::Start(data.start.name()));
        self.member(host)
            .map_or(Ok(()), |member| member.starts.check_caller(node, start, found))
    }

    /// Lets `host` compare a start with its record.
    pub(super) fn record(&mut self, host: usize, node: NodeId, start: &StartRecord) -> Result<(), OldCopy> {
        let Some((member, data)) = self.running(host) else {
            return Ok(());
        };
        data.met.insert(node);
        member.starts.meet(node, start)
    }

    /// Lets `host` compare the start of `peer` with its record. False if that has retired the peer.
    fn meet(&mut self, host: usize, peer: usize) -> bool {
        let reported = self.running(peer).map(|(_, data)| (data.node, data.start));
        let Some((node, start)) = reported.filter(|_| self.member(host).is_some()) else {
            return false;
        };
        let Err(proof) = self.record(host, node, &start) else {
            return true;
        };
        if let Some((_, data)) = self.running(peer) {
            assert_eq!(
                data.condition,
                Condition::Stale,
                "{node} is taken for an old copy: {proof}"
            );
            data.condition = Condition::Refused;
        }
        self.reach(HealingMark::Retired);
        self.leave(peer, "a peer knows that its directory is an old copy");
        false
    }

    /// Lets a node that may be behind learn of the members that its contacts and the listed hosts know.
    fn ask_for_later_members(&mut self, host: usize) {
        let Some(member) = self.member(host) else { return };
        let listed = self.hosts[host]
            .list
            .members()
            .iter()
            .map(|listed| &listed.address);
        let addresses = BTreeSet::from_iter(member.roster.known_addresses().chain(listed).cloned());
        let cluster = member.cluster;
        let mut of_peers: Vec<Configuration> = Vec::new();
        for address in addresses {
            let peer = self
                .reach_address(host, &address)
                .and_then(|peer| self.member(peer));
            let peer = peer.filter(|peer| peer.cluster == cluster);
            of_peers.extend(peer.map(|peer| Configuration::clone(peer.roster.configuration())));
        }
        let Some((member, _)) = self.running(host) else {
            return;
        };
        member.roster = member.roster.with_later(&of_peers);
        if member.roster.has_later() {
            self.reach(HealingMark::LaterMembers);
        }
    }
}

impl Member {
    fn may_be_behind(&self) -> bool {
        let view = self.node.view();
        Roster::may_be_behind(self.roster.configuration(), view.id, view.leader)
    }
}
