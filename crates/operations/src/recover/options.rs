//! The command line of `recover`, and the commands that its messages suggest.

use super::sources::STDIN;
use crate::Invocation;
use crate::privileges::read_as_operator;
use crate::terminal::Output;
use crate::terminal::moment::{Moment as Time, with_days};
use crate::terminal::output::shell_word;
use clap::Args;
use quorate::archive::{ArchiveConfig, Goal, Moment, rfc3339};
use quorate::recovery::{Intent, SourceId};
use std::path::PathBuf;
use std::time::{Duration, SystemTime};

// The flags that the server and applications share. A doc comment would replace the command's description.
#[derive(Args, Clone, Debug)]
#[group(id = "RecoverOptions")]
pub struct Options {
    #[arg(skip)]
    pub invocation: Invocation,
    /// Also consider this snapshot file (- for standard input), stopped or copied data directory, or continuous backup
    /// location. Can be repeated
    #[arg(long, value_name = "PATH|URL")]
    pub(super) source: Vec<String>,
    /// Continue with the history of this member, with this file or directory, or with the continuous backup, and
    /// discard all writes that it lacks
    #[arg(long, value_name = "NAME|PATH|backup", group = "intent")]
    pub(super) keep: Option<String>,
    /// Return the cluster to this point in the continuous backup: a timestamp such as 2026-01-31T12:00:00Z, or a
    /// duration such as 15m for 15 minutes ago
    #[arg(long, value_name = "TIME", group = "intent", value_parser = TargetTime::parse)]
    time: Option<TargetTime>,
    /// Return the cluster to this revision in the continuous backup
    #[arg(long, value_name = "REVISION", group = "intent")]
    revision: Option<u64>,
    /// Backup lineage (timeline) to restore from, as shown by the `backup list` command
    #[arg(long, value_name = "NUMBER", conflicts_with_all = ["replace", "switchover"])]
    pub(super) lineage: Option<u64>,
    /// Set this member's data aside, and give it a new copy from the running cluster
    #[arg(long, value_name = "NAME", group = "intent")]
    pub(super) replace: Option<String>,
    /// Make this member's site the active one, without losing any write. The other site becomes the standby
    #[arg(long, value_name = "NAME", group = "intent")]
    pub(super) switchover: Option<String>,
    /// Continue without this unreachable member, even if it is running. It stops when it reaches the new cluster or the
    /// backup, and the writes that only it has are lost. Can be repeated
    #[arg(long, value_name = "NAME")]
    pub(super) abandon: Vec<String>,
    /// Recover even if the same command has already done so, or another recovery is unfinished. This can discard the
    /// writes since that recovery
    #[arg(long)]
    pub(super) start_over: bool,
    /// The server's flag of this name, which suggested commands must repeat.
    #[arg(skip)]
    pub restore_credentials: bool,
    /// Path to the key file or cluster file of an encrypted backup [default: the member's key, for its own backup]
    #[arg(long, value_name = "FILE")]
    pub(super) key_file: Option<PathBuf>,
    /// Do not examine the member's continuous backup, even though it may have the newest writes
    #[arg(long, conflicts_with_all = ["time", "revision", "lineage"])]
    pub(super) ignore_backup: bool,
    /// How long to wait while examining the continuous backup. Does not limit the restore
    #[arg(long, value_name = "DURATION", default_value = "5s", value_parser = |text: &str| with_days(text).ok_or("must be a duration such as 30s"))]
    pub(super) backup_timeout: Duration,
    /// Print the plan without executing it
    #[arg(long)]
    pub(super) dry_run: bool,
    /// Execute the plan without asking for confirmation
    #[arg(long, short = 'y')]
    pub(super) yes: bool,
    /// Output format. With json, the plan and the progress are also printed as text on standard error
    #[arg(
        long,
        short = 'w',
        visible_alias = "write-out",
        value_enum,
        default_value = "text"
    )]
    pub(super) output: Output,
}

/// The value of `--time`.
#[derive(Clone, Debug)]
struct TargetTime {
    resolved: SystemTime,
    /// The text on the command line, if it is a duration.
    duration: Option<String>,
}

impl TargetTime {
    fn parse(text: &str) -> Result<Self, &'static str> {
        let time = Time::parse(text)?;
        Ok(Self {
            resolved: time.time(),
            duration: matches!(time, Time::Ago(_)).then(|| text.to_owned()),
        })
    }
}

impl Options {
    /// Returns the value of `--time` if it is a duration, which selects a later instant in each run.
    pub(super) fn duration(&self) -> Option<&str> {
        self.time.as_ref()?.duration.as_deref()
    }

    /// Returns the instant that `--time` selects in this run.
    pub(super) fn timestamp(&self) -> Option<String> {
        self.time.as_ref().map(|time| rfc3339(time.resolved))
    }

    /// Returns the flags by which a rerun is recognized. A duration stays a duration, so they are the same in each run.
    pub(super) fn request(&self) -> String {
        let time = self.duration().map(str::to_owned).or_else(|| self.timestamp());
        self.intent_flags(time).join(" ")
    }

    /// Returns the target of a point-in-time recovery.
    pub(super) fn goal(&self) -> Goal {
        let moment = self
            .revision
            .map(Moment::Revision)
            .or(self.time.as_ref().map(|time| Moment::Time(time.resolved)));
        let mut goal = Goal::from(moment.unwrap_or_default());
        goal.lineage = self.lineage;
        goal
    }

    /// Returns these options without a source or target, so that no suggested command can select another state.
    pub(super) fn for_repair(&self) -> Self {
        Self {
            source: Vec::new(),
            keep: None,
            time: None,
            revision: None,
            lineage: None,
            ..self.clone()
        }
    }

    /// True if the command line may name a file to read.
    pub(super) fn may_name_path(&self) -> bool {
        !self.source.is_empty() || self.keep.is_some() || self.key_file.is_some()
    }

    /// Returns a command for the same member and sources, with other `flags`.
    pub(super) fn command_with(&self, flags: &str) -> String {
        let key_file = self.key_file.iter();
        let mut words = Vec::from_iter(key_file.map(|file| flag("--key-file", &file.to_string_lossy())));
        words.extend(self.source.iter().map(|source| flag("--source", source)));
        words.extend(self.abandon.iter().map(|name| flag("--abandon", name)));
        if self.restore_credentials {
            words.push("--restore-credentials".to_owned());
        }
        if self.ignore_backup {
            words.push("--ignore-backup".to_owned());
        }
        words.push(flags.to_owned());
        self.invocation.recover_command(&words.join(" "))
    }

    /// Returns this command with additional `flags`. A relative time is made absolute, so that the target stays the same.
    pub(super) fn repeated_with(&self, flags: &str) -> String {
        let mut words = self.intent_flags(self.timestamp());
        if self.start_over {
            words.push("--start-over".to_owned());
        }
        words.push(flags.to_owned());
        self.command_with(&words.join(" "))
    }

    /// Returns the arguments that select the same data at a later time and in another working directory. There are none
    /// for a plain repair.
    pub(super) fn resumable_arguments(&self, intent: &Intent) -> Vec<String> {
        let mut options = self.clone();
        if let Intent::Keep(SourceId::Path(path)) = intent {
            options.keep = Some(absolute_location(path));
        }
        let mut values = Vec::from_iter(options.intent_values(self.timestamp()));
        values.extend(
            self.source
                .iter()
                .map(|source| ("--source", absolute_location(source))),
        );
        if values.is_empty() {
            return Vec::new();
        }
        // A value that names no file may be the key itself.
        if let Some(file) = self
            .key_file
            .as_ref()
            .and_then(|file| read_as_operator(|| file.canonicalize().ok()))
        {
            values.push(("--key-file", file.display().to_string()));
        }

        let mut words = Vec::from_iter(
            values
                .into_iter()
                .flat_map(|(name, value)| [name.to_owned(), value]),
        );
        for (name, is_set) in [
            ("--ignore-backup", self.ignore_backup),
            ("--restore-credentials", self.restore_credentials),
            ("--start-over", self.start_over),
        ] {
            words.extend(is_set.then(|| name.to_owned()));
        }
        words
    }

    /// Returns the flags that say what the recovery should achieve.
    fn intent_flags(&self, time: Option<String>) -> Vec<String> {
        self.intent_values(time)
            .map(|(name, value)| flag(name, &value))
            .collect()
    }

    fn intent_values(&self, time: Option<String>) -> impl Iterator<Item = (&'static str, String)> {
        let values = [
            ("--keep", self.keep.clone()),
            ("--time", time),
            ("--revision", self.revision.map(|number| number.to_string())),
            ("--lineage", self.lineage.map(|number| number.to_string())),
            ("--replace", self.replace.clone()),
            ("--switchover", self.switchover.clone()),
        ];
        values
            .into_iter()
            .filter_map(|(name, value)| Some((name, value?)))
    }
}

fn absolute_location(name: &str) -> String {
    if name.contains("://")
        && let Ok(backup) = ArchiveConfig::new(name)
    {
        return backup.url();
    }
    let path = std::path::absolute(name).ok().filter(|_| name != STDIN);
    path.map_or_else(|| name.to_owned(), |path| path.display().to_string())
}

/// Formats a flag and its value for a shell.
pub(super) fn flag(name: &str, value: &str) -> String {
    format!("{name} {}", shell_word(value))
}
