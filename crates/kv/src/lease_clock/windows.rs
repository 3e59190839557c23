//! Renewal windows: the periods in which a lease can be renewed in memory, without a log entry (ADR 0005).
//!
//! - A checkpoint opens a window for each lease that was renewed shortly before it, and starts a new epoch of the lease.
//! - The recorded time left includes the window. It therefore covers the renewals that a member forgets in a restart.
//! - A window closes before any member can find its epoch expired, so no revocation is in flight while it is open.
//! - When a window closes, the leader records its timer, so that the unused part does not delay the expiry.
//! - Only a keep-alive leads to another window, so an abandoned lease expires.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;

use super::{LeaseClock, Timer};
use crate::lease::{ClosedWindow, time_to_live};
use crate::lease_time::MAX_GAP;
use crate::log_entry::millis;
use crate::{
    Action, Applied, Caller, Command, DecodeError, Keyspace, LeaseCheckpoint, LeaseEpoch, LeaseEvent,
    LeaseId, Proposal, wire,
};

/// The log entry that replaces [`crate::LogEntry::Checkpoint`] while renewal windows are in use.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WindowCheckpoint {
    pub(crate) checkpoint: LeaseCheckpoint,
    pub(crate) ids: Vec<LeaseId>,
    pub(crate) closed: Vec<ClosedWindow>,
}

impl WindowCheckpoint {
    /// Encodes the entry.
    #[must_use]
    pub fn encode(&self) -> Bytes {
        wire::encode_window_checkpoint(self)
    }

    /// Decodes an entry of the log. Returns `None` for other kinds of entries.
    ///
    /// # Errors
    /// If the bytes begin like this kind of entry, but are malformed.
    pub fn decode(bytes: &Bytes) -> Result<Option<Self>, DecodeError> {
        wire::decode_window_checkpoint(bytes)
    }

    /// The leases for which the entry opens a window.
    #[must_use]
    pub fn ids(&self) -> &[LeaseId] {
        &self.ids
    }

    /// The proposal that has the same effect on the hashed state.
    #[must_use]
    pub fn renewal(&self) -> Proposal {
        Proposal {
            caller: Caller::Member,
            command: Command::LeaseRenew {
                ids: self.ids.clone(),
            },
        }
    }
}

impl Keyspace {
    /// Applies the entry at this index of the log. Pass the lease events of the result to
    /// [`LeaseClock::observe_window_checkpoint`] next.
    pub fn apply_window_checkpoint(&mut self, index: u64, entry: &WindowCheckpoint) -> Applied {
        let applied = self.apply(entry.renewal());
        self.apply_checkpoint(index, entry.checkpoint);
        for event in &applied.leases {
            if let LeaseEvent::Started { id, ttl_secs, .. } = *event {
                self.leases.add_recorded_time(id, window_length(ttl_secs));
            }
        }
        for window in &entry.closed {
            self.leases.close_window(*window);
        }
        applied
    }
}

impl LeaseClock {
    /// The entry that the leader proposes instead of `checkpoint`, or `None` if no window is open or needed.
    ///
    /// Use [`Self::checkpoint_without_new_windows`] while this member replays its log after a restart, because
    /// old renewals would extend abandoned leases.
    #[must_use]
    pub fn window_checkpoint(&self, checkpoint: LeaseCheckpoint) -> Option<WindowCheckpoint> {
        let requested = self.windows.requested.union(&self.windows.requested_earlier);
        let ids: Vec<LeaseId> = requested.copied().collect();
        if ids.is_empty() {
            return self.checkpoint_without_new_windows(checkpoint);
        }
        Some(WindowCheckpoint {
            checkpoint,
            ids,
            closed: self.closed_windows(checkpoint),
        })
    }

    /// As [`Self::window_checkpoint`], but ignores the requests for new windows.
    #[must_use]
    pub fn checkpoint_without_new_windows(&self, checkpoint: LeaseCheckpoint) -> Option<WindowCheckpoint> {
        let is_any_open = !self.windows.open_for.is_zero();
        let closed = self.closed_windows(checkpoint);
        (is_any_open || !closed.is_empty()).then_some(WindowCheckpoint {
            checkpoint,
            ids: Vec::new(),
            closed,
        })
    }

    /// Notes the entry that [`Keyspace::apply_window_checkpoint`] has just applied. All earlier events must have been
    /// observed.
    pub fn observe_window_checkpoint(&mut self, keyspace: &Keyspace, events: &[LeaseEvent], now: Duration) {
        self.observe_checkpoint(keyspace, now);
        for window in keyspace.leases.closed_windows() {
            self.limit_to_record(window.id, window.epoch, window.left);
        }
        for event in events {
            if let LeaseEvent::Started { id, ttl_secs, epoch } = *event {
                self.open_window(id, ttl_secs, epoch, now);
            }
        }
    }

    /// False if [`Self::renew_in_memory`] is certain to refuse this lease. This check needs no keyspace.
    #[must_use]
    pub fn may_have_window(&self, id: LeaseId) -> bool {
        self.leases.get(&id).is_some_and(|timer| timer.has_window)
    }

    /// Restarts the timers of these leases and returns their TTLs in seconds. Returns `None` and changes nothing if
    /// any of them must be renewed through the log, which also produces the error for an invalid request.
    ///
    /// A keep-alive may be answered once every member with a keyspace has returned the same TTLs. One of them must
    /// have applied all entries that were committed when the keep-alive arrived.
    pub fn renew_in_memory(
        &mut self,
        keyspace: &Keyspace,
        caller: &Caller,
        ids: &[LeaseId],
        now: Duration,
    ) -> Option<Vec<i64>> {
        let command = Command::LeaseRenew { ids: ids.to_vec() };
        keyspace.permit(caller, Action::Apply(&command)).ok()?;
        keyspace.check_open(&command).ok()?;
        let ttls = ids.iter().map(|id| self.ttl_in_window(keyspace, *id));
        let ttls: Vec<i64> = ttls.collect::<Option<_>>()?;

        for (&id, &ttl_secs) in ids.iter().zip(&ttls) {
            let renewed_at = self.time.at(now);
            let deadline = renewed_at.saturating_add(time_to_live(ttl_secs));
            let timer = Timer {
                deadline,
                due: deadline,
                is_from_record: false,
                renewed_at,
                ..self.leases[&id]
            };
            self.remove(id);
            self.insert(id, timer);
            self.windows.request(id, ttl_secs);
        }
        Some(ttls)
    }

    /// The timers of the leases whose windows the last checkpoint has closed, at the end of `checkpoint`'s period.
    ///
    /// These timers are final for their epochs: they cover all earlier keep-alives, and a later one needs the
    /// confirmation of a leader, on which the window has closed too.
    fn closed_windows(&self, checkpoint: LeaseCheckpoint) -> Vec<ClosedWindow> {
        if checkpoint.after != self.checkpoint.index {
            return Vec::new();
        }
        let time = self.checkpoint.seen.saturating_add(checkpoint.elapsed);
        let closed = self.windows.just_closed.iter().filter_map(|((_, id), epoch)| {
            let timer = self.leases.get(id).filter(|timer| timer.epoch == *epoch)?;
            // Rounded up, because log entries have whole milliseconds.
            let left_millis = millis(timer.deadline.saturating_sub(time)).saturating_add(1);
            Some(ClosedWindow {
                id: *id,
                epoch: timer.epoch,
                left: Duration::from_millis(left_millis),
            })
        });
        closed.collect()
    }

    /// The TTL of a lease whose window is open.
    fn ttl_in_window(&self, keyspace: &Keyspace, id: LeaseId) -> Option<i64> {
        let lease = keyspace.lease(id)?;
        let timer = self.leases.get(&id).filter(|timer| timer.epoch == lease.epoch)?;
        let is_recent = self.max_epoch_age(timer) <= window_length(lease.ttl_secs);
        (self.time.is_tied_to_log() && timer.has_window && is_recent).then_some(lease.ttl_secs)
    }

    fn open_window(&mut self, id: LeaseId, ttl_secs: i64, epoch: LeaseEpoch, now: Duration) {
        let full = self.time.at(now).saturating_add(time_to_live(ttl_secs));
        let deadline = match self.leases.get(&id) {
            // The timer covers all keep-alives so far. The lower bound lets other members rely on the length of the
            // epoch. It only takes effect if the checkpoint is late.
            Some(timer) if !timer.is_from_record => timer.deadline.max(full.saturating_sub(MAX_GAP)),
            // This member may be replaying its log, and have forgotten renewals that were made in the new window.
            Some(_) | None => full,
        };
        let renewed_at = self
            .leases
            .get(&id)
            .map_or(Duration::ZERO, |timer| timer.renewed_at);
        let timer = Timer {
            has_window: true,
            ..self.new_timer(renewed_at, deadline, ttl_secs, epoch)
        };
        self.remove(id);
        self.insert(id, timer);
        self.windows.cancel_request(id);
        self.windows.open_for = self.windows.open_for.max(window_length(ttl_secs));
        let open_through = self
            .allowed_millis
            .saturating_add(millis(window_length(ttl_secs).saturating_sub(MAX_GAP)));
        self.windows.open.insert((open_through, id), epoch);
    }
}

/// What a member needs to know to propose the next checkpoint. A lost request only costs a renewal through the log.
#[derive(Debug, Default)]
pub(super) struct Windows {
    /// The leases that were renewed since the last checkpoint.
    requested: BTreeSet<LeaseId>,
    /// The requests that the last checkpoint has missed, usually because it had already been proposed.
    requested_earlier: BTreeSet<LeaseId>,
    /// The rest of the longest open window.
    open_for: Duration,
    /// The epoch of each window, by the last value of [`LeaseClock::allowed_millis`] at which it is open. A later epoch
    /// of the lease may have replaced it.
    open: BTreeMap<(u64, LeaseId), LeaseEpoch>,
    /// The entries that the last checkpoint has removed from `open`.
    just_closed: BTreeMap<(u64, LeaseId), LeaseEpoch>,
}

impl Windows {
    /// Requests a window for a lease that was just renewed.
    pub(super) fn request(&mut self, id: LeaseId, ttl_secs: i64) {
        let is_usable = window_length(ttl_secs) >= MAX_GAP;
        if is_usable && self.requested.len() < MAX_REQUESTS {
            self.requested.insert(id);
        }
    }

    pub(super) fn cancel_request(&mut self, id: LeaseId) {
        self.requested.remove(&id);
        self.requested_earlier.remove(&id);
    }

    /// Notes a checkpoint that allows this much lease time. Older requests are dropped, because a window that opens
    /// long after the keep-alive would extend the lease.
    pub(super) fn pass_checkpoint(&mut self, allowed: Duration, total_allowed_millis: u64) {
        let still_open = self.open.split_off(&(total_allowed_millis, LeaseId(i64::MIN)));
        self.just_closed = std::mem::replace(&mut self.open, still_open);
        self.requested_earlier = std::mem::take(&mut self.requested);
        self.open_for = self.open_for.saturating_sub(allowed);
    }
}

/// The length of a lease's window. Clients usually renew after a third of the TTL.
///
/// An epoch lasts at least the TTL minus [`MAX_GAP`] on every member, which is longer than any usable window.
/// Members rely on each other to use the same length, so it must not differ between adjacent releases.
fn window_length(ttl_secs: i64) -> Duration {
    (time_to_live(ttl_secs) / 2).min(MAX_WINDOW)
}

/// The longest window. A restart can delay the expiry of an abandoned lease by the length of its window.
const MAX_WINDOW: Duration = Duration::from_secs(30);

/// The most leases that request a window between two checkpoints, which bounds the size of a checkpoint.
const MAX_REQUESTS: usize = 256;
