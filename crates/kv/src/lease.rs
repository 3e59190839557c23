//! Leases in the replicated state: their ids, epochs and keys.
//!
//! - A key is attached to a lease exactly when its newest version names it.
//! - There is no clock here. A command ends a lease; [`crate::LeaseClock`] finds out when that command is due.
//! - Checkpoints record the time that leases have left, for members that did not see it pass. That time is never
//!   too short. It decides no command and is not hashed, because snapshots of earlier releases lack it.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;

use crate::{Error, LeaseEpoch, LeaseEvent, LeaseId, RevokeCause};

/// A lease. The keys attached to it are deleted when it ends.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Lease {
    /// The time to live, counted from the grant or the last renewal, in seconds.
    pub ttl_secs: i64,
    /// The number of the period since the grant or the last renewal.
    pub epoch: LeaseEpoch,
    /// The keys attached to it.
    pub keys: BTreeSet<Bytes>,
}

/// A leader's report of how much lease time has passed since the checkpoint before.
///
/// It does not name leases, so its size does not depend on their number.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LeaseCheckpoint {
    /// The log index of the checkpoint before; 0 if the proposer knows of none.
    pub(crate) after: u64,
    /// The lease time from the moment at which the proposer applied that checkpoint until it proposed this one.
    pub(crate) elapsed: Duration,
    /// The period just before `elapsed`, if the proposer also proposed that checkpoint.
    pub(crate) previous_commit: Option<CommitTime>,
}

/// The lease time between proposing a checkpoint and applying it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct CommitTime {
    pub(crate) duration: Duration,
    /// The last epoch that the period counts against. Later epochs may have begun during it.
    pub(crate) last_epoch: LeaseEpoch,
}

/// The leader's timer for a lease whose renewal window has closed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ClosedWindow {
    pub(crate) id: LeaseId,
    pub(crate) epoch: LeaseEpoch,
    /// The time left when the leader proposed the checkpoint.
    pub(crate) left: Duration,
}

/// A lease as snapshots and backups have it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct SavedLease {
    pub(crate) id: LeaseId,
    pub(crate) ttl_secs: i64,
    pub(crate) epoch: LeaseEpoch,
    /// The time left at the last checkpoint; `None` if the lease was granted or renewed after it.
    /// It includes the rest of a renewal window, so it can exceed the TTL.
    pub(crate) left: Option<Duration>,
}

/// All leases.
#[derive(Debug, Default)]
pub(crate) struct Leases {
    leases: BTreeMap<LeaseId, TimedLease>,
    last_epoch: LeaseEpoch,
    /// The bytes taken by the keys in all leases.
    attached_bytes: usize,
    /// The log index of the last checkpoint; 0 if none is known.
    checkpoint: u64,
    /// The sum of the times that checkpoints have reported since this value was built.
    time: Duration,
    /// The leases without a deadline.
    fresh: BTreeSet<LeaseId>,
    /// The leases that may have received their deadline from the last checkpoint. After a restore, any lease may have.
    newest: BTreeSet<LeaseId>,
    /// The last checkpoint, if it was applied here and its time was counted.
    counted: Option<LeaseCheckpoint>,
    /// The windows that it has closed.
    closed_windows: Vec<ClosedWindow>,
}

#[derive(Debug)]
struct TimedLease {
    lease: Lease,
    /// The value of [`Leases::time`] at which it expires. It is set by the first checkpoint after a grant or a
    /// renewal, because the log does not tell how long before that checkpoint they happened.
    deadline: Option<Duration>,
}

impl Leases {
    /// Rebuilds the leases of a snapshot, without their keys.
    pub(crate) fn restored(saved: impl Iterator<Item = SavedLease>, last_epoch: LeaseEpoch) -> Self {
        let mut leases = Self {
            last_epoch,
            ..Self::default()
        };
        saved.for_each(|lease| leases.insert(lease));
        leases.newest = leases.leases.keys().copied().collect();
        leases
    }

    /// The same leases, whose time left is that at the checkpoint with this log index.
    pub(crate) fn at_checkpoint(self, checkpoint: u64) -> Self {
        Self { checkpoint, ..self }
    }

    pub(crate) fn get(&self, id: LeaseId) -> Option<&Lease> {
        self.leases.get(&id).map(|timed| &timed.lease)
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (LeaseId, &Lease)> {
        self.leases.iter().map(|(id, timed)| (*id, &timed.lease))
    }

    /// All leases by id, each with the time that it had left at the last checkpoint.
    pub(crate) fn saved(&self) -> impl Iterator<Item = SavedLease> {
        self.leases.iter().map(|(id, timed)| SavedLease {
            id: *id,
            ttl_secs: timed.lease.ttl_secs,
            epoch: timed.lease.epoch,
            left: timed.deadline.map(|deadline| deadline.saturating_sub(self.time)),
        })
    }

    /// The log index of the last checkpoint; 0 if none is known.
    pub(crate) fn last_checkpoint(&self) -> u64 {
        self.checkpoint
    }

    /// The sum of the times that checkpoints have reported. Only differences have a meaning.
    pub(crate) fn time(&self) -> Duration {
        self.time
    }

    /// The last checkpoint, if it was applied here and its time was counted.
    pub(crate) fn counted_checkpoint(&self) -> Option<LeaseCheckpoint> {
        self.counted
    }

    /// The windows that the last checkpoint has closed.
    pub(crate) fn closed_windows(&self) -> &[ClosedWindow] {
        &self.closed_windows
    }

    /// Applies the checkpoint at this index of the log.
    pub(crate) fn apply_checkpoint(&mut self, index: u64, checkpoint: LeaseCheckpoint) {
        // Two leaders may report the same period, which must count once.
        self.counted = (checkpoint.after == self.checkpoint).then_some(checkpoint);
        if self.counted.is_some() {
            if let Some(commit) = checkpoint.previous_commit {
                self.count_commit_time(commit);
            }
            self.time = self.time.saturating_add(checkpoint.elapsed);
        }
        self.closed_windows.clear();
        // In any case, so that a member whose snapshot came from an earlier release agrees with the others again.
        self.checkpoint = index;
        self.newest = std::mem::take(&mut self.fresh);
        for id in &self.newest {
            if let Some(timed) = self.leases.get_mut(id) {
                timed.deadline = Some(self.time.saturating_add(time_to_live(timed.lease.ttl_secs)));
            }
        }
    }

    /// Adds to the time that the last checkpoint has recorded for a lease.
    pub(crate) fn add_recorded_time(&mut self, id: LeaseId, time: Duration) {
        if let Some(deadline) = self.leases.get_mut(&id).and_then(|timed| timed.deadline.as_mut()) {
            *deadline = deadline.saturating_add(time);
        }
    }

    /// Removes the unused part of a window from the time that the last checkpoint has recorded for a lease.
    pub(crate) fn close_window(&mut self, window: ClosedWindow) {
        // The time left refers to the end of the checkpoint's period, so it is valid only if that period was counted.
        if self.counted.is_some()
            && let Some(timed) = self.leases.get_mut(&window.id)
            && timed.lease.epoch == window.epoch
            && let Some(deadline) = &mut timed.deadline
        {
            *deadline = self.time.saturating_add(window.left).min(*deadline);
            self.closed_windows.push(window);
        }
    }

    /// The bytes that all leases take, with the keys attached to them.
    pub(crate) fn bytes(&self) -> usize {
        self.leases.len() * LEASE_BYTES + self.attached_bytes
    }

    pub(crate) fn last_epoch(&self) -> LeaseEpoch {
        self.last_epoch
    }

    pub(crate) fn grant(&mut self, id: LeaseId, ttl_secs: i64) -> Result<LeaseEvent, Error> {
        // On the wire, 0 means "no lease".
        if id.0 == 0 {
            return Err(Error::LeaseNotFound(id));
        }
        if self.leases.contains_key(&id) {
            return Err(Error::LeaseExists(id));
        }
        let epoch = self.next_epoch();
        self.insert(SavedLease {
            id,
            ttl_secs,
            epoch,
            left: None,
        });
        Ok(LeaseEvent::Started { id, ttl_secs, epoch })
    }

    /// Grants a lease. If it exists, it keeps its keys and is renewed with the given time to live.
    pub(crate) fn grant_or_replace(&mut self, id: LeaseId, ttl_secs: i64) -> Result<LeaseEvent, Error> {
        if let Some(timed) = self.leases.get_mut(&id) {
            timed.lease.ttl_secs = ttl_secs;
        }
        self.renew(id).map_or_else(|| self.grant(id, ttl_secs), Ok)
    }

    /// Begins a new epoch. Returns `None` if there is no such lease.
    pub(crate) fn renew(&mut self, id: LeaseId) -> Option<LeaseEvent> {
        let epoch = LeaseEpoch(self.last_epoch.0 + 1);
        let TimedLease { lease, deadline } = self.leases.get_mut(&id)?;
        if deadline.take().is_some() {
            self.fresh.insert(id);
        }
        lease.epoch = epoch;
        self.last_epoch = epoch;
        Some(LeaseEvent::Started {
            id,
            ttl_secs: lease.ttl_secs,
            epoch,
        })
    }

    /// Ends a lease and returns it, so that its keys can be deleted.
    pub(crate) fn revoke(&mut self, id: LeaseId, cause: RevokeCause) -> Result<Lease, Error> {
        let lease = self.get(id).ok_or(Error::LeaseNotFound(id))?;
        match cause {
            // The leader that saw the lease expire had not applied the renewal yet: it was slow, or deposed.
            RevokeCause::Expired { epoch } if epoch != lease.epoch => Err(Error::LeaseRenewed(id)),
            RevokeCause::Expired { .. } | RevokeCause::Requested => {
                let lease = self.leases.remove(&id).ok_or(Error::LeaseNotFound(id))?.lease;
                self.fresh.remove(&id);
                self.attached_bytes -= lease.keys.iter().map(|key| attached(key)).sum::<usize>();
                Ok(lease)
            }
        }
    }

    /// Moves a key from one lease to another.
    pub(crate) fn reattach(&mut self, key: &[u8], from: Option<LeaseId>, to: Option<LeaseId>) {
        if from == to {
            return;
        }
        if let Some(TimedLease { lease, .. }) = from.and_then(|id| self.leases.get_mut(&id)) {
            let was_there = lease.keys.remove(key);
            self.attached_bytes -= if was_there { attached(key) } else { 0 };
        }
        if let Some(TimedLease { lease, .. }) = to.and_then(|id| self.leases.get_mut(&id)) {
            let is_new = lease.keys.insert(Bytes::copy_from_slice(key));
            self.attached_bytes += if is_new { attached(key) } else { 0 };
        }
    }

    /// Counts the commit time of the last checkpoint against the leases that were already running when it was proposed.
    fn count_commit_time(&mut self, commit: CommitTime) {
        self.time = self.time.saturating_add(commit.duration);
        for id in std::mem::take(&mut self.newest) {
            if self
                .get(id)
                .is_some_and(|lease| lease.epoch.0 > commit.last_epoch.0)
            {
                self.add_recorded_time(id, commit.duration);
            }
        }
    }

    fn insert(&mut self, saved: SavedLease) {
        let lease = Lease {
            ttl_secs: saved.ttl_secs,
            epoch: saved.epoch,
            keys: BTreeSet::new(),
        };
        let deadline = saved.left.map(|left| self.time.saturating_add(left));
        if deadline.is_none() {
            self.fresh.insert(saved.id);
        }
        self.leases.insert(saved.id, TimedLease { lease, deadline });
    }

    fn next_epoch(&mut self) -> LeaseEpoch {
        self.last_epoch = LeaseEpoch(self.last_epoch.0 + 1);
        self.last_epoch
    }
}

/// A time to live as a duration. Nothing forbids a negative number in a command. Such a lease is over at once.
pub(crate) fn time_to_live(ttl_secs: i64) -> Duration {
    Duration::from_secs(u64::try_from(ttl_secs).unwrap_or(0))
}

/// The bytes that a key takes in its lease: the key, a handle, and a node of the tree.
fn attached(key: &[u8]) -> usize {
    key.len() + ATTACHED_OVERHEAD
}

/// The bytes that a lease takes here and in the lease clock, without keys.
const LEASE_BYTES: usize = 256;
const ATTACHED_OVERHEAD: usize = 64;
