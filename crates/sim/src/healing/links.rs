//! The connections between nodes, as production's transport makes them.
//!
//! A node dials the addresses of its members, and lets in only those that it knows as members. Each handshake compares
//! the peer's start with the record of earlier ones.

use std::collections::{BTreeMap, BTreeSet};

use quorate_raft::{Configuration, Envelope, NodeId};

use super::HealingMark;
use super::member::Member;
use super::volume::Condition;
use super::world::{Event, Life, Local, World, letter, name_of};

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
        let missing = member.contacts.iter().filter(|(node, _)| is_missing(node));
        let missing: Vec<(NodeId, usize)> = missing.map(|(node, name)| (*node, *name)).collect();
        if let Some((member, data)) = self.running(host) {
            member.links.retain(|node, _| !broken.contains(node));
            if !member.later.is_empty() && member.is_current(data.node) {
                member.later.clear();
                member.contacts = contacts(&member.members, data.node);
            }
        }
        for (node, name) in missing {
            let peer = self.resolve(host, name);
            if self.faults.connects(host, peer) {
                self.dial(host, node, peer);
            }
        }
    }

    /// The handshake of `host` with the process at which it expects `node`.
    fn dial(&mut self, host: usize, node: NodeId, peer: usize) {
        let Some((cluster, id)) = self.running(host).map(|(_, data)| (data.cluster, data.node)) else {
            return;
        };
        let Some((other, data)) = self
            .running(peer)
            .filter(|(_, data)| (data.cluster, data.node) == (cluster, node))
        else {
            return;
        };
        if !(other.members.is_unknown() || other.members.is_member(id) || other.later.contains(&id)) {
            let says_removed = data.met.contains(&id);
            if !other.is_current(node) {
                self.ask_for_later_members(peer);
            }
            if says_removed
                && self
                    .running(host)
                    .is_some_and(|(member, _)| member.hears_of_removal(id, node))
            {
                self.leave(host, "most voters say that it was removed");
            }
            return;
        }
        let life = self.life(peer);
        if self.meet(peer, host) && self.meet(host, peer) {
            let is_stale = |host: usize| {
                self.hosts[host]
                    .volume
                    .data
                    .as_ref()
                    .is_some_and(|data| data.condition == Condition::Stale)
            };
            if is_stale(host) || is_stale(peer) {
                self.end(HealingMark::CopyUnnoticed);
            } else if let Some((member, _)) = self.running(host) {
                member.removed_by.remove(&node);
                member.links.insert(node, life);
            }
        }
    }

    /// Lets `host` compare the start of `peer` with its record. False if that has retired the peer.
    fn meet(&mut self, host: usize, peer: usize) -> bool {
        let reported = self.running(peer).map(|(_, data)| (data.node, data.start));
        let (Some((node, start)), Some((member, data))) = (reported, self.running(host)) else {
            return false;
        };
        data.met.insert(node);
        let Err(proof) = member.starts.meet(node, &start) else {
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
        let Some((member, data)) = self.running(host) else {
            return;
        };
        let (cluster, id) = (data.cluster, data.node);
        let mut names: BTreeSet<usize> = member.contacts.values().copied().collect();
        let list = &self.hosts[host].list;
        names.extend((0..self.faults.names).filter(|name| list.named(letter(*name)).is_some()));
        let mut later = BTreeMap::new();
        for name in names {
            let peer = self.resolve(host, name);
            if let Some(other) = self.member(peer).filter(|_| self.faults.connects(host, peer))
                && other.cluster == cluster
                && other.members.is_member(id)
            {
                later.extend(contacts(&other.members, id));
            }
        }
        let Some((member, _)) = self.running(host) else {
            return;
        };
        later.retain(|node, _| !member.members.is_member(*node));
        member.later = later.keys().copied().collect();
        member.contacts = contacts(&member.members, id);
        member.contacts.extend(later);
        if !member.later.is_empty() {
            self.reach(HealingMark::LaterMembers);
        }
    }
}

impl Member {
    /// True if its log names both itself and its leader.
    fn is_current(&self, id: NodeId) -> bool {
        let is_member = |node| self.members.is_member(node);
        is_member(id) && self.node.view().leader.is_some_and(is_member)
    }

    /// Notes that `peer` has refused it as removed. True once most of the other voters have.
    fn hears_of_removal(&mut self, id: NodeId, peer: NodeId) -> bool {
        self.removed_by.insert(peer);
        let mut others = self.members.members();
        others.retain(|node| *node != id && self.members.is_voter(*node));
        2 * others.intersection(&self.removed_by).count() > others.len()
    }
}

/// The names of all members but `id`.
pub(super) fn contacts(members: &Configuration, id: NodeId) -> BTreeMap<NodeId, usize> {
    let others = members.members().into_iter().filter(|node| *node != id);
    others.map(|node| (node, name_of(members, node))).collect()
}
