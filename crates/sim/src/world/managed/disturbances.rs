//! Additional faults during membership changes.
//!
//! In an unstable run, snapshots are slow and leadership moves while a new member catches up. Most of those runs also
//! have one [`Disturbance`].

use std::time::Duration;

use quorate_node::codec::Frame;

use super::Event;
use super::hosts::Hosts;
use super::profile::{UNSTABLE_EVERY, is_unstable};
use crate::fault::Fault;
use crate::world::cluster::Cluster;
use crate::world::environment::Environment;

/// The additional fault that replacements meet in an unstable run.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Disturbance {
    /// The new member's directory is corrupted repeatedly.
    Corruption,
    /// The new member is down for longer than the reconciler's timeout.
    NewMemberDown,
    /// One follower misses the new member's admission, and is then the only peer that the new member can reach.
    LaggingPeer,
}

/// Stalls disks while the members change. A change that is slow to commit shows who acts on it too early.
pub(super) fn stall_change(env: &mut Environment, cluster: &mut Cluster) {
    if env.profile().faults.contains(&Fault::DiskStall) && !env.are_faults_over() {
        for node in cluster.remaining_nodes() {
            let drawn = env.managed_rng().span(Duration::ZERO, LONGEST_STALL);
            let is_stalled = env.managed_rng().below(3) > 0;
            let stall = if is_stalled { drawn } else { Duration::ZERO };
            cluster.server_mut(node).stalled_until = env.now() + stall;
        }
    }
}

pub(super) fn disturbs_replacements(env: &Environment) -> bool {
    is_unstable(env.seed(), env.scenario()) && !env.are_faults_over()
}

pub(super) fn has_disturbance(env: &Environment, disturbance: Disturbance) -> bool {
    let of_run = match env.seed() / UNSTABLE_EVERY % 8 {
        0 | 2 | 4 | 6 => Some(Disturbance::Corruption),
        3 => Some(Disturbance::LaggingPeer),
        5 => Some(Disturbance::NewMemberDown),
        _ => None,
    };
    disturbs_replacements(env) && of_run == Some(disturbance)
}

/// The additional time that a frame of a snapshot takes.
pub(in crate::world) fn snapshot_delay(env: &Environment, frame: &Frame) -> Duration {
    let has_data = matches!(frame, Frame::SnapshotChunk { .. } | Frame::Fetched(_));
    if has_data && disturbs_replacements(env) {
        SLOW_FRAME
    } else {
        Duration::ZERO
    }
}

/// Stops all members that run when a new one joins. The follower that missed its admission returns first.
pub(super) fn disturb_join(env: &mut Environment, cluster: &Cluster, hosts: &Hosts) {
    if !has_disturbance(env, Disturbance::LaggingPeer) {
        return;
    }
    let running: Vec<usize> = hosts
        .hosts()
        .filter(|host| cluster.node(*host).is_some())
        .collect();
    for host in running {
        env.later(Duration::ZERO, Event::Silence(host, LONG_OUTAGE));
    }
}

const LONGEST_STALL: Duration = Duration::from_millis(1_500);
/// Long enough for several rounds of the leader, and so for a handover.
pub(super) const SLOW_FRAME: Duration = Duration::from_millis(1_500);
/// More than twice the reconciler's timeout.
pub(super) const LONG_OUTAGE: Duration = Duration::from_secs(12);
