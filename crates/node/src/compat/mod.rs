//! The code that exists only for release 0.1.0, which knows no segments and so needs snapshots with all values.
//!
//! `export` sends such a snapshot to a member of that release, and `downgrade` leaves one in a data directory. The
//! versions of the peer protocol are in [`crate::codec::frame`].

mod downgrade;
mod export;

pub use downgrade::remove_segments;
pub(crate) use export::Exported;
