//! Finds the conditions that a running node survives, because its files are already open, but that a restart would not.

use std::path::{Path, PathBuf};

use quorate_raft::NodeId;
use rustix::fs::{Access, AtFlags, CWD, accessat, statvfs};
use rustix::io::Errno;

use super::{Cause, Effect, Finding};
use crate::storage::identity;
use crate::storage::layout::DIRECTORIES;

/// Checks the data directory without writing to it. This call blocks while the disk hangs.
pub(crate) fn check_directory(node: NodeId, data_dir: &Path) -> Vec<Finding> {
    let warning = |cause, detail: String| Finding::new(node, cause, Effect::Warning, detail);
    let inodes = statvfs(data_dir)
        .ok()
        .and_then(|system| inode_shortage(system.f_favail, system.f_files));
    let access = inaccessible_directory(data_dir).map(|path| {
        format!(
            "would fail to restart, because it lacks permission to use {}",
            path.display()
        )
    });

    let obstacle = access.or_else(|| corrupt_identity(data_dir));

    let mut findings = Vec::new();
    findings.extend(inodes.map(|detail| warning(Cause::InodesLow, detail)));
    findings.extend(obstacle.map(|detail| warning(Cause::CannotRestart, detail)));
    findings
}

/// Returns a finding if there is a `problem` with the `files` that a node loads at startup.
#[must_use]
pub fn unusable_files(node: NodeId, files: &str, problem: Option<String>) -> Vec<Finding> {
    let detail = problem.map(|problem| format!("would fail to restart with its {files}: {problem}"));
    Vec::from_iter(detail.map(|detail| Finding::new(node, Cause::CannotRestart, Effect::Warning, detail)))
}

/// A file system without a limit, such as Btrfs, reports a total of zero and therefore never has a shortage.
fn inode_shortage(free: u64, total: u64) -> Option<String> {
    (free < ENOUGH_INODES.min(total.div_ceil(10)))
        .then(|| format!("is running out of inodes: {free} of {total} free"))
}

/// Other checks report a directory that is missing, or a file system that is read-only.
fn inaccessible_directory(data_dir: &Path) -> Option<PathBuf> {
    let needed = Access::READ_OK | Access::WRITE_OK | Access::EXEC_OK;
    std::iter::once(data_dir.to_owned())
        .chain(DIRECTORIES.map(|name| data_dir.join(name)))
        .find(|path| accessat(CWD, path, needed, AtFlags::EACCESS) == Err(Errno::ACCESS))
}

fn corrupt_identity(data_dir: &Path) -> Option<String> {
    // A deleted file is recreated, and a read can fail temporarily.
    let text = std::fs::read(data_dir.join(identity::FILE)).ok()?;
    let error = identity::parse_in(&data_dir.display().to_string(), text).err()?;
    Some(format!("would fail to restart: {error}"))
}

const ENOUGH_INODES: u64 = 1000;
