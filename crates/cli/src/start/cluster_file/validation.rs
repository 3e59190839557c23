//! The checks of a cluster file beyond its syntax. Startup, reload and the restart check all use them.

use super::retention;
use crate::settings_file::Settings;
use crate::start::{flag_names, values};
use anyhow::ensure;
use quorate_operations::cluster_file::ClusterFile;
use quorate_operations::cluster_file::creation::check_backup_url;
use quorate_operations::cluster_file::marker::{self, Markers};
use quorate_operations::cluster_file::member_file::MemberFile;
use std::sync::LazyLock;

/// Checks what does not depend on the machine: the values that the file's parser treats as text.
pub(crate) fn check_contents(file: &ClusterFile) -> anyhow::Result<()> {
    static FLAGS: LazyLock<Vec<String>> = LazyLock::new(flag_names);

    values::auto_compaction("periodic", retention(&file.settings))?;
    check_backup_url(&file.settings)?;
    for member in file.members() {
        let flag = member.name.replace('_', "-");
        // Single words such as "metrics" are plausible names of machines.
        let is_flag = (flag.contains('-') || flag == "name") && FLAGS.contains(&flag);
        ensure!(
            !is_flag,
            "{:?} is listed as a member, but is a flag of `quorate start`; remove it, and set --{flag} or its \
             environment variable instead",
            member.name
        );
    }
    Ok(())
}

/// The server's part of [`MemberFile::validate`].
pub(super) fn check_for_member(member: &MemberFile, file: &ClusterFile) -> anyhow::Result<()> {
    check_contents(file)?;
    // If --cluster-file has changed, the marker is still beside the previous path.
    if let Ok(Some((recorded, _))) = Settings::read(&member.data_dir)
        && let Some(previous) = recorded.cluster_file()
        && marker::path(previous, &member.name).exists()
    {
        Markers::new(previous, &member.name, &member.data_dir).check(file)?;
    }
    Ok(())
}
