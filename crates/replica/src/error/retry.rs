//! Tells a caller what to do after an error.
//!
//! An error describes all attempts of a request, not only the last one. `Replica::propose` never retries after an
//! unknown outcome. Sessions and clients do, and then report any later rejection as an unknown outcome too.

use super::{OpenError, ProposeError, ReadError, SessionError, Stopped};
use crate::client::ClientError;
use crate::replica::is_retryable;
use crate::sessions::Refusal;

impl ProposeError {
    /// Returns `true` if the command may have been applied, or may still be applied. Proposing it again could
    /// then apply it twice. Otherwise, it is safe to propose the command again on any member.
    #[must_use]
    pub fn may_have_been_applied(&self) -> bool {
        match self {
            Self::Unknown | Self::Stopped(_) => true,
            Self::Encode(_) | Self::TooNew(_) | Self::Rejected(_) => false,
        }
    }

    /// Returns `true` if retrying the call is safe and may succeed: the command was not applied, and the cause
    /// is temporary.
    #[must_use]
    pub fn is_retryable(&self) -> bool {
        match self {
            Self::Rejected(rejection) => is_retryable(*rejection),
            Self::TooNew(reason) => reason.may_pass_soon(),
            Self::Encode(_) | Self::Unknown | Self::Stopped(_) => false,
        }
    }
}

impl SessionError {
    /// Returns `true` if the command was applied, may have been applied, or may still be applied. Proposing it
    /// again could then apply it twice, because a session deduplicates only its own retries.
    #[must_use]
    pub fn may_have_been_applied(&self) -> bool {
        match self {
            Self::ResponseLost | Self::Ended | Self::Unknown | Self::Stopped(_) => true,
            Self::Encode(_) | Self::TooNew(_) | Self::Rejected(_) | Self::Refused(_) => false,
        }
    }

    /// Returns `true` if retrying the call is safe and may succeed: the command was not applied, and the cause
    /// is temporary.
    #[must_use]
    pub fn is_retryable(&self) -> bool {
        match self {
            Self::Rejected(rejection) => is_retryable(*rejection),
            Self::TooNew(reason) => reason.may_pass_soon(),
            Self::Refused(refusal) => is_temporary(*refusal),
            Self::Encode(_) | Self::ResponseLost | Self::Ended | Self::Unknown | Self::Stopped(_) => false,
        }
    }
}

impl ClientError {
    /// Returns `true` if the command was applied, may have been applied, or may still be applied. Proposing it
    /// again could then apply it twice. A read is safe to repeat regardless of this result.
    #[must_use]
    pub fn may_have_been_applied(&self) -> bool {
        match self {
            Self::ResponseLost | Self::Unreadable(_) | Self::Unknown => true,
            Self::Config { .. } | Self::Encode(_) | Self::Unavailable(_) | Self::Refused(_) => false,
        }
    }

    /// Returns `true` if retrying the call is safe and may succeed: no command was applied, and no member has
    /// refused the request.
    #[must_use]
    pub fn is_retryable(&self) -> bool {
        matches!(self, Self::Unavailable(_))
    }
}

impl OpenError {
    /// Returns `false`, because opening a session applies none of your commands.
    #[must_use]
    pub fn may_have_been_applied(&self) -> bool {
        false
    }

    /// Returns `true` if retrying the call may succeed. A retry is always safe.
    #[must_use]
    pub fn is_retryable(&self) -> bool {
        match self {
            Self::Refused(refusal) => is_temporary(*refusal),
            Self::Rejected(rejection) => is_retryable(*rejection),
            Self::TimedOut => true,
            Self::Stopped(_) => false,
        }
    }
}

impl ReadError {
    /// Returns `false`, because a read does not modify the state.
    #[must_use]
    pub fn may_have_been_applied(&self) -> bool {
        false
    }

    /// Returns `true` if retrying the call may succeed. A retry is always safe.
    #[must_use]
    pub fn is_retryable(&self) -> bool {
        match self {
            Self::Rejected(rejection) => is_retryable(*rejection),
            Self::TimedOut | Self::Interrupted => true,
            Self::Panicked | Self::Stopped(_) => false,
        }
    }
}

impl Stopped {
    /// Returns `true` if retrying [`Replica::read_local`](crate::Replica::read_local) may succeed. A retry is
    /// always safe.
    #[must_use]
    pub fn is_retryable(&self) -> bool {
        *self == Self::QueryAborted
    }
}

/// True if the refusal ends when other sessions or requests finish, or when the handle opens a new session.
fn is_temporary(refusal: Refusal) -> bool {
    matches!(
        refusal,
        Refusal::TooManySessions { .. }
            | Refusal::NameTaken(_)
            | Refusal::UnknownSession(_)
            | Refusal::Acknowledged { .. }
            | Refusal::BeyondWindow { .. }
    )
}
