//! Backups in etcd's own format: a bbolt database as written by etcd 3.4 and 3.5, followed by the SHA-256 of
//! its bytes.
//!
//! - [`Backup`] is a backup file of Quorate or etcd, and [`Status`] its summary. [`import`] reads the state in it.
//! - [`export`] writes a state as a backup, which etcd's own tools can restore.
//! - [`OfflineState`] is the state in the data directory of a stopped member, which can be exported.
//! - [`Archived`] is a state from a continuous backup, which can be exported too.
//!
//! It works on files only, and knows neither a running member nor its settings. The contents of the buckets are
//! described in `format` and in docs/internals/formats/backup.md.
//!
//! This crate is a part of `quorate-server`. What that crate does not re-export may change in any release.

mod archived;
mod etcd_log;
pub mod export;
mod file;
mod format;
pub mod import;
mod latest_access;
mod offline;
mod position;
mod remains;
mod replaying;

pub use archived::{Archived, Origin};
pub use file::{Backup, BackupError, HashCheck, Status};
#[doc(hidden)]
pub use latest_access::LatestAccess;
pub use offline::{Losses, OfflineState, OfflineStateError, members};
pub use position::Position;
pub use quorate::backup::Entries;
pub use remains::Remains;
