//! A continuous backup: a cluster's snapshots and log as objects in a [`Bucket`], from which any kept moment can be
//! restored.
//!
//! ```text
//! lineage-000001/bases/…     full copies of the state, each a snapshot with its segments, in parts
//! lineage-000001/log/…       numbered objects with committed entries; each continues the one before it
//! lineage-000002/…           the same, after a restore or after entries were lost
//! ```
//!
//! Always true:
//!
//! - Objects are created and deleted, never overwritten.
//! - A lineage is one history without a gap. Its next log object has one name, which only one writer can create, and
//!   a writer continues an object only if its own log has that object's last entries. So two clusters never share a
//!   lineage, even if one is a copy of the other.
//! - A base counts once its last object exists, which is written after all others were read back, and after the log
//!   has reached it.
//! - Each object has a checksum that covers its name. No content of an object can make this crate panic.
//! - A restore gives the state that was asked for, or an error.
//!
//! Reading order: `shipper` writes the log, and `upkeep` the bases, which it also expires; `timeline` dates the entries.
//! `replay` restores, and `survey` lists and verifies. Below them are `archive`, `names`, `objects` and `envelope`.
//! `docs/internals/formats/archive.md` describes the formats.
//!
//! Left out: threads, clocks and the protocols of the clouds. This crate is a part of `quorate`. What that crate does not
//! re-export may change in any release.

#![forbid(unsafe_code)]

mod archive;
mod bucket;
mod envelope;
mod error;
#[cfg(any(test, feature = "fuzzing"))]
pub mod fuzzing;
mod names;
mod objects;
mod replay;
mod shipper;
mod survey;
mod timeline;
mod upkeep;

pub use archive::{Archive, Progress, Watch};
pub use bucket::{Bucket, BucketError, Creation, Listing, Object};
pub use envelope::{Keys, KeysError};
pub use error::{ArchiveError, Damage};
pub use objects::{Point, Writer};
pub use replay::{Goal, Moment, Replayed, Workspace};
pub use shipper::{Head, Shipment, Shipper, Source};
pub use survey::{Loss, Span, Survey};
pub use timeline::Timeline;
pub use upkeep::{HeadState, Member, Policy, Snapshot, Upkeep};
