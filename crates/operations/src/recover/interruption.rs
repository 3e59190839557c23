//! Tells the operator how to continue after an execution has failed or was canceled.
//!
//! A new cluster accepts writes as soon as it is built, so no suggested command may build it a second time.

use super::ending::{Ending, Kind};
use super::options::{Options, flag};
use super::show;
use quorate::recovery::{
    Aborted, Activity, LocalMember, MemberReport, Plan, RecoveryError, Site, SourceId, Stage, Survey,
};

/// An execution that has ended early.
pub(super) struct Interruption {
    pub(super) error: RecoveryError,
    pub(super) stage: Stage,
    pub(super) plan: Plan,
    /// The survey from before the execution.
    pub(super) survey: Survey,
}

impl Interruption {
    pub(super) async fn explain(&self, client: &LocalMember, options: &Options) -> Ending {
        if let RecoveryError::Aborted(Aborted::BuildFailed(builder, _)) = &self.error {
            let ending = self.canceled(client, options).await;
            return self.with_other_sources(ending, builder, options);
        }
        if let RecoveryError::Aborted(Aborted::Objection(_)) = &self.error {
            return self.refused(options);
        }
        if let RecoveryError::NoBackup = &self.error {
            return self.ending("The members have joined, so the recovery need not be repeated.");
        }
        if let RecoveryError::Aborted(Aborted::TakeoverFailed(_)) = &self.error {
            let ending = self.canceled(client, options).await;
            return ending.suggest(
                "If the location cannot be written to, give the members a new one, and run",
                options.command_with("--source OLD_URL"),
            );
        }
        if matches!(self.stage, Stage::Fencing | Stage::TakingOver) {
            return self.canceled(client, options).await;
        }

        // The operator's overrides do not apply to the cluster that this command may have created.
        let mut options = options.clone();
        options.start_over = false;
        options.abandon.clear();
        if let Stage::Switching(_, site) = self.stage {
            return self.with_switchover(self.ending(SWITCHING), site, &options);
        }
        let ending = self.ending(UNFINISHED);
        let Some(rebuild) = self.plan.rebuild().filter(|_| self.stage != Stage::Building) else {
            return ending.suggest(COMPLETE, options.command_with(&options.request()));
        };

        options.source.clear();
        let ending = ending.suggest(COMPLETE, options.command_with(""));
        let builder = self.survey.peers.get(&rebuild.builder);
        if builder.is_some_and(|builder| builder.site != rebuild.site) {
            return self.with_switchover(ending, rebuild.site, &options);
        }
        ending
    }

    /// Explains an objection by the owner of the backup location.
    fn refused(&self, options: &Options) -> Ending {
        let ending = Ending::new(
            Kind::NeedsChoice,
            format!(
                "The recovery was refused, and no data was changed: {}.",
                self.error
            ),
        );
        let unreachable = show::unreachable_members(&self.survey);
        let has_data = self
            .survey
            .reports
            .values()
            .any(|report| report.current().is_some());
        if has_data && !unreachable.is_empty() {
            return ending.with_running_members("Repair the network", &unreachable, options);
        }
        ending
            .suggest(
                "To replace that cluster, stop it and run",
                options.repeated_with(""),
            )
            .suggest(
                "To make a copy of it instead, give these members their own backup location, and run",
                options.command_with("--source URL --keep backup"),
            )
    }

    /// A member stays fenced if it has missed the cancellation, or if an earlier recovery had stopped it.
    async fn canceled(&self, client: &LocalMember, options: &Options) -> Ending {
        let survey = client.survey().await.unwrap_or_default();
        let mut clusters = self.survey.reports.values().filter_map(MemberReport::cluster);
        let was_replaced = |cluster| self.survey.is_replaced(cluster);
        let has_build_failed = matches!(self.error, RecoveryError::Aborted(Aborted::BuildFailed(..)));
        let has_taken_over = has_build_failed && self.survey.own_backup.is_some_and(|own| own.is_examined);
        if has_taken_over || clusters.any(|cluster| survey.is_replaced(cluster) && !was_replaced(cluster)) {
            return self.ending(REPLACED).suggest(COMPLETE, options.repeated_with(""));
        }
        let reports = survey.reports;
        let mut stopped = self.plan.participants();
        stopped.retain(|name| reports.get(name).is_none_or(|report| report.fence.is_some()));
        let state = if stopped.is_empty() {
            "No data was changed, and the members that this command had stopped are resuming.".to_owned()
        } else {
            format!(
                "No data was changed, but {} may stay stopped until you complete the recovery.",
                show::members(&stopped)
            )
        };
        self.ending(&state).suggest(COMPLETE, options.repeated_with(""))
    }

    /// Only a running member remembers that its data is corrupt, so a rerun would choose a stopped builder again.
    fn with_other_sources(&self, mut ending: Ending, builder: &str, options: &Options) -> Ending {
        let is_stopped = self
            .survey
            .reports
            .get(builder)
            .is_some_and(|report| report.activity == Activity::Stopped);
        if !is_stopped {
            return ending;
        }
        let failed = self.plan.rebuild().map(|rebuild| &rebuild.source.id);
        let mut copies = self.survey.external.clone();
        copies.retain(|source| source.data.is_restorable() && Some(&source.id) != failed);
        // `--keep` with another member's name selects the newest copy of its history, which is the failed one.
        if self.survey.peers.len() > 1 {
            let purpose = format!(
                "To use the other members' data, leave {builder:?} stopped and run this on one of their machines"
            );
            ending = ending.suggest(purpose, options.invocation.remote_recover_command());
        }
        if !copies.iter().any(|source| matches!(source.id, SourceId::Path(_))) {
            ending = ending.suggest("To use a snapshot file", options.command_with("--keep PATH"));
        }
        ending.with_choices(&copies, options)
    }

    fn with_switchover(&self, ending: Ending, site: Site, options: &Options) -> Ending {
        let Some((name, _)) = self.survey.peers.iter().find(|(_, peer)| peer.site == site) else {
            return ending;
        };
        ending.suggest(
            "To move the votes once all members have joined",
            options.command_with(&flag("--switchover", name)),
        )
    }

    fn ending(&self, state: &str) -> Ending {
        Ending::new(Kind::Unfinished, format!("{}. {state}", self.error))
    }
}

const COMPLETE: &str = "To complete the recovery";
const REPLACED: &str = "No data was changed, but the old cluster was replaced, and stays stopped until you complete the recovery.";
const UNFINISHED: &str = "The recovery is unfinished, and members may be unavailable until you complete it.";
const SWITCHING: &str = "The votes move only once a quorum and all members of the new site have the same members file, \
                         have caught up, and have no corrupt data.";
