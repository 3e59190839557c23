//! The data of a node on its disk, and the directories of this machine that hold it.
//!
//! The log, the snapshots and the files beside them are those of [`quorate_node::storage`]. Here is what needs the
//! operating system: [`inspect`] and [`owner`] look at a directory before a node uses it, and [`OfflineDirectory`]
//! reads one that no node uses.

mod directory;
mod offline;

pub(crate) use directory::{examine, examine_contents, failed, is_used};
pub use directory::{inspect, owner};
#[doc(hidden)]
pub use offline::is_locked;
pub(crate) use offline::is_unlocked;
pub use offline::{OfflineDirectory, OfflineError};
pub use quorate_node::storage::*;
#[doc(hidden)]
pub use quorate_wal::{Disk, OpenMode, OsDisk, create_private, inherit_owner};
