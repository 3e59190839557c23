//! Identifies the place in which this member runs. See [`Placement`].

use std::fs;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, absolute};

use quorate_archive::Placement;

/// Returns `None` on systems without Linux's `/proc`. A successor then always waits for the previous writer's lease.
pub(super) fn of(data_dir: &Path) -> Option<u64> {
    // Unlike the machine ID and the host name, the boot ID differs on a machine that was cloned from a disk image.
    let boot_id = fs::read("/proc/sys/kernel/random/boot_id").ok()?;
    let network_namespace = fs::read_link("/proc/self/ns/net").ok()?;
    let data_dir = absolute(data_dir).ok()?;
    Some(Placement::seat(
        &boot_id,
        network_namespace.as_os_str().as_bytes(),
        data_dir.as_os_str().as_bytes(),
    ))
}
