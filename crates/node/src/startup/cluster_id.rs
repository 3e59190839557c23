//! The id under which a library's node runs: that of its settings, or one that a restore has derived from it.
//!
//! ```text
//! the id of a restored cluster     a hash of the id in the settings: 32 bits | the checksum of the backup: 32 bits
//! ```
//!
//! So the members that were restored from one backup agree without contact, they refuse the members of the old cluster,
//! and their settings stay as they were.

use crate::codec::frame::ClusterId;

/// The id of a cluster whose settings name none.
pub const DEFAULT: ClusterId = ClusterId(1);

/// The id of the cluster with this name: its FNV-1a hash.
#[must_use]
pub fn of_name(name: &str) -> ClusterId {
    let add = |hash: u64, byte| (hash ^ u64::from(byte)).wrapping_mul(0x0000_0100_0000_01b3);
    ClusterId(name.bytes().fold(0xcbf2_9ce4_8422_2325, add))
}

/// The id of a cluster with the id `configured` in its settings, after a restore from the backup with this checksum.
#[must_use]
pub fn restored(configured: ClusterId, checksum: u32) -> ClusterId {
    ClusterId(family(configured) << 32 | u64::from(checksum))
}

/// True if a cluster with the id `configured` in its settings can have the id `found`.
#[must_use]
pub fn belongs_to(found: ClusterId, configured: ClusterId) -> bool {
    found == configured || found.0 >> 32 == family(configured)
}

/// Returns `found` if it [belongs to](belongs_to) the configured cluster, and otherwise the configured ID.
pub(super) fn adopt(found: ClusterId, configured: ClusterId) -> ClusterId {
    if belongs_to(found, configured) {
        found
    } else {
        configured
    }
}

/// Never 0, so that no small id is taken for that of a restored cluster.
fn family(configured: ClusterId) -> u64 {
    u64::from(crc32c::crc32c(&configured.0.to_le_bytes()) | 1 << 31)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The ids are in data directories.
    #[test]
    fn derived_ids_never_change() {
        assert_eq!(of_name("foobar"), ClusterId(0x8594_4171_f739_67e8));
        assert_eq!(restored(DEFAULT, 7), ClusterId(0xc514_cfad_0000_0007));
        assert!(belongs_to(restored(DEFAULT, 7), DEFAULT));
        assert!(!belongs_to(restored(DEFAULT, 7), ClusterId(2)));
        assert!(!belongs_to(ClusterId(2), DEFAULT));
    }
}
