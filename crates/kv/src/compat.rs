//! Names that exist only for programs written against earlier releases.
//!
//! The fields that members of earlier releases ignore are part of the formats, and are described in `wire` and `snapshot`.

/// The old name of [`crate::Action`].
#[deprecated(since = "0.2.0", note = "renamed to `Action`")]
pub type Right<'a> = crate::Action<'a>;

/// The old name of [`crate::TokenEvent`].
#[deprecated(since = "0.2.0", note = "renamed to `TokenEvent`")]
pub type SessionEvent = crate::TokenEvent;

/// The old name of [`crate::TokenTable`].
#[deprecated(since = "0.2.0", note = "renamed to `TokenTable`")]
pub type Sessions = crate::TokenTable;

/// The old name of [`crate::EventTime`].
#[deprecated(since = "0.2.0", note = "renamed to `EventTime`")]
pub type Moment = crate::EventTime;

/// The old name of [`crate::RevisionBump`].
#[deprecated(since = "0.2.0", note = "renamed to `RevisionBump`")]
pub type Bump = crate::RevisionBump;
