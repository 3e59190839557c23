//! Admits connections, and revokes their admission when the directive changes.
//!
//! A connection gets its [`Pass`] before it dials, under the lock that also guards the policy. A fence therefore covers
//! connections that are still being established.

use quorate_migration::Side;
use quorate_migration::directive::{Directive, Route};
use tokio::sync::watch;

pub(crate) struct Gate(watch::Sender<Policy>);

/// The permission to use a backend. A fence is complete when all revoked passes have been dropped.
pub(crate) struct Pass(watch::Receiver<()>);

struct Policy {
    route: Route,
    /// Decides on writers. The default admits none.
    directive: Directive,
    clients: watch::Sender<()>,
    writers: watch::Sender<()>,
}

impl Gate {
    pub(crate) fn new(route: Route, directive: Directive) -> Gate {
        Gate(watch::Sender::new(Policy {
            route,
            directive,
            clients: watch::Sender::new(()),
            writers: watch::Sender::new(()),
        }))
    }

    /// Waits until clients are not paused. Returns `None` if they are refused.
    pub(crate) async fn admit_client(&self) -> Option<(Side, Pass)> {
        let mut changes = self.0.subscribe();
        let policy = changes
            .wait_for(|policy| policy.route != Route::Paused)
            .await
            .ok()?;
        match policy.route {
            Route::To(side) => Some((side, Pass(policy.clients.subscribe()))),
            Route::Paused | Route::Unregistered => None,
        }
    }

    pub(crate) fn admit_writer(&self, epoch: u64) -> Option<Pass> {
        let policy = self.0.borrow();
        let is_admitted = policy.route != Route::Unregistered && policy.directive.admits_writer(epoch);
        is_admitted.then(|| Pass(policy.writers.subscribe()))
    }

    /// Closes the forbidden connections, and only then admits new ones. Calls must not overlap or be canceled.
    pub(crate) async fn change(&self, route: Route, directive: Directive) {
        let mut revoked = Vec::new();
        self.0.send_modify(|policy| {
            let changes_cluster = route != policy.route || directive.successor != policy.directive.successor;
            // All current writers were admitted with the current directive's epoch.
            if !directive.admits_writer(policy.directive.epoch) {
                policy.directive = Directive::default();
                revoked.push(policy.writers.clone());
            }
            if changes_cluster {
                policy.route = Route::Paused;
                revoked.push(policy.clients.clone());
            }
        });
        for passes in &revoked {
            passes.send_replace(());
        }
        for passes in &revoked {
            passes.closed().await;
        }
        self.0.send_modify(|policy| {
            policy.route = route;
            policy.directive = directive;
        });
    }
}

impl Pass {
    /// Runs `work`, or returns `None` as soon as the pass is revoked. The pass must not be used again after that.
    pub(crate) async fn run<T>(&mut self, work: impl Future<Output = T>) -> Option<T> {
        tokio::select! {
            biased;
            _ = self.0.changed() => None,
            outcome = work => Some(outcome),
        }
    }
}
