//! Finds the backup that a command refers to, and its key.

use crate::local_member::service::ServiceEnvironment;
use crate::selection;
use anyhow::Context;
use quorate_ctl::cluster_file::ClusterFile;
use quorate_server::archive::{ArchiveConfig, ArchiveError};
use std::path::{Path, PathBuf};

/// A backup's URL, and the key file or cluster file that decrypts it.
pub(super) struct Location {
    url: String,
    pub(super) key_file: Option<PathBuf>,
}

impl Location {
    /// Takes what the arguments omit from the cluster file. `cluster_file` is the value of the flag or its variable.
    pub(super) fn find(
        url: Option<&str>,
        key_file: Option<&Path>,
        cluster_file: Option<&Path>,
    ) -> anyhow::Result<Self> {
        let Some(url) = url else {
            return Self::of_cluster_file(cluster_file, key_file);
        };
        let flag = cluster_file.filter(|path| !selection::is_cluster_file_variable(path));
        let key_file = key_file.or(flag).map(Path::to_owned);
        Ok(Self {
            url: url.to_owned(),
            key_file: key_file.or_else(|| cluster_file_that_names(url)),
        })
    }

    fn of_cluster_file(given: Option<&Path>, key_file: Option<&Path>) -> anyhow::Result<Self> {
        let path = selection::cluster_file_path(given).context(
            "found no cluster.conf in this directory; pass the cluster file with --cluster-file, or the backup's URL",
        )?;
        let file = ClusterFile::read(&path)?;
        if given.is_none_or(selection::is_cluster_file_variable) {
            selection::check_cluster_file(&path, &file)?;
        }
        let url = file.settings.backup_url.with_context(|| {
            format!(
                "{} has no backup-url; set it (see `quorate docs backups`), or pass the backup's URL",
                path.display()
            )
        })?;

        if path == Path::new(crate::install::CLUSTER_FILE)
            && let Some(service) = ServiceEnvironment::read()
        {
            service.adopt_object_store_variables()?;
        }
        Ok(Self {
            url,
            key_file: Some(key_file.map_or(path, Path::to_owned)),
        })
    }

    pub(super) fn archive(&self) -> Result<ArchiveConfig, ArchiveError> {
        super::archive(&self.url, self.key_file.as_deref())
    }
}

/// The cluster file at hand, if `url` is its backup. Its key would make an unrelated, unencrypted backup unreadable.
fn cluster_file_that_names(url: &str) -> Option<PathBuf> {
    // A pipe can be read only once.
    let path = selection::cluster_file_path(selection::named_cluster_file().as_deref())
        .filter(|path| path.is_file())?;
    let own_url = ClusterFile::read(&path).ok()?.settings.backup_url?;
    (own_url.trim_end_matches('/') == url.trim_end_matches('/')).then_some(path)
}
