//! Storage code that exists only for earlier releases.
//!
//! `downgrade` converts a data directory for release 0.1.0, which does not support segment files. `directory_checks`
//! has deprecated functions.

mod directory_checks;
mod downgrade;

#[allow(deprecated, reason = "released names stay available")]
pub use directory_checks::{has_lost_files, used_by};
pub use downgrade::remove_segments;
