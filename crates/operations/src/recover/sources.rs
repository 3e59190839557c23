//! Opens the sources that the command line names, and sets up the [`Surveyor`] with them. Changes nothing.

use super::{Options, Program, revisions};
use crate::privileges::read_as_operator;
use crate::terminal::output;
use anyhow::{Context, anyhow, bail, ensure};
use quorate::archive::ArchiveConfig;
use quorate::recovery::{Condition, Data, LocalMember, RecoveryError, Source, SourceId, Surveyor, inspect};
use quorate::storage::{Disk, OfflineDirectory, OfflineError, OsDisk};
use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, IsTerminal, Seek};
use std::os::fd::AsRawFd;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use tokio::task::block_in_place;

/// The local member, the continuous backup, and the paths that the operator has named.
pub struct Sources {
    pub client: LocalMember,
    pub backup: Option<BackupLocation>,
    /// True if the examined backup location is the one to which the local member writes.
    pub examines_own_backup: bool,
    /// By the name on the command line.
    pub paths: BTreeMap<String, LocalCopy>,
}

/// The continuous backup. It is read with the permissions of whoever has chosen its location.
#[derive(Clone)]
pub struct BackupLocation {
    config: ArchiveConfig,
    is_from_command_line: bool,
}

impl BackupLocation {
    pub fn read<T: Send>(&self, work: impl FnOnce(&ArchiveConfig) -> T + Send) -> T {
        if self.is_from_command_line {
            read_as_operator(|| work(&self.config))
        } else {
            work(&self.config)
        }
    }
}

/// A source on this machine that no member uses.
#[derive(Clone)]
pub enum LocalCopy {
    Directory(PathBuf),
    File(PathBuf),
    /// A snapshot file from a pipe. The temporary file has no name, so that no exit can leave it behind.
    Piped(Arc<File>),
}

impl Sources {
    /// Reads the files and directories on the command line.
    pub(super) fn open(program: &impl Program, options: &Options) -> anyhow::Result<(Self, Surveyor)> {
        let member = &program.local_member();
        let (locations, paths): (Vec<_>, Vec<_>) =
            options.source.iter().partition(|name| is_backup_location(name));
        let backup = select_backup(member, options, &locations)?;
        let mut client = member.clone();
        client.backup = backup.as_ref().map(|backup| backup.config.clone());

        let mut surveyor = Surveyor::new(client.clone());
        let both = client.backup.as_ref().zip(member.backup.as_ref());
        let examines_own_backup = both.is_some_and(|(examined, own)| is_same_location(examined, own));
        // The examined one has the key from the command line.
        if !examines_own_backup {
            surveyor.own_backup.clone_from(&member.backup);
        }
        surveyor.abandoned = options.abandon.iter().cloned().collect();
        surveyor.requested_lineage = options.lineage;
        surveyor.backup_timeout = options.backup_timeout;
        surveyor.probe = program.probe();
        if backup.as_ref().is_some_and(|backup| backup.is_from_command_line) {
            surveyor.with_backup_access = |read| read_as_operator(read);
            if let Some(own) = own_backup(member, options) {
                let replaced = block_in_place(|| describe_replaced_backup(&own, options.backup_timeout));
                surveyor.copies.extend(replaced);
            }
        }

        let mut sources = Self {
            examines_own_backup,
            client,
            backup,
            paths: BTreeMap::new(),
        };
        for name in paths {
            sources.add_path(name, &mut surveyor, program)?;
        }
        Ok((sources, surveyor))
    }

    /// Reads a snapshot file or a data directory, and includes it in later surveys.
    pub(super) fn add_path(
        &mut self,
        name: &str,
        surveyor: &mut Surveyor,
        program: &impl Program,
    ) -> anyhow::Result<()> {
        if self.paths.contains_key(name) {
            return Ok(());
        }
        let examine = || {
            let copy = LocalCopy::open(name)?;
            let data = copy.describe(program)?;
            anyhow::Ok((copy, data))
        };
        let (copy, data) = block_in_place(|| read_as_operator(examine))
            .with_context(|| format!("cannot use {name:?} as a source"))?;
        self.paths.insert(name.to_owned(), copy);
        surveyor.copies.push(Source {
            id: SourceId::Path(name.to_owned()),
            data,
        });
        // The order of the flags must not affect the plan.
        surveyor.copies.sort_by(|one, other| one.id.cmp(&other.id));
        Ok(())
    }
}

/// Adds the flags that help to the error of a survey.
pub(super) fn with_advice(error: RecoveryError) -> anyhow::Error {
    if matches!(error, RecoveryError::Backup { .. }) {
        anyhow!(
            "{error}. Use --key-file to select a key, or --ignore-backup to recover without the writes that only \
             the backup has"
        )
    } else {
        error.into()
    }
}

fn own_backup(member: &LocalMember, options: &Options) -> Option<ArchiveConfig> {
    let uses_running_cluster = options.replace.is_some() || options.switchover.is_some();
    member
        .backup
        .clone()
        .filter(|_| !options.ignore_backup && !uses_running_cluster)
}

/// The new cluster takes over this backup, so the plan must account for its writes and revisions. It is no candidate.
fn describe_replaced_backup(own: &ArchiveConfig, timeout: Duration) -> Option<Source> {
    let lineages = own.sources(timeout).inspect_err(|error| {
        output::print_error(&format!(
            "warning: the member's own backup location {} was not examined: {error}",
            own.url()
        ));
    });
    let mut states = lineages.ok()?.into_iter().map(|lineage| lineage.data);
    let mut data = states.find(Data::is_restorable)?;
    data.condition = Condition::Retired;
    Some(Source {
        id: SourceId::Backup(None),
        data,
    })
}

fn select_backup(
    member: &LocalMember,
    options: &Options,
    locations: &[&String],
) -> anyhow::Result<Option<BackupLocation>> {
    ensure!(
        locations.len() <= 1,
        "only one --source can be a continuous backup location"
    );
    let own = own_backup(member, options);
    let named = locations.first().map(|url| ArchiveConfig::new(url)).transpose()?;
    let (mut config, is_from_command_line) = match (own, named) {
        (Some(own), Some(named)) if !is_same_location(&own, &named) => (named, true),
        (Some(own), _) => (own, false),
        (None, Some(named))
            if member
                .backup
                .as_ref()
                .is_some_and(|own| is_same_location(own, &named)) =>
        {
            (member.backup.clone().unwrap_or(named), false)
        }
        (None, Some(named)) => (named, true),
        (None, None) => return Ok(None),
    };
    if let Some(file) = &options.key_file {
        config = read_as_operator(|| config.load_key_file(file)).context("invalid --key-file")?;
    }
    Ok(Some(BackupLocation {
        config,
        is_from_command_line,
    }))
}

/// Symbolic links are not resolved, because the member's own location may be a mount that hangs.
fn is_same_location(one: &ArchiveConfig, other: &ArchiveConfig) -> bool {
    let normalized =
        |config: &ArchiveConfig| std::path::absolute(config.url()).unwrap_or_else(|_| config.url().into());
    normalized(one) == normalized(other)
}

pub(super) fn is_backup_location(name: &str) -> bool {
    let mut entries = read_as_operator(|| fs::read_dir(name))
        .into_iter()
        .flatten()
        .flatten();
    name.contains("://") || entries.any(|entry| entry.file_name().to_string_lossy().starts_with("lineage-"))
}

impl LocalCopy {
    fn open(name: &str) -> anyhow::Result<Self> {
        if name == STDIN {
            ensure!(
                !io::stdin().is_terminal(),
                "standard input is a terminal; redirect a snapshot file to it"
            );
            return Self::buffer(io::stdin());
        }
        let metadata = fs::metadata(name)?;
        if metadata.is_dir() {
            Ok(Self::Directory(name.into()))
        } else if metadata.is_file() {
            Ok(Self::File(name.into()))
        } else {
            bail!("it is neither a file nor a directory; use - to read a snapshot file from standard input")
        }
    }

    fn buffer(mut input: impl io::Read) -> anyhow::Result<Self> {
        let copied = tempfile::tempfile().and_then(|mut file| io::copy(&mut input, &mut file).map(|_| file));
        let file = copied
            .context("cannot write a temporary file; set TMPDIR to a directory with enough free space")?;
        Ok(Self::Piped(Arc::new(file)))
    }

    /// Returns a path from which the copy can be read.
    pub fn path(&self) -> io::Result<PathBuf> {
        match self {
            Self::Directory(path) | Self::File(path) => Ok(path.clone()),
            Self::Piped(file) => {
                // On macOS, opening this path shares the offset.
                file.as_ref().rewind()?;
                Ok(format!("/dev/fd/{}", file.as_raw_fd()).into())
            }
        }
    }

    fn describe(&self, program: &impl Program) -> anyhow::Result<Data> {
        match self {
            Self::Directory(path) => describe_directory(path, program),
            Self::File(_) | Self::Piped(_) => program.describe_file(&self.path()?),
        }
    }
}

fn describe_directory(path: &Path, program: &impl Program) -> anyhow::Result<Data> {
    // This holds the directory's lock. Corruption is left to the inspection, which reports it as a condition.
    let opened = OfflineDirectory::open(path);
    ensure!(
        !matches!(opened, Err(OfflineError::InUse(_))),
        "a running member is using it; this cluster's members are examined without --source"
    );
    let disk: Arc<dyn Disk> = Arc::new(OsDisk::open(path)?);
    let mut data =
        inspect::copy(&disk)?.context("it contains neither a member's data nor a continuous backup")?;
    revisions::replay(path, &mut data, program);
    Ok(data)
}

/// The name of standard input as a source.
pub(super) const STDIN: &str = "-";
