//! A recovery of the new cluster, and the proxies' reaction to it.

use quorate_migration::Side;
use quorate_migration::directive::{Directive, ForcedRollback, Route};
use quorate_migration::recovery::{self, Evidence, Origin};

use crate::bugs::Bug;
use crate::clusters::Request;
use crate::properties::Milestone;
use crate::proxies::{ProxyAction, reports};
use crate::shared::Shared;
use crate::world::World;

impl World {
    /// Stops the new cluster and its replicators. Its directives survive only in the proxies that have them.
    pub(crate) fn replace_new_cluster(&mut self) {
        self.history.is_new_cluster_replaced = true;
        self.requests
            .retain(|request| !matches!(request, Request::Store(_)));
        if self.has_bug(Bug::ReplacedClusterKeepsSending) {
            return;
        }
        let proxies = &self.proxies;
        self.directives.retain(|directive| {
            let is_stored = proxies.iter().any(|proxy| proxy.directive == *directive);
            is_stored || directive.forced_rollback() != ForcedRollback::NotRequested
        });
    }

    /// Offers what a proxy decides if it reaches all running proxies, or none.
    pub(crate) fn conclusions(&self, index: usize, offer: &mut impl FnMut(ProxyAction)) {
        let proxy = &self.proxies[index];
        let local = &proxy.directive;
        let is_settled = recovery::settled(local, &proxy.identity, RECOVERED_CLUSTER).is_some();
        if is_settled || self.has_bug(Bug::RecoveryIsNotNoticed) {
            return;
        }
        let origin = Origin {
            cluster_id: RECOVERED_CLUSTER,
            is_recovered: true,
            ancestors: vec![self.pairing.new_id],
            ..Origin::default()
        };
        let assumed = self
            .has_bug(Bug::RecoveryIgnoresMissingProxy)
            .then(|| local.clone());
        for reports in [reports(local, |_| assumed.clone()), self.current_reports(local)] {
            let evidence = Evidence {
                paired_cluster: self.pairing.new_id,
                origin: &origin,
                is_original_running: false,
                reports: &reports,
            };
            if let Ok(next) = recovery::conclude(local, &proxy.identity, &evidence).map(Shared::from)
                && !self.directives.contains(&next)
            {
                offer(ProxyAction::Conclude(next));
            }
        }
    }

    /// The proxy adopts its decision in a later step, so a forced rollback can come between them.
    pub(crate) fn publish_conclusion(&mut self, directive: &Shared<Directive>) {
        if directive.successor.is_some() {
            self.milestones.push(Milestone::RecoveredClusterFollowed);
        } else if directive.forced_rollback() == ForcedRollback::Committed
            && !self.history.was_rollback_forced
        {
            self.milestones.push(Milestone::CutoverUndoneAfterRecovery);
        }
        self.publish(directive.clone());
    }

    pub(crate) fn serves_after_recovery(&self, index: usize) -> bool {
        let proxy = &self.proxies[index];
        match proxy.route {
            None | Some(Route::To(Side::Old)) => true,
            Some(Route::To(Side::New)) => proxy.directive.names_successor(RECOVERED_CLUSTER),
            Some(Route::Paused) => false,
            // The answer to its registration was lost, so etcd has not moved behind it.
            Some(Route::Unregistered) => !proxy.has_clients,
        }
    }
}

const RECOVERED_CLUSTER: u64 = 9;
