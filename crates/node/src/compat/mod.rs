//! The code that exists only for earlier releases. 0.1.0 knows no segments and so needs snapshots with all values.
//!
//! `export` sends such a snapshot to a member of that release, and `downgrade` leaves one in a data directory. The
//! versions of the peer protocol are in [`crate::codec::frame`].

mod directory_checks;
mod downgrade;
mod export;

#[allow(deprecated, reason = "released names stay available")]
pub use directory_checks::{has_lost_files, used_by};
pub use downgrade::remove_segments;
pub(crate) use export::Exported;
