//! What clients see of a member whose log has run out of disk space.
//!
//! Such a member stops receiving entries. If the other members continue, its calls would time out and its watches
//! would go silent. It answers UNAVAILABLE instead, so that clients fail over as they do from a member that is down.

use std::sync::atomic::{AtomicBool, Ordering};

use quorate::NodeId;
use quorate::health::{Cause, Verdict};
use tokio::sync::watch;
use tonic::Status;

use crate::bool_channel::raised;

/// The state of the log's space, according to the latest health verdict.
#[derive(Default)]
pub(crate) struct LogSpace {
    is_full: AtomicBool,
    /// True while an alarm is raised and some member has a full disk.
    is_reserve_needed: AtomicBool,
    /// True while the log is full and the other members continue without this one.
    is_left_behind: watch::Sender<bool>,
}

impl LogSpace {
    pub(crate) fn update(&self, verdict: &Verdict, leader: Option<NodeId>) {
        let is_stopped_by = |cause| verdict.obstacles().any(|finding| finding.cause == cause);
        let is_full = is_stopped_by(Cause::DiskFull);
        let has_other_leader = leader.is_some_and(|leader| leader != verdict.node);
        // Without a quorum that stores entries, no other member would serve better, so reads continue here.
        let is_left_behind = is_full && has_other_leader && !is_stopped_by(Cause::NoMajority);
        // Each notification wakes all streams.
        if *self.is_left_behind.borrow() != is_left_behind {
            self.is_left_behind.send_replace(is_left_behind);
        }
        self.is_full.store(is_full, Ordering::Relaxed);

        let has_full_disk = verdict
            .findings
            .iter()
            .any(|finding| finding.cause == Cause::DiskFull);
        let is_reserve_needed = has_full_disk && is_stopped_by(Cause::Alarm);
        self.is_reserve_needed.store(is_reserve_needed, Ordering::Relaxed);
    }

    /// True if a request that may grow the keyspace can enter the log. An alarm rejects a request only when it is
    /// applied, so retrying clients would use up the reserve that deletions need.
    pub(crate) fn admits_growth(&self) -> bool {
        !self.is_full() && !self.is_reserve_needed.load(Ordering::Relaxed)
    }

    /// True while entries wait for disk space.
    fn is_full(&self) -> bool {
        self.is_full.load(Ordering::Relaxed)
    }

    /// Refuses a call that needs the current state, if this member is left behind.
    pub(crate) fn check_available(&self) -> Result<(), Status> {
        if self.is_full() && *self.is_left_behind.borrow() {
            return Err(unavailable());
        }
        Ok(())
    }

    /// Waits until this member is left behind, and returns the error that ends a stream.
    pub(crate) fn until_unavailable(&self) -> impl Future<Output = Status> + use<> {
        let mut is_left_behind = self.is_left_behind.subscribe();
        async move {
            raised(&mut is_left_behind).await;
            unavailable()
        }
    }
}

fn unavailable() -> Status {
    Status::unavailable("quorate: this member's disk is full; use another member until space is freed")
}
