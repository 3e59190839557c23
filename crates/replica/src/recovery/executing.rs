//! Drives a [`Coordinator`]: surveys the members, sends them its instructions, and repeats.
//!
//! Members fetch each instruction from the local member's peer port. If that member is stopped, this process stands in
//! for it: it locks the data directory, answers on the peer port and runs the build, but never starts a node.

use std::collections::{BTreeMap, BTreeSet};
use std::error::Error;
use std::ops::ControlFlow;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quorate_node::recovery::Duty;
use quorate_node::recovery::wire::{Attachment, Request, Response};
use quorate_node::recovery::{FirstBackup, TakeoverFailure};
use quorate_wal::DirLock;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use super::surveying::{fetch_report, record};
use super::voucher::{INSTRUCTION, Voucher};
use super::{
    Activity, Attempt, BuildJob, CALLBACK_TIMEOUT, Coordinator, Gate, Instruction, LocalMember, Plan,
    RETRY_PAUSE, RecoveryError, Slot, SourceId, Stage, Survey,
};
use crate::archive::ArchiveConfig;
use crate::config::ClusterId;
use crate::storage::StorageError;
use crate::tls::Security;
use crate::transport::recovery::call_by;
use crate::{Config, StartError};

/// Writes the data directory of a new single-member cluster. It runs on a thread that may block.
pub type Builder = Arc<dyn Fn(&BuildJob) -> Result<(), Box<dyn Error + Send + Sync>> + Send + Sync>;

/// The options of [`LocalMember::execute`].
#[derive(Clone, derive_more::Debug)]
#[non_exhaustive]
pub struct ExecuteOptions {
    /// How long to wait while no member makes progress. A running build counts as progress. Defaults to two minutes.
    pub timeout: Duration,
    /// Needed only if the plan uses the data of the local member, and that member is stopped.
    #[debug(skip)]
    pub builder: Option<Builder>,
    /// Becomes [`BuildJob::context`] on the member that builds the new cluster from its own data.
    #[doc(hidden)]
    #[debug(skip)]
    pub build_context: Bytes,
}

impl Default for ExecuteOptions {
    fn default() -> Self {
        Self {
            timeout: Duration::from_secs(120),
            builder: None,
            build_context: Bytes::new(),
        }
    }
}

/// The state of a running recovery.
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub struct Progress<'a> {
    /// The current stage.
    pub stage: Stage,
    /// The plan, which is final after [`Stage::Fencing`].
    pub plan: &'a Plan,
    /// The members that have not completed the stage.
    pub waiting_for: &'a BTreeSet<String>,
    /// The latest survey.
    pub survey: &'a Survey,
}

/// The result of a completed recovery.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Outcome {
    /// The cluster that continues.
    pub cluster: ClusterId,
    /// The plan that was executed.
    pub plan: Plan,
    /// The last survey. Members that are stopped complete their part when they are started.
    pub survey: Survey,
    /// The state of the cluster's backup, if the recovery has given it the members' backup location.
    pub first_backup: Option<FirstBackup>,
}

impl LocalMember {
    /// Runs the coordinator to its end, without the checks that precede it.
    pub(super) async fn coordinate(
        &self,
        survey: &Survey,
        mut coordinator: Coordinator,
        backup: Option<&ArchiveConfig>,
        options: ExecuteOptions,
        progress: impl FnMut(Progress<'_>) -> ControlFlow<()>,
    ) -> Result<Outcome, RecoveryError> {
        let mut execution = Execution {
            member: self,
            planned: survey,
            backup,
            takeover: JoinSet::new(),
            security: self.security()?,
            errors: BTreeMap::new(),
            request: coordinator.request().to_vec(),
            build_context: options.build_context.clone(),
        };
        let is_stopped = survey
            .reports
            .get(&self.name)
            .is_some_and(|own| own.activity == Activity::Stopped);
        let stand_in = if is_stopped {
            Some(StandIn::start(self).await?)
        } else {
            None
        };

        let coordinate = async {
            execution.probe(coordinator.plan(), options.timeout).await?;
            let result = execution.run(&mut coordinator, options.timeout, progress).await;
            if result.is_err() {
                execution.takeover.shutdown().await;
                execution.cancel(coordinator).await;
            }
            result
        };
        let Some(mut stand_in) = stand_in else {
            return coordinate.await;
        };
        let result = tokio::select! {
            result = coordinate => result,
            error = stand_in.run_builds(self, options.builder) => Err(error.into()),
        };
        // The caller may start the member next.
        stand_in.port.shutdown().await;
        result
    }
}

struct Execution<'a> {
    member: &'a LocalMember,
    planned: &'a Survey,
    /// The members' own backup location.
    backup: Option<&'a ArchiveConfig>,
    /// The takeover in progress. It runs beside the surveys, so that the operator can cancel it.
    takeover: JoinSet<Result<(), TakeoverFailure>>,
    security: Option<Arc<Security>>,
    /// The error of the last instruction to each member, if it has failed.
    errors: BTreeMap<String, String>,
    request: Vec<String>,
    build_context: Bytes,
}

impl Execution<'_> {
    /// Checks that every participant accepts instructions and can store a fence, so that no member is stopped in vain.
    async fn probe(&mut self, plan: &Plan, timeout: Duration) -> Result<(), RecoveryError> {
        let deadline = Instant::now() + timeout.min(INSTRUCTION_TIMEOUT);
        let mut pending = Vec::from_iter(
            plan.participants()
                .into_iter()
                .map(|name| (name, Instruction::Probe)),
        );
        loop {
            self.send(pending.clone()).await?;
            pending.retain(|(name, _)| self.errors.contains_key(name));
            if pending.is_empty() {
                return Ok(());
            }
            if Instant::now() >= deadline {
                return Err(RecoveryError::Refused(self.errors.clone()));
            }
            sleep(RETRY_PAUSE).await;
        }
    }

    async fn run(
        &mut self,
        coordinator: &mut Coordinator,
        timeout: Duration,
        mut progress: impl FnMut(Progress<'_>) -> ControlFlow<()>,
    ) -> Result<Outcome, RecoveryError> {
        let mut last_position = None;
        let mut last_progress = Instant::now();
        loop {
            self.follow_backup(coordinator).await;
            let survey = self.survey().await;
            let step = coordinator.step(&survey)?;
            let stage = coordinator.stage();
            let plan = coordinator.plan();
            let waiting_for = &step.waiting_for;
            let flow = progress(Progress {
                stage,
                plan,
                waiting_for,
                survey: &survey,
            });
            if let Stage::Done(cluster) = stage {
                return Ok(Outcome {
                    cluster,
                    plan: plan.clone(),
                    survey,
                    first_backup: coordinator.first_backup(),
                });
            }
            if flow.is_break() {
                return Err(RecoveryError::Canceled(stage));
            }

            let position = Some((
                stage,
                waiting_for.clone(),
                copied_bytes(&survey),
                coordinator.first_backup(),
            ));
            let is_busy = |name| {
                survey
                    .reports
                    .get(name)
                    .is_some_and(|it| it.activity == Activity::Busy)
            };
            let is_building = stage == Stage::Building && waiting_for.iter().any(is_busy);
            // The other members are stopped while one fails to follow its fence.
            let is_fence_failing =
                stage == Stage::Fencing && step.send.iter().any(|(name, _)| self.errors.contains_key(name));
            let limit = if is_fence_failing {
                timeout.min(INSTRUCTION_TIMEOUT)
            } else {
                timeout
            };
            // A takeover has its own time limits.
            if is_building || stage == Stage::TakingOver || position != last_position {
                last_position = position;
                last_progress = Instant::now();
            } else if last_progress.elapsed() >= limit {
                if let Stage::BackingUp(_) = stage {
                    return Err(RecoveryError::NoBackup);
                }
                let members = waiting_for
                    .iter()
                    .map(|name| (name.clone(), self.state_of(name, &survey)));
                return Err(RecoveryError::TimedOut {
                    stage,
                    members: members.collect(),
                });
            }

            self.send(step.send).await?;
            sleep(RETRY_PAUSE).await;
        }
    }

    /// Does the coordinator's work on the backup location, and passes it the results.
    async fn follow_backup(&mut self, coordinator: &mut Coordinator) {
        if let Some(order) = coordinator.takeover() {
            let backup = self.backup.expect("only a configured location is taken over");
            if let Some(finished) = self.takeover.try_join_next() {
                coordinator.on_takeover(finished.expect("the task is not aborted and does not panic"));
            } else if self.takeover.is_empty() {
                self.takeover.spawn(
                    backup
                        .clone()
                        .take_over(order.clone(), coordinator.attempt().nonce),
                );
            }
        } else if let (Stage::BackingUp(cluster), Some(backup)) = (coordinator.stage(), self.backup) {
            let progress = backup.first_backup_of(cluster).await;
            if let Some(progress) = progress {
                coordinator.on_first_backup(progress);
            }
            if progress != Some(FirstBackup::Restorable) {
                sleep(BACKUP_POLL_PAUSE).await;
            }
        }
    }

    /// Releases the members that can safely resume. Any that cannot be reached log that they need another recovery.
    async fn cancel(&mut self, coordinator: Coordinator) {
        let attempt = coordinator.attempt();
        for group in self.remote_then_local(coordinator.cancel()) {
            self.send_cancellations(attempt, group).await;
        }
    }

    async fn send_cancellations(&mut self, attempt: Attempt, mut pending: Vec<(String, Instruction)>) {
        let deadline = Instant::now() + INSTRUCTION_TIMEOUT;
        while !pending.is_empty() && Instant::now() < deadline {
            if self.send(pending.clone()).await.is_err() {
                return;
            }
            pending.retain(|(name, _)| self.errors.contains_key(name));
            // A member that resumes may close its port before it has responded.
            sleep(RETRY_PAUSE).await;
            let survey = self.survey().await;
            pending.retain(|(name, _)| {
                let report = survey.reports.get(name);
                report.is_none_or(|report| {
                    report
                        .fence
                        .as_ref()
                        .is_some_and(|fence| fence.attempt == attempt)
                })
            });
        }
    }

    /// Asks only the members that were reachable for the plan, so that no round waits for a lost machine.
    async fn survey(&self) -> Survey {
        let mut pending = JoinSet::new();
        for (name, peer) in self.planned.peers.clone() {
            if self.planned.reports.contains_key(&name) {
                let security = self.security.clone();
                let route = self.member.route_to(&peer.address);
                pending.spawn(async move { (name, fetch_report(&route, security.as_deref()).await) });
            }
        }
        let mut survey = self.planned.clone();
        survey.reports.clear();
        for (name, answer) in pending.join_all().await {
            record(&mut survey, &name, answer);
        }
        survey
    }

    async fn send(&mut self, instructions: Vec<(String, Instruction)>) -> Result<(), StartError> {
        for group in self.remote_then_local(instructions) {
            self.send_in_parallel(group).await?;
        }
        Ok(())
    }

    /// The local member is last, because an instruction makes it close the port from which the others fetch theirs.
    fn remote_then_local(&self, instructions: Vec<(String, Instruction)>) -> [Vec<(String, Instruction)>; 2] {
        let (local, remote) = instructions
            .into_iter()
            .partition(|(name, _)| *name == self.member.name);
        [remote, local]
    }

    async fn send_in_parallel(&mut self, instructions: Vec<(String, Instruction)>) -> Result<(), StartError> {
        let mut pending = JoinSet::new();
        for (name, instruction) in instructions {
            let Some(peer) = self.planned.peers.get(&name).cloned() else {
                continue;
            };
            let attachment = self.attachment_for(&instruction);
            let order = Response::Order(name.clone(), instruction, attachment).encode();
            let voucher = Voucher::issue(&self.member.data_dir, INSTRUCTION, order).await?;
            let request = Request::Instruct {
                name: self.member.name.clone(),
                address: self.member.own_peer()?.address.clone(),
                token: voucher.token,
            };
            let security = self.security.clone();
            let route = self.member.route_to(&peer.address);
            pending.spawn(async move {
                let result = call_by(&route, security.as_deref(), &request, CALLBACK_TIMEOUT).await;
                drop(voucher);
                (name, result)
            });
        }
        // The coordinator repeats an instruction until a survey shows its effect.
        for (name, result) in pending.join_all().await {
            match result {
                Ok(_) => self.errors.remove(&name),
                Err(error) => self.errors.insert(name, error.to_string()),
            };
        }
        Ok(())
    }

    fn attachment_for(&self, instruction: &Instruction) -> Attachment {
        let mut attachment = Attachment::default();
        if matches!(instruction, Instruction::Fence { .. }) {
            attachment.request.clone_from(&self.request);
        } else if matches!(instruction, Instruction::Build(_)) {
            attachment.build_context = self.build_context.clone();
        }
        attachment
    }

    fn state_of(&self, name: &str, survey: &Survey) -> String {
        let id = SourceId::Member(name.to_owned(), Slot::Current);
        let unreachable = survey.unreachable.iter().find(|member| member.id == id);
        let error = unreachable.map(|member| &member.reason).or(self.errors.get(name));
        let state = match survey.reports.get(name).map(|report| report.activity) {
            Some(Activity::Busy) => "starting, stopping or reading its data",
            Some(Activity::Waiting) => "waiting to join the cluster",
            Some(Activity::Leaderless) => "not in contact with a leader",
            Some(Activity::Serving) => "catching up, or waiting for a membership change",
            Some(_) | None => "stopped",
        };
        error.map_or(state, String::as_str).to_owned()
    }
}

/// The data sizes of the members that are still joining, which grow during a long snapshot transfer.
fn copied_bytes(survey: &Survey) -> Vec<u64> {
    let joining = survey.reports.values().filter(|report| report.fence.is_some());
    joining
        .filter_map(|report| Some(report.current()?.required_bytes))
        .collect()
}

/// Takes the place of the stopped local member's process.
struct StandIn {
    gate: Gate,
    port: JoinSet<()>,
    lock: Option<DirLock>,
}

impl StandIn {
    async fn start(member: &LocalMember) -> Result<Self, StartError> {
        let gate = Gate::of_stopped(member);
        let mut config = Config::new(0);
        config.listen = Some(
            member
                .listen
                .as_ref()
                .unwrap_or(&member.own_peer()?.address)
                .clone(),
        );
        config.tls.clone_from(&member.credentials.tls);
        config.tls_client_pair.clone_from(&member.credentials.client_pair);
        config.plaintext_peers = member.plaintext_peers;
        let port = gate.answer_on(&config)?;
        // This may complete an interrupted installation, which takes the lock itself.
        gate.begin_transition().await?;
        let lock = DirLock::acquire(&member.data_dir).map_err(StorageError::from)?;
        Ok(Self {
            gate,
            port,
            lock: Some(lock),
        })
    }

    /// Returns only if the data directory fails.
    async fn run_builds(&mut self, member: &LocalMember, builder: Option<Builder>) -> StartError {
        loop {
            let duty = self.gate.duty();
            let Duty::Build(build) = duty else {
                self.gate.duty_changed(&duty).await;
                continue;
            };
            // The replay and the installation take the lock themselves. The fence keeps nodes out in between.
            self.lock = None;
            let builder = builder.clone();
            let built = self.gate.build(*build, |job| {
                Ok(Box::new(move || {
                    builder.ok_or("the member is stopped; start it, and try again")?(&job)
                }))
            });
            if let Err(error) = built.await {
                return error;
            }
            self.lock = DirLock::acquire(&member.data_dir).ok();
        }
    }
}

/// How long a failing probe, fence or cancellation is repeated.
const INSTRUCTION_TIMEOUT: Duration = Duration::from_secs(10);

/// Each look at the backup takes several billed requests.
const BACKUP_POLL_PAUSE: Duration = Duration::from_millis(400);
