//! The properties that must hold, and the milestones that show that an exploration was not vacuous.

use quorate_migration::directive::{Directive, ForcedRollback, Route};
use quorate_migration::{Pairing, Phase, Side};

use crate::clusters::{ClusterAction, Entry};
use crate::operators::{Command, OperatorAction};
use crate::proxies::{ProxyAction, listed};
use crate::replicators::ReplicatorAction;
use crate::shared::Shared;
use crate::world::{Action, World};

#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Violation {
    /// Clients can write to both clusters.
    SplitBrain,
    /// A writable cluster lacks an acknowledged write that no forced command has discarded.
    LostWrite,
    /// A replicator's write reached etcd while etcd was the source, or was serving clients.
    ReplicatorChangedSource,
    /// Clients were kept from etcd although no cutover or rollback was ever requested.
    EvaluationAffectedClients,
    /// etcd is the replica, but no proxy fences it or admits the replicator.
    ReplicaWithoutProxies,
    /// Clients cannot write although the faults have stopped.
    Unavailable,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) enum Milestone {
    CutoverCommitted,
    RollbackCommitted,
    DrainAborted,
    Finished,
    Registered,
    ForcedCutoverCommitted,
    ForcedRollbackCommitted,
    ForcedRollbackInterrupted,
    ForcedRollbackDuringDrain,
    ConcurrentForcedRollbacks,
    PairingOverridden,
    WriteDiscardedByForce,
    AbandonedProxyReturned,
    UnacknowledgedCommit,
    ReplacedReplicatorTriedToCommit,
    StaleStoreRejected,
    StaleCopyRejected,
    ReplicaDiverged,
    RecoveredClusterFollowed,
    CutoverUndoneAfterRecovery,
}

/// What the properties need to know about the past.
#[derive(Clone, Default, Hash)]
pub(crate) struct History {
    pub(crate) acknowledged: Vec<Entry>,
    pub(crate) last_switch: Option<Command>,
    pub(crate) was_rollback_forced: bool,
    pub(crate) is_new_cluster_replaced: bool,
    pub(crate) has_replicator_changed_source: bool,
}

/// The ways in which the faults can stop.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Recovery {
    /// Everything returns, except a cluster that was replaced. An operator acts only to repeat an interrupted forced
    /// rollback, or to force one if an abandoned proxy cannot return.
    Complete,
    /// The new cluster and the crashed proxies never return, and an operator forces one rollback if necessary.
    WithoutNewCluster,
}

impl World {
    pub(crate) fn check(&self) -> Result<(), Violation> {
        let writable = match (self.is_writable(Side::Old), self.is_writable(Side::New)) {
            (true, true) => return Err(Violation::SplitBrain),
            (true, false) => Some(&self.old),
            (false, true) => Some(&self.new),
            (false, false) => None,
        };
        let acknowledged = &self.history.acknowledged;
        if writable.is_some_and(|cluster| acknowledged.iter().any(|write| !cluster.log.contains(write))) {
            return Err(Violation::LostWrite);
        }
        if self.history.has_replicator_changed_source {
            return Err(Violation::ReplicatorChangedSource);
        }
        if self.is_evaluating() && !self.do_all_clients_reach_etcd() {
            return Err(Violation::EvaluationAffectedClients);
        }
        let lacks_proxies = self
            .pairing
            .takeover
            .as_ref()
            .is_some_and(|it| it.proxies.is_empty());
        if lacks_proxies && self.pairing.is_active() && self.pairing.source() == Side::New {
            return Err(Violation::ReplicaWithoutProxies);
        }
        Ok(())
    }

    /// Returns this state after all commands were interrupted and all directives in transit were lost.
    pub(crate) fn quiesced(&self) -> World {
        let mut world = self.clone();
        world.directives.clear();
        world.forced_runs.clear();
        world.commands_left.clear();
        world.faults_left = 0;
        world.old.is_unreachable = false;
        world.new.is_unreachable = false;
        world
    }

    /// Runs a quiesced state until nothing is left to do, and checks that all clients can write.
    pub(crate) fn recover(
        mut self,
        recovery: Recovery,
        observe: &mut impl FnMut(&Action, &World),
    ) -> Result<(), Violation> {
        self.run_until_idle(recovery, observe)?;
        if self.is_recovered(recovery) {
            return Ok(());
        }
        let mut directives = self.proxies.iter().filter_map(|proxy| proxy.answer());
        let is_interrupted = directives.any(|it| it.forced_rollback() == ForcedRollback::Fencing);
        let awaits_proxy =
            self.history.is_new_cluster_replaced && self.proxies.iter().any(|it| !it.is_running());
        if let Some((local, _)) = self.newest_running_proxy()
            && (recovery == Recovery::WithoutNewCluster || is_interrupted || awaits_proxy)
            && let Some(fence) = self.fence_from(local)
        {
            let action = Action::Operator(fence);
            self.apply(&action);
            observe(&action, &self);
            self.run_until_idle(recovery, observe)?;
        }
        if self.is_recovered(recovery) {
            Ok(())
        } else {
            Err(Violation::Unavailable)
        }
    }

    pub(crate) fn record_transition(&mut self, next: &Pairing) {
        let milestone = match (self.pairing.source(), next.source(), next.phase()) {
            (Side::Old, Side::New, Phase::Ended) => Milestone::ForcedCutoverCommitted,
            (Side::New, Side::Old, Phase::Ended) => Milestone::PairingOverridden,
            (Side::Old, Side::New, _) => Milestone::CutoverCommitted,
            (Side::New, Side::Old, _) => Milestone::RollbackCommitted,
            (_, _, Phase::Ended) => Milestone::Finished,
            (_, _, Phase::Settling) if self.pairing.phase() == Phase::Draining => Milestone::DrainAborted,
            _ => return,
        };
        self.milestones.push(milestone);
        if milestone == Milestone::ForcedCutoverCommitted
            && self.history.last_switch == Some(Command::ForceCutover)
        {
            self.discard_writes_missing_from(Side::New);
        }
    }

    /// A forced rollback may discard only the writes that precede it, and only in the generation that it fenced.
    pub(crate) fn record_forced_rollback(&mut self, committed: &Directive) {
        self.milestones.push(Milestone::ForcedRollbackCommitted);
        let is_current = self
            .pairing
            .takeover
            .as_ref()
            .is_some_and(|it| it.generation == committed.generation);
        // No proxy may have learned of the last generation of a replaced cluster.
        if is_current || self.history.is_new_cluster_replaced {
            self.discard_writes_missing_from(Side::Old);
        }
    }

    fn discard_writes_missing_from(&mut self, side: Side) {
        let log = self.cluster(side).log.clone();
        let count = self.history.acknowledged.len();
        self.history.acknowledged.retain(|write| log.contains(write));
        if self.history.acknowledged.len() < count {
            self.milestones.push(Milestone::WriteDiscardedByForce);
        }
    }

    fn is_evaluating(&self) -> bool {
        self.scenario.source == Side::Old
            && self.history.last_switch.is_none()
            && !self.history.was_rollback_forced
    }

    fn do_all_clients_reach_etcd(&self) -> bool {
        let mut routes = self
            .proxies
            .iter()
            .filter(|it| it.has_clients)
            .filter_map(|it| it.route);
        routes.all(|route| route == Route::To(Side::Old))
    }

    fn is_recovered(&self, recovery: Recovery) -> bool {
        let serves_clients = |proxy: usize| match self.proxies[proxy].route {
            None | Some(Route::To(Side::Old)) => true,
            Some(Route::To(Side::New)) => recovery == Recovery::Complete && !self.pairing.is_closed,
            Some(Route::Paused | Route::Unregistered) => false,
        };
        match recovery {
            Recovery::Complete if self.history.is_new_cluster_replaced => {
                let newest = self.newest_running_proxy();
                newest
                    .is_none_or(|(_, newest)| listed(&newest).all(|proxy| self.serves_after_recovery(proxy)))
            }
            Recovery::Complete => {
                let is_idle = matches!(self.pairing.phase(), Phase::Following | Phase::Ended);
                match Directive::of(&self.pairing) {
                    Some(directive) => is_idle && listed(&directive).all(serves_clients),
                    None => is_idle && self.is_writable(self.pairing.source()),
                }
            }
            Recovery::WithoutNewCluster => self.newest_running_proxy().is_none_or(|(_, newest)| {
                let is_etcd_retired = newest.phase() == Phase::Ended && newest.source() == Side::New;
                is_etcd_retired || listed(&newest).all(serves_clients)
            }),
        }
    }

    fn newest_running_proxy(&self) -> Option<(usize, Shared<Directive>)> {
        (0..self.proxies.len())
            .filter_map(|index| Some((index, self.proxies[index].answer()?)))
            .reduce(|newest, it| if it.1.supersedes(&newest.1) { it } else { newest })
    }

    fn run_until_idle(
        &mut self,
        recovery: Recovery,
        observe: &mut impl FnMut(&Action, &World),
    ) -> Result<(), Violation> {
        if recovery == Recovery::Complete
            && !self.history.is_new_cluster_replaced
            && let Some(polled) = Directive::of(&self.pairing)
        {
            self.publish(polled.into());
        }
        for _ in 0..MAX_RECOVERY_STEPS {
            let Some(action) = self.next_recovery_action(recovery) else {
                return Ok(());
            };
            self.apply(&action);
            observe(&action, self);
            self.check()?;
        }
        Err(Violation::Unavailable)
    }

    /// Schedules fairly and without faults. A task times out only if nothing else can happen.
    fn next_recovery_action(&self, recovery: Recovery) -> Option<Action> {
        let mut progress = None;
        let mut timeout = None;
        if recovery == Recovery::Complete
            && let Some(request) = self.requests.first()
        {
            return Some(Action::Cluster(ClusterAction::Receive(request.clone())));
        }
        let has_replicator = self.pairing.is_active() && !self.history.is_new_cluster_replaced;
        if recovery == Recovery::Complete && has_replicator {
            let id = usize::try_from(self.pairing.follower).expect("the id is an index");
            self.replicator_actions(id, &mut |step| {
                let action = Action::Replicator(id, step);
                if step == ReplicatorAction::TimeOut {
                    timeout = Some(action);
                } else if action.fault().is_none() {
                    progress.get_or_insert(action);
                }
            });
        }
        self.operator_actions(&mut |step| {
            if !matches!(step, OperatorAction::Crash { .. }) {
                progress.get_or_insert(Action::Operator(step));
            }
        });
        let proxy_action = |index| Some(Action::Proxy(index, self.next_proxy_action(index, recovery)?));
        progress
            .or_else(|| (0..self.proxies.len()).find_map(proxy_action))
            .or(timeout)
    }

    fn next_proxy_action(&self, index: usize, recovery: Recovery) -> Option<ProxyAction> {
        let proxy = &self.proxies[index];
        let mut progress = None;
        if proxy.is_running() || recovery == Recovery::Complete {
            self.proxy_actions(index, &mut |action| {
                if action != ProxyAction::Crash {
                    progress = Some(action);
                }
            });
        }
        if progress.is_some() || !proxy.is_running() {
            return progress;
        }
        listed(&proxy.directive)
            .filter_map(|peer| self.proxies[peer].answer())
            .find(|polled| polled.may_spread() && polled.supersedes(&proxy.directive))
            .map(ProxyAction::Receive)
    }
}

const MAX_RECOVERY_STEPS: usize = 200;
