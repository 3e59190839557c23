//! A leader that is cut off with entries that no other node has, and comes back at the worst moment.
//!
//! Its log may be the longest of all, and must not win an election; or a snapshot that ends inside its log may
//! replace it. Cuts that heal at random moments hardly ever cause either.

use std::time::Duration;

use quorate_raft::NodeId;

use crate::network::NetworkFaultId;
use crate::rng::Rng;
use crate::schedule::Time;
use crate::server::Process;
use crate::world::cluster::Cluster;
use crate::world::environment::Environment;
use crate::world::events::ScheduledEvent;

/// A leader that is cut off.
#[derive(Clone, Copy, Debug)]
pub(in crate::world) struct LeaderPartition {
    leader: NodeId,
    cut: NetworkFaultId,
    when: ReturnCondition,
    /// The time at which it is reached again in any case.
    latest: Time,
}

/// The condition under which the leader comes back.
#[derive(Clone, Copy, Debug)]
enum ReturnCondition {
    /// It has a successor that has committed its whole log. The successor then dies.
    Succeeded,
    /// Another node has compacted entries that the leader does not know to be committed.
    Compacted,
}

/// Cuts off the leader of the highest term, if there is one.
pub(in crate::world) fn partition_leader(env: &mut Environment, cluster: &mut Cluster, rng: &mut Rng) {
    let Some(leader) = cluster.newest_leader() else {
        return;
    };
    let cut = cluster.isolate(leader);
    look_later(
        env,
        LeaderPartition {
            leader,
            cut,
            when: *rng.pick(&[ReturnCondition::Succeeded, ReturnCondition::Compacted]),
            latest: env.now() + env.profile().strike_lasts * 4,
        },
    );
}

/// Heals the partition if its condition holds or its time is up. Returns the successor if that must crash now.
pub(in crate::world) fn reconnect_leader_if_due(
    env: &mut Environment,
    cluster: &mut Cluster,
    partition: LeaderPartition,
) -> Option<NodeId> {
    let LeaderPartition { leader, cut, .. } = partition;
    if env.are_faults_over() || !cluster.network().is_cut_by(cut) {
        return None;
    }
    let is_due = match partition.when {
        ReturnCondition::Succeeded => has_successor(cluster, leader),
        ReturnCondition::Compacted => has_been_compacted(cluster, leader),
    };
    if !is_due && env.now() < partition.latest {
        look_later(env, partition);
        return None;
    }
    env.note(format!("network partition around {leader} healed"));
    cluster.network_mut().mend(cut);
    if is_due && matches!(partition.when, ReturnCondition::Succeeded) {
        return cluster.newest_leader();
    }
    None
}

fn look_later(env: &mut Environment, partition: LeaderPartition) {
    env.schedule(LOOK_EVERY, ScheduledEvent::ReconnectLeader(partition));
}

/// True if another node leads, and has committed its whole log.
fn has_successor(cluster: &Cluster, old: NodeId) -> bool {
    let successor = cluster.newest_leader().filter(|leader| *leader != old);
    let process = successor.and_then(|leader| cluster.server(leader).process.as_ref());
    process
        .map(Process::view)
        .is_some_and(|view| view.last.term == view.term && view.commit_index == view.last.index)
}

fn has_been_compacted(cluster: &Cluster, old: NodeId) -> bool {
    let Some(process) = &cluster.server(old).process else {
        return false;
    };
    let committed = process.view().commit_index;
    cluster.processes().any(|other| other.base_index() > committed)
}

/// The time between two checks of the condition.
const LOOK_EVERY: Duration = Duration::from_millis(2);
