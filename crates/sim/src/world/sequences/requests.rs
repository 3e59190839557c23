//! Delivers the requests of the workloads, the probes and the operator.

use std::fmt::Debug;
use std::time::Duration;

use bytes::Bytes;
use quorate_kv::Proposal;
use quorate_raft::{NodeId, Precondition, Target, Transferee};

use crate::clients::{Call, RequestId};
use crate::invariant::Violation;
use crate::liveness::Probe;
use crate::ports::Caller;
use crate::replicated::Replicated;
use crate::rng::{Chance, Rng, Stream};
use crate::world::World;
use crate::world::client_workload::{Submitted, read_locally};
use crate::world::disk_filler::FillStep;
use crate::world::events::ScheduledEvent;
use crate::world::keyspace::{LeaseWork, proposal_input};
use crate::world::operator::{draw_target, provision, reconfigure_input, transfer_input};
use crate::world::probes::space_alarms::space_alarms;
use crate::world::probes::{LargeWrite, observation};

impl World {
    pub(in crate::world) fn wake(&mut self, client: u64) -> Result<(), Violation> {
        if let Some(until) = self
            .recoveries
            .quiet_until
            .filter(|until| self.env.now() < *until)
        {
            self.env
                .schedule(until.since(self.env.now()), ScheduledEvent::Wake(client));
            return Ok(());
        }
        let Some(submission) = self.clients.next_submission(&mut self.env, client) else {
            return Ok(());
        };
        let node = submission.node;
        let life = self.cluster.server(node).life;

        if let Call::Read(key) = &submission.call {
            read_locally(&self.env, &mut self.cluster, &mut self.oracle, node, life, *key)?;
        }
        match self.clients.submit(&mut self.env, &mut self.cluster, submission) {
            Submitted::Refused => Ok(()),
            Submitted::Answered => self.answer(node, life),
            Submitted::Accepted(input) => self.give(node, life, input),
        }
    }

    /// Gives one node its turn: commands, reads, watches and background work.
    pub(in crate::world) fn keyspace_step(&mut self) -> Result<(), Violation> {
        let Some(rng) = &mut self.keyspace.begin_step(&mut self.env) else {
            return Ok(());
        };
        let node = self.cluster.any_node(rng);
        if !self.cluster.pause_of(&self.env, node).is_zero() {
            return Ok(());
        }
        self.cluster.prepare_keyspace(&self.env, node);
        self.keyspace
            .serve_reads(&mut self.env, &mut self.cluster, node, rng)?;
        if self.env.has_small_disks() {
            self.fill_or_empty(node, rng)?;
        } else if self.env.is_managed() && self.corruption.has_rot() {
            // No member that runs may have the value that a command would need.
        } else if !self.env.are_faults_over() {
            if rng.below(6) == 0 {
                self.propose_commands(node, rng.between(1, 8))?;
            } else {
                self.maintain_leases(node)?;
            }
        }
        self.background_step(node, rng)
    }

    /// Lets the clients or the operator of a node take a step.
    fn fill_or_empty(&mut self, node: NodeId, rng: &mut Rng) -> Result<(), Violation> {
        match self
            .filler
            .next_step(&mut self.env, &self.cluster, &mut self.keyspace, rng)?
        {
            FillStep::Wait => Ok(()),
            FillStep::RandomCommand => self.propose_commands(node, 1),
            FillStep::Propose(proposal) => self.propose(node, &proposal),
        }
    }

    fn propose_commands(&mut self, node: NodeId, count: u64) -> Result<(), Violation> {
        self.maintain_leases(node)?;
        let proposals = self
            .keyspace
            .draw_proposals(&mut self.env, &mut self.cluster, node, count);
        for proposal in &proposals {
            self.propose(node, proposal)?;
        }
        Ok(())
    }

    /// Keeps a node's lease time. A leader also proposes checkpoints, probes and expiries.
    fn maintain_leases(&mut self, node: NodeId) -> Result<(), Violation> {
        let LeaseWork {
            checkpoint,
            proposals,
        } = self
            .keyspace
            .check_leases(&mut self.env, &mut self.cluster, node)?;
        if let Some((checkpoint, entry)) = checkpoint {
            self.propose_entry(node, &checkpoint, |_| Replicated::encode_checkpoint(&entry))?;
        }
        for proposal in &proposals {
            self.propose(node, proposal)?;
        }
        Ok(())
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
        let input = proposal_input(
            &mut self.env,
            &mut self.cluster,
            &mut self.clients,
            node,
            content,
            encode,
        );
        self.deliver(input)
    }

    /// Checks the service and sends the probes that are due. The probes end once all members have served after the
    /// faults, and say that all is well.
    pub(in crate::world) fn probe(&mut self) -> Result<(), Violation> {
        let seen = observation(&self.env, &self.cluster, &self.links, &self.injector);
        self.probes.begin_round(&mut self.env, &seen)?;
        if !self.probes.are_active() {
            return Ok(());
        }

        for node in self.cluster.remaining_nodes() {
            if let Some(probe) = self.probes.due_probe(node) {
                self.send_probe(node, probe, 0)?;
            }
        }
        if let Some(LargeWrite { node, padding }) =
            self.probes.draw_large(&self.env, &self.cluster, &self.links)
        {
            let request = self.send_probe(node, Probe::Write, padding)?;
            self.probes.note_large(&self.cluster, node, request);
        }
        Ok(())
    }

    /// Returns none if the node is down, or refuses a write because of a space alarm.
    fn send_probe(
        &mut self,
        node: NodeId,
        probe: Probe,
        padding: usize,
    ) -> Result<Option<RequestId>, Violation> {
        if probe == Probe::Write && !space_alarms(&mut self.cluster, node).is_empty() {
            return Ok(None);
        }
        let life = self.cluster.server(node).life;
        let Some(outbox) = self
            .cluster
            .process(node, life)
            .map(|process| process.outbox.clone())
        else {
            return Ok(None);
        };
        let request = self.clients.internal_request(node);
        let input = self
            .probes
            .open_probe(&self.env, probe, padding, Caller { request, outbox });
        self.give(node, life, input)?;
        Ok(Some(request))
    }

    /// An operator asks a node for other members.
    pub(super) fn ask_for_members(&mut self, node: NodeId, rng: &mut Rng) -> Result<(), Violation> {
        let Some(process) = self.cluster.server(node).process.as_ref() else {
            return Ok(());
        };
        let current = process.driver.status().configuration;
        if current.is_unknown() {
            return Ok(());
        }
        let Ok(Some(target)) = draw_target(&self.env, &self.cluster, &current, rng) else {
            return Ok(());
        };
        let precondition = self.operator.draw_precondition(&current, rng);
        self.start_newcomers(&target, rng)?;
        self.reconfigure(node, target, precondition)
    }

    /// A second operator asks for other members, shortly after the first.
    pub(in crate::world) fn ask_once_more(&mut self, strike: u64) -> Result<(), Violation> {
        if self.env.are_faults_over() {
            return Ok(());
        }
        let rng = &mut Rng::new(self.env.seed(), Stream::SecondOperator(strike));
        let node = self.cluster.any_node(rng);
        self.ask_for_members(node, rng)
    }

    fn start_newcomers(&mut self, target: &Target, rng: &mut Rng) -> Result<(), Violation> {
        let members = target.voters().union(target.learners());
        for node in members.copied().collect::<Vec<_>>() {
            if self.cluster.find_server(node).is_none() {
                provision(
                    &self.env,
                    &mut self.cluster,
                    &mut self.oracle,
                    &mut self.clients,
                    node,
                );
                if rng.chance(COMES_LATE) {
                    let after = rng.span(Duration::ZERO, LATEST_TO_COME);
                    self.env.schedule(after, ScheduledEvent::Restart(node));
                } else {
                    self.start(node)?;
                }
            }
        }
        Ok(())
    }

    pub(super) fn reconfigure(
        &mut self,
        node: NodeId,
        target: Target,
        precondition: Precondition,
    ) -> Result<(), Violation> {
        let input = reconfigure_input(
            &mut self.env,
            &mut self.cluster,
            &mut self.clients,
            node,
            target,
            precondition,
        );
        self.deliver(input)
    }

    pub(super) fn ask_for_transfer(&mut self, node: NodeId, rng: &mut Rng) -> Result<(), Violation> {
        let to = Transferee::Node(self.cluster.any_node(rng));
        // A node that is shut down does not name a successor.
        let to = if rng.chance(NAMES_NOBODY) {
            Transferee::Best
        } else {
            to
        };
        self.transfer_leadership(node, to)
    }

    pub(in crate::world) fn transfer_leadership(
        &mut self,
        node: NodeId,
        to: Transferee,
    ) -> Result<(), Violation> {
        let input = transfer_input(&mut self.cluster, &mut self.clients, node, to);
        self.deliver(input)
    }
}

const NAMES_NOBODY: Chance = Chance::percent(30);
const COMES_LATE: Chance = Chance::percent(25);
const LATEST_TO_COME: Duration = Duration::from_secs(1);
