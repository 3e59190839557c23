//! Work that nobody asks for: leases, compaction, readiness, alarms, room on the disk.

pub(crate) mod alarms;
pub(crate) mod announcement;
pub(crate) mod beat;
pub(crate) mod catch_up;
pub(crate) mod compaction;
pub(crate) mod leases;
pub(crate) mod lost_keys;
pub(crate) mod memory_renewals;
pub(crate) mod priority;
pub(crate) mod readiness;
pub(crate) mod renewal_budget;
pub(crate) mod renewals;
pub(crate) mod space;
pub(crate) mod stalled_renewals;
pub(crate) mod tasks;
