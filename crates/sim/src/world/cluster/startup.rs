//! The initial members, and the events that follow when a process starts or stops.

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_node::codec::MemberContext;
use quorate_node::storage::Opened;
use quorate_raft::{Configuration, EntryId, MemberInfo, MemberKind, NodeId, Priority};

use super::Cluster;
use crate::digest::Digest;
use crate::marks::Mark;
use crate::network::Arrival;
use crate::profile::Profile;
use crate::registers::MachineFlaw;
use crate::rng::{Chance, Rng, Stream};
use crate::scenario::Scenario;
use crate::server::{Life, Server};
use crate::world::Wiring;
use crate::world::environment::Environment;
use crate::world::events::ScheduledEvent;
use crate::world::faults::SHORTEST;

impl Cluster {
    /// The process is gone but its host still runs, and refuses connections. The other nodes notice that soon.
    pub(in crate::world) fn refuse_connections(&mut self, env: &mut Environment, gone: NodeId) {
        let peer = self.server(gone).owner.1;
        for (node, server) in &mut self.servers {
            if *node == gone || !self.network.connects(gone, *node) {
                continue;
            }
            let after = server.rng.span(SHORTEST, LATEST_REFUSAL);
            env.schedule(after, ScheduledEvent::Gone(*node, server.life, peer));
        }
    }

    /// Schedules the first tick of a new process, and the old packets that the network replays to it.
    pub(in crate::world) fn schedule_first_events(
        &mut self,
        env: &mut Environment,
        node: NodeId,
        life: Life,
        first_tick: Duration,
    ) {
        env.schedule(first_tick, ScheduledEvent::Tick(node, life));
        for Arrival { after, packet } in self.network_mut().replay_after_restart(node, life.0) {
            env.schedule(after, ScheduledEvent::Arrive(packet));
        }
    }

    pub(in crate::world) fn mark_start(&mut self, env: &mut Environment, node: NodeId, opened: &Opened) {
        if self.server_mut(node).is_full {
            env.reach(Mark::StartFull);
        }
        if opened.cut.is_some() {
            env.reach(Mark::TornTail);
        }
        if opened.stored.snapshot.id != EntryId::ZERO {
            env.reach(Mark::StartedFromSnapshot);
        }
    }
}

/// The time to a node's first tick. In a quarter of the runs all clocks tick together, so that only random
/// timeouts break ties.
pub(in crate::world) fn first_tick(env: &Environment, drawn: Duration) -> Duration {
    if !Digest::EMPTY.number(env.seed()).value().is_multiple_of(4) {
        return drawn;
    }
    let tick = u64::try_from(env.profile().node.tick.as_micros()).expect("a tick is short");
    Duration::from_micros(tick - env.now().0 % tick)
}

pub(crate) fn quirk_of(env: &Environment, node: NodeId) -> MachineFlaw {
    if env.wiring() == Wiring::ForgetfulMachine && node == NodeId(1) {
        return MachineFlaw::Forgetful;
    }
    MachineFlaw::None
}

/// The nodes that a run begins with, none of which has started.
pub(super) fn first_members(env: &Environment) -> BTreeMap<NodeId, Server> {
    let seed = env.seed();
    let profile = env.profile();
    let nodes = || (1..=profile.nodes).map(NodeId);
    let kind = |node: NodeId| (node, kind_of(seed, profile, node));
    let described = nodes().map(|node| {
        let mut info = info(seed, profile, node);
        // An inquiry names a member by its address.
        if env.scenario() == Scenario::Startup {
            info.context = MemberContext::at("", address_of(node)).encode();
        }
        (node, info)
    });
    let first = Configuration::new(nodes(), [])
        .and_then(|first| first.with_info(described.filter(|(_, info)| *info != MemberInfo::default())))
        .expect("there is a node that keeps data, and no learner");

    let mut servers = BTreeMap::new();
    for (node, kind) in nodes().map(kind) {
        servers.insert(
            node,
            Server::new(seed, (node, kind), &profile.node, first.clone()),
        );
    }
    servers
}

/// The peer address of an unmanaged member.
pub(in crate::world) fn address_of(node: NodeId) -> String {
    format!("{node}:2380")
}

/// The kind of a node. It keeps data, or it is a witness, for the whole run.
pub(in crate::world) fn kind_of(seed: u64, profile: &Profile, node: NodeId) -> MemberKind {
    let is_witness = if profile.witnesses == Chance::NEVER {
        false
    } else if node.0 <= profile.nodes {
        node.0 == profile.nodes && profile.nodes >= 3
    } else {
        Rng::new(seed, Stream::Kind(node.0)).chance(profile.witnesses)
    };
    if is_witness {
        MemberKind::Witness
    } else {
        MemberKind::Full
    }
}

/// The kind and the priority of a node, as configurations name them.
pub(in crate::world) fn info(seed: u64, profile: &Profile, node: NodeId) -> MemberInfo {
    let kind = kind_of(seed, profile, node);
    let rng = &mut Rng::new(seed, Stream::Priority(node.0));
    let is_wanted = kind == MemberKind::Full && rng.chance(profile.wanted);
    let priority = if is_wanted {
        *rng.pick(&[Priority(1), Priority(2)])
    } else {
        Priority::default()
    };
    MemberInfo {
        kind,
        priority,
        ..MemberInfo::default()
    }
}

/// The longest time until another node notices that a process refuses connections.
const LATEST_REFUSAL: Duration = Duration::from_millis(20);
