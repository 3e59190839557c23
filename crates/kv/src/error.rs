//! The errors of requests, of decoding and of restoring. Each error of a request has a counterpart in etcd's
//! table.

use thiserror::Error;

use crate::{LeaseId, Revision};

/// The message of [`Error::StaleFollower`]. It is part of the protocol and must not be reworded: the replicator, also
/// that of the previous release, recognizes the error by this suffix of the gRPC status message.
const STALE_FOLLOWER: &str = "the follower's request is out of date";

pub(crate) const INCOMPLETE: &str = "this replica's data is incomplete until it has loaded a snapshot of the \
     cluster that it replicates: use that cluster, or check the progress with `quorate status`";

/// The reason why a request was refused. A refused request has changed nothing, unless its variant says so.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum Error {
    /// A key is empty.
    #[error("key is not provided")]
    EmptyKey,
    /// A put keeps the value or lease of a key that does not exist, or an operation of a transaction is empty.
    #[error("key not found")]
    KeyNotFound,
    /// A put both gives a value and asks to keep the old one.
    #[error("value is provided")]
    ValueProvided,
    /// A put both gives a lease and asks to keep the old one.
    #[error("lease is provided")]
    LeaseProvided,
    /// A transaction has too many operations, or nests too deeply.
    #[error("too many operations in txn request")]
    TooManyOps,
    /// A transaction would change a key twice.
    #[error("duplicate key given in txn request")]
    DuplicateKey,
    /// A sort order or target is unknown.
    #[error("invalid sort option")]
    InvalidSortOption,
    /// The history at this revision was compacted.
    #[error("required revision has been compacted: the oldest available revision is {compacted}")]
    Compacted {
        /// The oldest revision that can be read.
        compacted: Revision,
    },
    /// The revision does not exist yet.
    #[error("required revision is a future revision: the current revision is {current}")]
    FutureRevision {
        /// The newest revision.
        current: Revision,
    },
    /// The quota is used up: see [`crate::AlarmKind::NoSpace`].
    #[error("database space exceeded")]
    NoSpace,
    /// The cluster follows another one: see [`crate::follow`].
    #[error(
        "this cluster is read-only because it is part of a live migration: send writes to the other \
         cluster, or run `quorate status` to check the migration"
    )]
    Closed,
    /// A follower's request was made for another epoch or revision.
    #[error("{STALE_FOLLOWER}")]
    StaleFollower,
    /// The members' data differ: see [`crate::AlarmKind::Corrupt`].
    #[error("corrupt cluster")]
    Corrupt,
    /// There is no such lease.
    #[error("requested lease {0} not found")]
    LeaseNotFound(LeaseId),
    /// The lease's id is in use.
    #[error("lease {0} already exists")]
    LeaseExists(LeaseId),
    /// The lease was renewed after its expiry was proposed, so it lives on.
    #[error("lease {0} was not revoked because it was renewed before its expiration was applied")]
    LeaseRenewed(LeaseId),
    /// Authentication cannot be turned on: there is no user `root`.
    #[error("root user does not exist")]
    RootUserNotExist,
    /// Authentication cannot be turned on: the user `root` lacks the role `root`.
    #[error("root user does not have root role")]
    RootRoleNotExist,
    /// The user's name is in use.
    #[error("user name already exists")]
    UserAlreadyExist,
    /// A user's name is empty, or authentication is on and the caller is anonymous.
    #[error("user name is empty")]
    UserEmpty,
    /// There is no such user.
    #[error("user name not found")]
    UserNotFound,
    /// The role's name is in use.
    #[error("role name already exists")]
    RoleAlreadyExist,
    /// There is no such role.
    #[error("role name not found")]
    RoleNotFound,
    /// A role's name is empty.
    #[error("role name is empty")]
    RoleEmpty,
    /// The user does not exist, or cannot log in with this password.
    #[error("authentication failed, invalid user ID or password")]
    AuthFailed,
    /// The caller may not do this.
    #[error("permission denied")]
    PermissionDenied,
    /// The role cannot be revoked: the user does not have it.
    #[error("role is not granted to the user")]
    RoleNotGranted,
    /// The permission cannot be revoked: the role does not have it.
    #[error("permission is not granted to the role")]
    PermissionNotGranted,
    /// Nobody can log in while authentication is off.
    #[error("authentication is not enabled")]
    AuthNotEnabled,
    /// The change would leave no user with all rights, or the range of the permission is invalid.
    #[error("invalid auth management")]
    InvalidAuthMgmt,
    /// Users or roles have changed since the caller was authenticated.
    #[error("revision of auth store is old")]
    AuthOldRevision,
    /// The time to live is above [`crate::MAX_TTL_SECS`].
    #[error("too large lease TTL")]
    LeaseTtlTooLarge,
    /// A stored record is damaged, and no other member has supplied it.
    #[error("a stored value cannot be read: {0}")]
    Unreadable(String),
    /// The response is over [`crate::Storage::response_bytes`].
    #[error("the response would exceed this member's memory limit of {limit} bytes for responses")]
    ResponseTooLarge {
        /// The bound in bytes.
        limit: usize,
    },
    /// Other large responses take the memory at the moment.
    #[error("too many large responses are in progress")]
    TooManyResponses,
    /// The command **has taken effect**, but this member cannot read the values for its response.
    #[error("the request was applied, but the response cannot be returned: {0}")]
    ResponseLost(Box<Error>),
    /// This member cannot apply the command as the others do. The keyspace may be half changed: drop it.
    #[error("fatal storage error in the key-value store: {0}")]
    StorageFailed(String),
    /// The keyspace is a replica that has loaded only a part of its source's snapshot.
    #[error("{INCOMPLETE}")]
    Incomplete,
    /// A step of loading the source's snapshot is invalid.
    #[error("cannot load the snapshot: {0}")]
    InvalidLoad(&'static str),
    /// The state of a live migration cannot be changed in the requested way.
    #[error("{0}")]
    InvalidPairing(&'static str),
}

impl Error {
    /// Turns the failure of a read into that of a command whose effect depends on it.
    pub(crate) fn while_applying(self) -> Self {
        Self::StorageFailed(self.to_string())
    }
}

/// The history that was asked for has been compacted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
#[error("required revision has been compacted: the oldest available revision is {compacted}")]
pub struct Compacted {
    /// The oldest revision that can be read.
    pub compacted: Revision,
}

impl From<Compacted> for Error {
    fn from(Compacted { compacted }: Compacted) -> Self {
        Self::Compacted { compacted }
    }
}

/// The reason why bytes are not a command.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum DecodeError {
    /// There are no bytes, not even the format's number.
    #[error("the command in the Raft log entry is empty")]
    Empty,
    /// The command was written by a newer program.
    #[error("unsupported command format version {found}; this release supports versions up to {known}")]
    UnknownFormat {
        /// The format of the command.
        found: u8,
        /// The newest format known here.
        known: u8,
    },
    /// The bytes are not a valid protobuf message.
    #[error("the command in the Raft log entry is corrupt: {0}")]
    Malformed(#[from] prost::DecodeError),
    /// A field is missing, or its value has no meaning.
    #[error("the command in the Raft log entry has a missing or invalid field: {0}")]
    Field(&'static str),
}

/// The reason why a snapshot cannot be restored.
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum RestoreError {
    /// A part of the snapshot could not be read.
    #[error("cannot read the snapshot: {0}")]
    Read(#[from] std::io::Error),
    /// The data is not a snapshot of a keyspace.
    #[error("the data is not a snapshot of a Quorate key-value store")]
    NotASnapshot,
    /// The snapshot was written by a newer program.
    #[error("unsupported snapshot format version {found}; this release supports versions up to {known}")]
    UnknownFormat {
        /// The format of the snapshot.
        found: u8,
        /// The newest format known here.
        known: u8,
    },
    /// The records of the snapshot cannot be stored.
    #[error(transparent)]
    Storage(Error),
    /// A checksum is wrong.
    #[error("the snapshot is corrupt at byte {offset}: checksum mismatch")]
    Checksum {
        /// The offset at which the damaged frame begins.
        offset: u64,
    },
    /// The snapshot ends early.
    #[error("the snapshot is truncated at byte {offset}")]
    CutOff {
        /// The number of bytes that there are.
        offset: u64,
    },
    /// The checksums are right, but the content contradicts itself.
    #[error("the snapshot is corrupt at byte {offset}: {what}")]
    Inconsistent {
        /// The offset at which the contradicting frame begins.
        offset: u64,
        /// The contradiction.
        what: &'static str,
    },
}
