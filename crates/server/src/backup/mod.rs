//! Backups in etcd's own format: a bbolt database as written by etcd 3.4 and 3.5, followed by the SHA-256 of
//! its bytes.
//!
//! - `export` writes the state of a member as a backup, which etcd's own tools can restore.
//! - [`Backup`] is a backup file of Quorate or etcd, and [`Status`] its summary.
//! - [`OfflineState`] is the state in the data directory of a stopped member, which can be exported.
//! - [`Restore`] creates the data directory of a member of a new cluster from a backup.
//!
//! The contents of the buckets are described in `format` and in docs/internals/formats/backup.md.

mod downgrade;
mod export;
mod file;
mod format;
#[cfg(feature = "fuzzing")]
pub(crate) mod fuzzing;
mod import;
mod offline;
mod remains;
mod restore;
mod salt;

pub use downgrade::downgrade;
pub use file::{Backup, BackupError, HashCheck, Status};
pub use offline::{Entries, Losses, OfflineState, OfflineStateError};
pub use restore::{Restore, RestoreError, Restored};
pub use salt::SaltError;

pub(crate) use export::{Contents, ExportError, measure, write};
pub(crate) use offline::members;
pub(crate) use remains::Remains;
pub(crate) use salt::Salt;
