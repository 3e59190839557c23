//! The starts of processes, and the checks of the state that they start from.

pub(super) mod health;
mod log;
mod turns;

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_node::sessions::Sessions;
use quorate_node::storage::Opened;
use quorate_raft::{Configuration, EntryId, MemberInfo, MemberKind, NodeId, Priority};

use super::corruption::StorageStep;
use super::events::ScheduledEvent;
use super::{Wiring, World};
use crate::digest::Digest;
use crate::invariant::Violation;
use crate::marks::Mark;
use crate::network::Arrival;
use crate::profile::Profile;
use crate::registers::{MachineFlaw, Registers};
use crate::replicated::Replicated;
use crate::rng::{Chance, Rng, Stream};
use crate::safety::Safety;
use crate::server::{Death, NotStarted, Server};

/// The nodes that a run begins with, none of which has started.
pub(super) fn first_members(seed: u64, profile: &Profile) -> (BTreeMap<NodeId, Server>, Safety) {
    let nodes = || (1..=profile.nodes).map(NodeId);
    let kind = |node: NodeId| (node, kind_of(seed, profile, node));
    let described = nodes().map(|node| (node, info(seed, profile, node)));
    let first = Configuration::new(nodes(), [])
        .and_then(|first| first.with_info(described.filter(|(_, info)| *info != MemberInfo::default())))
        .expect("there is a node that keeps data, and no learner");
    let mut safety = Safety::new(profile.node.limits.clone());
    let mut servers = BTreeMap::new();
    for (node, kind) in nodes().map(kind) {
        if kind == MemberKind::Witness {
            safety.keeps_no_data(node);
        }
        servers.insert(
            node,
            Server::new(seed, (node, kind), &profile.node, first.clone()),
        );
    }
    (servers, safety)
}

/// The kind of a node. It keeps data, or it is a witness, for the whole run.
pub(super) fn kind_of(seed: u64, profile: &Profile, node: NodeId) -> MemberKind {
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
pub(super) fn info(seed: u64, profile: &Profile, node: NodeId) -> MemberInfo {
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

impl World {
    /// Starts the process of a machine, unless it runs.
    pub(super) fn start(&mut self, node: NodeId) -> Result<(), Violation> {
        match self.is_managed() {
            true => self.start_managed(node),
            false => self.start_node(node),
        }
    }

    pub(super) fn start_node(&mut self, node: NodeId) -> Result<(), Violation> {
        let quirk = self.quirk_of(node);
        let profile = self.profile.node.clone();
        let server = self.server(node);
        if server.process.is_some() || server.is_lost {
            return Ok(());
        }
        self.enter(node, StorageStep::Start);
        self.server(node).begin_life();
        let keeps_data = self.servers[&node].kind == MemberKind::Full;
        let machine = Replicated {
            sessions: Sessions::new(Registers::new(quirk), profile.sessions),
            keyspace: self.new_keyspace(node).filter(|_| keeps_data),
        };
        let Some((storage, opened)) = self.open_storage(node, &machine)? else {
            return Ok(());
        };
        let hold = self.start_backup(node, opened.identity, &storage);
        if let Err(why) = self
            .server(node)
            .start(&profile, machine, (storage, hold), &opened)
        {
            self.end_backup(node, Death::Killed);
            return self.start_failed(node, why);
        }
        self.mark_start(node, &opened);
        self.check_opened_log(node, opened.stored.last.index)?;
        if !self.is_managed() && !self.call_all(node)? {
            return Ok(());
        }
        let committed = opened.committed;
        let stored = opened.stored;
        let server = self.server(node);
        let (life, drawn) = (server.life, server.rng.span(Duration::ZERO, profile.tick));
        let first_tick = self.first_tick(drawn);
        self.note(format!(
            "{node} started with last log entry {} and snapshot {}",
            stored.last, stored.snapshot.id
        ));
        self.check_safety(node, |safety, node| safety.started(node, &stored))?;
        self.executions.restarted((node, life), committed);
        self.for_spec(|spec| spec.started(node, &stored, committed));
        if self.process(node, life).is_some() {
            self.check_state(node, stored.snapshot.id.index)?;
            self.check_keyspace(node)?;
            self.check_snapshots_are_durable(node)?;
        }
        self.start_monitor(node, life);
        self.check_space_later(node, life);
        self.schedule.after(first_tick, ScheduledEvent::Tick(node, life));
        for Arrival { after, packet } in self.network.replay_after_restart(node, life.0) {
            self.schedule.after(after, ScheduledEvent::Arrive(packet));
        }
        Ok(())
    }

    pub(super) fn start_failed(&mut self, node: NodeId, why: NotStarted) -> Result<(), Violation> {
        match why {
            NotStarted::DiskFailed(error) => {
                self.marks.reach(Mark::StartFailed);
                self.stop_failed(node, &error)
            }
            NotStarted::Damaged(damage) => self.on_damage(node, &damage),
            NotStarted::Refused(detail) => self.refused_to_start(node, detail),
        }
    }

    /// The time to a node's first tick. In a quarter of the runs all clocks tick together, so that only random
    /// timeouts break ties.
    fn first_tick(&self, drawn: Duration) -> Duration {
        if !Digest::EMPTY.number(self.seed).value().is_multiple_of(4) {
            return drawn;
        }
        let tick = u64::try_from(self.profile.node.tick.as_micros()).expect("a tick is short");
        Duration::from_micros(tick - self.now().0 % tick)
    }

    fn mark_start(&mut self, node: NodeId, opened: &Opened) {
        if self.server(node).is_full {
            self.marks.reach(Mark::StartFull);
        }
        if opened.cut.is_some() {
            self.marks.reach(Mark::TornTail);
        }
        if opened.stored.snapshot.id != EntryId::ZERO {
            self.marks.reach(Mark::StartedFromSnapshot);
        }
    }

    fn quirk_of(&self, node: NodeId) -> MachineFlaw {
        if self.wiring == Wiring::ForgetfulMachine && node == NodeId(1) {
            return MachineFlaw::Forgetful;
        }
        MachineFlaw::None
    }
}
