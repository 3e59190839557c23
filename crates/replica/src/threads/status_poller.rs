//! Polls the status of a library's node: sets the gauges, and stops a node that was removed.
//!
//! The server does both in its own way, and has no such thread.

use std::sync::Arc;
use std::time::{Duration, Instant};

use quorate_raft::{RoleKind, Status};
use tokio::sync::watch;

use super::{Running, StopSignal};
use crate::error::Stopped;
use crate::health::Board;
use crate::machine::Machine;
use crate::metrics::Metrics;
use crate::queue::{Queue, Taken};

pub(super) struct StatusPoller<M: Machine> {
    status: watch::Receiver<Arc<Status>>,
    health: Arc<Board>,
    stop_signal: Arc<StopSignal<M>>,
    metrics: Arc<Metrics>,
    /// The time for which a removed node goes on, so that its last messages and responses arrive.
    farewell: Duration,
}

impl<M: Machine> StatusPoller<M> {
    pub(super) fn of(node: &Running<M>) -> Option<Self> {
        Some(Self {
            metrics: node.metrics.clone()?,
            status: node.status.clone(),
            health: Arc::clone(&node.health),
            stop_signal: Arc::clone(&node.stop_signal),
            farewell: node.election_timeout,
        })
    }

    /// Runs until `stop` is closed.
    pub(super) fn run(&self, stop: &Queue<()>) {
        let (mut next, mut removed_since) = (Instant::now(), None);
        while stop.take(&mut Vec::new(), Some(next)) == Taken::Open {
            let (now, status) = (Instant::now(), Arc::clone(&self.status.borrow()));
            next = now + EVERY;
            self.metrics.sample(&status, &self.health.verdict(now));
            // A leader that was removed must first let another member take over.
            let is_removed = status.removed && status.role != RoleKind::Leader;
            removed_since = is_removed.then(|| removed_since.unwrap_or(now));
            if removed_since.is_some_and(|since| now - since >= self.farewell) {
                self.stop_signal.seal(Stopped::Removed(REMOVED.into()));
            }
        }
        self.metrics.stopped();
    }
}

const EVERY: Duration = Duration::from_millis(250);
const REMOVED: &str = "this member was removed from the cluster; to rejoin, add it as a new member with an \
    empty data directory";
