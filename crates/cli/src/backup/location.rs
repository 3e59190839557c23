//! Finds the backup that a command refers to, and its key.

use crate::local_member::service::{self, ServiceEnvironment};
use crate::selection;
use anyhow::Context;
use quorate_ctl::endpoint::without_user;
use quorate_operations::cluster_file::ClusterFile;
use quorate_operations::terminal::output;
use quorate_server::archive::{ArchiveConfig, ArchiveError};
use std::env;
use std::ffi::OsStr;
use std::path::{Path, PathBuf};

/// A backup's URL, and the key file or cluster file that decrypts it.
pub(crate) struct Location {
    url: String,
    key_file: Option<PathBuf>,
    /// The file that has supplied the URL.
    source: Option<PathBuf>,
}

impl Location {
    /// Takes what the arguments omit from the cluster file. `cluster_file` is the value of the flag or its variable.
    pub(crate) fn find(
        url: Option<&str>,
        key_file: Option<&Path>,
        cluster_file: Option<&Path>,
    ) -> anyhow::Result<Self> {
        // A flag overrides variables, which may name the backup of another cluster.
        let flag = cluster_file.filter(|path| !selection::is_cluster_file_variable(path));
        let is_overridden = |variable: &str, value: &OsStr| {
            flag.is_some() && env::var_os(variable).is_some_and(|set| set == value)
        };
        let url = url.filter(|url| !is_overridden("QUORATE_BACKUP_URL", url.as_ref()));
        let key_file = key_file.filter(|path| !is_overridden("QUORATE_BACKUP_KEY_FILE", path.as_ref()));

        let Some(url) = url else {
            return Self::of_cluster_file(cluster_file, key_file);
        };
        let key_file = key_file.or(flag).map(Path::to_owned);
        Ok(Self {
            url: url.to_owned(),
            key_file: key_file.or_else(|| cluster_file_that_names(url)),
            source: None,
        })
    }

    /// Like [`Self::find`], but also uses the settings of the local service, and returns `None` if nothing on this
    /// machine names a backup.
    pub(crate) fn search(
        url: Option<&str>,
        key_file: Option<&Path>,
        cluster_file: Option<&Path>,
    ) -> anyhow::Result<Option<Self>> {
        let has_url = |path: PathBuf| anyhow::Ok(ClusterFile::read(&path)?.settings.backup_url.is_some());
        if url.is_some() || selection::cluster_file_path(cluster_file).map_or(Ok(false), has_url)? {
            return Self::find(url, key_file, cluster_file).map(Some);
        }
        let Some(service) = ServiceEnvironment::read() else {
            return Ok(None);
        };
        Ok(service.setting("BACKUP_URL").map(|url| Self {
            url: url.to_owned(),
            key_file: key_file
                .or(service.setting("BACKUP_KEY_FILE").map(Path::new))
                .map(Path::to_owned),
            source: Some(service::FILE.into()),
        }))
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
                "{} has no backup-url; if the members' flags configure a backup, pass its URL and --key-file. To enable \
                 a backup, see `quorate docs backups`",
                path.display()
            )
        })?;

        Ok(Self {
            url,
            key_file: Some(key_file.unwrap_or(&path).to_owned()),
            source: Some(path),
        })
    }

    /// If this is the backup of the local service, restarts the command with that service's object store credentials.
    pub(crate) fn adopt_service_credentials(&self) -> anyhow::Result<()> {
        if let Some(service) = ServiceEnvironment::read()
            && (service.setting("BACKUP_URL") == Some(&self.url)
                || names_backup(Path::new(crate::install::CLUSTER_FILE), &self.url))
        {
            service.adopt_object_store_variables()?;
        }
        Ok(())
    }

    /// Says which backup the command uses, unless the user has named it.
    pub(crate) fn announce(&self) {
        if let Some(source) = &self.source {
            let url = without_user(&self.url);
            output::print_error(&format!("using the backup {url} from {}", source.display()));
        }
    }

    pub(crate) fn archive(&self) -> Result<ArchiveConfig, ArchiveError> {
        super::archive(&self.url, self.key_file.as_deref())
    }
}

/// The cluster file at hand, if `url` is its backup. Its key would make an unrelated, unencrypted backup unreadable.
fn cluster_file_that_names(url: &str) -> Option<PathBuf> {
    selection::cluster_file_path(selection::named_cluster_file().as_deref())
        .filter(|path| names_backup(path, url))
}

fn names_backup(cluster_file: &Path, url: &str) -> bool {
    // Reading a pipe would consume it.
    if !cluster_file.is_file() {
        return false;
    }
    let own_url = ClusterFile::read(cluster_file)
        .ok()
        .and_then(|file| file.settings.backup_url);
    own_url.is_some_and(|own_url| own_url.trim_end_matches('/') == url.trim_end_matches('/'))
}
