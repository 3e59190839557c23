//! A client whose keep-alives are renewed in memory, and the check that each response is honored.
//!
//! Each member answers in a step of its own, so commits, elections and crashes can happen between two answers.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use quorate_kv::{Caller, LeaseClock, LeaseEpoch, LeaseId};
use quorate_node::unanimity::ClusterView;
use quorate_raft::NodeId;

use super::{Member, Model};
use crate::invariant::Invariant::KeyLeases;
use crate::invariant::Violation;
use crate::marks::Marks;

#[derive(Debug, Default)]
pub(super) struct KeepAlives {
    attempts: BTreeMap<LeaseId, Attempt>,
    promises: BTreeMap<LeaseId, Promise>,
}

#[derive(Debug)]
struct Attempt {
    begun: Duration,
    view: ClusterView,
    ttl_secs: i64,
    confirmed: BTreeSet<NodeId>,
}

/// The last response to a keep-alive.
#[derive(Debug)]
struct Promise {
    until: Duration,
    /// The newest epoch at the time of the response. The expiry of an earlier one has no effect.
    epoch: Option<LeaseEpoch>,
    members: BTreeSet<NodeId>,
}

impl KeepAlives {
    /// Forgets a lease that a client has revoked or granted again.
    pub(super) fn forget(&mut self, id: LeaseId) {
        self.attempts.remove(&id);
        self.promises.remove(&id);
    }
}

impl Member {
    /// Answers the keep-alives that wait for this member, and begins new ones.
    pub(crate) fn renew_in_memory(&mut self, view: &ClusterView, model: &mut Model, marks: &mut Marks) {
        let KeepAlives { attempts, promises } = &mut model.keep_alives;
        attempts.retain(|_, attempt| self.now < attempt.begun + ATTEMPT_TIMEOUT);
        if !self.is_current() {
            return;
        }
        let ids: Vec<LeaseId> = self.keyspace.leases().map(|(id, _)| id).collect();
        for id in ids {
            let is_asked = match attempts.get(&id) {
                Some(attempt) => attempt.view == *view && !attempt.confirmed.contains(&self.node),
                None => is_client_active(id, self.now),
            };
            if !is_asked {
                continue;
            }
            let Some(ttls) = self
                .leases
                .renew_in_memory(&self.keyspace, &Caller::Member, &[id], self.now)
            else {
                continue;
            };
            self.renewed_at.insert(id, self.checkpoints);
            let attempt = attempts.entry(id).or_insert_with(|| Attempt {
                begun: self.now,
                view: view.clone(),
                ttl_secs: ttls[0],
                confirmed: BTreeSet::new(),
            });
            if ttls == [attempt.ttl_secs] {
                attempt.confirmed.insert(self.node);
            }
            if attempt.confirmed.is_superset(&view.members) {
                let promise = Promise {
                    until: attempt.begun + Duration::from_secs(attempt.ttl_secs.unsigned_abs()),
                    epoch: model.newest.leases.get(&id).map(|(_, epoch)| *epoch),
                    members: view.members.clone(),
                };
                if let Some(deadline) = promise.epoch.and_then(|epoch| model.deadlines.get_mut(&epoch)) {
                    *deadline = promise.until.max(*deadline);
                }
                promises.insert(id, promise);
                attempts.remove(&id);
                marks.reach_renewal_in_memory();
            }
        }
    }

    /// Checks that each lease has the time that its client was told, both now and if this member restarted now.
    pub(crate) fn check_keep_alives(&self, model: &Model) -> Result<(), Violation> {
        for (&id, promise) in &model.keep_alives.promises {
            let owed = promise.until.saturating_sub(self.now);
            KeyLeases.require(owed.is_zero() || model.newest.leases.contains_key(&id), || {
                format!("lease {id} has ended although a keep-alive guarantees it for another {owed:?}")
            })?;
            let is_relevant = self
                .keyspace
                .lease(id)
                .zip(promise.epoch)
                .is_some_and(|(lease, epoch)| lease.epoch >= epoch);
            if !is_relevant || !promise.members.contains(&self.node) {
                continue;
            }
            let mut restarted = LeaseClock::tied_to_log();
            restarted.restore(&self.keyspace, self.now);
            for (clock, when) in [(&self.leases, "now"), (&restarted, "after a restart")] {
                let left = clock.remaining(id, self.now).unwrap_or_default();
                KeyLeases.require(left >= owed, || {
                    format!(
                        "{} gives lease {id} {left:?} {when}, but a keep-alive guarantees {owed:?}",
                        self.node
                    )
                })?;
            }
        }
        Ok(())
    }
}

/// The clients of the leases pause for different times, so that some windows close and some leases expire.
fn is_client_active(id: LeaseId, now: Duration) -> bool {
    let period_secs = 1 + id.0.unsigned_abs();
    now.as_secs().is_multiple_of(period_secs)
}

const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(1);
