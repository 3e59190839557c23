//! The replicators. One that has been replaced keeps working until one of its compare-and-swaps fails.

use quorate_migration::directive::Directive;
use quorate_migration::replicator::{Abort, Decision, Outcome, Task, decide, is_overridden, take_over};
use quorate_migration::{Pairing, Phase, Side};

use crate::bugs::Bug;
use crate::clusters::Request;
use crate::properties::Milestone;
use crate::proxies::{Answers, listed, reports};
use crate::shared::Shared;
use crate::world::World;

#[derive(Clone, Hash)]
pub(crate) struct Replicator {
    /// The pairing that the replicator is storing, or has stored last.
    pairing: Shared<Pairing>,
    /// That pairing's directive.
    directive: Shared<Directive>,
    step: Step,
    answers: Answers,
}

#[derive(Clone, PartialEq, Hash)]
enum Step {
    Idle,
    Storing,
    Running(Task),
    /// The drain has compared the clusters, and has yet to read their revisions.
    Compared {
        verified: usize,
    },
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum ReplicatorAction {
    /// Starts over from a pairing that names this replicator.
    Resume,
    /// Replaces the other replicator.
    TakeOver,
    /// Loses all memory. This is also what follows a lost acknowledgment.
    Crash,
    Store,
    Ask {
        proxy: usize,
    },
    Copy,
    DelayCopy {
        proxy: usize,
    },
    Compare,
    CompareEarly,
    CompleteTask,
    FailToReach(Side),
    TimeOut,
}

impl Replicator {
    pub(crate) fn idle(pairing: &Shared<Pairing>) -> Replicator {
        Replicator {
            pairing: pairing.clone(),
            directive: Directive::of(pairing).unwrap_or_default().into(),
            step: Step::Idle,
            answers: Answers::default(),
        }
    }

    pub(crate) fn replicating(pairing: &Shared<Pairing>) -> Replicator {
        Replicator {
            step: Step::Running(Task::Replicate),
            ..Replicator::idle(pairing)
        }
    }

    fn awaits(&self, proxy: usize) -> bool {
        self.answers.0[proxy]
            .as_ref()
            .is_none_or(|answer| self.directive.supersedes(answer))
    }
}

impl World {
    pub(crate) fn replicator_actions(&self, id: usize, offer: &mut impl FnMut(ReplicatorAction)) {
        let replicator = &self.replicators[id];
        let can_start = self.pairing.is_active() && !self.new.is_unreachable;
        if can_start && replicator.step != Step::Storing {
            if self.pairing.follower != id as u64 {
                offer(ReplicatorAction::TakeOver);
            } else if replicator.step == Step::Idle || !self.is_current(replicator) {
                offer(ReplicatorAction::Resume);
            }
        }
        match &replicator.step {
            Step::Idle => return,
            Step::Storing if self.new.is_unreachable => {}
            Step::Storing => offer(ReplicatorAction::Store),
            Step::Running(task) => self.task_actions(replicator, task, offer),
            Step::Compared { .. } => offer(ReplicatorAction::CompleteTask),
        }
        offer(ReplicatorAction::Crash);
    }

    pub(crate) fn step_replicator(&mut self, id: usize, action: ReplicatorAction) {
        let pairing = self.replicators[id].pairing.clone();
        let epoch = pairing.epoch;
        match action {
            ReplicatorAction::Resume | ReplicatorAction::TakeOver => {
                self.begin_store(id, take_over(&self.pairing, id as u64));
            }
            ReplicatorAction::Crash => self.crash(id),
            ReplicatorAction::Store => {
                if self.store(&pairing) {
                    self.conclude(id, Outcome::Stored);
                } else {
                    self.reset(id);
                }
            }
            ReplicatorAction::Ask { proxy } => {
                self.replicators[id].answers.0[proxy] = self.proxies[proxy].answer()
            }
            ReplicatorAction::Copy => match pairing.source() {
                Side::Old => self.new.log.push(self.old.log[self.new.log.len()]),
                Side::New => self.copy_to_etcd(self.old.log.len()),
            },
            ReplicatorAction::DelayCopy { proxy } => {
                let index = self.old.log.len();
                self.send(Request::Copy { epoch, proxy, index });
            }
            ReplicatorAction::Compare | ReplicatorAction::CompareEarly => self.compare(id),
            ReplicatorAction::CompleteTask => self.complete_task(id),
            ReplicatorAction::FailToReach(side) => {
                self.conclude(id, Outcome::Failed(Abort::Unreachable(side)))
            }
            ReplicatorAction::TimeOut => self.time_out(id),
        }
    }

    fn task_actions(&self, replicator: &Replicator, task: &Task, offer: &mut impl FnMut(ReplicatorAction)) {
        if matches!(task, Task::Replicate | Task::Prepare | Task::Drain) {
            self.copy_actions(replicator, offer);
        }
        if matches!(task, Task::Prepare | Task::Drain) {
            offer(ReplicatorAction::TimeOut);
            for side in [Side::Old, Side::New] {
                if self.cluster(side).is_unreachable {
                    return offer(ReplicatorAction::FailToReach(side));
                }
            }
        }
        let is_complete = match task {
            Task::PauseClients => return self.pause_actions(replicator, offer),
            Task::Drain => return self.drain_actions(replicator, offer),
            Task::Replicate => {
                self.history.was_rollback_forced
                    && is_overridden(&replicator.pairing, &self.current_reports(&replicator.directive))
            }
            Task::Prepare | Task::Settle => true,
        };
        if is_complete {
            offer(ReplicatorAction::CompleteTask);
        }
    }

    fn pause_actions(&self, replicator: &Replicator, offer: &mut impl FnMut(ReplicatorAction)) {
        let mut ending = ReplicatorAction::CompleteTask;
        for proxy in listed(&replicator.directive).filter(|proxy| replicator.awaits(*proxy)) {
            ending = ReplicatorAction::TimeOut;
            if self.proxies[proxy]
                .answer()
                .is_some_and(|it| !replicator.directive.supersedes(&it))
            {
                offer(ReplicatorAction::Ask { proxy });
            }
        }
        offer(ending);
    }

    fn drain_actions(&self, replicator: &Replicator, offer: &mut impl FnMut(ReplicatorAction)) {
        let own_epoch = replicator.pairing.epoch;
        let is_own_copy = |it: &Request| matches!(it, Request::Copy { epoch, .. } if *epoch == own_epoch);
        if self.requests.iter().any(is_own_copy) && !self.has_bug(Bug::DrainRetriesUnacknowledgedCopy) {
            return;
        }
        if self.has_backlog(replicator.pairing.source()) {
            offer(ReplicatorAction::CompareEarly);
        } else {
            offer(ReplicatorAction::Compare);
        }
    }

    fn copy_actions(&self, replicator: &Replicator, offer: &mut impl FnMut(ReplicatorAction)) {
        if self.old.is_unreachable {
            return;
        }
        let pairing = &replicator.pairing;
        if !self.has_backlog(pairing.source()) {
            return;
        }
        let is_admitted = match pairing.source() {
            Side::Old => self.is_current(replicator) && self.pairing.is_closed && !self.new.is_unreachable,
            Side::New => {
                for proxy in listed(&replicator.directive) {
                    offer(ReplicatorAction::DelayCopy { proxy });
                }
                listed(&replicator.directive).any(|proxy| self.admits_writer(proxy, pairing.epoch))
            }
        };
        if is_admitted {
            offer(ReplicatorAction::Copy);
        }
    }

    fn is_current(&self, replicator: &Replicator) -> bool {
        replicator.pairing.epoch == self.pairing.epoch
    }

    fn has_backlog(&self, source: Side) -> bool {
        self.cluster(source.other()).log.len() < self.cluster(source).log.len()
    }

    fn compare(&mut self, id: usize) {
        let pairs = self.old.log.iter().zip(&self.new.log);
        let verified = pairs
            .take_while(|(old, new)| old == new || self.has_bug(Bug::ComparesOnlyRevisions))
            .count();
        self.replicators[id].step = Step::Compared { verified };
    }

    fn complete_task(&mut self, id: usize) {
        let replicator = self.replicators[id].clone();
        let source = replicator.pairing.source();
        let outcome = match &replicator.step {
            Step::Running(Task::Replicate) => Outcome::Reported(self.current_reports(&replicator.directive)),
            Step::Running(Task::Prepare) => Outcome::Prepared,
            Step::Running(Task::PauseClients) => self.pause_outcome(&replicator),
            Step::Running(Task::Settle) => Outcome::Settled,
            Step::Compared { verified } => self.drain_outcome(source, *verified),
            Step::Idle | Step::Storing | Step::Running(Task::Drain) => unreachable!("no task can complete"),
        };
        self.conclude(id, outcome);
    }

    fn pause_outcome(&self, replicator: &Replicator) -> Outcome {
        Outcome::Reported(reports(&replicator.directive, |proxy| {
            let answer = replicator.answers.0[proxy]
                .clone()
                .or_else(|| self.proxies[proxy].answer());
            let was_paused = answer.as_ref().is_some_and(|it| it.phase() == Phase::Draining);
            let is_forged = self.has_bug(Bug::SkipsConfirmation)
                || (was_paused && self.has_bug(Bug::AcceptsEarlierConfirmation));
            if is_forged {
                Some(replicator.directive.clone())
            } else {
                answer
            }
        }))
    }

    fn drain_outcome(&self, source: Side, verified: usize) -> Outcome {
        let last = if self.has_bug(Bug::IgnoresFinalRevision) {
            verified
        } else {
            self.cluster(source).log.len()
        };
        Outcome::Drained {
            verified: verified as i64,
            source: last as i64,
            replica: self.cluster(source.other()).log.len() as i64,
        }
    }

    fn time_out(&mut self, id: usize) {
        let replicator = &self.replicators[id];
        let outcome = if replicator.step != Step::Running(Task::PauseClients) {
            Outcome::Failed(Abort::Problem("timed out".to_owned()))
        } else if self.has_bug(Bug::PauseBlamesOldCluster) {
            Outcome::Failed(Abort::Unreachable(Side::Old))
        } else {
            self.pause_outcome(replicator)
        };
        self.conclude(id, outcome);
    }

    fn conclude(&mut self, id: usize, outcome: Outcome) {
        let pairing = self.replicators[id].pairing.clone();
        match decide(&pairing, outcome) {
            Decision::Run(task) => self.replicators[id].step = Step::Running(task),
            Decision::Store(next) => {
                if next.source != pairing.source && pairing.follower != self.pairing.follower {
                    self.milestones.push(Milestone::ReplacedReplicatorTriedToCommit);
                }
                self.begin_store(id, next);
            }
            Decision::Stop => self.reset(id),
        }
    }

    fn begin_store(&mut self, id: usize, mut next: Pairing) {
        if self.has_bug(Bug::CommitsWithoutProxies) && next.refusal == Some(Abort::NoProxies.to_string()) {
            next.set_source(Side::New);
            next.is_closed = false;
        }
        // No decision reads the text, so dropping it merges equivalent states.
        let is_abort = next.refusal.take().is_some();
        if is_abort && self.has_bug(Bug::AbortKeepsFence) {
            next.set_phase(Phase::Following);
            next.is_closed = self.pairing.is_closed;
        }
        let directive = Shared::from(Directive::of(&next).unwrap_or_default());
        if self.has_bug(Bug::PublishesBeforeCommit) {
            self.publish(directive.clone());
        }
        let replicator = &mut self.replicators[id];
        replicator.pairing = next.into();
        replicator.directive = directive;
        replicator.step = Step::Storing;
    }

    fn crash(&mut self, id: usize) {
        if self.replicators[id].step == Step::Storing {
            let next = self.replicators[id].pairing.clone();
            self.send(Request::Store(next));
        }
        self.reset(id);
    }

    fn reset(&mut self, id: usize) {
        self.replicators[id] = Replicator::idle(&Pairing::default().into());
    }
}
