//! The handshake between managed nodes. A refusal or a disk error can stop a node.

use quorate_node::admission::{Admission, Need, Objection};
use quorate_node::codec::StreamKind;
use quorate_node::managed::Stop;
use quorate_node::roster::Roster;
use quorate_node::storage::AtAddress;
use quorate_raft::NodeId;

use crate::liveness::ServiceRule;
use crate::world::World;
use crate::world::managed::hosts::connections::{call_back, reach_address};
use crate::world::managed::hosts::volume::{Condition, Data};
use crate::world::managed::{Checked, HealingMark, host_of, machine};

impl World {
    /// Drops the connections of a managed node that are broken, and dials each contact that has none.
    pub(in crate::world) fn dial_all(&mut self, node: NodeId) -> Checked {
        let host = host_of(node);
        let missing = self.hosts.contacts_to_dial(&self.env, &self.cluster, node);
        for (to, address) in missing {
            let Some(peers) = &mut self.hosts.host_mut(host).peers else {
                break;
            };
            peers.disconnect(to);
            if let Some(peer) = reach_address(&mut self.env, &self.cluster, &self.admin, host, &address) {
                self.shake_hands(host, to, peer)?;
            }
        }
        Ok(())
    }

    /// The handshake of `host` with the process `peer`, at which it expects the node `to`.
    fn shake_hands(&mut self, host: usize, to: NodeId, peer: usize) -> Checked {
        let hello = self
            .cluster
            .running(machine(host))
            .admission
            .hello(to, StreamKind::Messages);
        let roster = &self.hosts.peers(host).expect("the node runs").roster;
        let sender = quorate_node::roster::address_of(roster.configuration(), hello.from);
        self.hosts
            .on_peer_connection(&self.env, peer, hello.cluster, sender);
        let lifecycle = self.hosts.host(peer).lifecycle.as_ref();
        if lifecycle.is_some_and(|lifecycle| lifecycle.replaced_cluster() == Some(hello.cluster)) {
            return self.leave_replaced(host, HealingMark::ReplacementRelayed);
        }
        let welcome = match self.admit(peer, hello.from, |it, roster, found| {
            it.on_hello(&hello, roster, found)
        })? {
            Some(Ok(welcome)) => welcome,
            Some(Err(objection)) => return self.on_refusal(host, to, peer, &objection),
            None => return Ok(()),
        };
        let starts = &self.cluster.running(machine(peer)).admission.starts;
        let is_believed = hello.start.is_some_and(|start| starts.knows(hello.from, &start));
        ServiceRule::MistakesChangeNothing.require(!(is_believed && self.hosts.host(host).is_copy), || {
            format!(
                "{to} accepted a process as member {}, although the process runs on a copy of that member's \
                 data directory",
                hello.from
            )
        })?;
        if self.admit(host, to, |it, _, _| it.on_welcome(to, &welcome))? == Some(Ok(())) {
            self.hosts.add_connection(host, to, peer);
            self.checker.note_part_taken(&self.cluster, &mut self.hosts, host);
            self.checker.note_part_taken(&self.cluster, &mut self.hosts, peer);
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
            let node = self.cluster.server_mut(machine(host)).process.as_mut();
            let Some((node, peers)) = node.zip(self.hosts.peers(host)) else {
                return Ok(None);
            };
            match check(&mut node.admission, &peers.roster, found) {
                Err(Objection::Need(Need::CallBack(address))) => {
                    found = Some(call_back(
                        &mut self.env,
                        &self.cluster,
                        &self.admin,
                        host,
                        peer,
                        &address,
                    ));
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

    fn on_refusal(&mut self, host: usize, to: NodeId, peer: usize, objection: &Objection) -> Checked {
        match objection {
            Objection::Stranger(refusal) => {
                self.hosts
                    .ask_for_later_members(&mut self.env, &self.cluster, &self.admin, peer);
                let node = self.cluster.server_mut(machine(host)).process.as_mut();
                if refusal.removed
                    && let Some(node) = node
                    && let Some(peers) = self.hosts.peers(host)
                    && node.admission.on_removed(to, &peers.roster)
                {
                    return self.leave(
                        host,
                        "a majority of voting members report that this member was removed",
                        Stop::Removed,
                    );
                }
            }
            // The peer may run a successor.
            Objection::Misdirected(_) if self.cluster.cluster_of(peer) != self.cluster.cluster_of(host) => {
                return self.ask_relatives(host);
            }
            Objection::Unproven(_) if self.hosts.host(host).is_copy => {
                self.env.reach_healing(HealingMark::CopyRefused)
            }
            Objection::OldCopy(proof) => {
                let data = self.hosts.data_mut(host);
                let was_stale = data.as_ref().is_some_and(|data| data.was_stale);
                let was_sound = data.map(Data::refuse) == Some(Condition::Sound);
                ServiceRule::MistakesChangeNothing.require(was_stale || !was_sound, || {
                    format!(
                        "{to} mistook the intact data directory of {} for an outdated copy: {proof}",
                        machine(host)
                    )
                })?;
                self.env.reach_healing(HealingMark::Retired);
                // A disk that refuses this makes the process exit, and the next start is refused again.
                let _ = self
                    .cluster
                    .running(machine(host))
                    .progress
                    .retire(&proof.to_string());
                return self.leave(
                    host,
                    "a peer detected that this member's data directory is an outdated copy",
                    Stop::Failed,
                );
            }
            Objection::Need(_)
            | Objection::Misdirected(_)
            | Objection::TooOld(_)
            | Objection::Origin(_)
            | Objection::Unproven(_)
            | Objection::LostDirectory(_) => {}
        }
        Ok(())
    }
}
