//! The ways in which `recover` ends, each with its exit code and the commands that the operator can run next.

use super::intent::keep_flags;
use super::options::flag;
use super::{Options, show};
use crate::Invocation;
use crate::terminal::describe;
use crate::terminal::output::shell_word;
use quorate::archive::Moment;
use quorate::recovery::{Intent, Interrupted, PlanError, RecoveryError, Source, SourceId, Survey, plan};
use std::collections::BTreeSet;
use std::fmt;

/// The last message of the command.
pub(super) struct Ending {
    pub(super) kind: Kind,
    pub(super) message: String,
    /// Alternative commands, each after its purpose.
    pub(super) suggestions: Vec<(String, String)>,
}

/// The field `result` of the JSON output.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Kind {
    Recovered,
    Planned,
    Failed,
    NotNeeded,
    NeedsChoice,
    Unconfirmed,
    Unfinished,
}

impl Kind {
    pub(super) fn exit_code(self) -> u8 {
        match self {
            Self::Recovered | Self::Planned => 0,
            Self::Failed => 1,
            Self::NotNeeded => 3,
            Self::NeedsChoice | Self::Unconfirmed => 4,
            Self::Unfinished => 5,
        }
    }
}

impl Ending {
    pub(super) fn new(kind: Kind, message: impl Into<String>) -> Self {
        Self {
            kind,
            message: message.into(),
            suggestions: Vec::new(),
        }
    }

    pub(super) fn suggest(mut self, purpose: impl Into<String>, command: String) -> Self {
        self.suggestions.push((purpose.into(), command));
        self
    }

    /// Explains a failure that has changed nothing.
    pub(super) fn failed(error: anyhow::Error, options: &Options) -> Self {
        let Some(RecoveryError::OtherDirectory(copy)) = error.downcast_ref() else {
            return error.into();
        };
        let source = flag("--source", &copy.to_string_lossy());
        let command = options.invocation.remote_recover_command();
        Self::from(error).suggest(
            "If it was replaced, restart the member. To use a copy, run this with the member's own directory",
            format!("{command} --data-dir DIR {source}"),
        )
    }

    /// Explains why the planner has refused.
    pub(super) fn without_plan(error: &PlanError, survey: &Survey, options: &Options) -> Self {
        let ending = |kind| Self::new(kind, format!("Nothing was changed: {error}."));
        let failed = Self::new(Kind::Failed, format!("{error}. Nothing was changed."));
        let again = options.repeated_with("");
        let has_target = options.goal().moment != Moment::Latest;
        match error {
            PlanError::Healthy => ending(Kind::NotNeeded).with_healthy_choices(survey, options),
            PlanError::QuorumIntact | PlanError::AlreadyActive(_) => ending(Kind::NotNeeded),
            PlanError::RolledBack(backup) => ending(Kind::NeedsChoice)
                .with_choices(std::slice::from_ref(backup), options)
                .suggest(
                    "To keep the members' data, give them a new backup location. Until then, repair them with",
                    options.command_with("--ignore-backup"),
                ),
            PlanError::DifferentClusters(sides) if has_target => ending(Kind::NeedsChoice)
                .with_choices(sides, options)
                .suggest(AFTER_KEEPING_BACKUP, again),
            PlanError::SplitBrain(sides) if has_target => ending(Kind::NeedsChoice).with_lineages(sides, options),
            PlanError::SplitBrain(sides)
            | PlanError::DifferentClusters(sides)
            | PlanError::Incomparable(sides) => ending(Kind::NeedsChoice).with_choices(sides, options),
            PlanError::AlreadyDone if options.duration().is_some() => Self::new(Kind::NeedsChoice, SAME_DURATION)
                .suggest("To check whether that recovery is complete", options.command_with(""))
                .suggest("To go back again, counting from now", options.repeated_with("--start-over")),
            PlanError::AlreadyDone => ending(Kind::NotNeeded)
                .suggest("To check whether it needs a repair", options.command_with(""))
                .suggest(
                    "To recover again, and discard those writes",
                    options.repeated_with("--start-over"),
                ),
            PlanError::OtherRecovery => ending(Kind::NeedsChoice)
                .suggest("To complete that recovery first", options.command_with(""))
                .suggest("To run this one instead", options.repeated_with("--start-over")),
            PlanError::Interrupted(interrupted) => Self {
                suggestions: ways_to_resume(interrupted, survey, &options.invocation),
                ..ending(Kind::NeedsChoice)
            },
            PlanError::BuilderUnreachable(name) => ending(Kind::NeedsChoice)
                .suggest(format!("Start member {name:?}, and run"), again)
                .suggest(
                    "If it is permanently down",
                    options.repeated_with(&flag("--abandon", name)),
                ),
            PlanError::RunningElsewhere(_) => ending(Kind::NeedsChoice).suggest(
                "To move the cluster, give those members the same member list. To recover with their data, list them \
                 again. To recover without it, stop them. Then run",
                again,
            ),
            PlanError::MayBeRunning(reasons) => {
                let names = reasons.keys().cloned().collect();
                ending(Kind::NeedsChoice).with_running_members("Fix that error", &names, options)
            }
            PlanError::NoSource | PlanError::Unavailable(SourceId::Backup(_)) => {
                let named = failed.suggest(
                    "To use a snapshot file, a copied data directory or another backup location",
                    options.repeated_with("--source PATH"),
                );
                named.with_longer_wait(survey, options)
            }
            PlanError::Unavailable(_) | PlanError::SiteNotReady(_) => failed.suggest(
                "Check the name in the table above, and start the member if it is stopped. Then run",
                again,
            ),
            PlanError::NoQuorum => failed.suggest("To repair the cluster", options.command_with("")),
            PlanError::Busy(_) | PlanError::OlderRelease(_) | PlanError::NoSpace { .. } => {
                failed.suggest("Then run", again)
            }
            PlanError::LocalWitness(_) | _ => failed,
        }
    }

    /// Refuses to complete an interrupted recovery with a later target, which may include the writes to be undone.
    pub(super) fn moved_target(survey: &Survey, options: &Options) -> Self {
        let message = "Nothing was changed: an earlier recovery is unfinished, and the duration in --time now selects a \
                       later time than it did then.";
        let (purpose, command) = match survey.interrupted() {
            Some(interrupted) => completion(&interrupted, survey, &options.invocation),
            // A fence in format 1 has no request.
            None => (
                "To keep the original target, use the timestamp that the first command printed".to_owned(),
                options.command_with("--time TIMESTAMP"),
            ),
        };
        Self::new(Kind::NeedsChoice, message)
            .suggest(purpose, command)
            .suggest("To count from now instead", options.repeated_with(""))
    }

    /// Refuses to pass over an unreachable backup when no person has seen the warning.
    pub(super) fn without_backup(survey: &Survey, options: &Options) -> Self {
        let message =
            "Nothing was changed: the continuous backup was not reached, and may have newer writes.";
        Self::new(Kind::NeedsChoice, message)
            .with_longer_wait(survey, options)
            .suggest(
                "To recover without the backup, and lose any writes that only it has",
                options.repeated_with("--ignore-backup --yes"),
            )
    }

    /// Explains an execution that has failed before it stopped any member.
    pub(super) fn not_started(error: RecoveryError, options: &Options) -> Self {
        let purpose = if matches!(error, RecoveryError::Refused(_)) {
            "Fix this, or stop those members to recover without their data. Then run"
        } else {
            "Fix this, and run"
        };
        Self::failed(error.into(), options).suggest(purpose, options.repeated_with(""))
    }

    pub(super) fn with_choices(self, sources: &[Source], options: &Options) -> Self {
        sources.iter().fold(self, |ending, source| {
            let (purpose, flags) = choice(source, sources);
            ending.suggest(purpose, options.command_with(&flags))
        })
    }

    /// Suggests the same point-in-time recovery from each of the lineages.
    fn with_lineages(mut self, sources: &[Source], options: &Options) -> Self {
        for source in sources {
            if let SourceId::Backup(Some(lineage)) = source.id {
                let purpose = format!("To restore from {}", show::source(source));
                self = self.suggest(purpose, options.repeated_with(&format!("--lineage {lineage}")));
            }
        }
        self
    }

    pub(super) fn with_running_members(
        self,
        remedy: &str,
        names: &BTreeSet<String>,
        options: &Options,
    ) -> Self {
        let flags = Vec::from_iter(names.iter().map(|name| flag("--abandon", name)));
        self.suggest(
            format!("{remedy}, or stop {} and run", show::members(names)),
            options.repeated_with(""),
        )
        .suggest(
            "To create a new cluster anyway, and lose the writes that only those members have",
            options.repeated_with(&flags.join(" ")),
        )
    }

    fn with_longer_wait(self, survey: &Survey, options: &Options) -> Self {
        if !show::is_backup_unreachable(survey) {
            return self;
        }
        self.suggest(
            "If the backup is only slow, or after you have made it accessible",
            options.repeated_with("--backup-timeout 5m"),
        )
    }

    fn with_healthy_choices(mut self, survey: &Survey, options: &Options) -> Self {
        for name in show::unreachable_members(survey) {
            if survey.is_running_unexamined(&name) {
                continue;
            }
            let purpose = format!(
                "Make sure that member {name:?} is running and reachable. If its disk is lost, start it with an \
                 empty one. If it does not rejoin, run this on its machine"
            );
            self = self.suggest(purpose, options.invocation.remote_recover_command());
        }
        let (files, lineages): (Vec<_>, Vec<_>) = survey
            .external
            .iter()
            .cloned()
            .partition(|source| matches!(source.id, SourceId::Path(_)));
        if !lineages.is_empty() {
            self = self.suggest(
                "To return the whole cluster to an earlier time",
                options.command_with("--time TIME"),
            );
        }
        self.with_choices(&files, options)
    }
}

/// Returns the commands that `status` offers for the survey's diagnosis, each after its purpose.
pub(crate) fn next_commands(survey: &Survey, invocation: &Invocation) -> Vec<(String, String)> {
    let choices = match plan(survey, &Intent::Repair) {
        Ok(_) => {
            return vec![(
                "To review the recovery plan".to_owned(),
                invocation.recover_command(""),
            )];
        }
        Err(
            PlanError::SplitBrain(sides)
            | PlanError::DifferentClusters(sides)
            | PlanError::Incomparable(sides),
        ) => sides,
        Err(PlanError::RolledBack(backup)) => vec![*backup],
        Err(PlanError::Interrupted(interrupted)) => return ways_to_resume(&interrupted, survey, invocation),
        Err(_) => Vec::new(),
    };
    choices
        .iter()
        .map(|source| choice(source, &choices))
        .map(|(purpose, flags)| (purpose, invocation.recover_command(&flags)))
        .collect()
}

fn ways_to_resume(
    interrupted: &Interrupted,
    survey: &Survey,
    invocation: &Invocation,
) -> Vec<(String, String)> {
    let cancel = "To cancel it, and continue with the newest data".to_owned();
    vec![
        completion(interrupted, survey, invocation),
        (cancel, invocation.recover_command("--start-over")),
    ]
}

/// Returns the purpose and the text of the command that completes an interrupted recovery.
fn completion(interrupted: &Interrupted, survey: &Survey, invocation: &Invocation) -> (String, String) {
    let mut purpose = "To complete that recovery".to_owned();
    let names_path = interrupted.request.iter().any(|word| word.starts_with('/'));
    if let Some(builder) = interrupted
        .builder
        .as_ref()
        .filter(|name| names_path && **name != survey.local)
    {
        purpose += &format!(", with the files from the machine of member {builder:?}");
    }
    // The words come from the members, so they are quoted here.
    let words = Vec::from_iter(interrupted.request.iter().map(|word| shell_word(word)));
    (purpose, invocation.recover_command(&words.join(" ")))
}

/// Returns the purpose and the flags of the command that keeps `source`, which is one of `sides`.
fn choice(source: &Source, sides: &[Source]) -> (String, String) {
    if matches!(source.id, SourceId::Backup(_)) && !source.data.is_restorable() {
        let purpose = "A restored cluster has not backed up its writes. To continue with its data \
                       directory, which may be hidden beneath a mount point";
        return (purpose.to_owned(), "--keep DIR".to_owned());
    }
    let cluster = source
        .data
        .cluster()
        .map(|cluster| format!(" (cluster {cluster})"));
    let others = sides.iter().filter(|side| side.id != source.id);
    let mut lost = Vec::from_iter(others.map(|other| show::writes_only_in(other, source)));
    if lost.is_empty() {
        lost.push("the writes that it lacks".to_owned());
    }
    let purpose = format!(
        "To continue with {}{}, and discard {}",
        show::source(source),
        cluster.unwrap_or_default(),
        lost.join(" and ")
    );
    (purpose, keep_flags(&source.id))
}

impl From<anyhow::Error> for Ending {
    fn from(error: anyhow::Error) -> Self {
        Self::new(
            Kind::Failed,
            format!("{}. Nothing was changed.", describe(&error)),
        )
    }
}

impl fmt::Display for Ending {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.message)?;
        for (purpose, command) in &self.suggestions {
            write!(f, "\n\n{purpose}:\n  {command}")?;
        }
        Ok(())
    }
}

const AFTER_KEEPING_BACKUP: &str =
    "If you keep the backup, its latest state is restored. To go back to the requested point afterward, run";
const SAME_DURATION: &str = "Nothing was changed: this cluster was created by a recovery with the same duration in \
                             --time, and may have accepted writes since.";
