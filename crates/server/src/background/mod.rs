//! Work that nobody asks for: leases, compaction, readiness, alarms, room on the disk.

pub(crate) mod alarms;
pub(crate) mod compaction;
pub(crate) mod features;
pub(crate) mod leases;
pub(crate) mod readiness;
pub(crate) mod removal_pace;
pub(crate) mod space;
pub(crate) mod tasks;
