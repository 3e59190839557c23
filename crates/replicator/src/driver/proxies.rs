//! Sends the committed directive to the proxies.

use super::{Driver, Job};
use quorate_migration::directive::{Directive, ForcedRollback, Reports};
use quorate_migration::replicator::{Outcome, is_overridden};
use quorate_migration::{Contact, Side};
use quorate_proxy::control;
use std::time::Duration;
use tokio::time::{Instant, sleep};

impl Driver<'_> {
    /// Makes one attempt at every proxy in parallel, within a limited time.
    pub(super) async fn push_directive(&self) -> Reports {
        control::publish(&self.current()).await
    }

    /// Keeps the proxies up to date, and returns their reports once those show a forced rollback.
    pub(super) async fn until_overridden(&self, mut reports: Reports) -> Reports {
        while !is_overridden(&self.current(), &reports) {
            match self.proxy_problem(&reports) {
                Some(problem) => self.problems.set(Job::Proxies, problem),
                None => self.problems.clear(Job::Proxies),
            }
            sleep(PUSH_INTERVAL).await;
            reports = self.push_directive().await;
        }
        reports
    }

    pub(super) async fn pause_clients(&self) -> Reports {
        let directive =
            Directive::of(&self.current()).expect("a replicator only takes over a pairing with proxies");
        let deadline = Instant::now() + PAUSE_RETRY_TIME;
        loop {
            let reports = self.push_directive().await;
            if directive.lagging(&reports).is_empty() || Instant::now() >= deadline {
                return reports;
            }
            sleep(PAUSE_RETRY_INTERVAL).await;
        }
    }

    pub(super) async fn settle(&self) -> Outcome {
        // A proxy that misses this stays paused until a later push. Waiting for it would prevent abandoning it.
        self.push_directive().await;
        Outcome::Settled
    }

    fn proxy_problem(&self, reports: &Reports) -> Option<String> {
        let is_fencing = |report: &Contact<Directive>| matches!(report, Contact::Reached(it) if it.forced_rollback() == ForcedRollback::Fencing);
        if reports.values().any(is_fencing) {
            return Some(
                "an unfinished forced rollback has paused clients; run `quorate migrate rollback --force` again".to_owned(),
            );
        }
        // Before a cutover, a registered proxy may still be waiting for etcd to release its port.
        let lagging = Directive::of(&self.current())?.lagging(reports);
        (self.source() == Side::New && !lagging.is_empty()).then(|| {
            format!("the proxies of members {lagging:?} do not respond; start them, or pass --abandon to a rollback")
        })
    }
}

const PUSH_INTERVAL: Duration = Duration::from_secs(1);
/// The clients of the other proxies are paused for this long before a missing proxy aborts the attempt.
const PAUSE_RETRY_TIME: Duration = Duration::from_secs(1);
const PAUSE_RETRY_INTERVAL: Duration = Duration::from_millis(50);
