//! Session commands and replies, and their encoding in the Raft log.
//!
//! ```text
//! command     version 1: 1 byte | kind: 1 byte | fields of 8 bytes each, little-endian | wrapped command
//! 1 Plain                                          command
//! 2 Open      time to live
//! 3 Apply     session, seq, acknowledged below     command
//! 4 KeepAlive session, acknowledged below
//! 5 Close     session
//! 6 Advance   from, by
//! 7 Configure max sessions, max unacknowledged, max session bytes, max bytes, max time to live
//! ```
//!
//! Times are in milliseconds. Only [`Command::Plain`] and [`Command::Apply`] are followed by a wrapped command.

use std::time::Duration;

use bytes::{Buf, BufMut, Bytes, BytesMut};

use super::table::{Refusal, SessionLimits, TimeToLive};

/// A session ID. The ID is the index of the log entry that opened the session (Raft thesis §6.3), so it is unique.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, derive_more::Display)]
#[display("session {_0}")]
pub struct SessionId(pub u64);

/// The sequence number of a request within its session, starting at 1.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Seq(pub u64);

/// A reading of the replicated clock used for session expiration, in milliseconds. Only log entries advance this
/// clock.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Moment(pub u64);

/// A session-layer command. `C` is the command type of the wrapped state machine.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Command<C> {
    /// Applies a command without a session. Retries are not deduplicated.
    Plain(C),
    /// Opens a session.
    Open {
        /// How long the session can be inactive before it expires. The value is clamped to the allowed range.
        ttl: TimeToLive,
    },
    /// Applies a command, unless the session has already applied a request with the same sequence number.
    Apply {
        /// The session ID.
        session: SessionId,
        /// The request's sequence number.
        seq: Seq,
        /// The client will not retry any request with a lower sequence number.
        acknowledged_below: Seq,
        /// The command for the wrapped state machine.
        command: C,
    },
    /// Resets a session's TTL.
    KeepAlive {
        /// The session ID.
        session: SessionId,
        /// The client will not retry any request with a lower sequence number.
        acknowledged_below: Seq,
    },
    /// Closes a session.
    Close {
        /// The session ID.
        session: SessionId,
    },
    /// Advances the session clock. Has no effect unless the clock currently equals `from`.
    Advance {
        /// The session clock reading when the leader started measuring.
        from: Moment,
        /// The time elapsed since that reading.
        by: Duration,
    },
    /// Sets the session limits, starting at this log entry.
    Configure(SessionLimits),
}

/// The reply to a [`Command`]. `R` is the response type of the wrapped state machine.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Reply<R> {
    /// The session was opened.
    Opened(SessionId),
    /// The command was applied, either by this log entry or by an earlier attempt of the same request.
    Applied(R),
    /// A session management command completed, or was ignored because it was obsolete.
    Done,
    /// The request was rejected, and this log entry did not apply a command.
    Refused(Refusal),
}

/// The error returned when a session command cannot be decoded.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum CommandError {
    /// The input is truncated.
    #[error("the session command is truncated")]
    Short,
    /// The input has this many unexpected bytes after the command.
    #[error("{0} unexpected bytes after the session command")]
    TooLong(usize),
    /// The format version is not supported by this release.
    #[error("unsupported session command format version {0}; this member may need to be upgraded")]
    Version(u8),
    /// The command type is unknown.
    #[error("unknown session command type {0}")]
    Kind(u8),
}

impl Command<Bytes> {
    /// Encodes the command for the log.
    #[must_use]
    pub fn encode(&self) -> Bytes {
        let (kind, fields, body) = self.parts();
        let length = 2 + fields.len() * FIELD_BYTES + body.len();
        let mut bytes = BytesMut::with_capacity(length);
        bytes.put_u8(VERSION);
        bytes.put_u8(kind);
        for field in fields {
            bytes.put_u64_le(field);
        }
        bytes.put_slice(body);
        bytes.freeze()
    }

    fn parts(&self) -> (u8, Vec<u64>, &[u8]) {
        match self {
            Self::Plain(command) => (PLAIN, Vec::new(), command),
            Self::Open { ttl } => (OPEN, vec![ttl.as_millis()], &[]),
            Self::Apply {
                session,
                seq,
                acknowledged_below,
                command,
            } => (APPLY, vec![session.0, seq.0, acknowledged_below.0], command),
            Self::KeepAlive {
                session,
                acknowledged_below,
            } => (KEEP_ALIVE, vec![session.0, acknowledged_below.0], &[]),
            Self::Close { session } => (CLOSE, vec![session.0], &[]),
            Self::Advance { from, by } => (ADVANCE, vec![from.0, millis(*by)], &[]),
            Self::Configure(limits) => (CONFIGURE, limits.to_fields().to_vec(), &[]),
        }
    }

    /// Decodes a command that was encoded by [`Self::encode`]. The wrapped command is a zero-copy slice of `bytes`.
    ///
    /// # Errors
    /// Fails if `bytes` is not a valid session command.
    pub fn decode(mut bytes: Bytes) -> Result<Self, CommandError> {
        let version = bytes.try_get_u8().map_err(|_| CommandError::Short)?;
        if version != VERSION {
            return Err(CommandError::Version(version));
        }
        let kind = bytes.try_get_u8().map_err(|_| CommandError::Short)?;
        let command = Self::decode_fields(kind, &mut bytes)?;
        match bytes.len() {
            0 => Ok(command),
            left => Err(CommandError::TooLong(left)),
        }
    }

    fn decode_fields(kind: u8, bytes: &mut Bytes) -> Result<Self, CommandError> {
        let mut field = || bytes.try_get_u64_le().map_err(|_| CommandError::Short);
        Ok(match kind {
            PLAIN => Self::Plain(std::mem::take(bytes)),
            OPEN => Self::Open {
                ttl: TimeToLive::from_millis(field()?),
            },
            APPLY => Self::Apply {
                session: SessionId(field()?),
                seq: Seq(field()?),
                acknowledged_below: Seq(field()?),
                command: std::mem::take(bytes),
            },
            KEEP_ALIVE => Self::KeepAlive {
                session: SessionId(field()?),
                acknowledged_below: Seq(field()?),
            },
            CLOSE => Self::Close {
                session: SessionId(field()?),
            },
            ADVANCE => Self::Advance {
                from: Moment(field()?),
                by: Duration::from_millis(field()?),
            },
            CONFIGURE => {
                let fields = [field()?, field()?, field()?, field()?, field()?];
                Self::Configure(SessionLimits::from_fields(fields))
            }
            kind => return Err(CommandError::Kind(kind)),
        })
    }
}

impl<C> Command<C> {
    /// The same command, with the machine's command converted by `encode`.
    pub(crate) fn try_map<D, E>(self, encode: impl FnOnce(C) -> Result<D, E>) -> Result<Command<D>, E> {
        Ok(match self {
            Self::Plain(command) => Command::Plain(encode(command)?),
            Self::Apply {
                session,
                seq,
                acknowledged_below,
                command,
            } => Command::Apply {
                session,
                seq,
                acknowledged_below,
                command: encode(command)?,
            },
            Self::Open { ttl } => Command::Open { ttl },
            Self::KeepAlive {
                session,
                acknowledged_below,
            } => Command::KeepAlive {
                session,
                acknowledged_below,
            },
            Self::Close { session } => Command::Close { session },
            Self::Advance { from, by } => Command::Advance { from, by },
            Self::Configure(limits) => Command::Configure(limits),
        })
    }
}

/// True if two entries with these bytes are interchangeable for their callers. `within` decides that for commands
/// of the machine.
///
/// A request of a session is applied once and answered alike, however often it is in the log. Opening is
/// different: two clients that each open a session want two sessions.
pub(crate) fn is_unique(bytes: &[u8], within: impl FnOnce(&[u8]) -> bool) -> bool {
    match bytes {
        [VERSION, PLAIN, command @ ..] => within(command),
        [VERSION, APPLY | KEEP_ALIVE | CLOSE, ..] => true,
        _ => false,
    }
}

/// The machine's bytes in an encoded command, if it has any.
pub(crate) fn inner(bytes: &[u8]) -> Option<&[u8]> {
    match bytes {
        [VERSION, PLAIN, command @ ..] => Some(command),
        [VERSION, APPLY, rest @ ..] => rest.get(3 * FIELD_BYTES..),
        _ => None,
    }
}

impl Moment {
    pub(crate) fn after(self, duration: Duration) -> Self {
        Self(self.0.saturating_add(millis(duration)))
    }
}

/// Whole milliseconds, at most `u64::MAX`, which is half a billion years.
pub(crate) fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

const VERSION: u8 = 1;
const FIELD_BYTES: usize = 8;
const PLAIN: u8 = 1;
const OPEN: u8 = 2;
const APPLY: u8 = 3;
const KEEP_ALIVE: u8 = 4;
const CLOSE: u8 = 5;
const ADVANCE: u8 = 6;
const CONFIGURE: u8 = 7;
