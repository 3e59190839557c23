//! Collects the reports of a cluster's members, in parallel.
//!
//! A plan passes over the data of an unreachable member, so a member must not look unreachable by accident:
//!
//! - A process closes its peer port briefly between two nodes, so a failed request is repeated.
//! - A process does not answer while its node opens its data, so a survey for a plan waits for a silent member.
//! - The local settings may be outdated, so every address in a report is surveyed too.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use quorate_node::recovery::wire::{Request, Response};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use super::{
    Activity, CALL_TIMEOUT, Gate, Liveness, LocalMember, MemberReport, Peer, RETRY_PAUSE, RecoveryError,
    Slot, SourceId, Survey, Surveyor, Unreachable,
};
use crate::managed::blocking;
use crate::storage;
use crate::tls::Security;
use crate::transport::recovery::{CallError, Route, call_by};

/// The reason why a member has no report.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum NoReport {
    #[error(transparent)]
    Call(#[from] CallError),
    #[error("the process at its peer address is member {0:?}")]
    OtherName(String),
    #[error("another process is using the data directory, but the peer port does not answer: {0}")]
    Locked(String),
    #[error("the member is stopped, and its data cannot be read: {0}")]
    Unreadable(String),
}

impl NoReport {
    fn liveness(&self) -> Liveness {
        match self {
            Self::Call(CallError::Unreached(_)) | Self::Unreadable(_) => Liveness::Absent,
            Self::Call(CallError::NotSent(_) | CallError::Silent) => Liveness::Unknown,
            Self::Call(CallError::Failed(_) | CallError::Refused(_) | CallError::Unexpected)
            | Self::OtherName(_)
            | Self::Locked(_) => Liveness::Running,
        }
    }
}

/// The outcome for each surveyed address.
type Answers = BTreeMap<String, Result<MemberReport, NoReport>>;

impl LocalMember {
    /// Asks all members for their reports, waiting about 1.5 seconds for each. If the local member is stopped, its data
    /// directory is read instead. Use [`Self::survey_for_plan`] to prepare a recovery.
    ///
    /// # Errors
    /// Fails if the certificates cannot be loaded, or the local member is not among [`Self::peers`] or is running on
    /// another directory.
    pub async fn survey(&self) -> Result<Survey, RecoveryError> {
        self.assemble(&self.collect().await?)
    }

    /// Like [`Self::survey`], but also examines [`Self::backup`], and waits up to 20 seconds for members that are
    /// starting or stopping, because they may have the newest data. A standby does not wait for the other site if no
    /// member there answers.
    ///
    /// # Errors
    /// Also fails if the local member can be neither reached nor read, or if the backup is corrupt or needs another
    /// key.
    pub async fn survey_for_plan(&self) -> Result<Survey, RecoveryError> {
        Surveyor::new(self.clone()).survey().await
    }

    /// Looks for members at the addresses that only the stored membership or the backup in `survey` names.
    ///
    /// # Errors
    /// Fails if the certificates cannot be loaded.
    #[doc(hidden)]
    pub async fn survey_unlisted(&self, survey: &mut Survey) -> Result<(), RecoveryError> {
        let security = self.security()?;
        let mut pending = JoinSet::new();
        for address in survey.unlisted_addresses().into_keys().take(MAX_ADDRESSES) {
            let security = security.clone();
            let route = self.route_to(&address);
            pending.spawn(async move { (address, fetch_report(&route, security.as_deref()).await) });
        }
        for (address, answer) in pending.join_all().await {
            if let Ok(report) = answer {
                survey.on_unlisted_report(&address, &report);
            }
        }
        Ok(())
    }

    pub(super) async fn survey_settled_members(&self) -> Result<Survey, RecoveryError> {
        let deadline = Instant::now() + SETTLE_TIMEOUT;
        let mut answers = self.collect().await?;
        while self.must_wait(&answers) && Instant::now() < deadline {
            sleep(RETRY_PAUSE).await;
            answers = self.collect().await?;
        }
        let address = self.own_peer()?.address.clone();
        match &answers[&address] {
            Ok(_) => self.assemble(&answers),
            Err(error) => Err(RecoveryError::Request {
                address,
                reason: error.to_string(),
            }),
        }
    }

    fn must_wait(&self, answers: &Answers) -> bool {
        let lost_site = self.silent_site(answers);
        answers
            .iter()
            .any(|(address, answer)| is_in_transition(answer) && !lost_site.contains(&address))
    }

    /// Returns the addresses of the other site, if the local member is a standby and none of them has answered.
    ///
    /// That is the outage for which a standby exists, and a proxy in front of a lost site still accepts connections.
    /// The plan lists these members as unreachable, so the operator must confirm that they are down.
    fn silent_site(&self, answers: &Answers) -> Vec<&String> {
        if !self.is_standby(answers) {
            return Vec::new();
        }
        let own_site = self.peers.get(&self.name).map(|own| own.site);
        let remote = self.peers.values().filter(|peer| Some(peer.site) != own_site);
        let addresses = Vec::from_iter(remote.map(|peer| &peer.address));
        let has_answer = addresses
            .iter()
            .filter_map(|address| answers.get(*address))
            .any(|answer| {
                answer
                    .as_ref()
                    .err()
                    .is_none_or(|error| error.liveness() == Liveness::Running)
            });
        if has_answer { Vec::new() } else { addresses }
    }

    /// Uses the stored membership, because the members file does not show which site votes after a switchover.
    fn is_standby(&self, answers: &Answers) -> bool {
        let report = self
            .peers
            .get(&self.name)
            .and_then(|own| answers.get(&own.address)?.as_ref().ok());
        report.is_some_and(MemberReport::was_learner)
    }

    async fn collect(&self) -> Result<Answers, RecoveryError> {
        let security = self.security()?;
        let own_address = self.own_peer()?.address.clone();
        let mut asked = BTreeSet::from([own_address.clone()]);
        let mut pending = JoinSet::new();
        pending.spawn(self.clone().own_report(own_address.clone(), security.clone()));

        let mut answers = Answers::new();
        let mut learned = Vec::from_iter(self.peers.values().map(|peer| peer.address.clone()));
        loop {
            for address in learned.drain(..) {
                if asked.len() < MAX_ADDRESSES && asked.insert(address.clone()) {
                    let security = security.clone();
                    let route = self.route_to(&address);
                    pending.spawn(async move {
                        let answer = fetch_report(&route, security.as_deref()).await;
                        (address, answer)
                    });
                }
            }
            let Some(finished) = pending.join_next().await else {
                self.check_directory(&answers[&own_address], security.as_deref())
                    .await?;
                return Ok(answers);
            };
            let (address, answer) = finished.expect("the task is not aborted and does not panic");
            if let Ok(report) = &answer {
                learned.extend(report.peers.values().map(|peer| peer.address.clone()));
                learned.extend(report.former_addresses().into_iter().cloned());
            }
            answers.insert(address, answer);
        }
    }

    /// A copy of a data directory has the settings of the original, so the original's process answers for it.
    async fn check_directory(
        &self,
        answer: &Result<MemberReport, NoReport>,
        security: Option<&Security>,
    ) -> Result<(), RecoveryError> {
        let is_unlocked = || {
            let data_dir = self.data_dir.clone();
            blocking(move || storage::is_unlocked(&data_dir))
        };
        if !runs_node(answer) || !is_unlocked().await {
            return Ok(());
        }
        // The node may have stopped or restarted since it answered.
        let answer = fetch_report(&self.route_to(&self.own_peer()?.address), security).await;
        if runs_node(&answer) && is_unlocked().await {
            return Err(RecoveryError::OtherDirectory(self.data_dir.clone()));
        }
        Ok(())
    }

    async fn own_report(
        self,
        address: String,
        security: Option<Arc<Security>>,
    ) -> (String, Result<MemberReport, NoReport>) {
        let answer = match fetch_report(&self.route_to(&address), security.as_deref()).await {
            Err(NoReport::Call(CallError::Unreached(reason) | CallError::NotSent(reason))) => {
                self.read_directory(reason).await
            }
            answer => answer.and_then(|report| check_name(&self.name, report)),
        };
        (address, answer)
    }

    async fn read_directory(&self, unreached: String) -> Result<MemberReport, NoReport> {
        let gate = Gate::of_stopped(self);
        // Opening the directory would create it.
        if matches!(self.data_dir.try_exists(), Ok(false)) {
            return Ok(gate.report_without_data(Activity::Stopped));
        }
        let data_dir = self.data_dir.clone();
        if blocking(move || storage::is_locked(&data_dir)).await {
            return Err(NoReport::Locked(unreached));
        }
        blocking(move || gate.read_report())
            .await
            .map_err(|error| NoReport::Unreadable(error.to_string()))
    }

    /// Starts at the local member, and adds every member that an included report lists.
    fn assemble(&self, answers: &Answers) -> Result<Survey, RecoveryError> {
        let mut survey = Survey::default();
        survey.local.clone_from(&self.name);
        add_member(&mut survey, answers, &self.name, self.own_peer()?);
        // The initial members of an unmanaged cluster may have been removed long ago.
        if self.is_managed || survey.reports.is_empty() {
            for (name, peer) in &self.peers {
                add_member(&mut survey, answers, name, peer);
            }
        }

        loop {
            let count = survey.peers.len();
            let mut listed = Vec::from_iter(survey.reports.values().flat_map(|report| report.peers.clone()));
            listed.extend(self.returning_members(&survey, answers));
            // A stale member may list an old address, which must not hide the process at the current one.
            listed.sort_by_key(|(name, peer)| {
                let has_answered = answers.get(&peer.address).is_some_and(Result::is_ok);
                (!has_answered, *name == peer.address)
            });
            for (name, peer) in &listed {
                add_member(&mut survey, answers, name, peer);
            }
            if survey.peers.len() == count {
                break;
            }
        }

        for address in self.silent_site(answers) {
            let is_silent = matches!(answers.get(address), Some(Err(NoReport::Call(CallError::Silent))));
            if is_silent
                && let Some((name, _)) = survey.peers.iter().find(|(_, peer)| peer.address == *address)
            {
                survey.liveness.insert(name.clone(), Liveness::Absent);
            }
        }
        Ok(survey)
    }

    /// Returns the processes at former members' addresses, unless an unrelated cluster has taken an address over.
    fn returning_members(&self, survey: &Survey, answers: &Answers) -> Vec<(String, Peer)> {
        let returning = answers.iter().filter_map(|(address, answer)| {
            let report = answer.as_ref().ok()?;
            let is_expected = survey.reports.values().any(|member| {
                member.knows_address(&self.peers, address)
                    && (report.fence.is_some() || are_related(member, report))
            });
            let peer = Peer {
                address: address.clone(),
                ..report.peers.get(&report.name)?.clone()
            };
            is_expected.then(|| (report.name.clone(), peer))
        });
        returning.collect()
    }
}

fn add_member(survey: &mut Survey, answers: &Answers, name: &str, peer: &Peer) {
    let Some(answer) = answers.get(&peer.address) else {
        return;
    };
    // The name that an unmanaged cluster has recorded may be missing or outdated.
    let name = match answer {
        Ok(report) if !report.is_managed && !survey.peers.contains_key(&report.name) => &report.name,
        Ok(_) | Err(_) => name,
    };
    let has_address = survey.peers.values().any(|other| other.address == peer.address);
    if has_address || survey.peers.contains_key(name) {
        return;
    }
    survey.peers.insert(name.to_owned(), peer.clone());
    record(survey, name, answer.clone());
}

/// Stores the outcome of asking the member `name`.
pub(super) fn record(survey: &mut Survey, name: &str, answer: Result<MemberReport, NoReport>) {
    match answer.and_then(|report| check_name(name, report)) {
        Ok(report) => {
            survey.reports.insert(name.to_owned(), report);
        }
        Err(error) => {
            survey.liveness.insert(name.to_owned(), error.liveness());
            survey.unreachable.push(Unreachable {
                id: SourceId::Member(name.to_owned(), Slot::Current),
                reason: error.to_string(),
            });
        }
    }
}

fn check_name(name: &str, report: MemberReport) -> Result<MemberReport, NoReport> {
    if report.name == name {
        Ok(report)
    } else {
        Err(NoReport::OtherName(report.name))
    }
}

/// False if both members have data, and it has no common origin.
fn are_related(one: &MemberReport, other: &MemberReport) -> bool {
    let (Some(one), Some(other)) = (one.current(), other.current()) else {
        return true;
    };
    let clusters = one.cluster().zip(other.cluster());
    clusters.is_none_or(|(own, foreign)| one.ancestry.is_related(own, foreign, &other.ancestry))
}

fn runs_node(answer: &Result<MemberReport, NoReport>) -> bool {
    answer
        .as_ref()
        .is_ok_and(|report| matches!(report.activity, Activity::Serving | Activity::Leaderless))
}

fn is_in_transition(answer: &Result<MemberReport, NoReport>) -> bool {
    match answer {
        Ok(report) => report.activity == Activity::Busy,
        Err(error) => matches!(error, NoReport::Call(CallError::Silent) | NoReport::Locked(_)),
    }
}

pub(super) async fn fetch_report(
    route: &Route,
    security: Option<&Security>,
) -> Result<MemberReport, NoReport> {
    let begun = Instant::now();
    loop {
        let limit = CALL_TIMEOUT.saturating_sub(begun.elapsed());
        let error = match call_by(route, security, &Request::Report, limit).await {
            Ok(Response::Report(report)) => return Ok(*report),
            Ok(_) => CallError::Unexpected,
            Err(error) => error,
        };
        if begun.elapsed() >= REOPEN_TIMEOUT {
            return Err(error.into());
        }
        sleep(RETRY_PAUSE).await;
    }
}

/// How long a closed port is tried again.
const REOPEN_TIMEOUT: Duration = Duration::from_millis(800);
/// Bounded, because a frozen process would otherwise prevent every recovery.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(20);
/// Far above the size of any cluster.
const MAX_ADDRESSES: usize = 256;
