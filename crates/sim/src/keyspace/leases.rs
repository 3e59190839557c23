//! A member's work on leases, and the checks that no lease expires early or because of an outage.

use std::time::Duration;

use bytes::Bytes;
use quorate_kv::{Caller, Command, ExpiryProbe, LeaseCheckpoint, LogEntry, Proposal};
use quorate_raft::NodeId;

use super::{Member, Model};
use crate::invariant::Invariant::KeyLeases;
use crate::invariant::Violation;

impl Member {
    /// Lets lease time run only while this member knows a leader.
    pub(crate) fn follow_leader(&mut self, leader: Option<NodeId>) {
        match leader {
            Some(_) => self.leases.resume(self.now),
            None => self.leases.suspend(self.now),
        }
    }

    /// Promises each lease the TTL that a keep-alive would get in a stall, if a linearizable read could see this state.
    ///
    /// The promise is repeated for as long as nothing commits, so it is broken if any member counts that time.
    pub(crate) fn promise_ttls(&self, model: &mut Model) {
        if self.index < model.last_applied {
            return;
        }
        for (id, lease) in self.keyspace.leases() {
            if let Some(ttl_secs) = self.leases.guaranteed_ttl(&self.keyspace, id)
                && let Some(deadline) = model.deadlines.get_mut(&lease.epoch)
            {
                let promised = self.now + Duration::from_secs(ttl_secs.unsigned_abs());
                *deadline = promised.max(*deadline);
            }
        }
    }

    /// Checks that an outage that begins now would cost each lease only a bounded part of its TTL.
    pub(crate) fn check_cost_of_outage(&self) -> Result<(), Violation> {
        for (id, _) in self.keyspace.leases() {
            let remaining = |at| self.leases.remaining(id, at).unwrap_or_default();
            let cost = remaining(self.now) - remaining(self.now + LONG_OUTAGE);
            KeyLeases.require(cost <= MAX_COST_OF_OUTAGE, || {
                format!(
                    "{} would deduct {cost:?} from the TTL of lease {id} during an outage, which is more \
                     than a lease may lose while the cluster is unavailable",
                    self.node
                )
            })?;
        }
        Ok(())
    }

    /// The checkpoint that a leader proposes now, and its log entry. Checks that it extends no abandoned lease.
    pub(crate) fn due_checkpoint(&mut self) -> Result<Option<(LeaseCheckpoint, Bytes)>, Violation> {
        let Some(checkpoint) = self.leases.due_checkpoint(self.now) else {
            return Ok(None);
        };
        let entry = if self.is_current() {
            self.leases.window_checkpoint(checkpoint)
        } else {
            self.leases.checkpoint_without_new_windows(checkpoint)
        };
        let Some(entry) = entry else {
            return Ok(Some((checkpoint, LogEntry::Checkpoint(checkpoint).encode())));
        };
        for id in entry.ids() {
            let is_in_use = self
                .renewed_at
                .get(id)
                .is_some_and(|at| self.checkpoints <= at + 1);
            KeyLeases.require(is_in_use, || {
                format!(
                    "{} extends lease {id}, which has had no recent keep-alive",
                    self.node
                )
            })?;
        }
        Ok(Some((checkpoint, entry.encode())))
    }

    pub(super) fn is_current(&self) -> bool {
        self.index >= self.current_from
    }

    /// The probe that a leader proposes now, unless it still waits for one.
    pub(crate) fn due_probe(&mut self) -> Option<Proposal> {
        if self
            .probe
            .is_some_and(|(_, sent)| self.now < sent + PROBE_TIMEOUT)
        {
            return None;
        }
        self.probe = Some((self.leases.probe(self.now)?, self.now));
        Some(ExpiryProbe::proposal())
    }

    /// The commands by which a leader ends the leases whose time is over.
    pub(crate) fn expiries(&mut self, model: &Model) -> Result<Vec<Proposal>, Violation> {
        let node = self.node;
        let mut proposals = Vec::new();
        for (id, epoch) in self.leases.expired_batch(&self.keyspace, self.now) {
            let deadline = model.deadlines[&epoch];
            KeyLeases.require(self.now >= deadline, || {
                format!("{node} expired lease {id} before its deadline {deadline:?}")
            })?;
            KeyLeases.require(self.applied_at >= deadline, || {
                format!(
                    "{node} expired lease {id} without confirming that the cluster is available: the node \
                     has not applied a log entry since the lease deadline {deadline:?}"
                )
            })?;
            proposals.push(Proposal {
                caller: Caller::Member,
                command: Command::expiry((id, epoch)),
            });
        }
        Ok(proposals)
    }
}

const PROBE_TIMEOUT: Duration = Duration::from_secs(2);
const LONG_OUTAGE: Duration = Duration::from_secs(3600);
const MAX_COST_OF_OUTAGE: Duration = Duration::from_millis(1250);
