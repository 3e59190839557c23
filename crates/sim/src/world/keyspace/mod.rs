//! The clients of the keyspace, and the work that a server does beside its apply thread.

mod storage;

use std::fmt::Debug;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quorate_kv::Proposal;
use quorate_node::driver::DriverInput;
use quorate_raft::NodeId;

use super::World;
use super::events::ScheduledEvent;
use crate::digest::Digest;
use crate::invariant::Violation;
use crate::keyspace::{Member, Model, Sizes, WatchClient, Workload};
use crate::marks::{Mark, Marks};
use crate::ports::Caller;
use crate::replicated::Replicated;
use crate::rng::{Rng, Stream};
use crate::server::Life;

/// The part of a run that only [`crate::Kind::Keyspace`] has.
pub(super) struct KeyspaceRun {
    pub(super) model: Model,
    pub(super) workload: Workload,
    /// Each client of watches, after the process that it is connected to.
    pub(super) watches: [(Option<(NodeId, Life)>, WatchClient); 2],
    /// A waiting read is carried out in one of so many steps.
    read_delay: u64,
}

impl KeyspaceRun {
    pub(super) fn new(seed: u64) -> Self {
        let mut rng = Rng::new(seed, Stream::Workload);
        Self {
            read_delay: *rng.pick(&[1, 3, 12]),
            model: Model::new(),
            workload: Workload::new(rng),
            watches: Default::default(),
        }
    }
}

impl World {
    /// The keyspace for a process that starts, if the run has one. Its sizes differ from start to start.
    pub(super) fn new_keyspace(&mut self, node: NodeId) -> Option<Member> {
        let sizes = Sizes::draw(&mut self.keyspace.as_mut()?.workload.rng);
        Some(Member::new(node, sizes, self.elapsed()))
    }

    /// The keyspace of a node, if it runs and has one, and all that its checks need.
    pub(super) fn keyspace_of(
        &mut self,
        node: NodeId,
    ) -> Option<(&mut Member, &mut KeyspaceRun, &mut Marks)> {
        let run = self.keyspace.as_mut()?;
        let process = self.servers.get_mut(&node)?.process.as_mut()?;
        Some((
            process.apply.applier.machine_mut().keyspace.as_mut()?,
            run,
            &mut self.marks,
        ))
    }

    /// Tells a node's keyspace the time, and the members that it can ask for records.
    pub(super) fn prepare_keyspace(&mut self, node: NodeId) {
        if self.keyspace.is_none() {
            return;
        }
        let peers = self.servers.keys().filter(|peer| self.can_ask(node, **peer));
        let records = |peer: &NodeId| Some((*peer, Arc::downgrade(&self.records_of(*peer)?)));
        let reachable = peers.filter_map(records).collect();
        let now = self.elapsed();
        if let Some((member, ..)) = self.keyspace_of(node) {
            member.now = now;
            member.peers.reach(reachable);
        }
    }

    pub(super) fn can_ask(&self, node: NodeId, peer: NodeId) -> bool {
        let is_cut = !self.network.connects(node, peer);
        peer != node && !is_cut && self.servers[&peer].process.is_some() && self.pause_of(peer).is_zero()
    }

    /// Compares a running node's keyspace with the model.
    pub(super) fn check_keyspace(&mut self, node: NodeId) -> Result<(), Violation> {
        let index = self.running(node).apply.applier.applied().index;
        let Some((member, run, marks)) = self.keyspace_of(node) else {
            return Ok(());
        };
        member.check(index, &mut run.model, marks)?;
        self.check_undamaged(node)
    }

    /// Gives one node its turn: commands, reads, watches and background work.
    pub(super) fn keyspace_step(&mut self) -> Result<(), Violation> {
        let Some(run) = &mut self.keyspace else {
            return Ok(());
        };
        let rng = &mut Rng::new(run.workload.rng.number(), Stream::Workload);
        // Runs of managed members are much longer.
        let rest = LONGEST_REST * if self.is_managed() { 6 } else { 1 };
        self.schedule
            .after(rng.span(Duration::ZERO, rest), ScheduledEvent::Keyspace);
        let node = self.any_node(rng);
        if !self.pause_of(node).is_zero() {
            return Ok(());
        }
        self.prepare_keyspace(node);
        self.serve_reads(node, rng)?;
        if self.filling.is_some() {
            self.fill_or_empty(node, rng)?;
        } else if self.is_managed() && self.has_rot() {
            // No member that runs may have the value that a command would need.
        } else if !self.are_faults_over() {
            if rng.below(6) == 0 {
                self.propose_commands(node, rng.between(1, 8))?;
            } else {
                self.maintain_leases(node)?;
            }
        }
        self.background_step(node, rng)
    }

    fn serve_reads(&mut self, node: NodeId, rng: &mut Rng) -> Result<(), Violation> {
        let here = Some((node, self.servers[&node].life));
        // The unread events of a stream that its client has left keep old segments on the disk.
        let has_watches = self.filling.is_none();
        let Some((member, run, marks)) = self.keyspace_of(node) else {
            return Ok(());
        };
        if rng.below(4) == 0 {
            member.begin_range(&run.model, &mut run.workload)?;
        }
        if rng.below(300) == 0 {
            member.begin_hash()?;
        }
        member.begin_catch_up(*rng.pick(&[1, 4, 20]));
        member.finish_reads(&run.model, marks, &mut || rng.below(run.read_delay) == 0)?;
        member.keyspace.compact_step(*rng.pick(&[1, 10, 40, 1_000]));
        for (connection, client) in run.watches.iter_mut().filter(|_| has_watches) {
            if *connection == here {
                client.step(member, &run.model, &mut run.workload, marks)?;
            } else if connection.is_none_or(|(old, _)| old == node) || rng.below(100) == 0 {
                *connection = here;
                client.connect(member, marks);
            }
        }
        Ok(())
    }

    pub(super) fn propose_commands(&mut self, node: NodeId, count: u64) -> Result<(), Violation> {
        self.maintain_leases(node)?;
        let Some((_, run, _)) = self.keyspace_of(node) else {
            return Ok(());
        };
        let proposals = Vec::from_iter((0..count).map(|_| run.workload.proposal(&run.model)));
        proposals
            .iter()
            .try_for_each(|proposal| self.propose(node, proposal))
    }

    /// Keeps a node's lease time. A leader also proposes checkpoints, probes and expiries.
    fn maintain_leases(&mut self, node: NodeId) -> Result<(), Violation> {
        let process = self.servers[&node].process.as_ref();
        let leader = process.and_then(|process| process.view().leader);
        let Some((member, run, marks)) = self.keyspace_of(node) else {
            return Ok(());
        };
        member.follow_leader(leader);
        member.check_cost_of_outage()?;
        member.promise_ttls(&mut run.model);
        if leader != Some(node) {
            return Ok(());
        }
        let mut proposals = member.expiries(&run.model)?;
        proposals.iter().for_each(|_| marks.reach(Mark::KeyLeaseExpired));
        proposals.extend(member.due_probe());
        if let Some(checkpoint) = member.due_checkpoint() {
            self.propose_entry(node, &checkpoint, |_| Replicated::encode_checkpoint(checkpoint))?;
        }
        proposals
            .iter()
            .try_for_each(|proposal| self.propose(node, proposal))
    }

    pub(super) fn propose(&mut self, node: NodeId, proposal: &Proposal) -> Result<(), Violation> {
        self.propose_entry(node, &proposal.command, |nonce| {
            Replicated::encode_proposal(proposal, nonce)
        })
    }

    /// Proposes the entry that `encode` makes from a nonce. The trace shows `content`.
    fn propose_entry(
        &mut self,
        node: NodeId,
        content: &dyn Debug,
        encode: impl FnOnce(u64) -> Bytes,
    ) -> Result<(), Violation> {
        let life = self.servers[&node].life;
        let Some(outbox) = self.process(node, life).map(|process| process.outbox.clone()) else {
            return Ok(());
        };
        let request = self.clients.nobody_asks(node);
        let line = || {
            let command = format!("{content:?}");
            format!("{node} received proposal {request:?}: {command:.120}")
        };
        self.trace.add(self.now(), Digest::EMPTY.number(request.0), line);
        let command = encode(request.0);
        if command.len() > MAX_REQUEST_BYTES {
            return Ok(());
        }
        let proposer = Caller { request, outbox };
        self.give(node, life, DriverInput::Propose { command, proposer })
    }
}

/// The longest time between two steps.
const LONGEST_REST: Duration = Duration::from_millis(45);
/// A server refuses requests that no file of its log can hold. Comparing two large values makes one.
const MAX_REQUEST_BYTES: usize = 27_000;
