//! The connections between managed nodes. Production's `Roster` and `Admission` decide who is dialed and admitted.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use quorate_node::admission::{Admission, Need, Objection};
use quorate_node::codec::StreamKind;
use quorate_node::managed::{Examination, Stop};
use quorate_node::roster::Roster;
use quorate_node::storage::AtAddress;
use quorate_raft::{Configuration, EntryId, Envelope, Message, NodeId, Status};

use super::volume::{Condition, Data};
use crate::liveness::ServiceRule;
use crate::schedule::Time;
use crate::world::World;
use crate::world::managed::checker::replacement::Observed;
use crate::world::managed::{Checked, HealingMark, host_of, machine};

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
    /// Whether it had a leader when a survivor of its cluster first refused it.
    pub(in crate::world::managed) was_led: Option<bool>,
    pub(in crate::world::managed) observed: Observed,
    moved: BTreeMap<NodeId, String>,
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
            was_led: None,
            observed: Observed::default(),
            moved: BTreeMap::new(),
        }
    }

    pub(in crate::world::managed) fn set_moved(&mut self, moved: &BTreeMap<NodeId, String>) {
        if self.moved != *moved {
            (self.roster, self.moved) = (self.roster.with_moved(moved), moved.clone());
        }
    }
}

impl World {
    /// The machine that gets what the machine `from` sends to a node.
    pub(in crate::world) fn route(&self, from: NodeId, to: NodeId) -> Option<NodeId> {
        if !self.is_managed() {
            return Some(to);
        }
        let (peer, turn) = self.peers(host_of(from))?.links.get(&to)?;
        (self.host(*peer).turn == *turn).then(|| machine(*peer))
    }

    pub(in crate::world) fn note_arrival(&mut self, at: NodeId, envelope: &Envelope) {
        let (now, term) = (self.now(), self.running(at).view().term);
        if let Some(peers) = &mut self.host_mut(host_of(at)).peers
            && envelope.term == term
        {
            peers.observed.terms.insert(envelope.from, term);
        }
        if let (Some(peers), Message::HeartbeatResponse(_)) =
            (&mut self.host_mut(host_of(at)).peers, &envelope.message)
            && envelope.term == term
        {
            peers.answered.insert(envelope.from, now);
        }
    }

    /// Drops the connections of a managed node that are broken, and dials each contact that has none.
    pub(in crate::world) fn dial_all(&mut self, node: NodeId) -> Checked {
        let host = host_of(node);
        let Some(peers) = self.managed.hosts.get(host).and_then(|own| own.peers.as_ref()) else {
            return Ok(());
        };
        let is_cut = |peer| self.network.is_cut(node, peer) && self.network.is_cut(peer, node);
        let contacts = peers.roster.contacts().iter();
        let missing = contacts.filter(|(to, _)| self.route(node, **to).is_none_or(is_cut));
        let missing = Vec::from_iter(missing.map(|(to, contact)| (*to, contact.address.clone())));
        if peers.roster.has_later() && !self.may_be_behind(host) {
            self.change_roster(host, |roster| roster.with_later(&[]));
        }
        for (to, address) in missing {
            let Some(peers) = &mut self.host_mut(host).peers else {
                break;
            };
            peers.links.remove(&to);
            if let Some(peer) = self.reach_address(host, &address) {
                self.shake_hands(host, to, peer)?;
            }
        }
        Ok(())
    }

    /// The time that a question or an answer takes, unless it is lost.
    pub(super) fn latency(&mut self) -> Option<Duration> {
        let are_over = self.are_faults_over();
        let network = &self.profile.network;
        let rng = &mut self.managed.rng;
        let usual = rng.tail(network.latency, network.jitter);
        match are_over {
            false if rng.chance(network.drop) => None,
            false if rng.chance(network.slow) => Some(rng.span(usual, usual + LATEST)),
            false | true => Some(usual),
        }
    }

    /// True if a new connection can be made.
    pub(super) fn connects(&self, from: usize, to: usize) -> bool {
        self.network.connects(machine(from), machine(to))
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

    /// The host to which `host` gets a connection at an address.
    fn reach_address(&mut self, host: usize, address: &str) -> Option<usize> {
        self.resolve(host, address)
            .filter(|peer| self.connects(host, *peer))
    }

    /// The handshake of `host` with the process `peer`, at which it expects the node `to`.
    fn shake_hands(&mut self, host: usize, to: NodeId, peer: usize) -> Checked {
        let hello = self
            .running(machine(host))
            .admission
            .hello(to, StreamKind::Messages);
        let (now, called) = (self.now(), self.host_mut(peer));
        if let Some(lifecycle) = &mut called.lifecycle {
            called.called = Some(now);
            lifecycle.note_call(hello.cluster);
        }
        let welcome = match self.admit(peer, hello.from, |it, roster, found| {
            it.on_hello(&hello, roster, found)
        })? {
            Some(Ok(welcome)) => welcome,
            Some(Err(objection)) => return self.on_refusal(host, (to, peer), &objection),
            None => return Ok(()),
        };
        let starts = &self.running(machine(peer)).admission.starts;
        let is_believed = hello.start.is_some_and(|start| starts.knows(hello.from, &start));
        ServiceRule::MistakesChangeNothing.require(!(is_believed && self.host(host).is_copy), || {
            format!(
                "{to} accepted a process as member {}, although the process runs on a copy of that member's \
                 data directory",
                hello.from
            )
        })?;
        if self.admit(host, to, |it, _, _| it.on_welcome(to, &welcome))? == Some(Ok(())) {
            let turn = self.host(peer).turn;
            if let Some(peers) = &mut self.host_mut(host).peers {
                peers.links.insert(to, (peer, turn));
            }
            self.note_part_taken(host);
            self.note_part_taken(peer);
        }
        Ok(())
    }

    /// Does the work that a host's check of `peer` needs. Returns `None` if no node runs there, or its disk fails.
    fn admit<T>(
        &mut self,
        host: usize,
        peer: NodeId,
        check: impl Fn(&mut Admission, &Roster, Option<AtAddress>) -> Result<T, Objection>,
    ) -> Checked<Option<Result<T, Objection>>> {
        let mut found = None;
        loop {
            let node = self
                .servers
                .get_mut(&machine(host))
                .and_then(|it| it.process.as_mut());
            let Some((node, peers)) = node.zip(self.managed.hosts[host].peers.as_ref()) else {
                return Ok(None);
            };
            match check(&mut node.admission, &peers.roster, found) {
                Err(Objection::Need(Need::CallBack(address))) => {
                    let there = self.reach_address(host, &address).and_then(|at| self.node(at));
                    let start = there
                        .filter(|it| it.view().id == peer)
                        .map(|it| it.progress.start());
                    found = Some(start.map_or(AtAddress::Nobody, |it| {
                        it.map_or(AtAddress::Unknown, |it| AtAddress::Start(it.name()))
                    }));
                }
                Err(Objection::Need(Need::Record(seen))) => match node.admission.known.first_seen(peer, seen)
                {
                    Ok(_) => {}
                    Err(error) if error.is_full() => return Ok(None),
                    Err(error) => return self.stop_failed(machine(host), &error).map(|()| None),
                },
                checked => {
                    // If the disk refuses this write, no promise is broken.
                    let _ = node.admission.starts.unsaved().map(|it| it.write());
                    return Ok(Some(checked));
                }
            }
        }
    }

    fn on_refusal(&mut self, host: usize, (to, peer): (NodeId, usize), objection: &Objection) -> Checked {
        match objection {
            Objection::Stranger(refusal) => {
                self.ask_for_later_members(peer);
                let node = self
                    .servers
                    .get_mut(&machine(host))
                    .and_then(|it| it.process.as_mut());
                let own = node
                    .zip(self.managed.hosts[host].peers.as_ref())
                    .filter(|_| refusal.removed);
                if own.is_some_and(|(node, peers)| node.admission.on_removed(to, &peers.roster)) {
                    return self.leave(
                        host,
                        "a majority of voting members report that this member was removed",
                        Stop::Removed,
                    );
                }
            }
            Objection::Misdirected(refusal) if refusal.recovered => {
                let node = self.running(machine(host));
                let status = node.driver.status();
                node.admission.note_status(&status);
                let must_stop = node.admission.on_recovered();
                let peers = self.host_mut(host).peers.as_mut().expect("the node runs");
                peers.was_led.get_or_insert(status.leader.is_some());
                if must_stop {
                    let stop = Stop::Recovered(peers.roster.contacts()[&to].address.clone());
                    self.reach(HealingMark::SurvivorMet);
                    return self.leave(
                        host,
                        "a surviving member has recovered the cluster under a new cluster ID",
                        stop,
                    );
                }
            }
            Objection::Unproven(_) if self.host(host).is_copy => self.reach(HealingMark::CopyRefused),
            Objection::OldCopy(proof) => {
                let data = self.data_mut(host);
                let condition = data.map(Data::refuse);
                ServiceRule::MistakesChangeNothing.require(condition != Some(Condition::Sound), || {
                    format!(
                        "{to} mistook the intact data directory of {} for an outdated copy: {proof}",
                        machine(host)
                    )
                })?;
                self.reach(HealingMark::Retired);
                // A disk that refuses this makes the process exit, and the next start is refused again.
                let _ = self.running(machine(host)).progress.retire(&proof.to_string());
                return self.leave(
                    host,
                    "a peer detected that this member's data directory is an outdated copy",
                    Stop::Failed,
                );
            }
            Objection::Need(_)
            | Objection::Misdirected(_)
            | Objection::Unproven(_)
            | Objection::LostDirectory(_) => {}
        }
        Ok(())
    }

    /// Lets a node that may be behind learn of the members that its contacts and the listed hosts know.
    fn ask_for_later_members(&mut self, host: usize) {
        let own = self.host(host);
        let Some(peers) = own.peers.as_ref().filter(|_| self.may_be_behind(host)) else {
            return;
        };
        let listed = own.list.members().iter().map(|listed| &listed.address);
        let mut of_peers = Vec::new();
        for address in BTreeSet::from_iter(peers.roster.known_addresses().chain(listed).cloned()) {
            let peer = self
                .reach_address(host, &address)
                .filter(|peer| self.cluster_of(*peer) == self.cluster_of(host));
            let peers = peer.and_then(|peer| self.peers(peer));
            of_peers.extend(peers.map(|peers| Configuration::clone(peers.roster.configuration())));
        }
        self.change_roster(host, |roster| roster.with_later(&of_peers));
        if self.peers(host).is_some_and(|peers| peers.roster.has_later()) {
            self.reach(HealingMark::LaterMembers);
        }
    }

    fn may_be_behind(&self, host: usize) -> bool {
        let own = self.node(host).zip(self.peers(host));
        own.is_some_and(|(node, peers)| {
            Roster::may_be_behind(peers.roster.configuration(), node.view().id, node.view().leader)
        })
    }
}

/// The longest time by which a packet is late. A question and its answer together can exceed the asker's timeout.
const LATEST: Duration = Duration::from_secs(2);
