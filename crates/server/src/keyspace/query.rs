//! The queries that the keyspace answers, and their answers.

use std::sync::Arc;

use bytes::Bytes;
use quorate::machine::segments::{Position, Usage};
use quorate::raft::Status as RaftStatus;
use quorate::unanimity::ClusterView;
use quorate_kv::follow::Pairing;
use quorate_kv::{
    Alarm, AuthStatus, Backup, BackupBatch, BackupLimits, Caller, Command, DeletionCost, Error, HashProgress,
    HashStep, KeyRange, LeaseEpoch, LeaseId, LostVersion, Member, Page, PageRequest, PasswordHash,
    Permission, Range, RangeResponse, ReadTxn, Reader, Resource, Revision, RoleName, TxnResponse, UserName,
};

use crate::auth::OwnRight;
use crate::background::catch_up::CatchUpStep;
use crate::keyspace::machine::BackupView;
use crate::reply::Unread;

/// A query to the keyspace.
pub(crate) enum Query {
    /// Reads nothing. An answer proves that the member is up to date, or at least alive.
    Nothing,
    /// Reads a range of keys on behalf of a caller.
    Range(Caller, Arc<Range>),
    /// Runs a read-only transaction on behalf of a caller.
    Txn(Caller, Arc<ReadTxn>),
    /// Takes a reader, for a caller whose rights have been checked.
    Reader,
    /// Adds up the cost of the ranges that a command may delete, for a caller who may propose it.
    DeletionCost(Caller, Box<Command>),
    /// Caches the values that a command compares or keeps.
    ReadAhead(Caller, Box<Command>),
    /// Begins to hash the keyspace at a revision; `None` means the current one.
    BeginHash(Option<Revision>),
    /// Does one step of such a hash.
    HashSome(HashProgress),
    /// Lists all leases in the order in which they expire, for a caller who may read all their keys.
    Leases(Caller),
    /// Takes the next batch of leases whose end is to be proposed.
    ExpiredLeases,
    /// Reads the seconds that a lease is guaranteed to have left, for a caller who may renew it.
    GuaranteedTtl(Caller, LeaseId),
    /// Restarts the timers of leases and returns their TTLs, if a member with this status may confirm a renewal.
    RenewInMemory(Caller, Vec<LeaseId>, Box<RaftStatus>),
    /// Reads one lease without its keys, which needs no rights.
    Lease(LeaseId),
    /// Reads one lease with its keys, on behalf of a caller.
    LeaseWithKeys(Caller, LeaseId),
    /// Reads the hash of a user's password. Only for logins.
    Password(UserName),
    /// Checks a right that is not about keys.
    May(Caller, OwnRight),
    /// Checks that a caller may watch keys. The answer is [`Answer::May`].
    MayWatch(Caller, KeyRange),
    /// Finds those of the keys that a user may no longer watch. `None` is a caller without a user.
    Unwatchable(Option<UserName>, Vec<KeyRange>),
    /// Lists the roles of a user.
    User(Caller, UserName),
    /// Lists all users.
    Users(Caller),
    /// Lists the permissions of a role.
    Role(Caller, RoleName),
    /// Lists all roles.
    Roles(Caller),
    /// Copies all users and roles, including the password hashes.
    Access,
    /// Lists the members that have published their entries.
    Members,
    /// Lists the active alarms.
    Alarms,
    /// Reads the state of a live migration.
    Pairing,
    /// Reads the resource whose shortage has led to an alarm.
    Shortage(Alarm),
    /// Lists the lost records with their keys, unless they are these.
    LostVersions(Vec<Position>),
    /// Reads the sizes and counts for metrics.
    KeyspaceStats,
    /// Reads one page of a range, for a caller who may read all its keys.
    Page(Caller, Box<KeyRange>, Box<PageRequest>),
    /// Opens a view of the state for a backup.
    BeginBackup,
    /// Reads the next versions for a backup.
    BackupBatch(Backup, BackupLimits),
    /// Removes a part of the compacted history. The answer is [`Answer::DeferredWork`].
    RemoveCompacted,
    /// Begins to send a part of history to watchers. The caller must finish that, because they wait for it.
    CatchUp,
}

/// The answer to the query of the same name. Some include the revision at which they are valid.
pub(crate) enum Answer {
    /// The work that makes the answer, and may block. [`crate::node::Node`] does it, so services never see this.
    Later(Box<dyn FnOnce() -> Answer + Send + Sync>),
    Nothing,
    /// The response has no keys and no count yet if they are unread.
    Range(Result<(RangeResponse, Option<Box<Unread>>), Error>),
    Txn(Result<(TxnResponse, Option<Box<Unread>>), Error>),
    Reader(Reader),
    CatchUp(CatchUpStep),
    ReadAhead(Result<(), Error>),
    DeletionCost(Result<DeletionCost, Error>),
    BeginHash(Result<HashProgress, Error>),
    HashSome((Revision, HashProgress, Result<HashStep, Error>)),
    Leases(Result<(Revision, Vec<LeaseId>), Error>),
    ExpiredLeases(Vec<(LeaseId, LeaseEpoch)>),
    GuaranteedTtl(Option<i64>),
    RenewInMemory(Option<(ClusterView, Vec<i64>)>),
    Lease(Result<(Revision, Option<LeaseView>), Error>),
    Password((AuthStatus, Option<PasswordHash>)),
    May(Result<(), Error>),
    Unwatchable(Vec<(KeyRange, Error)>),
    User(Result<Vec<RoleName>, Error>),
    Users(Result<Vec<UserName>, Error>),
    Role(Result<Vec<Permission>, Error>),
    Roles(Result<Vec<RoleName>, Error>),
    Access(Box<quorate_kv::AccessList>),
    Members(Vec<Member>),
    Alarms(Vec<Alarm>),
    Pairing(Box<Pairing>),
    Shortage(Option<Resource>),
    LostVersions(Option<(Vec<Position>, Vec<LostVersion>)>),
    KeyspaceStats(KeyspaceStats),
    Page(Result<Page, Error>),
    Backup(Result<BackupView, Error>),
    /// `None` if a snapshot has replaced the keyspace since the backup began.
    BackupBatch((Backup, Result<Option<BackupBatch>, Error>)),
    DeferredWork(DeferredWork),
}

/// A lease as clients see it.
pub(crate) struct LeaseView {
    /// The granted time to live in seconds.
    pub(crate) granted_secs: i64,
    /// The remaining time to live in whole seconds.
    pub(crate) left_secs: i64,
    /// True if other members may give the lease less time than `left_secs`.
    pub(crate) may_overstate: bool,
    /// The keys that are deleted when the lease ends.
    pub(crate) keys: Vec<Bytes>,
}

/// Sizes and counts of the keyspace.
pub(crate) struct KeyspaceStats {
    pub(crate) revision: Revision,
    pub(crate) compacted: Revision,
    pub(crate) keys: i64,
    /// The size of the keys and their history in bytes. Never 0, because some clients divide by it.
    pub(crate) total_bytes: i64,
    /// The part of that size which no compaction can free.
    pub(crate) live_bytes: i64,
    /// The part of that size which a compaction can free.
    pub(crate) history_bytes: i64,
    /// The memory of the index and the leases.
    pub(crate) index_bytes: i64,
    pub(crate) files: Usage,
    pub(crate) alarms: Vec<Alarm>,
}

/// The state of the deferred work after a step.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum DeferredWork {
    Left,
    /// More is left, but it has to wait for a reader of old history.
    Blocked,
    Done,
}

// Each read moves its query through several queues, and holds it in several futures. Large variants belong in a box.
const _: () = assert!(size_of::<Query>() <= 128);
