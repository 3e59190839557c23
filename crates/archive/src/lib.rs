//! A continuous backup: a cluster's snapshots and log as objects in a [`Bucket`], from which any kept moment can be
//! restored.
//!
//! ```text
//! lineage-000001/bases/…     full copies of the state, each a snapshot with its segments, in parts
//! lineage-000001/log/…       numbered objects with committed entries; each continues the one before it
//! lineage-000002/…           the same, after a restore or after entries were lost
//! ```
//!
//! A *base* is a full copy of the state. A *point* is a log index with its revision and time. To *ship* entries is to
//! upload them, and a write is *safe* once it can be restored from the backup.
//!
//! Always true:
//!
//! - Objects are created and deleted, never overwritten.
//! - A lineage is one history without a gap. Its next log object has one name, which only one writer can create, and
//!   a writer continues an object only if its own log has that object's last entries. So two clusters never share a
//!   lineage, even if one is a copy of the other.
//! - A lineage is open until its successor closes it. No cluster closes a lineage to which another is still adding
//!   objects, and none deletes another cluster's lineage.
//! - A base counts once its last object exists, which is written after all others were read back, and after the log
//!   has reached it.
//! - Each object has a checksum that covers its name. No content of an object can make this crate panic.
//! - A restore gives the state that was asked for, or an error.
//!
//! Reading order: `archiver` is one member's part, whose `loops` run the rest. `shipper` writes the log, `base_manager` the bases,
//! and `expiry` deletes old ones if `agreement` allows it. `check` and `verifier` confirm that the latest state can be
//! restored, `tracker` says what is safe, and `timeline` dates the entries. `replay` restores the lineage that `history`
//! finds, and `survey` lists and verifies. Below them are `archive`, `provenance`, `names`, `objects`, `envelope` and `keys`.
//! `docs/internals/formats/archive.md` describes the formats.
//!
//! Left out: threads, clocks and the protocols of the clouds. This crate is a part of `quorate`. What that crate does not
//! re-export may change in any release.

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
mod key_line;
mod keys;
mod loops;
mod names;
mod objects;
mod policy;
mod provenance;
mod replay;
mod shipper;
mod survey;
mod timeline;
mod tracker;
mod verifier;

pub use archive::{Archive, Progress, Watch};
pub use archiver::{Archiver, Hurry, Setup};
pub use bucket::{Bucket, BucketError, Creation, Listing, Object};
pub use error::{ArchiveError, Damage};
pub use keys::{Keys, KeysError};
pub use loops::{BaseLoop, SaveLoop, ShipLoop};
pub use objects::{Point, rfc3339};
pub use policy::Policy;
pub use replay::{Goal, Moment, Replayed, Workspace};
pub use survey::{Loss, Span, Survey};
pub use tracker::BackupProblem;
