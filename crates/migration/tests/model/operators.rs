//! The operators' commands, any number of which can run concurrently. A refused command is not an action.

use quorate_migration::directive::{Directive, ForcedRollback};
use quorate_migration::{Pairing, Phase, Side, forced_rollback, requests};

use crate::bugs::Bug;
use crate::clusters::Request;
use crate::properties::Milestone;
use crate::proxies::{Answers, listed, reports};
use crate::shared::Shared;
use crate::world::World;

#[derive(Clone, Copy, Debug, PartialEq, Hash)]
pub(crate) enum Command {
    Cutover,
    ForceCutover,
    Rollback,
    /// Abandons the proxies that are down.
    ForceRollback,
    Register(usize),
    Abandon(usize),
    /// Abandons the proxies that are down.
    Finish,
    Recover,
}

/// A forced rollback that has sent its fence, and is collecting confirmations.
#[derive(Clone, Hash)]
pub(crate) struct ForcedRun {
    pub(crate) abandoned: Vec<usize>,
    fence: Shared<Directive>,
    answers: Answers,
}

#[derive(Clone, Debug, PartialEq)]
pub(crate) enum OperatorAction {
    Request(Command, Shared<Pairing>),
    Fence {
        fence: Shared<Directive>,
        abandoned: Vec<usize>,
    },
    Ask {
        run: usize,
        proxy: usize,
    },
    Commit {
        run: usize,
        directive: Shared<Directive>,
    },
    Crash {
        run: usize,
    },
    Recover,
}

impl World {
    pub(crate) fn operator_actions(&self, offer: &mut impl FnMut(OperatorAction)) {
        for &command in &self.commands_left {
            if let Some(next) = self.request(command) {
                offer(OperatorAction::Request(command, next.into()));
            }
        }
        if self.commands_left.contains(&Command::ForceRollback) {
            let mut fences: Vec<_> = (0..self.proxies.len())
                .filter_map(|local| self.fence_from(local))
                .collect();
            fences.dedup();
            fences.into_iter().for_each(&mut *offer);
        }
        if self.commands_left.contains(&Command::Recover) {
            offer(OperatorAction::Recover);
        }
        for run in 0..self.forced_runs.len() {
            self.run_actions(run, offer);
        }
    }

    pub(crate) fn step_operator(&mut self, action: &OperatorAction) {
        match action {
            OperatorAction::Request(command, next) => self.submit(*command, next),
            OperatorAction::Fence { fence, abandoned } => self.begin_run(fence, abandoned),
            OperatorAction::Ask { run, proxy } => {
                self.forced_runs[*run].answers.0[*proxy] = self.proxies[*proxy].answer();
            }
            OperatorAction::Commit { run, directive } => {
                for proxy in self.forced_runs.remove(*run).abandoned {
                    self.proxies[proxy].mark_abandoned(directive);
                }
                self.record_forced_rollback(directive);
                self.publish(directive.clone());
            }
            OperatorAction::Recover => {
                self.consume(Command::Recover);
                self.replace_new_cluster();
            }
            OperatorAction::Crash { run } => {
                self.forced_runs.remove(*run);
                self.milestones.push(Milestone::ForcedRollbackInterrupted);
            }
        }
    }

    /// Returns the first step of a forced rollback on the machine of the proxy `local`.
    pub(crate) fn fence_from(&self, local: usize) -> Option<OperatorAction> {
        let local = self.proxies[local].answer().filter(|it| !it.proxies.is_empty())?;
        let abandoned = self.down(&local);
        let fence = forced_rollback::fence(&local, &self.names(&abandoned), &self.current_reports(&local));
        Some(OperatorAction::Fence {
            fence: fence.ok()?.into(),
            abandoned,
        })
    }

    fn run_actions(&self, run: usize, offer: &mut impl FnMut(OperatorAction)) {
        let ForcedRun {
            abandoned,
            fence,
            answers,
        } = &self.forced_runs[run];
        for proxy in listed(fence) {
            let has_received = self.proxies[proxy]
                .answer()
                .is_some_and(|it| !fence.supersedes(&it));
            if has_received && answers.0[proxy].is_none() {
                offer(OperatorAction::Ask { run, proxy });
            }
        }
        let reports = if self.has_bug(Bug::ForcedRollbackSkipsConfirmation) {
            reports(fence, |_| Some(fence.clone()))
        } else {
            reports(fence, |proxy| answers.0[proxy].clone())
        };
        if let Ok(directive) = forced_rollback::commit(fence, &self.names(abandoned), &reports) {
            offer(OperatorAction::Commit {
                run,
                directive: directive.into(),
            });
        }
        offer(OperatorAction::Crash { run });
    }

    fn request(&self, command: Command) -> Option<Pairing> {
        if self.new.is_unreachable || self.history.is_new_cluster_replaced {
            return None;
        }
        let current = &*self.pairing;
        let next = match command {
            Command::Cutover => requests::switch(current, Side::New),
            Command::ForceCutover => requests::force_cutover(current),
            Command::Rollback => requests::switch(current, Side::Old),
            Command::ForceRollback | Command::Recover => return None,
            Command::Register(proxy) => {
                requests::check_source_is_known(current, &self.current_reports(&Directive::of(current)?))
                    .ok()?;
                requests::register(current, (*self.proxies.get(proxy)?.identity).clone())
            }
            Command::Abandon(proxy) => {
                let directive = Directive::of(current).filter(|it| listed(it).any(|other| other == proxy))?;
                let mut reports = self.current_reports(&directive);
                if self.has_bug(Bug::AbandonsPartitionedProxy) {
                    reports.clear();
                }
                requests::abandon(current, &self.names(&[proxy]), &reports)
            }
            Command::Finish => {
                let directive = Directive::of(current).unwrap_or_default();
                let abandoned = self.names(&self.down(&directive));
                requests::finish(current, &abandoned, &self.current_reports(&directive))
            }
        };
        next.ok()
    }

    fn submit(&mut self, command: Command, next: &Shared<Pairing>) {
        self.consume(command);
        match command {
            // The delay lets the reports become stale. Delaying any other request is the same as making it later.
            Command::Finish => return self.send(Request::Store(next.clone())),
            Command::Cutover | Command::ForceCutover | Command::Rollback => {
                self.history.last_switch = Some(command)
            }
            Command::Register(_) => self.milestones.push(Milestone::Registered),
            Command::Abandon(proxy) => {
                let directive = Directive::of(next).expect("the pairing has proxies");
                self.proxies[proxy].mark_abandoned(&directive.into());
            }
            Command::ForceRollback | Command::Recover => {
                unreachable!("{command:?} does not change the pairing")
            }
        }
        self.store(next);
    }

    fn begin_run(&mut self, fence: &Shared<Directive>, abandoned: &[usize]) {
        self.consume(Command::ForceRollback);
        self.history.was_rollback_forced = true;
        if !self.forced_runs.is_empty() {
            self.milestones.push(Milestone::ConcurrentForcedRollbacks);
        }
        if self.pairing.phase() == Phase::Draining {
            self.milestones.push(Milestone::ForcedRollbackDuringDrain);
        }
        if fence.forced_rollback() == ForcedRollback::Fencing {
            self.publish(fence.clone());
        }
        self.forced_runs.push(ForcedRun {
            abandoned: abandoned.to_vec(),
            fence: fence.clone(),
            answers: Answers::default(),
        });
    }

    fn consume(&mut self, command: Command) {
        if let Some(position) = self.commands_left.iter().position(|it| *it == command) {
            self.commands_left.remove(position);
        }
    }

    fn down(&self, directive: &Directive) -> Vec<usize> {
        listed(directive)
            .filter(|proxy| !self.proxies[*proxy].is_running())
            .collect()
    }

    fn names(&self, proxies: &[usize]) -> Vec<String> {
        proxies
            .iter()
            .map(|proxy| self.proxies[*proxy].identity.name.clone())
            .collect()
    }
}
