//! The announcement: a command by which a member publishes its name and addresses, the features it understands,
//! and its part in a comparison of states.
//!
//! Members of release 0.1.0 read an announcement as [`Command::PublishMember`](crate::Command::PublishMember) and
//! ignore the other fields. So it may be proposed whatever releases the other members run.

use crate::{Member, Revision};

/// A member's own description of itself, proposed to the log by that member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Announcement {
    /// The member's id, name and addresses.
    pub member: Member,
    /// The features that the member understands.
    pub features: Features,
    /// The member's part in a comparison of states, if the announcement has one. It changes nothing in the
    /// keyspace.
    pub state_check: Option<StateCheck>,
}

/// A message of the protocol by which members compare their states.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StateCheck {
    /// Asks every member to hash its state as it is right after this command, and to announce the hash.
    Compare(CheckReason),
    /// The hash of this member's state as it was after an earlier command.
    Hashed(StateHash),
}

/// The reason for a comparison, which decides what a differing member does.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CheckReason {
    /// A regular check: a member whose state differs raises an alarm.
    Periodic,
    /// The check of a member that starts: that member does not serve if its state differs.
    Start,
}

/// The hash of a member's state right after one entry of the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StateHash {
    /// The log index of the [`StateCheck::Compare`] that asked for the hash.
    pub asked_at: u64,
    /// The revision of the state.
    pub revision: Revision,
    /// The checksum that [`Keyspace::begin_state_hash`](crate::Keyspace::begin_state_hash) begins.
    pub hash: u32,
}

/// A capability that members of earlier releases lack.
///
/// A new feature gets the next free number and is added to [`Features::OWN`]. Numbers are bits of [`Features`], so
/// they are never reused.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Feature {
    /// The member answers [`StateCheck::Compare`] with the hash of its state.
    StateHash = 0,
    /// The member applies [`LogEntry::Expiries`](crate::LogEntry::Expiries).
    ExpiryBatches = 1,
    /// The member applies a [`FollowEntry`](crate::follow::FollowEntry).
    Following = 2,
    /// The member's lease time stops when checkpoints do, which
    /// [`LeaseClock::guaranteed_ttl`](crate::LeaseClock::guaranteed_ttl) relies on. It also opens the renewal
    /// windows of a [`WindowCheckpoint`](crate::WindowCheckpoint).
    BoundedLeaseTime = 3,
    /// The member stores a pairing's [`Takeover`](crate::follow::Takeover), and loads another cluster's snapshot
    /// through the log.
    Takeover = 4,
}

/// The set of features that a member understands. Bits that this release has no name for are kept.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Features(pub(crate) u64);

impl Features {
    /// The features of release 0.1.0, whose members announce none.
    pub const NONE: Features = Features(0);

    /// The features of this release.
    pub const OWN: Features = Features::NONE
        .with(Feature::StateHash)
        .with(Feature::ExpiryBatches)
        .with(Feature::Following)
        .with(Feature::BoundedLeaseTime)
        .with(Feature::Takeover);

    /// Returns this set with one more feature.
    #[must_use]
    pub const fn with(self, feature: Feature) -> Features {
        Features(self.0 | 1 << feature as u32)
    }

    /// True if the set has the feature.
    #[must_use]
    pub const fn has(self, feature: Feature) -> bool {
        self.0 & 1 << feature as u32 != 0
    }
}
