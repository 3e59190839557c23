//! The announcement: a command by which a member publishes its name and addresses, the features it understands,
//! and its part in a comparison of states.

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

/// The kinds of log entries that a member understands, one bit for each. Unknown bits are kept.
///
/// Every release that can run beside this one has all of them, so no decision here reads them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Features(pub u64);

impl Features {
    /// The features of this release. A leader of release 0.2.3 proposes some entries only if all members announce them.
    pub const OWN: Features = Features(0b1_1111);
}
