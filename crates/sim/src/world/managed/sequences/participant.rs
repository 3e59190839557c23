//! Runs each host's `Participant`, as a member's process does. Only the scenario `recovery` has participants.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quorate_node::codec::frame::ClusterId;
use quorate_node::managed::Next;
use quorate_node::recovery::{Build, BuildInput, Duty, Instruction, InstructionError, Participant};
use quorate_node::storage::ancestry::{Ancestry, Attempt};
use quorate_node::storage::{RESTORED, StorageError, identity};
use quorate_raft::{MemberKind, NodeId, Status};

use crate::scenario::Scenario;
use crate::server::Death;
use crate::world::World;
use crate::world::managed::hosts::draw_id;
use crate::world::managed::hosts::recovery::{NewData, chunks_of};
use crate::world::managed::hosts::volume::Data;
use crate::world::managed::recovery::RecoveryEvent;
use crate::world::managed::recovery::ledger::Contents;
use crate::world::managed::recovery::reports::{Image, revision_of};
use crate::world::managed::{Checked, HealingMark, machine};

impl World {
    /// Lets the participant of a process without a node direct its lifecycle. Returns false if no node may start.
    pub(super) fn consult_participant(&mut self, host: usize) -> Checked<bool> {
        if self.env.scenario() != Scenario::Recovery {
            return Ok(true);
        }
        if self.hosts.host(host).participant.is_none() {
            if !self.open_participant(host)? {
                return Ok(false);
            }
            if self.participant(host).duty() == Duty::Hold {
                self.env.reach_healing(HealingMark::RestartedFenced);
            }
        }
        let duty = self.participant(host).duty();
        let lifecycle = self
            .hosts
            .host_mut(host)
            .lifecycle
            .as_mut()
            .expect("the process runs");
        match duty {
            Duty::Run => {}
            Duty::Rejoin(rejoin) => lifecycle.rejoin(rejoin.cluster, rejoin.retired),
            Duty::Hold | Duty::Build(_) => {
                lifecycle.reset();
                self.hosts.turn_to(&self.env, host, None);
                return self.survey(host).map(|()| false);
            }
        }
        Ok(true)
    }

    /// Opens the participant of a process, or of a command in its place. Returns false if the disk has ended that.
    pub(super) fn open_participant(&mut self, host: usize) -> Checked<bool> {
        match Participant::open(Arc::new(self.cluster.directory(host))) {
            Ok(participant) => self.hosts.host_mut(host).participant = Some(participant),
            Err(error) => return self.on_participant_error(host, &error).map(|()| false),
        }
        Ok(true)
    }

    pub(super) fn on_instruction(&mut self, host: usize, instruction: Instruction) -> Checked {
        self.hosts
            .trace(&mut self.env, host, || format!("received {instruction:?}"));
        if let Instruction::Switchover(cluster, site) = instruction
            && self.cluster.cluster_of(host) == Some(cluster)
            && let Some(lifecycle) = &mut self.hosts.host_mut(host).lifecycle
        {
            lifecycle.switch_over(site);
            self.checker.note_switchover(cluster, site);
        }
        let before = self.participant(host).duty();
        match self.participant(host).on_instruction(instruction) {
            Ok(()) => {}
            Err(InstructionError::Superseded) => self.env.reach_healing(HealingMark::InstructionRefused),
            Err(InstructionError::Storage(error)) => return self.on_participant_error(host, &error),
        }

        let duty = self.participant(host).duty();
        if duty == before {
            return Ok(());
        }
        if let Some(node) = self.cluster.node(host) {
            let revision = revision_of(&self.cluster, &self.recoveries.revisions, host);
            self.hosts.host_mut(host).stopped_at = revision.map(|revision| (node.view().id, revision));
            self.stop_node(machine(host), Death::Stopped);
            self.on_node_stopped(host)?;
        }
        if let Duty::Build(build) = duty {
            let delay = self.env.managed_rng().span(Duration::ZERO, LONGEST_BUILD);
            RecoveryEvent::Built(self.hosts.process_id(host), build).after(&mut self.env, delay);
        }
        self.admin.plan_targeted_strike(&mut self.env, host);
        if self.hosts.host(host).is_stopped {
            return self.survey(host);
        }
        self.resume(host)
    }

    pub(super) fn end_build(&mut self, host: usize, build: &Build) -> Checked {
        let mut result = Ok(());
        if let BuildInput::Own(slot) = build.input {
            let image = Image::of(&self.cluster, &self.hosts, host);
            let mut copies = image.replay(
                &self.env,
                &mut self.cluster,
                &mut self.keyspace,
                &mut self.recoveries.ledger,
            );
            result = match copies.remove(&slot) {
                Some((contents, Some(mut replay))) => {
                    let chunks = chunks_of(replay.machine_mut());
                    self.write_build(host, (build.attempt, build.highest_revision), &contents, chunks)
                }
                Some((_, None)) | None => Err(format!("{slot:?} has no state")),
            };
        }
        self.hosts
            .trace(&mut self.env, host, || format!("finished a build: {result:?}"));
        match self.participant(host).end_build(build, result) {
            Ok(true) => self.on_installed(host, build.attempt)?,
            Ok(false) => self.env.reach_healing(HealingMark::BuildDiscarded),
            Err(error) => return self.on_participant_error(host, &error),
        }
        self.survey(host)
    }

    fn on_installed(&mut self, host: usize, attempt: Attempt) -> Checked {
        if self.hosts.host(host).is_stopped {
            self.env.reach_healing(HealingMark::BuiltWhileStopped);
        } else {
            self.plan(host, Next::Retry);
        }
        let ancestry = Ancestry::read(&self.cluster.server(machine(host)).disk).expect("reads do not fail");
        self.recoveries
            .revisions
            .check_installed(attempt, ancestry.first_revision)
    }

    /// Writes a single-member cluster with the state of `source` to the build directory of `attempt`.
    pub(super) fn write_build(
        &mut self,
        host: usize,
        (attempt, highest_revision): (Attempt, u64),
        source: &Contents,
        chunks: Vec<Bytes>,
    ) -> Result<(), String> {
        let cluster = ClusterId(draw_id(&mut self.env));
        let node = NodeId(draw_id(&mut self.env));
        let mut data = Data::new(cluster, node, MemberKind::Full);
        let new = NewData {
            path: &Build::directory(attempt),
            chunks,
            ancestry: Ancestry {
                first_entry: RESTORED,
                first_revision: self.recoveries.revisions.bump(cluster, source, highest_revision),
                ..Ancestry::default()
            },
        };
        self.hosts
            .write_cluster(&self.env, &mut self.cluster, host, new, &mut data)
            .map_err(|error| error.to_string())?;
        let state = source.state.expect("a source of a build has a state");
        self.recoveries.ledger.note_origin(cluster, state);
        self.backup.note_heir(&self.env, cluster, false);
        self.oracle.note_second_history();
        self.checker.note_built_cluster(&mut self.hosts, host, data);
        Ok(())
    }

    /// Records that a process needs a new ID, as the library does, so that no plan counts on the vote of its old one.
    pub(super) fn note_retired(&mut self, host: usize) {
        let own = self.hosts.host_mut(host);
        // A rejoin can be canceled, and the participant reports its retired ID itself.
        let is_released = own.participant.as_ref().is_some_and(|it| it.duty() == Duty::Run);
        let lifecycle = own.lifecycle.as_ref().expect("the process runs");
        if is_released && lifecycle.process_status(&own.list).is_some() {
            let owner = identity::owner(&self.cluster.server(machine(host)).disk);
            own.retired = owner.map(|owner| owner.node);
        }
    }

    /// Ends the fence of a rejoining host once its node has stored its own membership.
    pub(super) fn note_membership(&mut self, host: usize, status: &Status) -> Checked {
        let is_stored =
            status.configuration.is_member(status.id) && status.configuration_index <= status.durable_index;
        if is_stored
            && let Some(participant) = &mut self.hosts.host_mut(host).participant
            && let Err(error) = participant.on_joined()
        {
            return self.on_participant_error(host, &error);
        }
        Ok(())
    }

    fn on_participant_error(&mut self, host: usize, error: &StorageError) -> Checked {
        self.survey(host)?;
        if error.is_full() {
            self.crash(host, Duration::from_secs(1));
            return Ok(());
        }
        self.stop_failed(machine(host), error)
    }

    fn participant(&mut self, host: usize) -> &mut Participant {
        self.hosts
            .host_mut(host)
            .participant
            .as_mut()
            .expect("the process runs")
    }
}

const LONGEST_BUILD: Duration = Duration::from_millis(1_500);
