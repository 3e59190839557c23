//! A member's view of `quorate ctl follow`, for its log, its health and its metrics.
//!
//! These need no login, so they do not quote the problems, which can name keys.

use std::time::{Duration, Instant};

use parking_lot::Mutex;
use quorate_kv::follow::{Pairing, Phase};
use serde_json::{Value, json};

/// The pairing that this member has applied last, and the moment at which it did.
#[derive(Default)]
pub(crate) struct Following(Mutex<Option<(Pairing, Instant)>>);

impl Following {
    /// Notes the keyspace's pairing.
    pub(crate) fn observe(&self, pairing: Option<&Pairing>) {
        let was_closed = self.is_closed();
        *self.0.lock() = pairing.map(|pairing| (pairing.clone(), Instant::now()));
        match (was_closed, self.is_closed()) {
            (false, true) => tracing::info!("{CLOSED}"),
            (true, false) => tracing::info!(
                "this cluster now accepts writes and is no longer a read-only replica of another cluster"
            ),
            (false, false) | (true, true) => {}
        }
    }

    /// The pairing and its age, if `quorate ctl follow run` should be running.
    pub(crate) fn report(&self) -> Option<(Pairing, Duration)> {
        let (pairing, at) = self.0.lock().clone()?;
        if pairing.phase() == Phase::Ended {
            return None;
        }
        Some((pairing, at.elapsed()))
    }

    /// True if that process is silent or has a problem.
    pub(crate) fn is_failing(&self) -> bool {
        self.report().is_some_and(|(pairing, age)| {
            let is_running = age <= SILENT_AFTER && pairing.is_active();
            !is_running || !pairing.problems.is_empty()
        })
    }

    /// True if the cluster refuses the writes of clients.
    pub(crate) fn is_closed(&self) -> bool {
        self.0
            .lock()
            .as_ref()
            .is_some_and(|(pairing, _)| pairing.is_closed)
    }

    /// The sentences that health shows.
    pub(crate) fn remarks(&self) -> impl Iterator<Item = String> + use<> {
        let lag = self.report().map(|(pairing, _)| {
            if self.is_failing() {
                FAILING.to_owned()
            } else {
                format!("live migration replication lag is {} revisions", pairing.lag())
            }
        });
        let read_only = self.is_closed().then(|| CLOSED.to_owned());
        read_only.into_iter().chain(lag)
    }

    /// The field `following` of the verdict.
    pub(crate) fn json(&self) -> Option<Value> {
        let (pairing, _) = self.report()?;
        Some(json!({"closed": pairing.is_closed, "lag": pairing.lag(), "failing": self.is_failing()}))
    }
}

const CLOSED: &str =
    "this cluster rejects writes because it is a read-only replica of another cluster (live migration)";
const FAILING: &str = "live migration replication is failing; run `quorate ctl follow status` for details";
const SILENT_AFTER: Duration = Duration::from_secs(10);
