//! Examines everything that a cluster could be recovered from. Changes nothing.

use super::{Options, revisions};
use crate::local_member::LocalMember;
use crate::privileges::read_as_operator;
use anyhow::{Context, bail, ensure};
use quorate::archive::{ArchiveConfig, ArchiveError, Catalog};
use quorate::recovery::{
    self, Activity, Condition, Data, LogSummary, Source, SourceId, Survey, Unreachable, inspect,
};
use quorate::storage::{Disk, OfflineDirectory, OfflineError, OsDisk};
use quorate_ctl::output;
use quorate_server::{Backup, HashCheck};
use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io::{self, IsTerminal, Seek};
use std::os::fd::AsRawFd;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::task::{block_in_place, spawn_blocking};

/// The members, the continuous backup, and the paths that the operator has named.
pub(super) struct Sources {
    pub(super) client: recovery::LocalMember,
    member: LocalMember,
    pub(super) backup: Option<BackupLocation>,
    backup_timeout: Duration,
    requested_lineage: Option<u64>,
    /// The latest state in the member's own backup location, if `--source` names another one.
    replaced_backup: Option<Source>,
    /// True if the last survey has reached all members, and none of them belongs to a cluster in the backup.
    is_written_elsewhere: bool,
    /// The backup's lineages or the reason why it is unreachable, once it has been examined.
    lineages: Option<Result<Catalog, String>>,
    /// The time at which the backup was last examined.
    examined_at: Instant,
    /// The wait before it is examined again.
    backup_pause: Duration,
    abandoned: BTreeSet<String>,
    /// By the name on the command line.
    pub(super) paths: BTreeMap<String, (LocalCopy, Data)>,
}

/// The continuous backup. It is read with the permissions of whoever has chosen its location.
#[derive(Clone)]
pub(super) struct BackupLocation {
    config: ArchiveConfig,
    is_from_command_line: bool,
}

impl BackupLocation {
    pub(super) fn read<T: Send>(&self, work: impl FnOnce(&ArchiveConfig) -> T + Send) -> T {
        if self.is_from_command_line {
            read_as_operator(|| work(&self.config))
        } else {
            work(&self.config)
        }
    }
}

/// A source on this machine that no member uses.
#[derive(Clone)]
pub(super) enum LocalCopy {
    Directory(PathBuf),
    File(PathBuf),
    /// A snapshot file from a pipe. The temporary file has no name, so that no exit can leave it behind.
    Piped(Arc<File>),
}

impl Sources {
    /// Reads the files and directories on the command line.
    pub(super) fn open(member: &LocalMember, options: &Options) -> anyhow::Result<Self> {
        let (locations, paths): (Vec<_>, Vec<_>) =
            options.source.iter().partition(|name| is_backup_location(name));
        let mut sources = Self {
            client: member.recovery_client(),
            member: member.clone(),
            backup: select_backup(member, options, &locations)?,
            backup_timeout: options.backup_timeout,
            requested_lineage: options.lineage,
            replaced_backup: None,
            is_written_elsewhere: false,
            lineages: None,
            examined_at: Instant::now(),
            backup_pause: Duration::ZERO,
            abandoned: options.abandon.iter().cloned().collect(),
            paths: BTreeMap::new(),
        };
        if sources
            .backup
            .as_ref()
            .is_some_and(|backup| backup.is_from_command_line)
            && let Some(own) = own_backup(member, options)
        {
            sources.replaced_backup =
                block_in_place(|| describe_replaced_backup(&own, options.backup_timeout));
        }
        for name in paths {
            sources.add_path(name)?;
        }
        Ok(sources)
    }

    /// True if the examined backup location is the one to which the local member writes.
    pub(super) fn examines_own_backup(&self) -> bool {
        let both = self.backup.as_ref().zip(self.member.options.backup.as_ref());
        both.is_some_and(|(examined, own)| is_same_location(&examined.config, own))
    }

    /// Reads a snapshot file or a data directory, and includes it in later surveys.
    pub(super) fn add_path(&mut self, name: &str) -> anyhow::Result<()> {
        if !self.paths.contains_key(name) {
            let examine = || {
                let copy = LocalCopy::open(name)?;
                let data = copy.describe()?;
                anyhow::Ok((copy, data))
            };
            let examined = block_in_place(|| read_as_operator(examine))
                .with_context(|| format!("cannot use {name:?} as a source"))?;
            self.paths.insert(name.to_owned(), examined);
        }
        Ok(())
    }

    /// Makes the next survey examine the backup again, unless that would only repeat a timeout.
    pub(super) fn refresh_backup(&mut self) {
        // In a drill, the original cluster keeps extending its backup, so no plan would ever stay valid.
        if !self.is_written_elsewhere {
            self.lineages.take_if(|lineages| lineages.is_ok());
        }
    }

    /// Like [`Self::refresh_backup`], but first gives a running cluster the time to extend the backup.
    pub(super) fn watch_backup(&mut self) {
        self.backup_pause = WATCH_TIME.saturating_sub(self.examined_at.elapsed());
        self.refresh_backup();
    }

    pub(super) async fn survey(&mut self) -> anyhow::Result<Survey> {
        let mut survey = self.survey_once().await?;
        if survey.backup_ahead().is_some() {
            // The members may have written those entries since they reported. The backup is not read again.
            survey = self.survey_once().await?;
            survey.was_backup_read_first = true;
        }
        Ok(survey)
    }

    async fn survey_once(&mut self) -> anyhow::Result<Survey> {
        if self.lineages.is_none() {
            self.examined_at = Instant::now();
        }
        let (mut survey, lineages) = tokio::try_join!(self.survey_members(), self.survey_backup())?;
        survey.abandoned.clone_from(&self.abandoned);
        survey.requested_lineage = self.requested_lineage;
        match self.lineages.insert(lineages).clone() {
            Ok(catalog) => {
                survey.external = catalog.sources_for(&survey);
                self.is_written_elsewhere = is_written_elsewhere(&survey);
                survey.external.extend(self.replaced_backup.clone());
            }
            Err(reason) => survey.unreachable.push(Unreachable {
                id: SourceId::Backup(None),
                reason,
                is_older_release: false,
            }),
        }
        survey
            .external
            .extend(self.paths.iter().map(|(name, (_, data))| Source {
                id: SourceId::Path(name.clone()),
                data: data.clone(),
            }));
        Ok(survey)
    }

    async fn survey_members(&self) -> anyhow::Result<Survey> {
        let started = Instant::now();
        let mut survey = self.client.survey_for_plan().await?;
        while has_leader_without_quorum(&survey) && started.elapsed() < LEADER_TIMEOUT {
            tokio::time::sleep(RETRY_PAUSE).await;
            survey = self.client.survey_for_plan().await?;
        }
        let deadline = Instant::now() + CLIENT_PORT_TIMEOUT;
        self.member.check_client_ports(&mut survey, deadline.into()).await;
        Ok(survey)
    }

    async fn survey_backup(&self) -> anyhow::Result<Result<Catalog, String>> {
        if let Some(lineages) = &self.lineages {
            return Ok(lineages.clone());
        }
        let Some(backup) = self.backup.clone() else {
            return Ok(Ok(Catalog::default()));
        };
        tokio::time::sleep(self.backup_pause).await;
        let url = backup.config.url();
        let timeout = self.backup_timeout;
        let requested = self.requested_lineage;
        match spawn_blocking(move || backup.read(|config| config.catalog(requested, timeout))).await? {
            // A volume that is not mounted looks like this too.
            Ok(lineages) if lineages.is_empty() => {
                Ok(Err(format!("{url} contains no backup, or is not mounted")))
            }
            Ok(lineages) => Ok(Ok(lineages)),
            Err(ArchiveError::Bucket(error)) => Ok(Err(format!("{url}: {error}"))),
            Err(error) => bail!(
                "cannot read the continuous backup at {url}: {error}. Use --key-file to select a key, or \
                 --ignore-backup to recover without the writes that only the backup has"
            ),
        }
    }
}

/// A member believes in a lost leader until its election timeout, and the cluster would look healthy until then.
fn has_leader_without_quorum(survey: &Survey) -> bool {
    let serving = survey
        .reports
        .values()
        .filter(|report| report.activity == Activity::Serving);
    let memberships = Vec::from_iter(serving.filter_map(|report| report.current()?.membership.as_ref()));
    let is_serving = |voter| memberships.iter().any(|(node, _)| *node == voter);
    memberships
        .iter()
        .any(|(_, members)| !members.has_quorum(is_serving))
}

fn is_written_elsewhere(survey: &Survey) -> bool {
    let is_writer = |cluster| {
        survey
            .external
            .iter()
            .any(|lineage| lineage.data.cluster() == Some(cluster))
    };
    let mut clusters = survey.reports.values().filter_map(|report| report.cluster());
    super::show::unreachable_members(survey).is_empty() && !clusters.any(is_writer)
}

fn own_backup(member: &LocalMember, options: &Options) -> Option<ArchiveConfig> {
    let uses_running_cluster = options.replace.is_some() || options.switchover.is_some();
    member
        .options
        .backup
        .clone()
        .filter(|_| !options.ignore_backup && !uses_running_cluster)
}

/// The new cluster continues this backup, so the plan must account for its writes and revisions. It is no candidate.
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
    pub(super) fn path(&self) -> io::Result<PathBuf> {
        match self {
            Self::Directory(path) | Self::File(path) => Ok(path.clone()),
            Self::Piped(file) => {
                // On macOS, opening this path shares the offset.
                file.as_ref().rewind()?;
                Ok(format!("/dev/fd/{}", file.as_raw_fd()).into())
            }
        }
    }

    fn describe(&self) -> anyhow::Result<Data> {
        match self {
            Self::Directory(path) => describe_directory(path),
            Self::File(_) | Self::Piped(_) => describe_file(&self.path()?),
        }
    }
}

fn describe_directory(path: &Path) -> anyhow::Result<Data> {
    // This holds the directory's lock. Corruption is left to the inspection, which reports it as a condition.
    let opened = OfflineDirectory::open(path);
    ensure!(
        !matches!(opened, Err(OfflineError::InUse(_))),
        "a running member is using it; this cluster's members are examined without --source"
    );
    let disk: Arc<dyn Disk> = Arc::new(OsDisk::open(path)?);
    let mut data =
        inspect::copy(&disk)?.context("it contains neither a member's data nor a continuous backup")?;
    revisions::replay(path, &mut data);
    Ok(data)
}

fn describe_file(path: &Path) -> anyhow::Result<Data> {
    let file = match Backup::open(path, HashCheck::Required) {
        Err(quorate_server::BackupError::NoHash { .. }) => {
            bail!("it is truncated, or is not a snapshot file")
        }
        opened => opened?,
    };
    let status = file.status()?;
    let mut data = Data::default();
    data.revision = Some(status.revision.unsigned_abs());
    data.required_bytes = status.total_size;
    if let Some(position) = file.position() {
        data.revision = data.revision.max(Some(position.ancestry.first_revision));
        data.ancestry = position.ancestry;
        data.log = Some(LogSummary {
            cluster: position.cluster,
            last: position.last,
            committed: position.committed,
            term_starts: Vec::new(),
        });
    }
    Ok(data)
}

/// The name of standard input as a source.
pub(super) const STDIN: &str = "-";
/// Several default election timeouts. A leader that outlasts it has a quorum that this machine cannot reach.
const LEADER_TIMEOUT: Duration = Duration::from_secs(6);
/// Several uploads of a busy cluster. Waiting for the heartbeat of an idle one would delay a failover too much.
const WATCH_TIME: Duration = Duration::from_secs(3);
/// Equal to the survey's timeout for a peer port.
const CLIENT_PORT_TIMEOUT: Duration = Duration::from_millis(1500);
const RETRY_PAUSE: Duration = Duration::from_millis(100);
