//! Commands: everything that can change the keyspace, as it is proposed to the log.
//!
//! - [`crate::Keyspace::apply`] applies everything that [`Command::decode`] accepts, without a panic.
//! - [`Command::check`] refuses a command that would fail in every state, before it costs an entry of the log.
//! - The encoding begins with the number of its format. A change that an older program would apply differently
//!   needs a new number, so that the older program refuses the command instead of diverging.

use bytes::Bytes;

use crate::{
    Alarm, Announcement, AuthCommand, Caller, DecodeError, DeleteRange, Error, LeaseEpoch, LeaseId, Member,
    MemberId, Proposal, Put, Resource, Revision, Txn, check, wire,
};

/// One change of the keyspace, as an entry of the log carries it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Command {
    /// Create or overwrite a key.
    Put(Put),
    /// Delete keys.
    DeleteRange(DeleteRange),
    /// Check conditions, then run one of two lists of operations.
    Txn(Txn),
    /// Discard the history before a revision.
    Compact {
        /// The oldest revision that stays readable.
        revision: Revision,
    },
    /// Create a lease.
    LeaseGrant {
        /// Its id, chosen by the proposer.
        id: LeaseId,
        /// Its time to live in seconds. The proposer has already raised it to the server's minimum.
        ttl_secs: i64,
    },
    /// End a lease and delete its keys.
    LeaseRevoke {
        /// The lease.
        id: LeaseId,
        /// The reason, which decides whether a renewed lease is spared.
        cause: RevokeCause,
    },
    /// Restart the time to live of leases.
    LeaseRenew {
        /// The leases.
        ids: Vec<LeaseId>,
    },
    /// Publish a member's name and addresses, as in the logs of release 0.1.0.
    PublishMember(Member),
    /// Publish a member's name, addresses and features, and its part in a comparison of states.
    Announce(Announcement),
    /// Raise or clear an alarm.
    Alarm {
        /// Raise or clear.
        action: AlarmAction,
        /// The alarm.
        alarm: Alarm,
    },
    /// Raise [`AlarmKind::NoSpace`](crate::AlarmKind::NoSpace) for a member, and say of what it has too little.
    /// Release 0.1.0 reads this as [`Self::Alarm`], without the resource.
    ReportShortage {
        /// The member.
        member: MemberId,
        /// The resource.
        resource: Resource,
    },
    /// Change users, roles or permissions, or log in.
    Auth(AuthCommand),
}

/// The reason why a lease ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RevokeCause {
    /// A client revoked the lease.
    Requested,
    /// The lease expired, by the clock of the leader that proposed its end.
    Expired {
        /// The epoch that expired. If the lease was renewed since, it has a later epoch and lives on.
        epoch: LeaseEpoch,
    },
}

/// A change of an alarm.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AlarmAction {
    /// Raise it.
    Activate,
    /// Clear it.
    Deactivate,
}

/// Bounds on requests that an operator can set. They are checked before a command is proposed and never when it is
/// applied, so members may have different ones.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    /// The most comparisons or operations in one list of a transaction, those of its parents included.
    pub max_txn_ops: usize,
}

impl Default for Limits {
    fn default() -> Self {
        // This is etcd's default.
        Self { max_txn_ops: 128 }
    }
}

impl Command {
    /// Encodes the command for the log, as one of an anonymous caller. See [`Proposal::encode`].
    #[must_use]
    pub fn encode(&self) -> Bytes {
        wire::encode(&Caller::Anonymous, self, None)
    }

    /// Decodes the output of [`Self::encode`]. Keys and values share the memory of `bytes`.
    ///
    /// # Errors
    /// Any bytes that are not a command of a known format. Also those of a [`Proposal`] that names its caller,
    /// because the result has no field for it.
    pub fn decode(bytes: Bytes) -> Result<Self, DecodeError> {
        let Proposal { caller, command } = wire::decode(bytes)?;
        match caller {
            Caller::Anonymous => Ok(command),
            Caller::User(_) | Caller::Member => Err(DecodeError::Field("caller")),
        }
    }

    /// True if the command may make the keyspace larger. Such commands are refused with [`Error::NoSpace`] while a
    /// member has no space left.
    #[must_use]
    pub fn may_grow(&self) -> bool {
        match self {
            Self::Put(_) | Self::LeaseGrant { .. } => true,
            Self::Txn(txn) => txn.may_put(),
            // Some of these grow a little, but without them nobody could make room again
            // (docs/internals/design/storage.md).
            Self::DeleteRange(_)
            | Self::Compact { .. }
            | Self::LeaseRevoke { .. }
            | Self::LeaseRenew { .. }
            | Self::PublishMember(_)
            | Self::Announce(_)
            | Self::Alarm { .. }
            | Self::ReportShortage { .. }
            | Self::Auth(_) => false,
        }
    }

    /// Refuses a command that would fail in every state of the keyspace.
    ///
    /// # Errors
    /// [`Error::EmptyKey`], [`Error::TooManyOps`], [`Error::DuplicateKey`], [`Error::LeaseTtlTooLarge`].
    pub fn check(&self, limits: &Limits) -> Result<(), Error> {
        match self {
            Self::Put(put) => check::put(put),
            Self::DeleteRange(delete) => check::keys(&delete.keys),
            Self::Txn(txn) => check::txn(txn, limits),
            Self::LeaseGrant { ttl_secs, .. } => check::ttl(*ttl_secs),
            Self::Compact { .. }
            | Self::LeaseRevoke { .. }
            | Self::LeaseRenew { .. }
            | Self::PublishMember(_)
            | Self::Announce(_)
            | Self::Alarm { .. }
            | Self::ReportShortage { .. }
            | Self::Auth(_) => Ok(()),
        }
    }
}
