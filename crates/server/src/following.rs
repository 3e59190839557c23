//! A member's view of `quorate ctl follow`, for its log, its health and its metrics.
//!
//! These need no login, so they count the follower's problems and do not quote them.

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
            (true, false) => tracing::info!("this cluster accepts writes: it follows no other"),
            (false, false) | (true, true) => {}
        }
    }

    /// The pairing, with the time since the follower was last heard.
    pub(crate) fn pairing(&self) -> Option<(Pairing, Duration)> {
        self.0.lock().clone().map(|(pairing, at)| (pairing, at.elapsed()))
    }

    /// As [`Self::pairing`], if a follower should be running.
    pub(crate) fn report(&self) -> Option<(Pairing, Duration)> {
        self.pairing()
            .filter(|(pairing, _)| pairing.phase() != Phase::Ended)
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
        let follower = self
            .report()
            .map(|(pairing, age)| match pairing.problems.is_empty() {
                false => "the follower has a problem: see `quorate ctl follow status`".to_owned(),
                true if age > SILENT_AFTER || !pairing.is_active() => {
                    "no follower runs, so the lag is unknown: start `quorate ctl follow run`".to_owned()
                }
                true => format!(
                    "the {} cluster lags by {} revisions",
                    pairing.source().other(),
                    pairing.lag()
                ),
            });
        self.is_closed()
            .then(|| CLOSED.to_owned())
            .into_iter()
            .chain(follower)
    }

    /// The part of the verdict.
    pub(crate) fn json(&self) -> Option<Value> {
        self.report().map(|(pairing, age)| {
            json!({
                "closed": pairing.is_closed,
                "lag": pairing.lag(),
                "reportAge": age.as_secs_f64(),
                "equalSince": pairing.equal_since,
                "problems": pairing.problems.len(),
            })
        })
    }
}

const CLOSED: &str = "this cluster refuses writes: it is the copy of another";
const SILENT_AFTER: Duration = Duration::from_secs(10);
