//! The clients of the keyspace, and the work that a server does beside its apply thread.

pub(super) mod storage;

use std::fmt::Debug;
use std::time::Duration;

use bytes::Bytes;
use quorate_kv::{LeaseCheckpoint, Proposal};
use quorate_node::application::sessions::Sessions;
use quorate_node::driver::DriverInput;
use quorate_node::unanimity::ClusterView;
use quorate_raft::NodeId;

use super::client_workload::ClientWorkload;
use super::cluster::{AddressedInput, Cluster};
use super::corruption::Corruption;
use super::environment::Environment;
use super::events::ScheduledEvent;
use crate::digest::Digest;
use crate::invariant::Violation;
use crate::keyspace::{Member, Model, Sizes, WatchClient, Workload};
use crate::marks::{Mark, Marks};
use crate::ports::Caller;
use crate::registers::{MachineFlaw, Registers};
use crate::replicated::Replicated;
use crate::rng::{Rng, Stream};
use crate::server::Life;

/// The clients of the keyspace, and the model that checks their results.
pub(super) struct KeyspaceWorkload {
    /// `None` if the run has no keyspace.
    run: Option<KeyspaceRun>,
}

/// The part of a run that only [`crate::Kind::Keyspace`] has.
struct KeyspaceRun {
    model: Model,
    workload: Workload,
    /// Each client of watches, after the process that it is connected to.
    watches: [(Option<(NodeId, Life)>, WatchClient); 2],
    /// A waiting read is carried out in one of so many steps.
    read_delay: u64,
}

/// The lease maintenance that a leader has to propose.
#[derive(Default)]
pub(super) struct LeaseWork {
    pub(super) checkpoint: Option<(LeaseCheckpoint, Bytes)>,
    pub(super) proposals: Vec<Proposal>,
}

impl KeyspaceWorkload {
    pub(super) fn new(env: &Environment) -> Self {
        Self {
            run: env.has_keyspace().then(|| KeyspaceRun::new(env.seed())),
        }
    }

    /// The keyspace for a process that starts, if the run has one. Its sizes differ from start to start.
    pub(super) fn new_keyspace(&mut self, env: &Environment, node: NodeId) -> Option<Member> {
        let run = self.run.as_mut()?;
        let mut member = Member::new(node, Sizes::draw(&mut run.workload.rng), env.elapsed());
        member.current_from = run.model.last_applied;
        Some(member)
    }

    /// The keyspace of a node, if it runs and has one, and all that its checks need.
    fn keyspace_of<'a>(
        &'a mut self,
        env: &'a mut Environment,
        cluster: &'a mut Cluster,
        node: NodeId,
    ) -> Option<(&'a mut Member, &'a mut KeyspaceRun, &'a mut Marks)> {
        let run = self.run.as_mut()?;
        Some((cluster.keyspace_member(node)?, run, env.marks_mut()))
    }

    /// Compares a running node's keyspace with the model.
    pub(super) fn check_keyspace(
        &mut self,
        env: &mut Environment,
        cluster: &mut Cluster,
        corruption: &Corruption,
        node: NodeId,
    ) -> Result<(), Violation> {
        let index = cluster.running(node).apply.applier.applied().index;
        let Some((member, run, marks)) = self.keyspace_of(env, cluster, node) else {
            return Ok(());
        };
        member.check(index, &mut run.model, marks)?;
        corruption.check_undamaged(cluster, node)
    }

    /// Schedules the next step, and returns the random stream of this one. Returns `None` if the run has no keyspace.
    pub(super) fn begin_step(&mut self, env: &mut Environment) -> Option<Rng> {
        let run = self.run.as_mut()?;
        let mut rng = Rng::new(run.workload.rng.number(), Stream::Workload);
        // Runs of managed members are much longer.
        let rest = LONGEST_REST * if env.is_managed() { 6 } else { 1 };
        env.schedule(rng.span(Duration::ZERO, rest), ScheduledEvent::Keyspace);
        Some(rng)
    }

    pub(super) fn serve_reads(
        &mut self,
        env: &mut Environment,
        cluster: &mut Cluster,
        node: NodeId,
        rng: &mut Rng,
    ) -> Result<(), Violation> {
        let here = Some((node, cluster.server(node).life));
        // The unread events of a stream that its client has left keep old segments on the disk.
        let has_watches = !env.has_small_disks();
        let Some((member, run, marks)) = self.keyspace_of(env, cluster, node) else {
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

    /// Draws `count` commands, or none if the node is down or has no keyspace.
    pub(super) fn draw_proposals(
        &mut self,
        env: &mut Environment,
        cluster: &mut Cluster,
        node: NodeId,
        count: u64,
    ) -> Vec<Proposal> {
        let Some((_, run, _)) = self.keyspace_of(env, cluster, node) else {
            return Vec::new();
        };
        Vec::from_iter((0..count).map(|_| run.workload.proposal(&run.model)))
    }

    /// Checks the leases of a node. Returns the work that is due if the node is the leader.
    pub(super) fn check_leases(
        &mut self,
        env: &mut Environment,
        cluster: &mut Cluster,
        node: NodeId,
    ) -> Result<LeaseWork, Violation> {
        let process = cluster.server(node).process.as_ref();
        let leader = process.and_then(|process| process.view().leader);
        let view = process
            .and_then(|process| ClusterView::of(&process.driver.status(), process.apply.applier.applied()));
        let Some((member, run, marks)) = self.keyspace_of(env, cluster, node) else {
            return Ok(LeaseWork::default());
        };
        member.follow_leader(leader);
        member.check_cost_of_outage()?;
        member.promise_ttls(&mut run.model);
        member.check_keep_alives(&run.model)?;
        if let Some(view) = view {
            member.renew_in_memory(&view, &mut run.model, marks);
        }
        if leader != Some(node) {
            return Ok(LeaseWork::default());
        }
        let mut proposals = member.expiries(&run.model)?;
        for _ in &proposals {
            marks.reach(Mark::KeyLeaseExpired);
        }
        proposals.extend(member.due_probe());
        Ok(LeaseWork {
            checkpoint: member.due_checkpoint()?,
            proposals,
        })
    }

    pub(super) fn model(&self) -> Option<&Model> {
        Some(&self.run.as_ref()?.model)
    }

    pub(super) fn draw_large_put(&mut self) -> Option<Proposal> {
        Some(self.run.as_mut()?.workload.large_put())
    }

    /// An empty state machine into which a backup or a log can be replayed.
    pub(super) fn empty_machine(&mut self, env: &Environment) -> Replicated {
        Replicated {
            sessions: Sessions::new(Registers::new(MachineFlaw::None), env.profile().node.sessions),
            keyspace: self.new_keyspace(env, NodeId(1)),
        }
    }
}

impl KeyspaceRun {
    fn new(seed: u64) -> Self {
        let mut rng = Rng::new(seed, Stream::Workload);
        Self {
            read_delay: *rng.pick(&[1, 3, 12]),
            model: Model::new(),
            workload: Workload::new(rng),
            watches: Default::default(),
        }
    }
}

/// The input that proposes an entry. Returns `None` if the node is down or the entry is too large.
pub(super) fn proposal_input(
    env: &mut Environment,
    cluster: &mut Cluster,
    clients: &mut ClientWorkload,
    node: NodeId,
    content: &dyn Debug,
    encode: impl FnOnce(u64) -> Bytes,
) -> Option<AddressedInput> {
    let life = cluster.server(node).life;
    let outbox = cluster.process(node, life)?.outbox.clone();
    let request = clients.internal_request(node);
    let line = || {
        let command = format!("{content:?}");
        format!("{node} received proposal {request:?}: {command:.120}")
    };
    env.record(Digest::EMPTY.number(request.0), line);
    let command = encode(request.0);
    if command.len() > MAX_REQUEST_BYTES {
        return None;
    }
    let proposer = Caller { request, outbox };
    let input = DriverInput::Propose { command, proposer };
    Some(AddressedInput { node, life, input })
}

/// The longest time between two steps.
const LONGEST_REST: Duration = Duration::from_millis(45);
/// A server refuses requests that no file of its log can hold. Comparing two large values makes one.
const MAX_REQUEST_BYTES: usize = 27_000;
