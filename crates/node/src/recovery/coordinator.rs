//! Executes a confirmed plan, by deriving the next instructions from each new survey. Performs no I/O.
//!
//! ```text
//! Fencing ──> TakingOver ──> Building ──> Joining ──> Switching ──> BackingUp ──> done
//!                 └──(the cluster continues)──^
//! ```
//!
//! # Invariants
//!
//! - The plan is computed again once all participants are fenced, because they may have accepted writes until then.
//!   The result may use newer data than the operator has confirmed, but never older data or another history.
//! - Every participant records the builder before the build starts. A later attempt therefore knows where a new cluster
//!   may exist.
//! - A member gives up its ID only after the cluster that it joins is durable.
//! - A recovery that has taken over the backup location is done only once the running cluster can be restored from it.
//! - The builder never rejoins, because it would give up the only copy of the new cluster.

use std::collections::BTreeSet;

use quorate_raft::Configuration;

use super::{
    Action, Activity, Build, BuildInput, FirstBackup, Instruction, Intent, MemberReport, Plan, PlanError,
    Rebuild, Site, SourceId, Successor, Survey, TakeoverFailure, TakeoverOrder,
};
use crate::codec::frame::ClusterId;
use crate::storage::ancestry::Attempt;

/// One attempt to execute a plan. The caller alternates between surveying the members and sending instructions, and
/// decides how long to wait.
#[derive(Debug)]
pub struct Coordinator {
    attempt: Attempt,
    plan: Plan,
    request: Vec<String>,
    stage: Stage,
    /// The takeover that the caller performs, and its result once that is known.
    takeover: Option<(TakeoverOrder, Option<Result<(), TakeoverFailure>>)>,
    /// See [`Build::pending_takeover`].
    pending_takeover: Option<u32>,
    /// `None` unless the continuing cluster is expected to write to the members' backup location.
    first_backup: Option<FirstBackup>,
}

/// How far a recovery has progressed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Stage {
    /// The participants are stopping their nodes.
    Fencing,
    /// The caller is taking over the backup location. See [`Coordinator::takeover`].
    TakingOver,
    /// The builder is creating the new cluster.
    Building,
    /// The members are joining this cluster.
    Joining(ClusterId),
    /// The votes of this cluster are moving to this site.
    Switching(ClusterId, Site),
    /// This cluster is uploading its first full backup. See [`Coordinator::on_first_backup`].
    BackingUp(ClusterId),
    /// All running members belong to this cluster. Stopped members complete their part when they are started.
    Done(ClusterId),
}

/// What the caller does before the next survey.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Step {
    /// The instructions to send, with the names of their recipients.
    pub send: Vec<(String, Instruction)>,
    /// The members that have not completed the current stage.
    pub waiting_for: BTreeSet<String>,
}

/// The reason why a recovery cannot continue.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Aborted {
    /// The confirmed plan no longer fits the members' data.
    #[error("the cluster has changed since the plan was made; run the recovery again to get a new plan")]
    Changed,
    /// The fenced members allow no plan at all.
    #[error("the cluster has changed since the plan was made: {0}")]
    NoPlan(PlanError),
    /// A later attempt has fenced this member.
    #[error("another recovery has taken over member {0:?}")]
    Superseded(String),
    /// The builder has failed with this message. Its data is unchanged.
    #[error("member {0:?} failed to build the new cluster: {1}")]
    BuildFailed(String, String),
    /// This cluster has objected to the takeover of its backup location.
    #[error(
        "cluster {0} is still writing to the members' backup location, so a new cluster would cause split brain"
    )]
    Objection(ClusterId),
    /// The backup location could be read for the plan, but cannot be taken over for this reason.
    #[error("cannot take over the backup location: {0}")]
    TakeoverFailed(String),
}

impl Coordinator {
    /// Starts executing `plan`, which was made from `survey`. `nonce` must be random.
    ///
    /// If the plan's source is not on a member, the caller restores it to [`Build::directory`] before the first step. A
    /// backup that turns out to be unreadable then causes no downtime.
    #[must_use]
    pub fn new(survey: &Survey, plan: Plan, nonce: u64) -> Self {
        let fences = survey.reports.values().filter_map(|report| report.fence.as_ref());
        let highest = fences.map(|fence| fence.attempt.number).max().unwrap_or(0);
        Self {
            attempt: Attempt {
                number: highest.saturating_add(1),
                nonce,
            },
            request: request_of(&plan, survey),
            plan,
            stage: Stage::Fencing,
            takeover: None,
            pending_takeover: None,
            first_backup: None,
        }
    }

    /// Returns the ID of this attempt.
    #[must_use]
    pub fn attempt(&self) -> Attempt {
        self.attempt
    }

    /// Returns the request to send with each fence. It is empty if a plain repair would complete this recovery.
    #[must_use]
    pub fn request(&self) -> &[String] {
        &self.request
    }

    /// Returns the current stage.
    #[must_use]
    pub fn stage(&self) -> Stage {
        self.stage
    }

    /// Returns the plan, which is final after [`Stage::Fencing`].
    #[must_use]
    pub fn plan(&self) -> &Plan {
        &self.plan
    }

    /// Returns the takeover that the caller must perform in [`Stage::TakingOver`], until it calls
    /// [`Self::on_takeover`].
    #[must_use]
    pub fn takeover(&self) -> Option<&TakeoverOrder> {
        let (order, result) = self.takeover.as_ref()?;
        result.is_none().then_some(order)
    }

    /// Accepts the result of [`Self::takeover`].
    pub fn on_takeover(&mut self, result: Result<(), TakeoverFailure>) {
        let (_, slot) = self.takeover.as_mut().expect("a takeover was ordered");
        *slot = Some(result);
    }

    /// Accepts what the caller has read from the backup location in [`Stage::BackingUp`].
    pub fn on_first_backup(&mut self, progress: FirstBackup) {
        assert!(
            matches!(self.stage, Stage::BackingUp(_)),
            "the backup was read in {:?}",
            self.stage
        );
        self.first_backup = Some(progress);
    }

    /// Returns the state of the continuing cluster's backup, if that cluster has got the members' backup location.
    #[must_use]
    pub fn first_backup(&self) -> Option<FirstBackup> {
        self.first_backup
    }

    /// Advances the recovery, given a survey that was taken after the previous step.
    ///
    /// # Errors
    /// See [`Aborted`]. The caller then sends the instructions from [`Self::cancel`].
    pub fn step(&mut self, survey: &Survey) -> Result<Step, Aborted> {
        for name in self.plan.participants() {
            let fence = survey.reports.get(&name).and_then(|report| report.fence.as_ref());
            if fence.is_some_and(|fence| fence.attempt > self.attempt) {
                return Err(Aborted::Superseded(name));
            }
        }
        loop {
            let stage = self.stage;
            let step = match stage {
                Stage::Fencing => self.fence(survey)?,
                Stage::TakingOver => self.take_over(survey)?,
                Stage::Building => self.build(survey)?,
                Stage::Joining(cluster) => self.join(survey, cluster),
                Stage::Switching(cluster, site) => self.switch(survey, cluster, site),
                Stage::BackingUp(cluster) => self.finish(survey, cluster),
                Stage::Done(_) => Step::default(),
            };
            if self.stage == stage {
                return Ok(step);
            }
        }
    }

    /// Returns the instructions that undo this attempt. There are none once a new cluster may exist, because resuming
    /// the old one could then cause split brain.
    #[must_use]
    pub fn cancel(self) -> Vec<(String, Instruction)> {
        // If a takeover has taken effect unnoticed, the resumed members find it in the backup and stop.
        if !matches!(self.stage, Stage::Fencing | Stage::TakingOver) {
            return Vec::new();
        }
        self.plan
            .participants()
            .into_iter()
            .map(|name| (name, Instruction::Cancel(self.attempt)))
            .collect()
    }

    fn fence(&mut self, survey: &Survey) -> Result<Step, Aborted> {
        let step = self.missing_fences(survey);
        if !step.waiting_for.is_empty() {
            return Ok(step);
        }

        let mut revised = match self.plan.revise(survey) {
            Ok(revised) => revised,
            Err(PlanError::Busy(name)) => return Ok(Step::wait_for(name)),
            // A replaced member may have been the leader. The others are then holding an election.
            Err(PlanError::NoQuorum) if !self.plan.rejoining.is_empty() => {
                let names = survey.peers.keys().cloned();
                return Ok(Step {
                    send: Vec::new(),
                    waiting_for: names.filter(|name| !self.plan.rejoining.contains(name)).collect(),
                });
            }
            Err(error) => return Err(Aborted::NoPlan(error)),
        };
        if !is_covered_by(&revised, &self.plan, survey) {
            return Err(Aborted::Changed);
        }
        // Only a running node reports its revision.
        if let (Action::Rebuild(new), Some(old)) = (&mut revised.action, self.plan.rebuild()) {
            new.highest_revision = new.highest_revision.max(old.highest_revision);
        }
        self.plan = revised;

        // The revised plan may have another builder, or a member that has just come back.
        let step = self.missing_fences(survey);
        if step.waiting_for.is_empty() {
            self.stage = Stage::TakingOver;
            self.takeover = self.plan.takeover(survey).map(|terms| {
                let order = TakeoverOrder {
                    successor: terms
                        .continuing
                        .map_or(Successor::Recovery(self.attempt.nonce), Successor::Cluster),
                    revision: self.plan.rebuild().map_or(0, |rebuild| rebuild.highest_revision),
                    terms,
                };
                (order, None)
            });
        }
        Ok(step)
    }

    fn take_over(&mut self, survey: &Survey) -> Result<Step, Aborted> {
        if let Some(((order, result), own)) = self.takeover.as_ref().zip(survey.own_backup) {
            // Without data on a member, nothing shows that the location is the members' own.
            let pending = (!order.terms.held.is_empty()).then_some(own.url_checksum);
            match result {
                None => return Ok(Step::default()),
                Some(Ok(())) => self.first_backup = Some(FirstBackup::Uploading(0)),
                Some(Err(TakeoverFailure::Objection(owner))) => return Err(Aborted::Objection(*owner)),
                // The confirmed plan has promised that the owner can object.
                Some(Err(TakeoverFailure::Unavailable(reason))) if own.is_examined => {
                    return Err(Aborted::TakeoverFailed(reason.clone()));
                }
                Some(Err(TakeoverFailure::Unavailable(_))) => self.pending_takeover = pending,
                // The old cluster may still start the first lineage.
                Some(Err(TakeoverFailure::Empty)) => {
                    self.pending_takeover = pending;
                    self.first_backup = Some(FirstBackup::Uploading(0));
                }
                Some(Err(TakeoverFailure::OtherOwner)) => {}
            }
        }
        self.stage = match self.plan.action {
            Action::Rebuild(_) => Stage::Building,
            Action::Continue(cluster) => Stage::Joining(cluster),
            Action::Switchover(cluster, site) => Stage::Switching(cluster, site),
        };
        Ok(Step::default())
    }

    /// Ends the recovery, unless the backup is still to come. A stopped cluster uploads it when it is started.
    fn finish(&mut self, survey: &Survey, cluster: ClusterId) -> Step {
        let is_uploading = matches!(self.first_backup(), Some(FirstBackup::Uploading(_)));
        let is_running =
            |report: &MemberReport| report.activity != Activity::Stopped && report.cluster() == Some(cluster);
        let is_stopped =
            |report: &MemberReport| report.activity == Activity::Stopped && report.cluster() == Some(cluster);
        let needs_start = survey.reports.values().any(is_stopped) && !survey.reports.values().any(is_running);
        self.stage = if is_uploading && !needs_start {
            Stage::BackingUp(cluster)
        } else {
            Stage::Done(cluster)
        };
        Step::default()
    }

    fn missing_fences(&self, survey: &Survey) -> Step {
        let attempt = self.attempt;
        let builder = self.plan.rebuild().map(|rebuild| rebuild.builder.clone());
        let mut step = Step::default();
        for name in self.plan.participants() {
            let report = survey.reports.get(&name);
            let fence = report.and_then(|report| report.fence.as_ref());
            let is_fenced = fence.is_some_and(|fence| {
                let knows_builder = builder
                    .clone()
                    .is_none_or(|name| fence.builders.contains(&(attempt, name)));
                fence.attempt == attempt && knows_builder
            });
            if !is_fenced {
                let builder = builder.clone();
                step.send
                    .push((name.clone(), Instruction::Fence { attempt, builder }));
            }
            let has_stopped =
                report.is_some_and(|it| matches!(it.activity, Activity::Waiting | Activity::Stopped));
            if !is_fenced || !has_stopped {
                step.waiting_for.insert(name);
            }
        }
        step
    }

    fn build(&mut self, survey: &Survey) -> Result<Step, Aborted> {
        let rebuild = self
            .plan
            .rebuild()
            .expect("only a plan with a rebuild reaches this stage");
        let name = rebuild.builder.clone();
        assert!(
            !self.plan.rejoining.contains(&name),
            "member {name:?} would give up the cluster that it builds"
        );
        let mut step = Step::wait_for(name.clone());
        let Some(report) = survey
            .reports
            .get(&name)
            .filter(|report| report.activity != Activity::Busy)
        else {
            return Ok(step);
        };

        let is_built = report
            .current()
            .is_some_and(|data| data.ancestry.recovery == Some(self.attempt));
        if is_built && let Some(cluster) = report.cluster() {
            self.stage = Stage::Joining(cluster);
            return Ok(step);
        }
        // The builder has lost its directory, or another attempt has released it.
        if !self.is_held(report) {
            return Err(Aborted::Changed);
        }
        if let Some(failure) = &report.failure {
            // No new cluster exists, so the attempt can still be canceled.
            self.stage = Stage::Fencing;
            return Err(Aborted::BuildFailed(name, failure.clone()));
        }

        let build = Build {
            attempt: self.attempt,
            input: input_of(rebuild),
            ancestry: rebuild.ancestry.clone(),
            highest_revision: rebuild.highest_revision,
            pending_takeover: self.pending_takeover,
        };
        step.send.push((name, Instruction::Build(Box::new(build))));
        Ok(step)
    }

    fn join(&mut self, survey: &Survey, cluster: ClusterId) -> Step {
        let attempt = self.attempt;
        let is_stopped = |report: &MemberReport| report.activity == Activity::Stopped;
        // No member can join until the operator has started the member that has the data.
        let needs_start = !survey.is_serving(cluster)
            && survey
                .reports
                .values()
                .any(|report| is_stopped(report) && report.usable_in(cluster).is_some());

        let mut step = Step::default();
        for name in self.plan.participants() {
            let Some(report) = survey.reports.get(&name) else {
                step.waiting_for.insert(name);
                continue;
            };
            if self.is_held(report) {
                let instruction = if self.plan.rejoining.contains(&name) {
                    let peers = survey.peers.values().map(|peer| peer.address.clone()).collect();
                    Instruction::Rejoin {
                        attempt,
                        cluster,
                        peers,
                    }
                } else {
                    Instruction::Resume(attempt)
                };
                step.send.push((name.clone(), instruction));
            }
            let is_finished = is_stopped(report) || needs_start || has_joined(report, cluster);
            if self.is_held(report) || !is_finished {
                step.waiting_for.insert(name);
            }
        }

        if step.waiting_for.is_empty() {
            let are_all_running = !survey.reports.values().any(is_stopped);
            self.stage = match self.plan.rebuild() {
                Some(rebuild) if are_all_running && rebuild.site != survey.site_of(&rebuild.builder) => {
                    Stage::Switching(cluster, rebuild.site)
                }
                Some(_) | None => Stage::BackingUp(cluster),
            };
        }
        step
    }

    fn switch(&mut self, survey: &Survey, cluster: ClusterId, site: Site) -> Step {
        let is_voter = |report: &MemberReport| {
            let membership = report.current().and_then(|data| data.membership.as_ref());
            has_joined(report, cluster) && membership.is_some_and(|(node, members)| members.is_voter(*node))
        };
        let mut step = Step::default();
        for (name, peer) in &survey.peers {
            let report = survey.reports.get(name);
            if peer.site == site && !report.is_some_and(is_voter) {
                step.waiting_for.insert(name.clone());
            }
            // The leader can change at any time, so every member is told.
            if report.is_some_and(|report| report.serves(cluster)) {
                step.send
                    .push((name.clone(), Instruction::Switchover(cluster, site)));
            }
        }
        if step.waiting_for.is_empty() {
            self.stage = Stage::BackingUp(cluster);
        }
        step
    }

    /// True if the member is fenced, and is waiting for this attempt's next instruction.
    fn is_held(&self, report: &MemberReport) -> bool {
        report
            .fence
            .as_ref()
            .is_some_and(|fence| fence.attempt == self.attempt && fence.rejoin.is_none())
    }
}

impl Step {
    fn wait_for(name: String) -> Self {
        Self {
            send: Vec::new(),
            waiting_for: BTreeSet::from([name]),
        }
    }
}

/// True if the operator's confirmation of `confirmed` also applies to `revised`.
fn is_covered_by(revised: &Plan, confirmed: &Plan, survey: &Survey) -> bool {
    let (Some(new), Some(old)) = (revised.rebuild(), confirmed.rebuild()) else {
        return revised.action == confirmed.action && revised.rejoining.is_subset(&confirmed.rejoining);
    };
    let needs_other_preparation = input_of(new) == BuildInput::Prepared && new.source != old.source;
    let is_same_history = new.source.data.cluster() == old.source.data.cluster();
    // A stopped member describes its log in more detail, which can show that its last entries were abandoned.
    let was_outranked = survey.sources().iter().any(|source| {
        source.id == old.source.id
            && source.data.is_restorable()
            && source.data.last() >= old.source.data.last()
    });
    let is_as_new = was_outranked || new.source.data.last() >= old.source.data.last();
    let replaces_same_clusters = new
        .ancestry
        .ancestors
        .keys()
        .all(|id| old.ancestry.ancestors.contains_key(id));
    !needs_other_preparation && is_same_history && is_as_new && replaces_same_clusters && new.site == old.site
}

fn request_of(plan: &Plan, survey: &Survey) -> Vec<String> {
    if plan.intent == Intent::Repair {
        // A later survey finds the members' data again, but not a file that the operator has named.
        let is_external = plan
            .rebuild()
            .is_some_and(|rebuild| input_of(rebuild) == BuildInput::Prepared);
        return if is_external {
            survey.request.clone()
        } else {
            Vec::new()
        };
    }
    if survey.request.is_empty() {
        vec![format!("{:?}", plan.intent)]
    } else {
        survey.request.clone()
    }
}

fn input_of(rebuild: &Rebuild) -> BuildInput {
    match rebuild.source.id {
        SourceId::Member(_, slot) => BuildInput::Own(slot),
        SourceId::Backup(_) | SourceId::Path(_) => BuildInput::Prepared,
    }
}

/// True if the member has caught up, and no membership change is still adding it.
fn has_joined(report: &MemberReport, cluster: ClusterId) -> bool {
    let is_settled = |(node, members): &(_, Configuration)| {
        members.is_member(*node) && !members.newcomers().contains(node) && !members.is_joint()
    };
    let membership = report.current().and_then(|data| data.membership.as_ref());
    report.fence.is_none() && report.serves(cluster) && membership.is_some_and(is_settled)
}
