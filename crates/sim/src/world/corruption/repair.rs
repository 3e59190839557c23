//! The other members, as a node sees them that starts from a damaged directory or cannot apply a command.

use std::time::Duration;

use quorate_node::storage::{
    Healing, Opened, Options, SnapshotRepair, Snapshots, Starter, Storage, StorageError,
};
use quorate_node::transfer::{Goal, Receiver};
use quorate_raft::NodeId;

use crate::invariant::{Invariant, Violation};
use crate::keyspace::{Fetched, Rescue, Source, search};
use crate::marks::Mark;
use crate::replicated::Replicated;
use crate::server::Server;
use crate::world::World;
use crate::world::events::ScheduledEvent;

impl World {
    /// Opens a node's directory as production does. Returns `None` if the node cannot start this time.
    pub(in crate::world) fn open_storage(
        &mut self,
        node: NodeId,
        machine: &Replicated,
    ) -> Result<Option<(Storage, Opened)>, Violation> {
        let disk = self.servers[&node].shared_disk();
        let mut start = Start {
            world: self,
            node,
            healing: Vec::new(),
            answers: Vec::new(),
        };
        let opened = Storage::open_healing(&disk, machine, &mut start);
        let Start { healing, answers, .. } = start;
        // Healing would hide that a crash has cost a node its data.
        let is_excused = healing.is_empty() || self.has_rotten_snapshot(node) || self.has_forgotten(node);
        Invariant::Recovery.require(is_excused, || {
            format!("{node} detected corruption at startup although none was injected: {healing:?}")
        })?;
        for step in &healing {
            self.note(format!("{node} reported a startup repair step: {step}"));
            if matches!(step, Healing::Replaced(_)) {
                self.marks.reach(Mark::SnapshotRepaired);
            }
        }
        self.were_asked(node, &answers)?;
        let error = match opened {
            Ok(opened) => return Ok(Some(opened)),
            Err(error) => error,
        };
        let is_rotten = self.has_rotten_snapshot(node) && Snapshots::of(disk).check_newest().is_err();
        if is_rotten && (error.is_full() || !healing.is_empty() && error.damage().is_some()) {
            self.note(format!(
                "{node} could not obtain a replacement for its corrupt snapshot"
            ));
            self.schedule
                .after(self.profile.strike_lasts, ScheduledEvent::Restart(node));
        } else if let Some(damage) = error.damage().filter(|_| self.is_managed()) {
            self.on_damage(node, &damage)?;
        } else {
            self.start_failed(node, self.servers[&node].not_started(error))?;
        }
        Ok(None)
    }

    /// Tells a node that may find damage which members it can ask for a snapshot.
    pub(in crate::world) fn prepare_rescue(&mut self, node: NodeId) {
        if self.may_have_damage(node) {
            let sources = self.sources_of(node);
            self.running(node).rescue.lock().sources = sources;
        }
    }

    /// Returns true if the node has asked for a snapshot.
    pub(in crate::world) fn end_rescue(&mut self, node: NodeId) -> Result<bool, Violation> {
        let Rescue { answers, .. } = std::mem::take(&mut *self.running(node).rescue.lock());
        let Some(answers) = answers else {
            return Ok(false);
        };
        self.marks.reach(Mark::RecordLost);
        self.note(format!(
            "{node} is missing a stored record and needs a snapshot from a peer"
        ));
        self.were_asked(node, &answers).map(|()| true)
    }

    /// Tells the appliers of the members that `node` has asked what their senders have found.
    fn were_asked(&mut self, node: NodeId, answers: &[(NodeId, Fetched)]) -> Result<(), Violation> {
        for &(peer, fetched) in answers {
            self.note(format!(
                "{node} requested a snapshot from {peer} (result: {fetched:?})"
            ));
            match (fetched, &mut self.server(peer).process) {
                (Fetched::NotYet, Some(process)) => process.apply.applier.request_snapshot(),
                (Fetched::Damaged(id), Some(_)) => self.snapshot_damaged(peer, id)?,
                (Fetched::Whole | Fetched::Refused, _) | (_, None) => {}
            }
        }
        Ok(())
    }

    /// The members that a node can ask for a snapshot.
    fn sources_of(&self, node: NodeId) -> Vec<Source> {
        let peers = self.servers.values().filter(|peer| self.can_ask(node, peer.id));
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
}

/// A start under way, and what has happened in it.
struct Start<'a> {
    world: &'a mut World,
    node: NodeId,
    healing: Vec<Healing>,
    answers: Vec<(NodeId, Fetched)>,
}

impl Starter for Start<'_> {
    type Error = StorageError;

    fn options(&mut self) -> Result<Options, StorageError> {
        let profile = self.world.profile.node.clone();
        Ok(self.world.server(self.node).storage_options(&profile))
    }

    fn fetch_snapshot(&mut self, repair: &SnapshotRepair) {
        let mut receiver = Receiver::new(self.node, repair.snapshots.clone());
        // Nothing changes among the others during a start, so a second round would get the same answers.
        let goal = Goal::Start {
            timeout: Duration::ZERO,
        };
        let sources = self.world.sources_of(self.node);
        self.answers = search(goal, &sources, (self.node, &mut receiver), repair.least);
        // The start finds out by itself whether it can go on.
        let _ = receiver.abandon();
    }

    fn report(&mut self, healing: Healing) {
        self.healing.push(healing);
    }
}
