//! Distinguishes a backup directory whose volume is not mounted from one that has never been used.
//!
//! Both are empty, and a member without data has no record of an earlier backup. The only remaining evidence is the
//! system's table of the file systems that it mounts at boot.

use std::fs;
use std::path::{Path, PathBuf};

/// Returns a mount point at or above `directory` that is listed in `/etc/fstab`, but has nothing mounted on it. Returns
/// `None` if `directory` is not a local directory, or the system does not have these tables.
pub(super) fn missing_mount(directory: &Path) -> Option<PathBuf> {
    let directory = fs::canonicalize(directory).ok()?;
    let configured = fs::read_to_string("/etc/fstab").ok()?;
    let mounted = fs::read_to_string("/proc/self/mounts").ok()?;
    find_missing(&directory, &configured, &mounted)
}

fn find_missing(directory: &Path, configured: &str, mounted: &str) -> Option<PathBuf> {
    // The root directory is not listed as mounted in a chroot.
    let mut required =
        mount_points(configured).filter(|point| point.parent().is_some() && directory.starts_with(point));
    required.find(|point| !mount_points(mounted).any(|present| present == *point))
}

/// Parses the format of fstab(5), and skips the file systems that are mounted only on request.
fn mount_points(table: &str) -> impl Iterator<Item = PathBuf> {
    table.lines().filter_map(|line| {
        let [device, point, _kind, options, ..] = Vec::from_iter(line.split_whitespace())[..] else {
            return None;
        };
        let is_skipped = device.starts_with('#') || options.split(',').any(|option| option == "noauto");
        (!is_skipped).then(|| PathBuf::from(point.replace("\\040", " ")))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_configured_mount_above_the_directory_is_missing() {
        let directory = Path::new("/mnt/our backups/quorate");
        let entry = "nas:/backups /mnt/our\\040backups nfs defaults 0 0";
        assert_eq!(
            find_missing(directory, entry, ""),
            Some("/mnt/our backups".into())
        );
        assert_eq!(find_missing(directory, entry, entry), None);
        for ignored in [
            "#nas:/ /mnt nfs defaults",
            "nas:/ /mnt nfs rw,noauto",
            "nas:/ /mnt/our nfs rw",
            "/dev/sda / ext4 rw",
            "truncated",
        ] {
            assert_eq!(find_missing(directory, ignored, ""), None, "{ignored}");
        }
    }
}
