//! Proposes the upgrade to this member's program: directly, or after a [trial](super::super::trials).

use std::io;

use bytes::Bytes;
use quorate_raft::NodeId;

use super::dry_run::DryRun;
use super::{Application, Supervisor};
use crate::application::supervisor::REPEAT_AFTER;
use crate::application::supervisor::entries::{Own, Trial, Upgrade};
use crate::application::supervisor::trials::Action;
use crate::clock::micros;
use crate::contract::{Program, Tick, pin};

/// The way in which an upgrade enters the log.
#[derive(Clone, Copy, Debug)]
pub(super) enum Route {
    /// No migration can fail, or a new store that cannot roll back gets its first tables.
    Direct,
    /// The cluster seems new, with nothing to migrate. But this member may not have applied the whole log yet.
    IfStillNew,
    AfterTrial,
}

impl<A: Application> Supervisor<A> {
    /// Returns the entry that advances the upgrade, if one is due. Fails if the store has failed during a dry run.
    pub(super) fn tick_upgrade(&mut self, tick: &Tick<'_>, members: &[NodeId]) -> io::Result<Option<Bytes>> {
        let are_all_ready = self.note_programs(tick, members);
        let required = if self.is_upgrade_urgent() {
            &tick.heard(members)
        } else {
            members
        };
        let entry = match self.trials.tick(tick, required) {
            Some(Action::Propose(own)) => own.into_entry(),
            Some(Action::Commit(upgrade)) => pinned(upgrade, tick),
            Some(Action::Run(upgrade)) => {
                let error = match self.dry_run(&upgrade)? {
                    DryRun::Failed(error) => Some(error),
                    DryRun::NothingToMigrate | DryRun::Infallible | DryRun::Passed => None,
                };
                self.trials.on_run(tick, error).into_entry()
            }
            None if are_all_ready && self.needs_upgrade(tick) => return self.start_upgrade(tick),
            None => return Ok(None),
        };
        Ok(Some(entry))
    }

    /// An upgrade to the program that is already in effect only enables the store's work limit.
    fn needs_upgrade(&mut self, tick: &Tick<'_>) -> bool {
        !self.has_program_in_effect() || (!self.long_writes.is_enabled() && self.may_limit_work(tick))
    }

    /// An upgrade waits for all members, unless the cluster is new. So no other member runs an older release.
    fn may_limit_work(&mut self, tick: &Tick<'_>) -> bool {
        let store = self.application.embedded_store();
        store.is_some_and(|store| store.limits_work()) && tick.programs.values().all(|it| it.can_cancel)
    }

    /// Queries wait for the tables of a new store, so its first version does not wait for members that are down.
    fn is_upgrade_urgent(&self) -> bool {
        self.has_store && self.effects.version == 0
    }

    /// Notes which members run another program. Returns true if they all run this one or a later version.
    fn note_programs(&self, tick: &Tick<'_>, members: &[NodeId]) -> bool {
        let program = self.program();
        let mut upgrade = self.effects.notices.upgrade();
        let peers = || members.iter().copied().filter(|member| *member != tick.node);
        let differs = |it: &Program| {
            Program {
                can_cancel: true,
                ..*it
            } != program
        };
        let is_other = |member: &NodeId| tick.programs.get(member).is_some_and(differs);
        upgrade.others = peers().filter(is_other).collect();
        upgrade.unheard = peers()
            .filter(|member| !tick.programs.contains_key(member))
            .collect();

        let is_rolled_back = |member: &NodeId| tick.programs[member].version <= self.effects.version;
        if upgrade.others.iter().any(is_rolled_back) {
            // That member's release may forget the failure, and then it would not retry when it is upgraded again.
            upgrade.failure = None;
        }
        let is_later = |member: &NodeId| tick.programs[member].version > program.version;
        (self.is_upgrade_urgent() || upgrade.unheard.is_empty()) && upgrade.others.iter().all(is_later)
    }

    fn start_upgrade(&mut self, tick: &Tick<'_>) -> io::Result<Option<Bytes>> {
        // Even if this build's migration cannot fail, the build that caused the earlier trial may still be running.
        if self.trials.has_tried(A::VERSION) {
            return Ok(self.start_trial(tick));
        }
        // A leader with a later version does not know the shapes of this one.
        let has_later_peers = !self.effects.notices.upgrade().others.is_empty();
        // A member that was rolled back to release 0.2.2 has forgotten the work limit, and the leader has not.
        let needs_no_leader = has_later_peers || self.has_program_in_effect();
        let may_propose = tick.is_leader || (needs_no_leader && !tick.time_of_day.is_zero());
        if !may_propose || !self.timeout.is_zero() {
            return Ok(None);
        }

        let entry = match self.route(tick)? {
            Route::Direct => Own::Upgrade(self.own_upgrade(tick)).into_entry(),
            Route::IfStillNew if tick.is_leader => pinned(self.own_upgrade(tick), tick),
            // Only the leader can pin an entry, and a trial asks it to.
            Route::IfStillNew | Route::AfterTrial => return Ok(self.start_trial(tick)),
        };
        self.timeout = REPEAT_AFTER;
        Ok(Some(entry))
    }

    fn start_trial(&mut self, tick: &Tick<'_>) -> Option<Bytes> {
        if tick.time_of_day.is_zero() || !self.trials.take_start() {
            return None;
        }
        let trial = Trial {
            upgrade: self.own_upgrade(tick),
            proposed_at: micros(tick.time_of_day),
        };
        Some(Own::Trial(trial).into_entry())
    }

    fn route(&mut self, tick: &Tick<'_>) -> io::Result<Route> {
        let from = self.effects.version;
        if from == A::VERSION || (from == 0 && !self.can_undo()) {
            return Ok(Route::Direct);
        }
        if self.has_store && self.can_undo() && self.needs_migrations()? {
            return Ok(Route::AfterTrial);
        }
        if let Some((_, route)) = self.route.filter(|(version, _)| *version == from) {
            return Ok(route);
        }
        // Calling `try_migrate` is the only way to find out whether the application implements it.
        let upgrade = self.own_upgrade(tick);
        let route = match self.dry_run(&upgrade)? {
            DryRun::NothingToMigrate if A::VERSION > 1 => Route::IfStillNew,
            DryRun::NothingToMigrate | DryRun::Infallible => Route::Direct,
            DryRun::Passed | DryRun::Failed(_) => Route::AfterTrial,
        };
        self.route = Some((from, route));
        Ok(route)
    }

    fn own_upgrade(&mut self, tick: &Tick<'_>) -> Upgrade {
        // Timers that an upgrade fires have no work limit, so the time advances only if a migration needs it.
        let needs_time = self.effects.version != A::VERSION || !self.may_limit_work(tick);
        let time_of_day = if needs_time { micros(tick.time_of_day) } else { 0 };
        Upgrade {
            version: A::VERSION,
            commands: self.commands.encode(),
            state: self.state.encode(),
            time: self.effects.time.max(time_of_day),
            trial: None,
            limits_work: self.may_limit_work(tick),
        }
    }
}

fn pinned(upgrade: Upgrade, tick: &Tick<'_>) -> Bytes {
    pin(&Own::Upgrade(upgrade).into_entry(), tick.applied.next())
}
