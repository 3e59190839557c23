//! The other members, as a node sees them that starts from a damaged directory or cannot apply a command.

use std::time::Duration;

use quorate_node::storage::{Healing, Opened, Options, SnapshotRepair, Starter, Storage, StorageError};
use quorate_node::transfer::{Goal, Receiver};
use quorate_raft::NodeId;

use super::Corruption;
use crate::invariant::{Invariant, Violation};
use crate::keyspace::{Fetched, Source, search};
use crate::marks::Mark;
use crate::replicated::Replicated;
use crate::server::Server;
use crate::world::amnesia::Amnesia;
use crate::world::cluster::Cluster;
use crate::world::environment::Environment;

/// A start under way, and what has happened in it.
struct Start<'a> {
    env: &'a Environment,
    cluster: &'a mut Cluster,
    node: NodeId,
    healing: Vec<Healing>,
    answers: Vec<(NodeId, Fetched)>,
}

/// The result of opening a data directory, and the repairs that this involved.
pub(in crate::world) struct OpenAttempt {
    pub(in crate::world) opened: Result<(Storage, Opened), StorageError>,
    pub(in crate::world) healing: Vec<Healing>,
    /// The peers that were asked for a snapshot, and their responses.
    pub(in crate::world) answers: Vec<(NodeId, Fetched)>,
}

impl Corruption {
    /// Opens a data directory, and checks that it needed repair only if a fault has damaged it.
    pub(in crate::world) fn open_with_repair(
        &self,
        env: &mut Environment,
        cluster: &mut Cluster,
        amnesia: &Amnesia,
        node: NodeId,
        machine: &Replicated,
    ) -> Result<OpenAttempt, Violation> {
        let disk = cluster.server(node).shared_disk();
        let mut start = Start {
            env,
            cluster,
            node,
            healing: Vec::new(),
            answers: Vec::new(),
        };
        let opened = Storage::open_healing(&disk, machine, &mut start);
        let Start { healing, answers, .. } = start;
        // Healing would hide that a crash has cost a node its data.
        let is_excused = healing.is_empty() || self.has_rotten_snapshot(node) || amnesia.has_forgotten(node);
        Invariant::Recovery.require(is_excused, || {
            format!("{node} detected corruption at startup although none was injected: {healing:?}")
        })?;
        for step in &healing {
            env.note(format!("{node} reported a startup repair step: {step}"));
            if matches!(step, Healing::Replaced(_)) {
                env.reach(Mark::SnapshotRepaired);
            }
        }
        Ok(OpenAttempt {
            opened,
            healing,
            answers,
        })
    }

    /// Tells a node that may find damage which members it can ask for a snapshot.
    pub(in crate::world) fn prepare_rescue(&self, env: &Environment, cluster: &mut Cluster, node: NodeId) {
        if self.may_have_damage(node) {
            let sources = sources_of(env, cluster, node);
            cluster.running(node).rescue.lock().sources = sources;
        }
    }
}

impl Starter for Start<'_> {
    type Error = StorageError;

    fn options(&mut self) -> Result<Options, StorageError> {
        let profile = self.env.profile().node.clone();
        Ok(self.cluster.server_mut(self.node).storage_options(&profile))
    }

    fn fetch_snapshot(&mut self, repair: &SnapshotRepair) {
        let mut receiver = Receiver::new(self.node, repair.snapshots.clone());
        // Nothing changes among the others during a start, so a second round would get the same answers.
        let goal = Goal::Start {
            timeout: Duration::ZERO,
        };
        let sources = sources_of(self.env, self.cluster, self.node);
        self.answers = search(goal, &sources, (self.node, &mut receiver), repair.least);
        // The start finds out by itself whether it can go on.
        let _ = receiver.abandon();
    }

    fn report(&mut self, healing: Healing) {
        self.healing.push(healing);
    }
}

/// The members that a node can ask for a snapshot.
fn sources_of(env: &Environment, cluster: &Cluster, node: NodeId) -> Vec<Source> {
    let peers = cluster
        .servers()
        .filter(|peer| cluster.can_ask(env, node, peer.id));
    let source = |peer: &Server| {
        let process = peer.process.as_ref()?;
        Some(Source {
            node: peer.id,
            kind: peer.kind,
            snapshots: process.snapshots.clone(),
            members: process.driver.status().configuration,
        })
    };
    peers.filter_map(source).collect()
}
