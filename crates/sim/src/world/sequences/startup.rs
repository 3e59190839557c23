//! Launches the processes of the scenario `startup`, and empties or rolls back their directories.

use std::time::Duration;

use quorate_node::startup::{Conflict, Start, StartPlan};
use quorate_raft::{MemberKind, NodeId};
use quorate_wal::MemDisk;

use crate::fault::Fault;
use crate::invariant::{Invariant, Violation};
use crate::rng::{Rng, Stream};
use crate::server::Death;
use crate::world::World;
use crate::world::events::ScheduledEvent;
use crate::world::faults::Strike;
use crate::world::managed::HealingMark;
use crate::world::startup::facts::Facts;
use crate::world::startup::unmanaged::{Decided, StartupEvent, has_backup, has_derived_ids};

impl World {
    /// Schedules the first launch of each member. In some runs, members start after the others have written a backup.
    pub(in crate::world) fn begin_unmanaged(&mut self) {
        let rng = &mut Rng::new(self.env.seed(), Stream::Startup(0));
        let spread = Duration::from_millis(*rng.pick(&[0, 0, 100, 4_000]));
        for node in self.cluster.remaining_nodes() {
            let delay = rng.span(Duration::ZERO, spread);
            self.env.schedule(delay, ScheduledEvent::Restart(node));
        }
        StartupEvent::BackUp.after(&mut self.env, BACKUP_INTERVAL);
    }

    /// Launches the process of a machine, unless one is running. Its node starts once `Startup` has decided.
    pub(super) fn launch_unmanaged(&mut self, node: NodeId) -> Result<(), Violation> {
        let server = self.cluster.server(node);
        if server.process.is_some() || server.is_lost || self.starts.is_deciding(node) {
            return Ok(());
        }
        let decided = self
            .starts
            .begin(&mut self.env, &self.cluster, &self.amnesia, node)
            .map_err(|error| {
                Invariant::Recovery.violation(format!("{node} failed to inspect its directory: {error}"))
            })?;
        self.on_decision(node, decided)
    }

    pub(in crate::world) fn on_startup_event(&mut self, event: StartupEvent) -> Result<(), Violation> {
        match event {
            StartupEvent::Evidence(node, number, evidence) => {
                let decided = self.starts.on_evidence(
                    &mut self.env,
                    &mut self.cluster,
                    &self.amnesia,
                    (node, number),
                    &evidence,
                );
                return self.on_decision(node, decided);
            }
            StartupEvent::BackUp => {
                StartupEvent::BackUp.after(&mut self.env, BACKUP_INTERVAL);
                // A cluster that has lost entries does not continue its earlier lineage.
                if has_backup(&self.env) && !self.oracle.have_guarantees_ended() {
                    self.starts.back_up(&self.cluster);
                }
            }
            StartupEvent::RollBack => self.restore_copies(),
        }
        Ok(())
    }

    fn on_decision(&mut self, node: NodeId, decided: Option<Decided>) -> Result<(), Violation> {
        let Some(Decided { result, facts }) = decided else {
            return Ok(());
        };
        match result {
            Ok(plan) => self.start_as_planned(node, &plan, &facts),
            Err(conflict) => {
                facts.check_refusal(&conflict, &self.amnesia, self.starts.is_backed_up())?;
                self.on_start_refused(node, &conflict);
                Ok(())
            }
        }
    }

    fn start_as_planned(&mut self, node: NodeId, plan: &StartPlan, facts: &Facts) -> Result<(), Violation> {
        self.env
            .note(format!("{node} decided to start (hold: {:?})", plan.hold));
        facts.check_start()?;
        let server = self.cluster.server_mut(node);
        let is_as_configured = (plan.cluster, plan.node) == server.owner && plan.start == Start::Bootstrap;
        Invariant::Recovery.require(is_as_configured, || {
            format!("{node} is an initial member, but would start as {plan:?}")
        })?;

        server.startup_hold = plan.hold;
        if plan.hold.is_some() {
            self.env.reach_healing(match server.kind {
                MemberKind::Full => HealingMark::UnmanagedHeld,
                MemberKind::Witness => HealingMark::UnmanagedWitnessHeld,
            });
        }
        if facts.is_empty() && self.amnesia.has_forgotten(node) {
            self.env.reach_healing(HealingMark::EmptyUnnoticed);
        } else if facts.is_empty() && self.starts.is_backed_up() {
            self.env.reach_healing(HealingMark::StartedLate);
        }
        self.holds.note_start(node, facts.required_index());
        self.start_node(node)
    }

    /// The process exits. A supervisor launches it again, until the operator gives up a member that has lost its data.
    fn on_start_refused(&mut self, node: NodeId, conflict: &Conflict) {
        self.env.reach_healing(if *conflict == Conflict::BackupExists {
            HealingMark::RefusedForBackup
        } else if has_derived_ids(&self.env) {
            HealingMark::RememberedByAddress
        } else {
            HealingMark::RememberedById
        });
        let is_given_up = self.amnesia.has_forgotten(node)
            && (self.env.are_faults_over() || self.cluster.server_mut(node).rng.below(4) == 0);
        if is_given_up && self.cluster.remaining_nodes().len() > 1 {
            self.retire(node, &conflict.to_string());
        } else if self.env.are_faults_over() && self.cluster.remaining_nodes().len() == 1 {
            self.convergence.end(&mut self.env, HealingMark::AwaitingRestore);
        } else {
            self.env.note(format!("{node} refused to start: {conflict}"));
            self.env.schedule(RELAUNCH_DELAY, ScheduledEvent::Restart(node));
        }
    }

    /// Applies the faults that have a meaning of their own in this scenario. Returns false for the others.
    pub(super) fn apply_startup_fault(&mut self, strike: Strike, rng: &mut Rng) -> bool {
        if strike.fault == Fault::LostDirectory {
            let mut nodes = self.cluster.remaining_nodes();
            rng.shuffle(&mut nodes);
            nodes.truncate(*rng.pick(&[1, 2, 2, nodes.len()]));
            for node in nodes {
                self.env.note(format!("emptied the data directory of {node}"));
                self.replace_directory(node, MemDisk::new(), rng.span(Duration::ZERO, strike.lasts));
            }
        } else if strike.fault == Fault::OldCopy {
            self.copy_directories(strike.lasts);
        }
        matches!(strike.fault, Fault::LostDirectory | Fault::OldCopy)
    }

    /// Takes a snapshot of every volume and schedules the rollback, unless one is already scheduled.
    fn copy_directories(&mut self, lasts: Duration) {
        if self.cluster.servers().any(|server| server.copy.is_some()) {
            return;
        }
        for node in self.cluster.remaining_nodes() {
            let server = self.cluster.server_mut(node);
            server.copy = Some(server.disk.fork());
        }
        StartupEvent::RollBack.after(&mut self.env, lasts);
    }

    /// Restarts all members, or a majority of them, on their snapshots.
    fn restore_copies(&mut self) {
        let rng = &mut Rng::new(self.env.seed(), Stream::Rollback(self.env.now().0));
        let mut copies = Vec::new();
        for node in Vec::from_iter(self.cluster.ids()) {
            let server = self.cluster.server_mut(node);
            let copy = server.copy.take().filter(|_| !server.is_lost);
            copies.extend(copy.map(|copy| (node, copy)));
        }
        if self.env.are_faults_over() {
            return;
        }
        rng.shuffle(&mut copies);
        if rng.below(3) == 0 {
            copies.truncate(copies.len() / 2 + 1);
        }
        self.env.reach_healing(HealingMark::UnmanagedRolledBack);
        for (node, copy) in copies {
            self.env.note(format!(
                "replaced the data directory of {node} with an older copy"
            ));
            self.replace_directory(node, copy, rng.span(Duration::ZERO, RELAUNCH_DELAY));
        }
    }

    fn replace_directory(&mut self, node: NodeId, disk: MemDisk, down: Duration) {
        self.restart(node, Death::Killed, down);
        self.amnesia.note_replaced_directory(node);
        self.cluster.server_mut(node).disk = disk;
    }
}

const BACKUP_INTERVAL: Duration = Duration::from_millis(300);
const RELAUNCH_DELAY: Duration = Duration::from_millis(500);
