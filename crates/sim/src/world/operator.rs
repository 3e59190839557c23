//! Operators who change the members, and directories that are lost.
//!
//! - A node that is to join starts with an empty directory, mostly before an operator asks for it to be added.
//! - A removed node goes on running, and may be added again.
//! - A node that has lost its directory never comes back under its id. In most runs a directory is lost only if
//!   every configuration that any node knows of can do without it.
//! - A node that keeps no data is a witness in every configuration.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use quorate_node::driver::DriverInput;
use quorate_raft::{
    Configuration, ConfigurationError, MemberInfo, MemberKind, NodeId, Precondition, Stage, Target,
    Transferee,
};

use super::client_workload::ClientWorkload;
use super::cluster::startup::{info, kind_of};
use super::cluster::{AddressedInput, Cluster};
use super::environment::Environment;
use super::oracle::Oracle;
use crate::clients::OperatorRequest;
use crate::ports::Caller;
use crate::rng::Rng;
use crate::safety::is_quorum;
use crate::schedule::Time;
use crate::server::Server;

/// The operator who changes the membership of a cluster whose members are not managed.
#[derive(Default)]
pub(super) struct Operator {
    /// The time of the last request to remove the lost members.
    asked_for_members: Time,
    /// The configuration that the operator saw last.
    members_seen: Option<Arc<Configuration>>,
}

/// The way in which an operator changes the members.
#[derive(Clone, Copy, Debug)]
enum Change {
    AddVoter,
    AddLearner,
    Remove,
    Replace,
    ReplaceMany,
    Demote,
    PromoteAll,
}

impl Operator {
    /// The members that an operator expects at the time of the change: the current ones, those that were seen long
    /// ago, or any.
    pub(super) fn draw_precondition(&mut self, current: &Arc<Configuration>, rng: &mut Rng) -> Precondition {
        let before = self.members_seen.replace(Arc::clone(current));
        if rng.coin() {
            return Precondition::Any;
        }
        let seen = if rng.coin() { before.as_ref() } else { None };
        Precondition::Current(Box::new((**seen.unwrap_or(current)).clone()))
    }

    /// The membership without the `lost` members, if there are any and it is time to request their removal.
    pub(super) fn plan_removal(
        &mut self,
        env: &Environment,
        clients: &ClientWorkload,
        members: &Configuration,
        lost: &BTreeSet<NodeId>,
    ) -> Option<Target> {
        // A request that waits for a lost member ends only when another change replaces it.
        let is_time = clients.state().operators() == 0 || env.now().since(self.asked_for_members) > ASK_AGAIN;
        if lost.is_empty() || !is_time {
            return None;
        }

        self.asked_for_members = env.now();
        let without = |target: Target, node: &NodeId| target.without(*node);
        let target = lost.iter().try_fold(Target::of(members), without);
        // All voters of a change may be lost, so that no members would be left. Then the others keep their
        // roles.
        let stays = |node: &&NodeId| !lost.contains(node);
        let info = |node: &NodeId| (*node, members.info(*node));
        let that_stay = |set: &BTreeSet<NodeId>| set.iter().filter(stays).map(info).collect::<Vec<_>>();
        let target = target.or_else(|error| match members.stage() {
            Stage::CatchingUp(_) => Target::new(that_stay(members.voters()), that_stay(members.learners())),
            Stage::Settled | Stage::Joint => Err(error),
        });
        target.ok()
    }
}

/// The input that requests a leadership transfer. Returns `None` if the node is down.
pub(super) fn transfer_input(
    cluster: &mut Cluster,
    clients: &mut ClientWorkload,
    node: NodeId,
    to: Transferee,
) -> Option<AddressedInput> {
    let life = cluster.server(node).life;
    let process = cluster.process(node, life)?;
    let outbox = process.outbox.clone();
    let request = clients.operator_request(node, OperatorRequest::Transfer);
    let operator = Caller { request, outbox };
    let input = DriverInput::TransferLeadership { to, operator };
    Some(AddressedInput { node, life, input })
}

/// The input that requests a membership change. Returns `None` if the node is down.
pub(super) fn reconfigure_input(
    env: &mut Environment,
    cluster: &mut Cluster,
    clients: &mut ClientWorkload,
    node: NodeId,
    target: Target,
    precondition: Precondition,
) -> Option<AddressedInput> {
    let life = cluster.server(node).life;
    let process = cluster.process(node, life)?;
    let outbox = process.outbox.clone();
    env.note(format!(
        "{node} received a request to change membership to {target}"
    ));
    let request = clients.operator_request(node, OperatorRequest::Members);
    let input = DriverInput::Reconfigure {
        target,
        precondition,
        operator: Caller { request, outbox },
    };
    Some(AddressedInput { node, life, input })
}

/// Adds a server with an empty directory, without starting it.
pub(super) fn provision(
    env: &Environment,
    cluster: &mut Cluster,
    oracle: &mut Oracle,
    clients: &mut ClientWorkload,
    node: NodeId,
) {
    let joins = Configuration::unknown();
    let kind = kind_of(env.seed(), env.profile(), node);
    if kind == MemberKind::Witness {
        oracle.note_witness(node);
    }
    let server = Server::new(env.seed(), (node, kind), &env.profile().node, joins);
    cluster.add_server(server);
    clients.set_endpoints(cluster.remaining_nodes());
}

/// The members that an operator asks for; none if there is no node to add.
pub(super) fn draw_target(
    env: &Environment,
    cluster: &Cluster,
    current: &Configuration,
    rng: &mut Rng,
) -> Result<Option<Target>, ConfigurationError> {
    let mut target = Target::of(current);
    for lost in cluster.servers().filter(|server| server.is_lost) {
        target = target.without(lost.id)?;
    }
    let voters: Vec<NodeId> = target.voters().iter().copied().collect();
    let one = *rng.pick(&voters);
    let other = outsider(cluster, &target, rng);
    let change = *rng.pick(&CHANGES);
    Ok(match (change, other) {
        (Change::Remove, _) => Some(target.without(one)?),
        (Change::Demote, _) => Some(target.with_learner(one, info_of(env, one))?),
        (Change::PromoteAll, _) => Some(promoted(env, target)?),
        (_, None) => None,
        (Change::AddVoter, Some(other)) => Some(target.with_voter(other, info_of(env, other))?),
        (Change::AddLearner, Some(other)) => Some(target.with_learner(other, info_of(env, other))?),
        (Change::Replace, Some(other)) => Some(target.with_voter(other, info_of(env, other))?.without(one)?),
        (Change::ReplaceMany, Some(_)) => Some(replace_many(env, cluster, target, &voters, rng)?),
    })
}

fn replace_many(
    env: &Environment,
    cluster: &Cluster,
    mut target: Target,
    voters: &[NodeId],
    rng: &mut Rng,
) -> Result<Target, ConfigurationError> {
    for voter in voters.iter().take(2) {
        if let Some(other) = outsider(cluster, &target, rng) {
            target = target.with_voter(other, info_of(env, other))?.without(*voter)?;
        }
    }
    Ok(target)
}

/// The target with all learners as voters.
fn promoted(env: &Environment, target: Target) -> Result<Target, ConfigurationError> {
    let learners = target.learners().clone();
    let as_voter = |target: Target, node| target.with_voter(node, info_of(env, node));
    learners.into_iter().try_fold(target, as_voter)
}

/// A node that is not a member, either a former one or a new one; none if there are as many nodes as may be.
fn outsider(cluster: &Cluster, target: &Target, rng: &mut Rng) -> Option<NodeId> {
    let is_outside = |node: &NodeId| !target.voters().contains(node) && !target.learners().contains(node);
    let mut outside: Vec<NodeId> = cluster.remaining_nodes().into_iter().filter(is_outside).collect();
    if cluster.remaining_nodes().len() < MOST_NODES {
        let new = cluster.servers().len() as u64 + 1;
        // The target may already name new nodes that have not started yet.
        outside.extend((new..new + 3).map(NodeId).find(is_outside));
    }
    (!outside.is_empty()).then(|| *rng.pick(&outside))
}

fn info_of(env: &Environment, node: NodeId) -> MemberInfo {
    info(env.seed(), env.profile(), node)
}

pub(super) fn can_lose(cluster: &Cluster, oracle: &Oracle, clients: &ClientWorkload, node: NodeId) -> bool {
    let lost = cluster.servers().filter(|server| server.is_lost);
    let lost: BTreeSet<NodeId> = lost.map(|server| server.id).collect();
    let can_decide = |members: &Configuration| {
        let remains = |member: NodeId| member != node && !lost.contains(&member);
        is_quorum(members, remains) && !lost.iter().any(|lost| members.is_member(*lost))
    };
    clients.state().operators() == 0
        && cluster.remaining_nodes().len() > 1
        && oracle
            .safety()
            .live_configurations(|node| !lost.contains(&node))
            .all(can_decide)
}

const CHANGES: [Change; 9] = [
    Change::AddVoter,
    Change::AddVoter,
    Change::AddLearner,
    Change::Remove,
    Change::Remove,
    Change::Replace,
    Change::ReplaceMany,
    Change::Demote,
    Change::PromoteAll,
];
const MOST_NODES: usize = 7;
/// The time after which an operator asks again for members without the lost ones.
const ASK_AGAIN: Duration = Duration::from_secs(1);
