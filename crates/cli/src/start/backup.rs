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
    /// Enable continuous backup, which copies every write to this location within seconds. Accepts a directory
    /// path, s3://BUCKET/PREFIX, gs://BUCKET/PREFIX or az://CONTAINER/PREFIX. Must be the same on all members
    #[arg(long, value_name = "URL", hide_env_values = true)]
    pub(super) backup_url: Option<String>,
    /// How long the continuous backup retains every revision for point-in-time recovery. The latest revision is
    /// always retained
    #[arg(long, value_name = "DURATION", default_value = "7d", value_parser = retention)]
    backup_retention: Duration,
    /// Path to the backup encryption key file. Generate a key with `openssl rand -hex 32`. The first key in the
    /// file encrypts new data; keys on later lines are used only for decryption
    #[arg(long, value_name = "FILE")]
    pub(super) backup_key_file: Option<PathBuf>,
    /// Automatically restore the latest continuous backup if no member in the cluster file or members file has data.
    /// If false, a cluster that has a backup but no data waits instead of starting
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_value_t = false,
        default_missing_value = "true", action = clap::ArgAction::Set)]
    pub(super) backup_auto_restore: bool,
}

impl Flags {
    /// The location and key file of the backup, without any check.
    pub(super) fn location(&self) -> anyhow::Result<Option<ArchiveConfig>> {
        let archive = |url| crate::backup::archive(url, self.backup_key_file.as_deref());
        self.backup_url
            .as_deref()
            .map(archive)
            .transpose()
            .context("--backup-url")
    }

    /// The backup, if there is one. Its key file and its credentials are checked, and no request is made.
    pub(super) fn archive(&self, is_managed: bool, data_dir: &Path) -> anyhow::Result<Option<ArchiveConfig>> {
        let Some(archive) = self.location()? else {
            let is_expected = self.backup_key_file.is_some() || self.backup_auto_restore;
            ensure!(
                !is_expected,
                "--backup-key-file and --backup-auto-restore require --backup-url; set --backup-url or \
                 remove these flags"
            );
            return Ok(None);
        };
        ensure!(
            is_managed || !self.backup_auto_restore,
            "--backup-auto-restore requires --cluster-file or --members-file; to restore a cluster that has neither, \
             use `quorate backup restore`"
        );
        archive.check_location(data_dir).context("invalid backup URL")?;
        archive.check()?;
        Ok(Some(
            archive
                .retention(self.backup_retention)
                .auto_restore(self.backup_auto_restore),
        ))
    }
}

fn retention(text: &str) -> Result<Duration, &'static str> {
    if text
        .strip_suffix('m')
        .is_some_and(|months| months.parse().is_ok_and(|months: u8| months <= 24))
    {
        return Err("could mean minutes or months; write days or seconds, such as 180d or 360s");
    }
    let time = quorate_operations::terminal::moment::with_days(text).filter(|time| time.as_secs() >= 2);
    time.ok_or("must be a duration of at least 2s with the unit d, h, m or s, such as 7d or 36h")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_retention_may_have_days() {
        for (text, hours) in [("7d", 168), ("1d12h", 36), ("0.5d", 12), ("60m", 1)] {
            assert_eq!(retention(text), Ok(Duration::from_secs(hours * 3600)), "{text}");
        }
        for text in ["", "0", "7", "d", "7days", "-1d", "1s", "6m", "99999999999d"] {
            assert!(retention(text).is_err(), "{text}");
        }
    }
}
