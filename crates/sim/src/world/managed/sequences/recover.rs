//! The operators of the scenario `recovery`, who run `quorate recover` whenever the cluster looks unhealthy.
//!
//! They confirm every plan, and choose a side when they are asked to. Until the faults end, two commands can run at
//! once, any command can be killed or canceled, and the operators sometimes stop their own member first.

use std::ops::ControlFlow;
use std::time::Duration;

use crate::world::managed::backup::BACKUP_URL;
use crate::world::managed::backup::takeovers::STOPS_WITHIN;
use crate::world::managed::recovery::reports::BackedUp;
use quorate_archive::Moment;
use quorate_node::recovery::{
    Aborted, Action, Coordinator, Intent, Plan, PlanError, Slot, Source, SourceId, Stage, TakeoverFailure,
    plan,
};
use quorate_raft::{Index, MemberKind};

use crate::liveness::ServiceRule;
use crate::server::Death;
use crate::world::World;
use crate::world::managed::recovery::session::Session;
use crate::world::managed::{Checked, HealingMark, machine};

/// `Break` ends a command, with a description of its outcome.
type Flow = ControlFlow<String>;

impl World {
    pub(super) fn consider_session(&mut self) {
        // A command starts with a probability of one in `odds`.
        let odds = match self.recoveries.sessions.len() {
            0 => 2,
            1 if !self.env.are_faults_over() => 10,
            _ => return,
        };
        if self.env.are_faults_over() {
            self.restart_if_sibling_is_lost();
        }
        let is_link_lost = self.recoveries.is_link_lost(&self.env);
        if is_link_lost && !self.recoveries.sessions.is_empty() {
            return;
        }
        let rng = self.env.managed_rng();
        let any = rng.index(self.admin.listed().len());
        let host = self
            .recoveries
            .favorite
            .filter(|_| is_link_lost || rng.coin())
            .unwrap_or(any);
        if rng.below(odds) != 0 || self.hosts.host(host).lifecycle.is_none() {
            return;
        }
        let nonce = rng.number();
        if self.draw_interruption(STOP_ODDS) {
            self.hosts
                .trace(&mut self.env, host, || "was stopped before a recovery");
            self.die(machine(host), Death::Stopped);
            self.hosts.host_mut(host).is_stopped = true;
        }
        let intent = self.recoveries.intent.clone();
        let mut session = Session::new(&self.env, &self.hosts, host, intent);
        // Operators who choose a side also give up any builder that they cannot reach.
        if matches!(session.intent, Intent::Keep(_)) || (is_link_lost && self.recoveries.overrules) {
            session.survey.abandoned = session.survey.peers.keys().cloned().collect();
        }
        self.examine_backup(&mut session);
        session.begin_survey(&mut self.env, nonce);
        self.recoveries.sessions.insert(nonce, session);
    }

    /// Adds the lineages of the backup to the survey, and finds out what a restore of each gives.
    fn examine_backup(&mut self, session: &mut Session) {
        if !self.backup.exists() {
            return;
        }
        let catalog = self.backup.catalog(&self.env, session.local.host);
        session.has_missed_backup = catalog.is_none();
        for mut source in catalog.unwrap_or_default() {
            // The backup counts entries, and not the revisions of this scenario.
            let log = source.data.log.as_ref().filter(|_| source.data.is_restorable());
            source.data.revision = log.map(|log| self.recoveries.revisions.at(log.cluster, log.last.index));
            if source.data.is_restorable() {
                session
                    .backup
                    .extend(self.restore_lineage(&source, Moment::Latest));
            }
            session.survey.external.push(source);
        }
        session.survey.set_own_backup(BACKUP_URL);
    }

    fn restore_lineage(&mut self, source: &Source, moment: Moment) -> Option<BackedUp> {
        let SourceId::Backup(Some(lineage)) = source.id else {
            return None;
        };
        let replayed = self
            .backup
            .replay_for_recovery(&self.env, &mut self.keyspace, lineage, moment)?;
        Some(BackedUp::restored(source.clone(), replayed))
    }

    /// Does the coordinator's work on the backup location.
    fn follow_backup(&mut self, session: &mut Session, coordinator: &mut Coordinator) -> Checked {
        let host = session.local.host;
        if let Stage::BackingUp(cluster) = coordinator.stage()
            && let Some(progress) = self.backup.first_backup_of(&self.env, host, cluster)
        {
            coordinator.on_first_backup(progress);
        }
        let Some(order) = coordinator.takeover().cloned() else {
            return Ok(());
        };
        let result = match session.claimed.take_if(|claimed| claimed.due <= self.env.now()) {
            Some(claimed) => {
                let world = (&self.cluster, &self.hosts);
                self.backup
                    .complete(&mut self.env, world, &claimed, (order.successor, order.revision))?
            }
            None if session.claimed.is_some() => return Ok(()),
            None => match self.backup.claim(&mut self.env, host, &order.terms) {
                Ok(claimed) => {
                    session.claimed = Some(claimed);
                    return Ok(());
                }
                Err(failure) => Err(failure),
            },
        };
        if let Err(TakeoverFailure::Objection(_)) = result {
            self.env.reach_healing(HealingMark::OwnerObjected);
            self.recoveries.overrules = true;
        }
        coordinator.on_takeover(result);
        Ok(())
    }

    pub(super) fn on_surveyed(&mut self, nonce: u64) -> Checked {
        let mut session = self
            .recoveries
            .sessions
            .remove(&nonce)
            .expect("a session ends between surveys");
        let is_killed = self.draw_interruption(KILL_ODDS);
        let flow = match session.coordinator.take() {
            _ if is_killed || !session.is_alive(&self.hosts) => Flow::Break("was killed".to_owned()),
            None => self.make_plan(&mut session, nonce)?,
            Some(coordinator) => self.coordinate(&mut session, coordinator)?,
        };
        if let Flow::Break(outcome) = flow {
            self.env.note(format!("recovery {nonce:016x} {outcome}"));
            self.recoveries.last_outcome = outcome;
            if session.is_local_stopped {
                let host = session.local.host;
                self.hosts.host_mut(host).is_stopped = false;
                let delay = self.env.managed_rng().span(Duration::ZERO, LATEST_START);
                self.restart(machine(host), Death::Killed, delay);
            }
        } else {
            session.begin_survey(&mut self.env, nonce);
            self.recoveries.sessions.insert(nonce, session);
        }
        Ok(())
    }

    fn make_plan(&mut self, session: &mut Session, nonce: u64) -> Checked<Flow> {
        if session.is_local_stopped && !session.survey.reports.contains_key(&session.survey.local) {
            return Ok(Flow::Break("could not read its stopped member".to_owned()));
        }
        let plan = match plan(&session.survey, &session.intent) {
            Ok(plan) => plan,
            Err(error) => {
                self.on_plan_refused(session, &error)?;
                return Ok(Flow::Break(format!("refused {:?}: {error}", session.intent)));
            }
        };
        self.hosts.trace(&mut self.env, session.local.host, || {
            format!("planned recovery {nonce:016x}: {plan:?}")
        });
        let coordinator = Coordinator::new(&session.survey, plan, nonce);
        let plan = coordinator.plan();
        if let Some(rebuild) = plan.rebuild()
            && matches!(rebuild.source.id, SourceId::Backup(_))
        {
            let held = self.cluster.processes().filter(|process| process.is_held());
            if held.count() > session.survey.peers.len() / 2 {
                self.env.reach_healing(HealingMark::RollbackRecovered);
            }
            let latest = session
                .backup
                .iter()
                .find(|latest| latest.source.id == rebuild.source.id);
            let mut saved = latest.expect("the plan uses a restorable lineage").clone();
            if plan.intent.is_point_in_time() {
                let index = self.env.managed_rng().between(1, saved.contents.last.index.0);
                saved = self
                    .restore_lineage(&rebuild.source, Moment::Revision(index))
                    .unwrap_or(saved);
            }
            if let Err(error) = self.write_build(
                session.local.host,
                (coordinator.attempt(), rebuild.highest_revision),
                &saved.contents,
                saved.chunks.clone(),
            ) {
                return Ok(Flow::Break(format!("failed to restore the backup: {error}")));
            }
        }
        if session.is_local_stopped {
            self.open_participant(session.local.host)?;
        }
        session.coordinator = Some(coordinator);
        Ok(Flow::Continue(()))
    }

    #[expect(
        clippy::wildcard_enum_match_arm,
        reason = "after most refusals, the operators just try again"
    )]
    fn on_plan_refused(&mut self, session: &Session, error: &PlanError) -> Checked {
        self.recoveries.intent = match error {
            PlanError::Busy(_) | PlanError::LocalWitness(_) => return Ok(()),
            PlanError::SplitBrain(sides) | PlanError::DifferentClusters(sides) => {
                Intent::Keep(self.env.managed_rng().pick(sides).id.clone())
            }
            PlanError::RolledBack(backup) => Intent::Keep(backup.id.clone()),
            PlanError::BuilderUnreachable(_) if self.env.managed_rng().below(4) == 0 => {
                self.env.reach_healing(HealingMark::BuilderGivenUp);
                Intent::Keep(SourceId::Member(session.survey.local.clone(), Slot::Current))
            }
            _ => Intent::Repair,
        };

        let is_settled =
            session.since > self.env.faults_end() && session.has_reached_all() && !session.has_missed_backup;
        let has_entries = |host: usize| {
            let mut copies = self.hosts.host(host).volume.all();
            copies.any(|data| data.kind == MemberKind::Full && data.last.index > Index::ZERO)
        };
        let has_data = self.backup.has_restorable_lineage() || self.hosts.hosts().any(has_entries);
        if is_settled && *error == PlanError::NoSource && session.intent == Intent::Repair {
            ServiceRule::RecoveriesConverge.require(!has_data, || {
                "the planner found no source, but one exists".to_owned()
            })?;
        }
        if is_settled && !has_data {
            self.convergence.end(&mut self.env, HealingMark::NothingLeft);
        }
        Ok(())
    }

    /// Follows the health advice of a recovered member that waits for another recovered cluster.
    fn restart_if_sibling_is_lost(&mut self) {
        for host in Vec::from_iter(self.hosts.hosts()) {
            let is_waiting = self.cluster.node(host).is_some_and(|node| {
                let relatives = &node.admission.relatives;
                relatives.is_checking_siblings() && relatives.finding(node.driver.status().id).is_some()
            });
            let own = self.cluster.cluster_of(host);
            let is_sibling_lost = self
                .hosts
                .hosts()
                .all(|other| self.cluster.node(other).is_none() || self.cluster.cluster_of(other) == own);
            if is_waiting && is_sibling_lost {
                self.restart(machine(host), Death::Stopped, Duration::ZERO);
            }
        }
    }

    fn coordinate(&mut self, session: &mut Session, mut coordinator: Coordinator) -> Checked<Flow> {
        let before = coordinator.stage();
        // A cancellation is most dangerous if the new cluster exists, but the coordinator has not noticed that yet.
        let unnoticed_builder = session
            .finished_builder(coordinator.attempt())
            .filter(|_| before == Stage::Building);
        let odds = unnoticed_builder.map_or(KILL_ODDS, |_| LATE_CANCEL_ODDS);
        let is_interrupted = self.draw_interruption(odds);
        if is_interrupted || self.env.now().since(session.since) > PATIENCE {
            session.send(&mut self.env, &self.cluster, &self.hosts, coordinator.cancel());
            // Otherwise the new cluster or its takeover would stop any members that wrongly resume, before they elect a
            // leader.
            if is_interrupted && let Some(builder) = unnoticed_builder {
                self.isolate_host(builder, BUILDER_PARTITION);
                for host in self.hosts.hosts() {
                    self.backup.partition(&self.env, host, BUILDER_PARTITION);
                }
            }
            return Ok(Flow::Break(format!("was canceled in stage {before:?}")));
        }
        self.follow_backup(session, &mut coordinator)?;
        let step = match coordinator.step(&session.survey) {
            Ok(step) => step,
            Err(aborted) => {
                if matches!(aborted, Aborted::Superseded(_)) {
                    self.env.reach_healing(HealingMark::Superseded);
                }
                session.send(&mut self.env, &self.cluster, &self.hosts, coordinator.cancel());
                return Ok(Flow::Break(format!("was aborted: {aborted}")));
            }
        };

        let stage = coordinator.stage();
        if stage != before {
            self.env.note(format!(
                "recovery {:016x} reached stage {stage:?}",
                coordinator.attempt().nonce
            ));
            session.since = self.env.now();
        }
        if before == Stage::Fencing && stage != before {
            let plan = coordinator.plan();
            let ledger = &mut self.recoveries.ledger;
            ledger.note_replaced(session.clusters_of_closed_lineages());
            let sources = session.sources(&self.env, &mut self.cluster, &mut self.keyspace, ledger);
            let is_affected = |cluster, entry| self.checker.is_affected_by_rollback(cluster, entry);
            ledger.check_plan(&mut self.env, plan, &sources, &is_affected)?;
            let revisions = &mut self.recoveries.revisions;
            revisions.check_plan(coordinator.attempt(), plan, &sources)?;
            self.recoveries.has_missed_member |= plan.rebuild().is_some() && !session.has_reached_all();
        }
        if matches!(stage, Stage::Done(_)) {
            self.env.reach_healing(mark_of(coordinator.plan()));
            if session.is_local_stopped {
                self.env.reach_healing(HealingMark::CompletedWhileStopped);
            }
            if self.recoveries.is_link_lost(&self.env) {
                self.recoveries.away_until = self.recoveries.link_returns.map(|time| time + ABSENCE);
            }
            self.recoveries.intent = Intent::Repair;
            return Ok(Flow::Break("is complete".to_owned()));
        }
        session.send(&mut self.env, &self.cluster, &self.hosts, step.send);
        session.coordinator = Some(coordinator);
        Ok(Flow::Continue(()))
    }

    /// Returns true with a probability of one in `odds`, until the faults end.
    fn draw_interruption(&mut self, odds: u64) -> bool {
        let is_calm = self.env.are_faults_over() || self.recoveries.is_link_lost(&self.env);
        !is_calm && self.env.managed_rng().below(odds) == 0
    }
}

fn mark_of(plan: &Plan) -> HealingMark {
    match (&plan.intent, &plan.action) {
        (Intent::Keep(_), _) => HealingMark::SideKept,
        (Intent::PointInTime(_), _) => HealingMark::RolledBack,
        (Intent::Replace(_), _) => HealingMark::ReplacedOnRequest,
        (_, Action::Switchover(..)) => HealingMark::SwitchedOver,
        (_, Action::Rebuild(rebuild)) if rebuild.is_failover => HealingMark::FailedOver,
        (_, Action::Rebuild(rebuild)) if matches!(rebuild.source.id, SourceId::Backup(_)) => {
            HealingMark::RebuiltFromBackup
        }
        (_, Action::Rebuild(_)) => HealingMark::RebuiltFromMember,
        _ if plan.rejoining.is_empty() => HealingMark::Resumed,
        _ => HealingMark::Rejoined,
    }
}

/// After each survey, a command is killed with a probability of one in this number. The same applies to cancellations.
const KILL_ODDS: u64 = 25;
/// The odds of a cancellation immediately after the builder has installed the new cluster.
const LATE_CANCEL_ODDS: u64 = 6;
/// The odds that the operators stop their member before they run a command.
const STOP_ODDS: u64 = 5;
/// The longest time until they start it again afterward.
const LATEST_START: Duration = Duration::from_secs(2);
/// Long enough for the other members to hold an election.
const BUILDER_PARTITION: Duration = Duration::from_secs(4);
/// How long the operators stay away after a lost link has returned. It is longer than G18 allows two clusters to serve.
const ABSENCE: Duration = STOPS_WITHIN.saturating_add(Duration::from_secs(3));
/// The longest time that a command waits in one stage.
const PATIENCE: Duration = Duration::from_secs(12);
