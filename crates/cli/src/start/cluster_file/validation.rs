//! The checks of a cluster file beyond its syntax. Startup, reload and the restart check all use them.

use super::marker::{self, Markers};
use super::{Applied, retention};
use crate::settings_file::Settings;
use crate::start::{flag_names, values};
use anyhow::{Context, ensure};
use quorate_ctl::cluster_file::ClusterFile;
use quorate_ctl::output::shell_word;
use quorate_server::archive::ArchiveConfig;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::sync::LazyLock;

/// Checks what does not depend on the machine: the values that the file's parser treats as text.
pub(crate) fn check_contents(file: &ClusterFile) -> anyhow::Result<()> {
    static FLAGS: LazyLock<Vec<String>> = LazyLock::new(flag_names);

    values::auto_compaction("periodic", retention(&file.settings))?;
    if let Some(url) = &file.settings.backup_url {
        let location = ArchiveConfig::new(url).context("backup-url")?.url();
        ensure!(
            location.contains("://") || location.starts_with('/'),
            "backup-url is a relative path, which depends on the working directory; use an absolute path"
        );
    }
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

impl Applied {
    /// Checks that this member may use `file`, which was read from the path of its cluster file. Writes nothing.
    pub(in crate::start) fn validate(&self, file: &ClusterFile) -> anyhow::Result<()> {
        check_contents(file)?;
        check_private(&self.path)?;

        let directory = marker::directory_of(&self.path).canonicalize()?;
        let data_dir = self.data_dir.canonicalize();
        ensure!(
            !data_dir.is_ok_and(|data_dir| directory.starts_with(data_dir)),
            "it is inside the data directory {}, so it would be lost together with the data; move it elsewhere",
            self.data_dir.display()
        );

        self.markers().check(file)?;
        // If --cluster-file has changed, the marker is still beside the previous path.
        if let Ok(Some((recorded, _))) = Settings::read(&self.data_dir)
            && let Some(previous) = recorded.cluster_file()
            && marker::path(previous, &self.name).exists()
        {
            Markers::new(previous, &self.name, &self.data_dir).check(file)?;
        }
        Ok(())
    }
}

/// Group access is allowed, so that root can own a file that the service reads.
fn check_private(path: &Path) -> anyhow::Result<()> {
    let mode = path.metadata()?.mode() & 0o777;
    ensure!(
        mode & 0o006 == 0,
        "it contains the cluster secret, but other users can access it (mode {mode:04o}); run `chmod o= {}`, or \
         mount it with mode 0440",
        shell_word(&path.to_string_lossy())
    );
    Ok(())
}
