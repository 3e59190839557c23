//! Continuous backup: stores a cluster's snapshots and log as objects in a [`Bucket`], for point-in-time recovery.
//!
//! ```text
//! lineage-000001/bases/…     full backups, each split into parts
//! lineage-000001/log/…       numbered chunks of committed entries; each continues the previous one
//! lineage-000002/…           the next history, after a restore or a gap in the log
//! ```
//!
//! A *lineage* is one cluster history without gaps. A *base* is a full backup. A restore loads a base and replays the
//! *log chunks* after it. A *restore point* is a log index with its revision and time. To *ship* entries is to upload
//! them, and a write is *safe* once it can be restored.
//!
//! The *writer* of a lineage is a cluster's leader, and a *successor* is a writer that starts the next lineage. A
//! *clone* is a second cluster that runs on copies of the first one's data directories. A *heartbeat* is a chunk
//! without entries, which shows that an idle writer is running. *Expiry* is the deletion of old history.
//!
//! # Invariants
//!
//! - Objects are created and deleted, but never overwritten. Conditional creation is the only lock between writers.
//! - Only one writer can create a lineage's next chunk, and only if its own log has the lineage's last entries.
//!   Otherwise a cluster and its clone could mix their histories.
//! - A lineage is open until it is closed. Only a recovery closes another cluster's lineage, after that cluster has had
//!   the chance to object. A cluster whose lineage was closed for a successor stops.
//! - A base counts only once its last object exists. That object is written after all parts were read back and the log
//!   has reached the base, so a crash during an upload leaves nothing that a restore would use.
//! - Expiry keeps the newest base from before the retention period and everything after it, so the whole period stays
//!   restorable. It never deletes from another cluster's open lineage, or the chunk that has closed one.
//! - Each object's checksum covers its name, which detects misplaced objects. No object's contents can cause a panic.
//! - A restore produces the requested state or an error, with two exceptions. If the newest lineage has no base, a
//!   restore of the latest state may use an older lineage, which [`Replayed::skips_writes`] reports. An open lineage
//!   last written by release 0.2.0 has no heartbeats, so a restore by time assumes that no write followed its end.
//!
//! # Reading order
//!
//! | Topic | Modules |
//! |---|---|
//! | Running the backup on a member | `archiver`, `loops`, `policy` |
//! | Uploading the log | `shipper`, `head`, `timeline`, `recent`, `log_prefix` |
//! | Taking over from another cluster | `takeover`, `standing` |
//! | Uploading full backups | `base_manager`, `read_back` |
//! | Deleting old history | `agreement` (whether), `retention` (what), `expiry` (in which order) |
//! | Determining which writes are safe | `check`, `verifier`, `tracker` |
//! | Restoring, listing and verifying | `replay`, `history`, `provenance`, `survey` |
//! | Storing objects | `archive`, `names`, `objects`, `envelope`, `keys` |
//!
//! See `docs/internals/design/backup.md` for the design and `docs/internals/formats/archive.md` for the formats.
//!
//! The caller provides threads, clocks and storage backends, so the simulator runs this code unmodified. This crate is
//! a part of `quorate`. Items that `quorate` does not re-export may change in any release.

#![forbid(unsafe_code)]

mod agreement;
mod archive;
mod archiver;
mod base_manager;
mod bucket;
mod check;
mod envelope;
mod error;
mod expiry;
#[cfg(any(test, feature = "fuzzing"))]
pub mod fuzzing;
mod head;
mod history;
mod keys;
mod log_prefix;
mod loops;
mod names;
mod objects;
mod policy;
mod provenance;
mod read_back;
mod recent;
mod replay;
mod retention;
mod retention_clock;
mod shipper;
mod standing;
mod survey;
mod takeover;
#[cfg(test)]
mod tests;
mod timeline;
mod tracker;
mod verifier;

pub use archive::{Archive, Progress, Watch};
pub use archiver::{Archiver, FlushGuard, Setup};
pub use bucket::{Bucket, BucketError, Creation, Listing, Object};
pub use error::{ArchiveError, Damage};
pub use keys::{Keys, KeysError};
pub use loops::{BaseLoop, SaveLoop, ShipLoop};
pub use objects::{Point, rfc3339};
pub use policy::Policy;
pub use replay::{Goal, Moment, Replayed, Workspace};
pub use survey::{Loss, Span, Survey};
pub use takeover::Takeover;
pub use tracker::BackupProblem;
