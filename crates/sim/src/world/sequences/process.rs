//! Starts and stops processes.

use std::fmt;
use std::time::Duration;

use quorate_node::application::sessions::Sessions;
use quorate_node::storage::{Opened, Snapshots, Storage};
use quorate_raft::{Event, MemberKind, NodeId};

use crate::invariant::{Invariant, Violation};
use crate::marks::Mark;
use crate::registers::Registers;
use crate::replicated::Replicated;
use crate::scenario::Scenario;
use crate::server::{Death, NotStarted};
use crate::world::World;
use crate::world::amnesia::Handshake;
use crate::world::cluster::startup::{first_tick, quirk_of};
use crate::world::cluster::turns::check_space_later;
use crate::world::corruption::StorageStep;
use crate::world::corruption::repair::OpenAttempt;
use crate::world::events::ScheduledEvent;
use crate::world::faults::SHORTEST;
use crate::world::keyspace::storage::check_snapshots_are_durable;

impl World {
    /// Starts the process of a machine, unless it runs.
    pub(in crate::world) fn start(&mut self, node: NodeId) -> Result<(), Violation> {
        if self.env.is_managed() {
            self.start_managed(node)
        } else if self.env.scenario() == Scenario::Startup {
            self.launch_unmanaged(node)
        } else {
            self.start_node(node)
        }
    }

    pub(in crate::world) fn start_node(&mut self, node: NodeId) -> Result<(), Violation> {
        let quirk = quirk_of(&self.env, node);
        let profile = self.env.profile().node.clone();
        let server = self.cluster.server_mut(node);
        if server.process.is_some() || server.is_lost {
            return Ok(());
        }
        self.corruption
            .enter(&mut self.env, &mut self.cluster, node, StorageStep::Start);
        self.cluster.server_mut(node).begin_life();
        let keeps_data = self.cluster.server(node).kind == MemberKind::Full;
        let machine = Replicated {
            sessions: Sessions::new(Registers::new(quirk), profile.sessions),
            keyspace: self.keyspace.new_keyspace(&self.env, node).filter(|_| keeps_data),
        };
        let Some((storage, opened)) = self.open_storage(node, &machine)? else {
            return Ok(());
        };
        let hold = self.backup.start_backup(
            &mut self.env,
            &self.cluster,
            &self.hosts,
            node,
            opened.identity,
            &storage,
        );
        if let Err(why) = self
            .cluster
            .server_mut(node)
            .start(&profile, machine, storage, hold, &opened)
        {
            self.backup
                .end_backup(&self.env, &self.cluster, node, Death::Killed);
            return self.start_failed(node, why);
        }
        self.cluster.mark_start(&mut self.env, node, &opened);
        self.amnesia.check_opened_log(node, opened.stored.last.index)?;
        if !self.env.is_managed() && !self.handshake_with_all(node)? {
            return Ok(());
        }
        let committed = opened.committed;
        let stored = opened.stored;
        let server = self.cluster.server_mut(node);
        let life = server.life;
        let drawn = server.rng.span(Duration::ZERO, profile.tick);
        let first_tick = first_tick(&self.env, drawn);
        self.env.note(format!(
            "{node} started with last log entry {} and snapshot {}",
            stored.last, stored.snapshot.id
        ));
        self.oracle
            .check_safety(&self.cluster, node, |safety, node| safety.started(node, &stored))?;
        self.oracle.note_restart(node, life, committed);
        self.env.for_spec(|spec| spec.started(node, &stored, committed));
        if self.cluster.process(node, life).is_some() {
            self.oracle
                .check_state(&mut self.cluster, node, stored.snapshot.id.index)?;
            self.keyspace
                .check_keyspace(&mut self.env, &mut self.cluster, &self.corruption, node)?;
            check_snapshots_are_durable(&self.cluster, &self.corruption, node)?;
        }
        if self.probes.are_active() {
            self.cluster.start_monitor(&mut self.env, node, life);
        }
        check_space_later(&mut self.env, node, life);
        self.cluster
            .schedule_first_events(&mut self.env, node, life, first_tick);
        Ok(())
    }

    /// Opens a node's directory as production does. Returns `None` if the node cannot start this time.
    fn open_storage(
        &mut self,
        node: NodeId,
        machine: &Replicated,
    ) -> Result<Option<(Storage, Opened)>, Violation> {
        let disk = self.cluster.server(node).shared_disk();
        let OpenAttempt {
            opened,
            healing,
            answers,
        } = self.corruption.open_with_repair(
            &mut self.env,
            &mut self.cluster,
            &self.amnesia,
            node,
            machine,
        )?;
        self.were_asked(node, &answers)?;
        let error = match opened {
            Ok(opened) => return Ok(Some(opened)),
            Err(error) => error,
        };
        let is_rotten =
            self.corruption.has_rotten_snapshot(node) && Snapshots::of(disk).check_newest().is_err();
        let is_still_corrupt = !healing.is_empty() && error.damage().is_some();
        if is_rotten && (error.is_full() || is_still_corrupt) {
            self.env.note(format!(
                "{node} could not obtain a replacement for its corrupt snapshot"
            ));
            self.env
                .schedule(self.env.profile().strike_lasts, ScheduledEvent::Restart(node));
        } else if let Some(damage) = error.damage().filter(|_| self.env.is_managed()) {
            self.on_damage(node, &damage)?;
        } else {
            self.start_failed(node, self.cluster.server(node).not_started(error))?;
        }
        Ok(None)
    }

    fn start_failed(&mut self, node: NodeId, why: NotStarted) -> Result<(), Violation> {
        match why {
            NotStarted::DiskFailed(error) => {
                self.env.reach(Mark::StartFailed);
                self.stop_failed(node, &error)
            }
            NotStarted::Damaged(damage) => self.on_damage(node, &damage),
            NotStarted::Refused(detail) => self.refused_to_start(node, detail),
        }
    }

    /// Checks that a node that refuses its own directory has reason to.
    fn refused_to_start(&mut self, node: NodeId, detail: String) -> Result<(), Violation> {
        Invariant::Recovery.require(self.amnesia.has_forgotten(node), || detail.clone())?;
        self.retire(node, &detail);
        Ok(())
    }

    /// Lets a node that has started meet all others that it reaches. Returns false if it must not go on.
    fn handshake_with_all(&mut self, node: NodeId) -> Result<bool, Violation> {
        for peer in self.cluster.remaining_nodes() {
            let is_cut = !self.cluster.network().connects(node, peer);
            if peer != node && !is_cut && self.cluster.pause_of(&self.env, peer).is_zero() {
                self.meet(node, peer)?;
            }
        }
        let goes_on = self.cluster.server(node).process.is_some();
        if goes_on {
            self.amnesia.note_rejoined(&mut self.env, &mut self.oracle, node);
        }
        Ok(goes_on)
    }

    /// Lets two nodes tell each other the record of their last start, once. Returns false if they must not talk.
    pub(super) fn meet(&mut self, a: NodeId, b: NodeId) -> Result<bool, Violation> {
        match self.amnesia.handshake(&mut self.env, &mut self.cluster, a, b)? {
            Handshake::Accepted => Ok(true),
            Handshake::Rejected { peer, reason } => {
                self.retire(peer, &reason);
                Ok(false)
            }
        }
    }

    /// Ends a node whose log lacks what it has acknowledged, as production does, and checks that it has forgotten
    /// something.
    pub(super) fn noticed_own_loss(&mut self, node: NodeId, event: &Event) -> Result<(), Violation> {
        self.amnesia.check_reported_loss(node, event)?;
        self.retire(node, &format!("detected local data loss (\"{event}\")"));
        Ok(())
    }

    /// Ends a node for good, for the reason `why`.
    pub(super) fn retire(&mut self, node: NodeId, why: &str) {
        self.amnesia.note_detected(&mut self.env, node, why);
        self.kill(node);
        self.cluster.server_mut(node).is_lost = true;
        self.clients.set_endpoints(self.cluster.remaining_nodes());
    }

    /// Stops a process whose storage has failed, as production does, and starts it again later.
    pub(in crate::world) fn stop_failed(
        &mut self,
        node: NodeId,
        error: &dyn fmt::Display,
    ) -> Result<(), Violation> {
        self.env
            .note(format!("{node} is stopping because of a disk error"));
        self.env.reach(Mark::DiskFailed);
        let server = self.cluster.server_mut(node);
        server.noticed_failure(error)?;
        let life = server.life;
        if let Some(process) = self.cluster.process(node, life) {
            process.driver.stop();
        }
        self.answer(node, life)?;
        self.die(node, self.cluster.server(node).death_by_disk);
        let after = if self.env.are_faults_over() {
            Duration::ZERO
        } else {
            let longest = self.env.profile().strike_lasts;
            self.cluster.server_mut(node).rng.span(SHORTEST, longest)
        };
        self.env.schedule(after, ScheduledEvent::Restart(node));
        Ok(())
    }

    /// Ends a process, and starts another one when it has been `down` for this time.
    pub(in crate::world) fn restart(&mut self, node: NodeId, death: Death, down: Duration) {
        self.die(node, death);
        self.env.schedule(down, ScheduledEvent::Restart(node));
    }

    pub(super) fn restart_later(&mut self, node: NodeId, why: String) {
        self.env.note(why);
        self.restart(node, Death::Killed, self.env.profile().strike_lasts);
    }

    /// Ends a process together with its machine.
    pub(in crate::world) fn kill(&mut self, node: NodeId) {
        self.die(node, Death::PowerLost);
    }

    pub(in crate::world) fn die(&mut self, node: NodeId, death: Death) {
        self.stop_node(node, death);
        self.starts.cancel(node);
        self.end_managed(node);
    }

    /// Ends the node of a machine. A managed process may go on without it.
    pub(in crate::world) fn stop_node(&mut self, node: NodeId, death: Death) {
        self.env.note(format!("{node} went down (cause: {death:?})"));
        self.backup.end_backup(&self.env, &self.cluster, node, death);
        self.cluster.server_mut(node).die(death);
        self.links.drop_unsent(node);
        if death != Death::PowerLost {
            self.cluster.refuse_connections(&mut self.env, node);
        }
        self.transfers
            .drop_transfers(&mut self.env, &mut self.cluster, node);
        self.clients.on_node_down(&mut self.env, node);
    }
}
