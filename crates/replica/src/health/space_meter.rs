//! Measures the disk space on a thread of its own, because the health thread must never wait for the disk.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Instant;

use quorate_node::health::{SpaceGauge, SpaceNeeds};

use super::{Board, Sources};
use crate::config::Config;
use crate::queue::{Queue, Taken};
use crate::storage::Snapshots;

/// Keeps the disk space on a node's [`Board`] up to date.
pub(crate) struct SpaceMeter {
    gauge: SpaceGauge,
    snapshots: Snapshots,
    has_log_reserve: Arc<AtomicBool>,
    board: Arc<Board>,
}

impl SpaceMeter {
    /// Takes the first measurement at once, so that the node's first report does not hide a full disk.
    pub(crate) fn new<W>(config: &Config, sources: &Sources<W>, board: Arc<Board>) -> Self {
        let mut meter = Self {
            gauge: SpaceGauge::new(config.segment_bytes),
            snapshots: sources.snapshots.clone(),
            has_log_reserve: Arc::clone(&sources.has_log_reserve),
            board,
        };
        meter.measure();
        meter
    }

    /// Measures at intervals until `stop` is closed.
    pub(crate) fn run(mut self, stop: &Queue<()>) {
        while stop.take(&mut Vec::new(), Some(Instant::now() + self.gauge.interval())) == Taken::Open {
            self.measure();
        }
    }

    fn measure(&mut self) {
        let needs = SpaceNeeds {
            has_log_reserve: self.has_log_reserve.load(Ordering::Relaxed),
            next_snapshot_bytes: *self.board.next_snapshot_bytes.lock(),
        };
        match self.gauge.measure(&self.snapshots, needs) {
            Ok(()) => *self.board.space.lock() = Some(self.gauge),
            Err(error) => tracing::debug!(%error, "failed to measure free disk space"),
        }
    }
}
