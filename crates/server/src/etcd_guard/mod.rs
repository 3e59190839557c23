//! Protects a data directory against etcd, and against scripts that were written for etcd.
//!
//! etcd keeps its data in the subdirectory `member` and ignores everything else. Quorate keeps its data outside
//! `member`. Without this module, two operator mistakes would go unnoticed:
//!
//! 1. etcd is started on Quorate's data directory. It finds no data, and serves an empty store to clients.
//! 2. A script restores or wipes the member by replacing or deleting `member`. The script succeeds, but Quorate
//!    continues to serve the data that the operator meant to discard.
//!
//! So the server creates a `member` that holds only *markers*, which are small files without data:
//!
//! ```text
//! member/snap/db/README   database marker: `db` is a directory, so etcd cannot open its database and exits (1)
//! member/wal/README.wal   log marker: ends with the token, a random number
//! GUARD                   the same token, in a file that scripts for etcd do not touch (2)
//! ```
//!
//! [`check`] refuses to start a member if `member` does not match `GUARD`. Once the data directory is locked,
//! [`MarkerKeeper`] writes a new token, and does so again at shutdown, so that older copies of `member` stop
//! matching. A restore calls [`write_markers`], so that its result is protected before the first start. If a script
//! changed `member` during the run, the rewrite at shutdown is skipped, so that the next start detects it.
//!
//! # Invariants
//!
//! - Only `member` and `GUARD` are written. A wrong decision can refuse a start or overlook a script, but cannot
//!   change the member's data.
//! - At startup, [`check`] runs before the markers are rewritten. Rewriting them erases the evidence of a script.
//! - A crash while the markers are written, or a corrupt token, never makes [`check`] fail.
//!
//! Detection is best effort: `docs/6-reference/migration-limits.md` lists the scripts that go unnoticed. See
//! `docs/internals/design/storage.md` for the rest of the data directory.

mod keeper;
mod markers;
mod startup;

pub(crate) use keeper::MarkerKeeper;
pub(crate) use markers::write_markers;
pub(crate) use startup::check;
