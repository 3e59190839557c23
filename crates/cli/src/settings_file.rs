//! The file `SETTINGS`, in which a member records how it was started, so that `quorate status` and `quorate recover`
//! need no flags.
//!
//! The file is a JSON object of flag names and values. A starting member reads only the path of its previous cluster
//! file from it.
//!
//! - It contains only the flags in [`VALUE_FLAGS`] and [`PATH_FLAGS`], none of which holds a secret. A reader ignores
//!   all others.
//! - It is not member data: a directory that contains only this file is still unused.
//! - The service user can write it, and root often reads it. So the reader follows no link to it, limits its size, and
//!   returns its owner, with whose permissions the settings must be used.

mod format;

pub(crate) use format::Settings;

use crate::privileges::Owner;
use anyhow::Context;
use clap::ArgMatches;
use format::{BACKUP_URL, CLUSTER_FILE, PATH_FLAGS, REPLICATE_FROM, VALUE_FLAGS};
use quorate_server::archive::ArchiveConfig;
use quorate_wal::{Disk, OpenMode, OsDisk};
use rustix::fs::{Mode, OFlags};
use std::fs::File;
use std::io::{self, Read};
use std::os::unix::fs::MetadataExt;
use std::path::Path;

impl Settings {
    /// Extracts the settings from a parsed `quorate start` command line.
    pub(crate) fn of(matches: &ArgMatches) -> Self {
        let recorded = |flag: &'static str| {
            let raw = matches.try_get_raw(&flag.replace('-', "_")).ok()??.next_back()?;
            let value = raw.to_str().filter(|value| !value.is_empty())?;
            Some((flag, portable_value(flag, value)?))
        };
        VALUE_FLAGS
            .into_iter()
            .chain(PATH_FLAGS)
            .filter_map(recorded)
            .collect()
    }

    /// Keeps only the flags for which `keep` returns true.
    pub(crate) fn retain(&mut self, keep: impl Fn(&str) -> bool) {
        self.0.retain(|flag, _| keep(flag));
    }

    /// Records a member name that was detected instead of given.
    pub(crate) fn set_name(&mut self, name: &str) {
        self.0.insert("name".to_owned(), name.to_owned());
    }

    /// Returns the absolute path of the member's cluster file.
    pub(crate) fn cluster_file(&self) -> Option<&Path> {
        self.0.get(CLUSTER_FILE).map(Path::new)
    }

    /// True if the flags cannot be combined with a cluster file that issues the certificates.
    pub(crate) fn has_external_tls(&self) -> bool {
        let has = |flag| self.0.contains_key(flag);
        let peer_urls = self.0.get("listen-peer-urls");
        let is_plaintext = peer_urls.is_some_and(|urls| urls.contains("http://")) && !has("allow-plaintext");
        has("peer-cert-file") || has("peer-auto-tls") || is_plaintext
    }

    /// True if the member was started with `--replicate-from`.
    pub(crate) fn is_migrating(&self) -> bool {
        self.0.contains_key(REPLICATE_FROM)
    }

    /// Returns the TLS files that are needed to contact the peers.
    pub(crate) fn peer_files(&self) -> impl Iterator<Item = &Path> {
        let flags = PATH_FLAGS
            .into_iter()
            .filter(|flag| flag.starts_with("peer-") || *flag == CLUSTER_FILE);
        flags.filter_map(|flag| self.0.get(flag)).map(Path::new)
    }

    /// Records the settings in a directory that this process has locked. A failure is only logged, because a member
    /// must start on a full disk too.
    pub(crate) fn record(&self, data_dir: &Path) {
        if let Err(error) = self.write(data_dir) {
            tracing::info!(%error, "failed to record this member's settings for `quorate status` and `quorate recover`");
        }
    }

    /// Records the settings of a member that could not start, unless another program or process uses the directory.
    pub(crate) fn record_if_vacant(&self, data_dir: &Path) {
        let is_foreign = quorate::storage::inspect(data_dir).is_err_and(|error| error.damage().is_none());
        if is_foreign {
            return;
        }
        if let Ok(disk) = OsDisk::open(data_dir)
            && let Ok(_lock) = disk.lock()
        {
            self.record(data_dir);
        }
    }

    fn write(&self, data_dir: &Path) -> io::Result<()> {
        let text = self.format();
        let user = rustix::process::geteuid();
        // After the member's user has changed, commands must no longer act as the previous one.
        let is_current = read_regular_file(&data_dir.join(FILE)).is_ok_and(|(found, owner)| {
            found == text.as_bytes() && (user.is_root() || owner.user == user.as_raw())
        });
        if is_current || !data_dir.is_dir() {
            return Ok(());
        }

        let disk = OsDisk::open(data_dir)?;
        let temporary = Path::new(TEMPORARY);
        // A crash may have left this file behind.
        let _ = disk.remove(temporary);
        let written = disk.open(temporary, OpenMode::CreateNew).and_then(|file| {
            file.write_at(0, text.as_bytes())?;
            file.sync_data()?;
            disk.rename(temporary, Path::new(FILE))
        });
        if written.is_err() {
            let _ = disk.remove(temporary);
        }
        written
    }

    /// Reads the settings in a data directory. Returns `None` if it has none.
    ///
    /// # Errors
    /// Fails if the file is unreadable or invalid.
    pub(crate) fn read(data_dir: &Path) -> anyhow::Result<Option<(Self, Owner)>> {
        let path = data_dir.join(FILE);
        let shown = path.display();
        let (bytes, owner) = match read_regular_file(&path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            Err(error) if error.kind() == io::ErrorKind::PermissionDenied => {
                anyhow::bail!(
                    "cannot read {shown}: {error}; run this command as root or as the member's user"
                )
            }
            read => read.with_context(|| format!("cannot read {shown}"))?,
        };
        // The parser's message could quote the file.
        let settings = Self::parse(&bytes).with_context(|| {
            format!("{shown} is corrupt; restart the member to rewrite it, or pass --config-file")
        })?;

        Ok(Some((settings, owner)))
    }
}

/// Returns the value in a form that does not depend on the working directory, and that cannot be a misplaced secret.
fn portable_value(flag: &str, value: &str) -> Option<String> {
    let absolute = |path: &str| {
        std::path::absolute(path)
            .ok()?
            .into_os_string()
            .into_string()
            .ok()
    };
    if flag == REPLICATE_FROM && value.contains('@') {
        return None;
    }
    if flag == BACKUP_URL {
        // The parser rejects URLs with credentials.
        let url = ArchiveConfig::new(value).ok()?.url();
        return if url.contains("://") {
            Some(url)
        } else {
            absolute(&url)
        };
    }
    if !PATH_FLAGS.contains(&flag) {
        return Some(value.to_owned());
    }
    // An operator may have passed a key in place of its path.
    if Path::new(value).exists() {
        absolute(value)
    } else {
        Some(MISSING_FILE.to_owned())
    }
}

/// Returns the contents and the owner of a file. A FIFO or device in its place cannot block the caller.
fn read_regular_file(path: &Path) -> io::Result<(Vec<u8>, Owner)> {
    let flags = OFlags::RDONLY | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC;
    let file = File::from(rustix::fs::open(path, flags, Mode::empty())?);
    let metadata = file.metadata()?;
    if !metadata.is_file() {
        return Err(io::Error::other("it is not a regular file"));
    }
    let mut bytes = Vec::new();
    file.take(MAX_BYTES).read_to_end(&mut bytes)?;
    let owner = Owner {
        user: metadata.uid(),
        group: metadata.gid(),
    };
    Ok((bytes, owner))
}

/// The name of the file.
pub(crate) const FILE: &str = "SETTINGS";
const TEMPORARY: &str = "SETTINGS.tmp";
const MAX_BYTES: u64 = 1 << 20;
const MISSING_FILE: &str = "/nonexistent";

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs;
    use std::os::unix::fs::symlink;

    fn settings(line: &str) -> Settings {
        crate::args::start_options(line.split(' ').map(Into::into), |_| None)
            .unwrap()
            .settings
    }

    #[test]
    fn every_recorded_flag_exists() {
        let definition = crate::args::definition();
        let start = definition.find_subcommand("start").unwrap();
        for flag in VALUE_FLAGS.into_iter().chain(PATH_FLAGS) {
            let found = start.get_arguments().find(|arg| arg.get_long() == Some(flag));
            assert_eq!(found.unwrap().get_id(), &flag.replace('-', "_"));
        }
    }

    #[test]
    fn golden_file_is_read_and_written_unchanged() {
        let golden = include_str!("../tests/golden/SETTINGS");
        let parsed = Settings::parse(golden.as_bytes()).unwrap();
        assert_eq!(parsed.format(), golden);
        let options = crate::args::start_options(parsed.arguments().map(Into::into), |_| None).unwrap();
        assert_eq!(options.name(), "a");
    }

    #[test]
    fn secrets_are_not_recorded() {
        let line = "--backup-url=s3://id:SECRET@bucket --key-file=SECRET --initial-cluster-token=SECRET";
        assert!(!settings(line).format().contains("SECRET"));
    }

    #[test]
    fn paths_are_absolute() {
        let recorded = settings("--backup-url=backups --members-file=Cargo.toml");
        assert_eq!(recorded.arguments().filter(|flag| flag.contains("=/")).count(), 2);
    }

    #[test]
    fn other_flags_in_the_file_are_ignored() {
        let parsed =
            Settings::parse(br#"{"name": "a", "data-dir": "/elsewhere", "config-file": "x"}"#).unwrap();
        assert_eq!(Vec::from_iter(parsed.arguments()), ["--name=a"]);
    }

    #[test]
    fn foreign_and_locked_directories_are_not_written() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path();
        let recorded = settings("--name=a");

        fs::write(path.join("PG_VERSION"), "17").unwrap();
        recorded.record_if_vacant(path);
        assert_eq!(fs::read_dir(path).unwrap().count(), 1);
        fs::remove_file(path.join("PG_VERSION")).unwrap();

        let lock = OsDisk::open(path).unwrap().lock().unwrap();
        recorded.record_if_vacant(path);
        assert_eq!(Settings::read(path).unwrap(), None);
        drop(lock);

        recorded.record_if_vacant(path);
        assert_eq!(Settings::read(path).unwrap().unwrap().0, recorded);
        quorate::storage::inspect(path).unwrap();
    }

    #[test]
    fn links_are_refused() {
        let directory = tempfile::tempdir().unwrap();
        let private = directory.path().join("private");
        fs::write(&private, settings("--name=a").format()).unwrap();
        let link = directory.path().join(FILE);
        symlink(&private, &link).unwrap();
        assert!(Settings::read(directory.path()).is_err());
    }
}
