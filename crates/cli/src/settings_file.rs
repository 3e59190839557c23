//! The file `SETTINGS`, in which a member records how it was started, so that `quorate status` and `quorate recover`
//! need no flags.
//!
//! The file is a JSON object of flag names and values. A server never reads it.
//!
//! - It contains only the flags in [`VALUE_FLAGS`] and [`PATH_FLAGS`], none of which holds a secret. A reader ignores
//!   all others.
//! - It is not member data: a directory that contains only this file is still unused.
//! - The service user can write it, and root often reads it. So the reader follows no link to it, limits its size, and
//!   refuses paths that are private to another user.

use anyhow::{Context, ensure};
use clap::ArgMatches;
use quorate_server::archive::ArchiveConfig;
use quorate_wal::{Disk, OpenMode, OsDisk};
use rustix::fs::{Mode, OFlags};
use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, Read};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

/// The recorded flags of `quorate start`, by their names without dashes.
#[derive(Clone, Debug, Default, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub(crate) struct Settings(BTreeMap<String, String>);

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

    /// Returns the settings as arguments of `quorate start`.
    pub(crate) fn arguments(&self) -> impl Iterator<Item = String> {
        self.0.iter().map(|(flag, value)| format!("--{flag}={value}"))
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
        let is_current =
            read_regular_file(&data_dir.join(FILE)).is_ok_and(|(found, _)| found == text.as_bytes());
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
    /// Fails if the file is unreadable or invalid, or names a file that its owner cannot access.
    pub(crate) fn read(data_dir: &Path) -> anyhow::Result<Option<Self>> {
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

        let is_trusted = owner == 0 || owner == rustix::process::geteuid().as_raw();
        if !is_trusted {
            for (flag, file) in settings.paths() {
                ensure!(
                    !is_closed_to(owner, &file),
                    "{shown} sets {flag} to {file:?}, which its owner (user ID {owner}) cannot access; correct the \
                     permissions, or pass --config-file"
                );
            }
        }
        Ok(Some(settings))
    }

    fn paths(&self) -> impl Iterator<Item = (&str, PathBuf)> {
        PATH_FLAGS.into_iter().filter_map(|flag| {
            let value = self.0.get(flag)?;
            let path = if flag == BACKUP_URL {
                ArchiveConfig::new(value).ok()?.url()
            } else {
                value.clone()
            };
            Some((flag, PathBuf::from(path)))
        })
    }

    fn format(&self) -> String {
        format!("{:#}\n", serde_json::json!(self))
    }

    fn parse(bytes: &[u8]) -> Option<Self> {
        let Self(mut values) = serde_json::from_slice(bytes).ok()?;
        values.retain(|flag, _| VALUE_FLAGS.contains(&flag.as_str()) || PATH_FLAGS.contains(&flag.as_str()));
        let is_printable = values.values().all(|value| !value.contains(char::is_control));
        (is_printable && values.contains_key("name")).then_some(Self(values))
    }
}

impl FromIterator<(&'static str, String)> for Settings {
    fn from_iter<I: IntoIterator<Item = (&'static str, String)>>(values: I) -> Self {
        let one_line = |value: String| value.replace(char::is_control, " ");
        Self(
            values
                .into_iter()
                .map(|(flag, value)| (flag.to_owned(), one_line(value)))
                .collect(),
        )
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
fn read_regular_file(path: &Path) -> io::Result<(Vec<u8>, u32)> {
    let flags = OFlags::RDONLY | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC;
    let file = File::from(rustix::fs::open(path, flags, Mode::empty())?);
    let metadata = file.metadata()?;
    if !metadata.is_file() {
        return Err(io::Error::other("it is not a regular file"));
    }
    let mut bytes = Vec::new();
    file.take(MAX_BYTES).read_to_end(&mut bytes)?;
    Ok((bytes, metadata.uid()))
}

/// True if the file, or a directory above it, is private to a user other than `user`. Group permissions count as
/// access, because a service manager can add groups that no other process knows about.
fn is_closed_to(user: u32, path: &Path) -> bool {
    let is_private = |path: &Path| {
        fs::metadata(path).is_ok_and(|found| found.uid() != user && found.mode() & GROUP_AND_OTHERS == 0)
    };
    fs::canonicalize(path).is_ok_and(|path| path.ancestors().any(is_private))
}

/// The name of the file.
pub(crate) const FILE: &str = "SETTINGS";
const TEMPORARY: &str = "SETTINGS.tmp";
const MAX_BYTES: u64 = 1 << 20;
const GROUP_AND_OTHERS: u32 = 0o077;
const MISSING_FILE: &str = "/nonexistent";
const BACKUP_URL: &str = "backup-url";

const VALUE_FLAGS: [&str; 19] = [
    "name",
    "listen-peer-urls",
    "listen-client-urls",
    "listen-client-http-urls",
    "listen-metrics-urls",
    "advertise-client-urls",
    "initial-advertise-peer-urls",
    "initial-cluster",
    "initial-witnesses",
    "auto-tls",
    "client-cert-auth",
    "peer-auto-tls",
    "peer-cert-allowed-cn",
    "peer-cert-allowed-hostname",
    "tls-min-version",
    "tls-max-version",
    "cipher-suites",
    "bcrypt-cost",
    "min-password-bytes",
];

const PATH_FLAGS: [&str; 12] = [
    "members-file",
    "cert-file",
    "key-file",
    "trusted-ca-file",
    "peer-cert-file",
    "peer-key-file",
    "peer-client-cert-file",
    "peer-client-key-file",
    "peer-trusted-ca-file",
    "peer-crl-file",
    BACKUP_URL,
    "backup-key-file",
];

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::{PermissionsExt, symlink};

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
        assert_eq!(recorded.paths().filter(|(_, path)| path.is_absolute()).count(), 2);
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
        assert_eq!(Settings::read(path).unwrap(), Some(recorded));
        quorate::storage::inspect(path).unwrap();
    }

    #[test]
    fn links_and_private_files_are_refused() {
        let directory = tempfile::tempdir().unwrap();
        let private = directory.path().join("private");
        fs::write(&private, settings("--name=a").format()).unwrap();
        fs::set_permissions(&private, fs::Permissions::from_mode(0o600)).unwrap();
        let link = directory.path().join(FILE);
        symlink(&private, &link).unwrap();
        assert!(Settings::read(directory.path()).is_err());

        let user = rustix::process::geteuid().as_raw();
        assert!(is_closed_to(user + 1, &link));
        assert!(!is_closed_to(user, &link));
    }
}
