//! The end of the faults, and the state that the cluster must reach afterwards.

use std::collections::BTreeSet;
use std::time::Duration;

use quorate_raft::{Index, MemberKind, NodeId, RoleKind, Status, Term};

use super::client_workload::ClientWorkload;
use super::cluster::Cluster;
use super::disk_filler::DiskFiller;
use super::environment::Environment;
use super::events::ScheduledEvent;
use super::managed::HealingMark;
use super::oracle::Oracle;
use super::probes::Probes;
use crate::digest::Digest;
use crate::invariant::{Invariant, Violation};
use crate::marks::Mark;
use crate::replicated::content;
use crate::schedule::Time;

/// Tracks the phase of a run, and checks that the cluster converges after the faults.
pub(super) struct Convergence {
    phase: Phase,
    /// True if the remaining nodes were certainly able to converge at some time since the faults ended.
    could_settle: bool,
}

/// The phase of a run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    /// Faults happen, and clients ask.
    Faults,
    /// Everything is healed, and clients finish what they began.
    Healing { since: Time },
    /// The cluster is at rest, and the auditor checks that nothing was lost.
    Audit { since: Time },
    /// Too much is lost to elect a leader. Messages under way may still arrive.
    Halting { since: Time },
    /// Nothing may be decided any more.
    Halted { since: Time, done: Done },
    /// The run is over.
    Settled,
}

/// The counts that must not grow while nothing can be decided.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Done {
    commit: Index,
    answered: u64,
}

/// The state of one node, for comparison with the others.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Look {
    term: Term,
    leader: Option<NodeId>,
    commit: Index,
    last: Index,
    applied: Index,
    /// None for a node that keeps no data.
    state: Option<Digest>,
}

impl Convergence {
    pub(super) fn new() -> Self {
        Self {
            phase: Phase::Faults,
            could_settle: false,
        }
    }

    /// Ends the run without a failure.
    pub(super) fn end(&mut self, env: &mut Environment, mark: HealingMark) {
        env.reach_healing(mark);
        env.note(format!(
            "simulation finished with outcome \"{}\"",
            HealingMark::NAMES[mark as usize]
        ));
        self.phase = Phase::Settled;
    }

    /// Enters the next phase if the current one is complete. Returns the members once they have passed the audit.
    pub(super) fn advance(
        &mut self,
        env: &mut Environment,
        cluster: &Cluster,
        oracle: &Oracle,
        clients: &mut ClientWorkload,
        unsettled_reason: Option<String>,
    ) -> Result<Option<BTreeSet<NodeId>>, Violation> {
        let (since, next) = match self.phase {
            Phase::Faults | Phase::Settled => return Ok(None),
            Phase::Halting { since } => {
                return self
                    .await_halt(env, cluster, oracle, clients, since)
                    .map(|()| None);
            }
            Phase::Halted { since, done } => {
                return self
                    .check_halted(env, cluster, oracle, clients, since, done)
                    .map(|()| None);
            }
            Phase::Healing { since } => (since, Phase::Audit { since: env.now() }),
            Phase::Audit { since } => (since, Phase::Settled),
        };
        if let Some(reason) = unsettled_reason {
            self.check_progress(env, cluster, oracle, clients, since, &reason)?;
            return Ok(None);
        }

        self.phase = next;
        let members = cluster.leader().map(|leader| leader.configuration.members());
        let mut members = members.unwrap_or_default();
        if next != Phase::Settled {
            members.retain(|node| cluster.server(*node).kind == MemberKind::Full);
            clients.start_audit(env, &members);
            return Ok(None);
        }
        Ok(Some(members))
    }

    /// Checks a cluster that is not at rest. Only disks that are lost for good excuse that for long.
    fn check_progress(
        &mut self,
        env: &mut Environment,
        cluster: &Cluster,
        oracle: &Oracle,
        clients: &ClientWorkload,
        since: Time,
        what: &str,
    ) -> Result<(), Violation> {
        let has_losses = cluster.servers().any(|server| server.is_lost);
        if has_losses && !self.could_settle && !can_elect(cluster, oracle) {
            env.note("permanent quorum loss: the remaining nodes cannot elect a leader".to_owned());
            self.phase = Phase::Halting { since: env.now() };
            return Ok(());
        }
        // Everything under way has arrived, and every possible configuration has a quorum: from now on no loss is
        // an excuse.
        let is_still = env.now().since(since) >= MESSAGES_GONE_AFTER && clients.state().operators() == 0;
        self.could_settle |= is_still && oracle.safety().can_bear(|node| cluster.is_left(node));
        let is_overdue = env.now().since(since) >= TIMEOUT;
        Invariant::Progress.require(!is_overdue, || {
            format!("the cluster did not converge within {TIMEOUT:?} after fault injection ended: {what}")
        })
    }

    /// Waits until a leader that hears from nobody has given up: messages sent before the loss may still decide
    /// something.
    fn await_halt(
        &mut self,
        env: &Environment,
        cluster: &Cluster,
        oracle: &Oracle,
        clients: &ClientWorkload,
        since: Time,
    ) -> Result<(), Violation> {
        if env.now().since(since) < MESSAGES_GONE_AFTER {
            return Ok(());
        }
        let since = env.now();
        self.phase = if can_elect(cluster, oracle) {
            Phase::Healing { since }
        } else {
            let done = progress_counts(oracle, clients);
            Phase::Halted { since, done }
        };
        Ok(())
    }

    /// Checks that nodes that cannot have a quorum do not go on as if they had one.
    fn check_halted(
        &mut self,
        env: &mut Environment,
        cluster: &Cluster,
        oracle: &Oracle,
        clients: &ClientWorkload,
        since: Time,
        done: Done,
    ) -> Result<(), Violation> {
        // Witnesses may elect a node that has data but is no longer a voter. It commits nothing.
        let can_commit = |leader: &Status| {
            let mut voters = leader.configuration.voters().iter();
            voters.any(|voter| cluster.is_left(*voter) && cluster.server(*voter).kind == MemberKind::Full)
        };
        let leader = cluster.leader().filter(can_commit);
        Invariant::FalseProgress.require(leader.is_none(), || {
            format!("the cluster has a leader despite permanent quorum loss: {leader:?}")
        })?;
        let now_done = progress_counts(oracle, clients);
        Invariant::FalseProgress.require(done == now_done, || {
            format!(
                "the cluster made progress despite permanent quorum loss (progress before: {done:?}; now: \
                 {now_done:?})"
            )
        })?;
        if env.now().since(since) >= SILENCE {
            env.reach(Mark::LossTooGreat);
            self.phase = Phase::Settled;
        }
        Ok(())
    }

    /// Starts the time within which the cluster must converge.
    pub(super) fn begin_healing(&mut self, env: &Environment) {
        self.phase = Phase::Healing { since: env.now() };
    }

    /// Ends the run.
    pub(super) fn finish(&mut self) {
        self.phase = Phase::Settled;
    }

    pub(super) fn is_finished(&self) -> bool {
        self.phase == Phase::Settled
    }
}

impl Look {
    /// True if both are equal. The data are compared only if both nodes keep some.
    fn agrees(&self, other: &Self) -> bool {
        let state = self.state.or(other.state);
        Self { state, ..*self } == *other
    }

    fn new(status: &Status, state: Option<Digest>) -> Self {
        let leads = status.role == RoleKind::Leader;
        Self {
            term: status.term,
            leader: if leads { Some(status.id) } else { status.leader },
            commit: status.commit_index,
            last: status.last.index,
            applied: status.applied_index,
            state,
        }
    }
}

fn can_elect(cluster: &Cluster, oracle: &Oracle) -> bool {
    oracle.safety().can_elect(|node| cluster.is_left(node))
}

fn progress_counts(oracle: &Oracle, clients: &ClientWorkload) -> Done {
    Done {
        commit: oracle.safety().commit_index(),
        answered: clients.state().counts().answered,
    }
}

/// The progress of all peers, according to the leaders.
fn progress(cluster: &Cluster) -> String {
    let statuses = cluster.processes().map(|process| process.driver.status());
    let leaders = statuses.filter(|status| status.role == RoleKind::Leader);
    let shown = leaders.map(|status| {
        format!(
            "replication progress on leader {} (log compacted up to {}): {:?}",
            status.id, status.base, status.progress
        )
    });
    shown.collect::<Vec<_>>().join("; ")
}

/// The reason why the cluster is not at rest; none if it is.
pub(super) fn unsettled_reason(
    cluster: &Cluster,
    clients: &ClientWorkload,
    probes: &Probes,
    filler: &DiskFiller,
) -> Option<String> {
    if filler.is_unfinished() {
        return Some("disk space has not been reclaimed yet".to_owned());
    }
    if probes.are_active() {
        return Some("availability probes are still running".to_owned());
    }
    let Some(leader) = cluster.leader() else {
        return Some("there is no leader".to_owned());
    };
    // Nodes that are not members receive nothing, and must not hinder the others.
    let members = leader.configuration.members();
    if let Some(what) = unsettled_reason_of(cluster, &members) {
        return Some(what);
    }
    let owing = cluster
        .servers()
        .filter(|server| members.contains(&server.id) || server.knows_its_removal());
    let owing = owing.map(|server| server.id).collect();
    let unanswered = clients.state().unanswered(&owing);
    if unanswered == 0 {
        return None;
    }

    let waiting = clients
        .state()
        .waiting()
        .flat_map(|node| &cluster.server(node).process);
    let statuses = waiting.map(|process| process.driver.status());
    let nodes: Vec<String> = statuses.map(|status| format!("{status:?}")).collect();
    Some(format!(
        "{unanswered} requests have not received a response; node status: {}",
        nodes.join("; ")
    ))
}

/// The reason why `members` are not equal or have not applied everything; none if all is well.
pub(super) fn unsettled_reason_of(cluster: &Cluster, members: &BTreeSet<NodeId>) -> Option<String> {
    let mut looks = Vec::new();
    for node in members {
        let server = cluster.find_server(*node);
        let Some((server, process)) = server.and_then(|server| Some((server, server.process.as_ref()?)))
        else {
            return Some(format!("{node} is down"));
        };
        let keeps_state = server.kind == MemberKind::Full;
        let state = keeps_state.then(|| content(process.apply.applier.machine()));
        looks.push(Look::new(&process.driver.status(), state));
    }
    let Some(first) = looks.iter().find(|look| look.state.is_some()) else {
        return Some(format!(
            "none of the members {members:?} stores data, because all of them are witnesses"
        ));
    };
    if first.leader.is_none() || looks.iter().any(|look| !look.agrees(first)) {
        return Some(format!(
            "the nodes have different states or no leader: {looks:?}; {}",
            progress(cluster)
        ));
    }
    if first.commit != first.last || first.applied != first.last {
        return Some(format!(
            "the nodes have not committed and applied all log entries: {first:?}"
        ));
    }
    None
}

pub(super) fn schedule_look(env: &mut Environment) {
    env.schedule(LOOK_EVERY, ScheduledEvent::Look);
}

const LOOK_EVERY: Duration = Duration::from_millis(50);
/// The virtual time within which the healed cluster must come to rest. The slowest seeds replay their log at a few
/// entries a second.
const TIMEOUT: Duration = Duration::from_secs(180);
/// The virtual time after which nothing sent before is under way, and a leader that hears from nobody has stepped
/// down.
const MESSAGES_GONE_AFTER: Duration = Duration::from_secs(15);
/// The virtual time for which nothing may be decided.
const SILENCE: Duration = Duration::from_secs(15);
