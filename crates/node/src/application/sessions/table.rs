//! The session table, which deduplicates retried requests (Raft thesis §6.3).
//!
//! - The table is deterministic. Even its clock and limits change only through replicated commands, which call
//!   [`Table::advance`] and [`Table::configure`].
//! - An applied request is retained until the client acknowledges it, and acknowledged requests are rejected. A
//!   request is therefore applied at most once, and never after its session has closed or expired.
//! - Memory usage is bounded by limits on the number of sessions, the requests per session, and the size of cached
//!   responses per session and in total. A response that exceeds a limit is not cached, but its request is still
//!   recorded as applied.
//!
//! [`super::Sessions`] combines the table with a state machine.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use super::command::{Moment, Seq, SessionId, millis};

/// Limits on session memory usage and lifetime.
///
/// The limits are part of the replicated state, so the leader's limits apply to all nodes. A response that would
/// exceed a limit is not cached. If the client retries that request, it receives confirmation that the request was
/// applied, but not the response.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SessionLimits {
    /// The maximum number of open sessions. Requests to open more sessions are rejected.
    pub max_sessions: u64,
    /// The maximum number of requests per session, counted from the oldest unacknowledged request.
    pub max_unacknowledged: u64,
    /// The maximum size of the cached responses for one session, in bytes.
    pub max_session_bytes: u64,
    /// The maximum total size of the cached responses for all sessions, in bytes.
    pub max_bytes: u64,
    /// The maximum session TTL.
    pub max_ttl: TimeToLive,
}

impl Default for SessionLimits {
    fn default() -> Self {
        Self {
            max_sessions: 4096,
            max_unacknowledged: 256,
            max_session_bytes: 1 << 20,
            max_bytes: 64 << 20,
            max_ttl: TimeToLive::from_millis(3_600_000),
        }
    }
}

impl SessionLimits {
    pub(crate) fn to_fields(self) -> [u64; LIMIT_FIELDS] {
        [
            self.max_sessions,
            self.max_unacknowledged,
            self.max_session_bytes,
            self.max_bytes,
            self.max_ttl.as_millis(),
        ]
    }

    pub(crate) fn from_fields(fields: [u64; LIMIT_FIELDS]) -> Self {
        let [
            max_sessions,
            max_unacknowledged,
            max_session_bytes,
            max_bytes,
            max_ttl,
        ] = fields;
        Self {
            max_sessions,
            max_unacknowledged,
            max_session_bytes,
            max_bytes,
            max_ttl: TimeToLive::from_millis(max_ttl),
        }
    }
}

/// How long a session can be inactive before it expires. A TTL has millisecond precision and is at least [`MIN_TTL`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct TimeToLive(u64);

impl TimeToLive {
    /// The minimum TTL, equal to [`MIN_TTL`].
    pub const MIN: Self = Self(MIN_TTL_MILLIS);

    /// Creates a TTL from `duration`, truncated to whole milliseconds and raised to [`MIN_TTL`] if necessary.
    #[must_use]
    pub fn new(duration: Duration) -> Self {
        Self::from_millis(millis(duration))
    }

    pub(crate) const fn from_millis(millis: u64) -> Self {
        match millis < MIN_TTL_MILLIS {
            true => Self(MIN_TTL_MILLIS),
            false => Self(millis),
        }
    }

    pub(crate) fn as_millis(self) -> u64 {
        self.0
    }

    /// Returns the TTL as a `Duration`.
    #[must_use]
    pub fn duration(self) -> Duration {
        Duration::from_millis(self.0)
    }
}

/// The reason why a session request was rejected. The result depends only on the Raft log, so it is the same on all
/// replicas.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Refusal {
    /// The maximum number of sessions has been reached.
    #[error(
        "the limit of {max} sessions has been reached; close unused sessions, or wait for them to expire"
    )]
    TooManySessions {
        /// The maximum number of sessions.
        max: u64,
    },
    /// The session ID is already in use. This can happen only after restoring a snapshot from a different Raft log.
    #[error("{0} already exists, which indicates that the last snapshot came from a different Raft log")]
    NameTaken(SessionId),
    /// The session expired, was closed, or never existed.
    #[error("{0} has expired, was closed, or never existed")]
    UnknownSession(SessionId),
    /// The client has already acknowledged this request, so the request cannot be retried.
    #[error(
        "request {} cannot be retried: the client has already acknowledged all requests below {}",
        seq.0,
        acknowledged_below.0
    )]
    Acknowledged {
        /// The request's sequence number.
        seq: Seq,
        /// All requests with a lower sequence number have been acknowledged.
        acknowledged_below: Seq,
    },
    /// The session has too many unacknowledged requests. The request can be retried later.
    #[error("too many unacknowledged requests in the session: sequence number {} must be below {}", seq.0, end.0)]
    BeyondWindow {
        /// The request's sequence number.
        seq: Seq,
        /// The first sequence number outside the allowed window.
        end: Seq,
    },
    /// The request was already applied, but its response is not available from the response cache.
    #[error("the request was applied, but its response was not cached and cannot be returned")]
    ResponseNotKept,
}

/// The result of checking a request against the session table.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Admission {
    /// The request is new: apply it, and call [`Table::keep`].
    New,
    /// The request is a retry of a request that was already applied.
    Repeated(Kept),
    /// The request must not be applied.
    Refused(Refusal),
}

/// The record of an applied request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Kept {
    /// The request was applied, and this response was cached.
    Response(Bytes),
    /// The request was applied, but its response was not cached.
    Applied,
}

/// Usage statistics for a session table.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Usage {
    /// The number of sessions.
    pub sessions: u64,
    /// The number of requests that have been applied but not acknowledged.
    pub requests: u64,
    /// The total size of the cached responses, in bytes.
    pub bytes: u64,
}

/// The session table, which tracks open sessions and their applied requests to deduplicate retries.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Table {
    pub(super) now: Moment,
    pub(super) limits: SessionLimits,
    /// Shared with the views of snapshots, which cost only a pointer for each session.
    pub(super) sessions: BTreeMap<SessionId, Arc<Entry>>,
    /// The bytes of responses kept for all sessions.
    pub(super) bytes: u64,
}

/// One session.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Entry {
    pub(super) ttl: TimeToLive,
    pub(super) deadline: Moment,
    pub(super) acknowledged_below: Seq,
    /// The applied requests: all are at or above `acknowledged_below`, and within the window.
    pub(super) kept: BTreeMap<Seq, Kept>,
    /// The bytes of responses in `kept`.
    pub(super) bytes: u64,
}

impl Table {
    /// Creates an empty table with the default limits and the session clock at zero.
    #[must_use]
    pub fn new() -> Self {
        Self {
            now: Moment::default(),
            limits: SessionLimits::default(),
            sessions: BTreeMap::new(),
            bytes: 0,
        }
    }

    /// Opens session `id`.
    ///
    /// # Errors
    /// Fails if the session limit has been reached or the ID is in use. Log indexes are unique, so a duplicate ID
    /// means that the table was restored from a snapshot of a different Raft log.
    pub fn open(&mut self, id: SessionId, ttl: TimeToLive) -> Result<(), Refusal> {
        let max = self.limits.max_sessions;
        // Refused rather than making room: new clients must not take the guarantee from those that have it.
        if self.sessions.len() as u64 >= max {
            return Err(Refusal::TooManySessions { max });
        }
        if self.contains(id) {
            return Err(Refusal::NameTaken(id));
        }
        let ttl = ttl.min(self.limits.max_ttl);
        let entry = Entry {
            ttl,
            deadline: deadline(self.now, ttl),
            acknowledged_below: Seq(0),
            kept: BTreeMap::new(),
            bytes: 0,
        };
        self.sessions.insert(id, Arc::new(entry));
        Ok(())
    }

    /// Checks whether a request should be applied, and resets the session's TTL.
    pub fn admit(&mut self, id: SessionId, seq: Seq, acknowledged_below: Seq) -> Admission {
        if let Err(refusal) = self.keep_alive(id, acknowledged_below) {
            return Admission::Refused(refusal);
        }
        // Cannot happen, because `keep_alive` has found the session.
        let Some(entry) = self.sessions.get(&id) else {
            return Admission::Refused(Refusal::UnknownSession(id));
        };
        let acknowledged_below = entry.acknowledged_below;
        let end = Seq(acknowledged_below
            .0
            .saturating_add(self.limits.max_unacknowledged));
        // Thesis §6.3: acknowledged requests are forgotten, so one that comes late would look new.
        if seq < acknowledged_below {
            Admission::Refused(Refusal::Acknowledged {
                seq,
                acknowledged_below,
            })
        } else if let Some(kept) = entry.kept.get(&seq) {
            Admission::Repeated(kept.clone())
        } else if seq >= end {
            // The first unacknowledged request is always within the window, so a full window empties again.
            Admission::Refused(Refusal::BeyondWindow { seq, end })
        } else {
            Admission::New
        }
    }

    /// Records that an admitted request was applied, and caches its response if the limits allow.
    pub fn keep(&mut self, id: SessionId, seq: Seq, response: Option<Bytes>) {
        let limits = self.limits;
        let Some(entry) = self.sessions.get_mut(&id).map(Arc::make_mut) else {
            panic!(
                "{id} is gone between the admission of its request {} and its end",
                seq.0
            );
        };
        let room = limits
            .max_session_bytes
            .saturating_sub(entry.bytes)
            .min(limits.max_bytes.saturating_sub(self.bytes));
        let kept = match response {
            Some(response) if response.len() as u64 <= room => Kept::Response(response),
            Some(_) | None => Kept::Applied,
        };
        entry.bytes += kept.bytes();
        self.bytes += kept.bytes();
        let before = entry.kept.insert(seq, kept);
        assert!(
            before.is_none(),
            "request {} of {id} was admitted and applied twice",
            seq.0
        );
    }

    /// Resets a session's TTL and discards the requests that the client has acknowledged.
    ///
    /// # Errors
    /// Fails if the session does not exist.
    pub fn keep_alive(&mut self, id: SessionId, acknowledged_below: Seq) -> Result<(), Refusal> {
        // `make_mut` copies the session only if a snapshot still refers to it.
        let Some(entry) = self.sessions.get_mut(&id).map(Arc::make_mut) else {
            return Err(Refusal::UnknownSession(id));
        };
        entry.deadline = deadline(self.now, entry.ttl);
        let freed = entry.acknowledge(acknowledged_below);
        self.bytes -= freed;
        Ok(())
    }

    /// Closes a session.
    ///
    /// # Errors
    /// Fails if the session does not exist.
    pub fn close(&mut self, id: SessionId) -> Result<(), Refusal> {
        let entry = self.sessions.remove(&id).ok_or(Refusal::UnknownSession(id))?;
        self.bytes -= entry.bytes;
        Ok(())
    }

    /// Advances the session clock and removes expired sessions. Has no effect unless the clock currently equals
    /// `from`.
    ///
    /// This condition prevents an interval from being counted twice when two leaders have both measured it.
    pub fn advance(&mut self, from: Moment, by: Duration) {
        if from != self.now {
            return;
        }
        // Limited, because `deadline` allows for two steps of at most this length.
        self.now = self.now.after(by.min(MAX_STEP));
        let now = self.now;
        let mut freed = 0;
        self.sessions.retain(|_, entry| {
            let lives = entry.deadline > now;
            freed += if lives { 0 } else { entry.bytes };
            lives
        });
        self.bytes -= freed;
    }

    /// Sets the limits. Existing sessions and cached responses are retained even if they exceed the new limits.
    pub fn configure(&mut self, limits: SessionLimits) {
        self.limits = limits;
    }

    /// Returns the current reading of the session clock.
    #[must_use]
    pub fn now(&self) -> Moment {
        self.now
    }

    /// Returns the current limits.
    #[must_use]
    pub fn limits(&self) -> SessionLimits {
        self.limits
    }

    /// Returns true if the session exists.
    #[must_use]
    pub fn contains(&self, id: SessionId) -> bool {
        self.sessions.contains_key(&id)
    }

    /// Returns true if there are no sessions.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.sessions.is_empty()
    }

    /// Returns usage statistics for the table.
    #[must_use]
    pub fn usage(&self) -> Usage {
        Usage {
            sessions: self.sessions.len() as u64,
            requests: self.sessions.values().map(|entry| entry.kept.len() as u64).sum(),
            bytes: self.bytes,
        }
    }
}

impl Default for Table {
    fn default() -> Self {
        Self::new()
    }
}

impl Entry {
    /// Forgets the requests below `below`, and returns the bytes freed. A delayed acknowledgment of fewer requests
    /// does nothing.
    fn acknowledge(&mut self, below: Seq) -> u64 {
        if below <= self.acknowledged_below {
            return 0;
        }
        self.acknowledged_below = below;
        let rest = self.kept.split_off(&below);
        let forgotten = std::mem::replace(&mut self.kept, rest);
        let freed = forgotten.values().map(Kept::bytes).sum();
        self.bytes -= freed;
        freed
    }
}

impl Kept {
    pub(super) fn bytes(&self) -> u64 {
        match self {
            Self::Response(response) => response.len() as u64,
            Self::Applied => 0,
        }
    }
}

/// The moment at which a session expires. Two steps longer than its time to live, because two steps may have begun
/// before the last contact and are counted after it: one in the log, and one that the leader is measuring.
fn deadline(now: Moment, ttl: TimeToLive) -> Moment {
    now.after(ttl.duration()).after(MAX_STEP * 2)
}

impl fmt::Display for Usage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self {
            sessions,
            requests,
            bytes,
        } = self;
        write!(f, "{sessions} sessions, {requests} requests, {bytes} bytes")
    }
}

/// The maximum amount by which one log entry can advance the session clock. Any excess is ignored.
pub const MAX_STEP: Duration = Duration::from_secs(1);
/// The minimum session TTL.
pub const MIN_TTL: Duration = Duration::from_millis(MIN_TTL_MILLIS);
const MIN_TTL_MILLIS: u64 = 100;
pub(crate) const LIMIT_FIELDS: usize = 5;
