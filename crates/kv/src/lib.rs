//! The etcd keyspace as a deterministic state machine.
//!
//! [`Keyspace`] is the replicated state: it applies the [`Command`]s that the log has committed, and answers
//! reads. [`WatchHub`] delivers its changes to watchers, and [`LeaseClock`] finds the leases that have expired.
//! None of the three needs a clock, a thread or a socket: time is an argument.
//!
//! - Two keyspaces that applied the same commands are equal, because nothing depends on clocks, randomness or the
//!   order of a hash map.
//! - A command that fails changes nothing. No command can cause a panic, whoever made it.
//! - A revision is visible as a whole or not at all, to reads, to watchers and in snapshots.
//! - Commands alone decide what is readable. The moment at which a compaction frees room cannot be observed.
//!
//! The index of keys is in memory. Values and history are in memory too ([`Keyspace::new`]), or in the files of
//! `quorate-segments` ([`Keyspace::on`]). A [`Reader`] reads them on another thread, a [`Listing`] in steps.
//! Files can fail: see
//! [`Error::ResponseLost`] and [`Error::StorageFailed`], the two errors after which something has changed.
//!
//! This crate knows nothing of Raft or of etcd's wire messages: `quorate-server` translates between etcd's protobuf
//! messages and the types here. Hashing passwords and making tokens is left to the server too.
//!
//! Reading order: [`Command`] and [`Response`], then `keyspace.rs`, `txn.rs` and `writer.rs`; below them `store.rs`
//! with `index/` and `log.rs`; beside them `watch/`, `lease_clock.rs` and `auth/`.

#![forbid(unsafe_code)]

mod announcement;
mod auth;
mod backup;
mod budget;
mod cache;
mod check;
mod command;
mod crc;
mod deferred;
mod error;
pub mod follow;
mod hash;
mod history_parts;
mod import;
mod index;
pub mod invariants;
mod key_range;
mod keyspace;
mod lease;
mod lease_clock;
mod lease_time;
mod listing;
pub mod load;
mod log;
mod log_entry;
mod lost;
mod pages;
mod prefix_sizes;
mod proposal;
mod range;
mod read_ahead;
mod reader;
mod record;
mod removals;
mod request;
mod response;
mod restore;
mod snapshot;
mod snapshot_auth;
mod store;
mod sweep;
mod txn;
mod types;
mod watch;
mod wire;
mod writer;

pub use announcement::{Announcement, CheckReason, Features, StateCheck, StateHash};
pub use auth::{
    Access, AccessList, Action, AuthCommand, AuthRevision, AuthStatus, AuthStore, AuthSwitch, Caller,
    Credentials, EventTime, Login, PasswordHash, Permission, RoleName, TokenDigest, TokenEvent, TokenTable,
    UnixSeconds, User, UserName,
};
pub use backup::{Backup, BackupBatch, BackupHead, BackupLimits, BackupUser, Version, VersionContent};
pub use check::{MAX_TTL_SECS, MAX_TXN_DEPTH};
pub use command::{AlarmAction, Command, Limits, RevokeCause};
pub use deferred::DeferredReads;
pub use error::{Compacted, DecodeError, Error, RestoreError};
pub use hash::{HashKv, HashProgress, HashStep};
pub use history_parts::HistoryPart;
pub use import::{Import, ImportError, Imported, RevisionBump};
pub use key_range::{KeyRange, KeyRanges};
pub use keyspace::Keyspace;
pub use lease::{Lease, LeaseCheckpoint};
pub use lease_clock::{LeaseClock, WindowCheckpoint};
pub use lease_time::ExpiryProbe;
pub use listing::{KeyOutline, Listing, ListingPart, ListingSummary};
pub use log::Storage;
pub use log_entry::LogEntry;
pub use lost::LostVersion;
pub use pages::{Page, PageRequest};
pub use prefix_sizes::{PrefixPart, PrefixSizes, Sizes};
pub use proposal::Proposal;
pub use read_ahead::ReadAhead;
pub use reader::{DeletionCost, Reader};
pub use request::{
    Assign, Compare, DeleteRange, Op, Operand, Projection, Put, PutParts, Range, ReadTxn, Relation,
    RevisionFilter, SortOrder, SortTarget, Txn,
};
pub use response::{
    Applied, Change, DeleteRangeResponse, LeaseEvent, OpResponse, PutResponse, RangeResponse, Renewal,
    Response, TxnResponse,
};
pub use snapshot::Snapshot;
pub use store::{HistoryBatch, HistoryLimits, StoreSize};
pub use sweep::LastDeletions;
pub use types::{
    Alarm, AlarmKind, Event, KeyValue, LeaseEpoch, LeaseId, Member, MemberId, Resource, Revision,
};
pub use watch::{
    CancelCause, CatchUp, EventMemory, StreamId, Waker, WatchConfig, WatchHub, WatchId, WatchOutput,
    WatchOutputs, WatchRefusal, WatchSpec, WatchStart, WatchStats,
};
