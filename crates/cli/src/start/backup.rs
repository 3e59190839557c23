//! The flags of the continuous backup. etcd has none of them.

use anyhow::{Context, ensure};
use clap::Args;
use quorate_server::archive::ArchiveConfig;
use std::path::{Path, PathBuf};
use std::time::Duration;

#[derive(Args)]
#[command(next_help_heading = "Continuous backup")]
#[group(id = "BackupFlags")]
pub(super) struct Flags {
    /// Folder or bucket that every write is copied to within seconds: a path, s3://BUCKET/FOLDER, gs://BUCKET/FOLDER or
    /// az://CONTAINER/FOLDER. All members need the same
    #[arg(long, value_name = "URL", hide_env_values = true)]
    backup_url: Option<String>,
    /// Time for which every revision can be restored. The latest state never expires
    #[arg(long, value_name = "DURATION", default_value = "7d", value_parser = retention)]
    backup_retention: Duration,
    /// File with a random key, as from `openssl rand -hex 32`, that encrypts the backup. Keys in further lines only decrypt
    #[arg(long, value_name = "FILE")]
    backup_key_file: Option<PathBuf>,
    /// Restore the latest backup if no member of --members-file has any data. Otherwise such a cluster waits
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_value_t = false,
        default_missing_value = "true", action = clap::ArgAction::Set)]
    backup_auto_restore: bool,
}

impl Flags {
    /// The backup, if there is one. Its key file and its credentials are checked, and no request is made.
    pub(super) fn archive(
        &self,
        is_managed: bool,
        data_dir: Option<&Path>,
    ) -> anyhow::Result<Option<ArchiveConfig>> {
        let Some(url) = &self.backup_url else {
            let is_expected = self.backup_key_file.is_some() || self.backup_auto_restore;
            ensure!(
                !is_expected,
                "there is no backup without --backup-url: set it, or leave out the other --backup flags"
            );
            return Ok(None);
        };
        ensure!(
            is_managed || !self.backup_auto_restore,
            "--backup-auto-restore needs --members-file; without it, use `quorate backup restore`"
        );
        let archive = crate::backup::archive(url, self.backup_key_file.as_deref()).context("--backup-url")?;
        let absolute = |path: &Path| std::path::absolute(path).ok();
        let paths = absolute(Path::new(&archive.url())).zip(data_dir.and_then(absolute));
        ensure!(
            archive.url().contains("://") || paths.is_none_or(|(backup, data)| !backup.starts_with(data)),
            "--backup-url is in --data-dir, and would be lost with it: name a folder on another disk"
        );
        archive.check()?;
        Ok(Some(
            archive
                .retention(self.backup_retention)
                .auto_restore(self.backup_auto_restore),
        ))
    }
}

fn retention(text: &str) -> Result<Duration, &'static str> {
    let time = quorate_ctl::moment::with_days(text).filter(|time| time.as_secs() >= 2);
    time.ok_or("it must be at least 2s, with the units d, h, m or s, as in 7d or 36h")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_retention_may_have_days() {
        for (text, hours) in [("7d", 168), ("1d12h", 36), ("0.5d", 12), ("60m", 1)] {
            assert_eq!(retention(text), Ok(Duration::from_secs(hours * 3600)), "{text}");
        }
        for text in ["", "0", "7", "d", "7days", "-1d", "1s", "99999999999d"] {
            assert!(retention(text).is_err(), "{text}");
        }
    }
}
