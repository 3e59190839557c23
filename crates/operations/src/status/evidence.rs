//! Asks the members what they know, through their peer ports.

use super::deadline::{Deadline, SLOW_DISK, wait_for_disk};
use crate::Invocation;
use anyhow::{Context, anyhow, ensure};
use bytes::Bytes;
use futures::future::join_all;
use quorate::archive::ArchiveConfig;
use quorate::health::view::View;
use quorate::recovery::{Activity, LocalMember, MemberReport, Peer, Source, Survey};
use std::collections::BTreeSet;
use std::pin::pin;
use tokio::task::spawn_blocking;
use tokio::time::{Instant, timeout_at};

/// Everything that was learned about the cluster.
#[derive(Default)]
pub struct Evidence {
    /// The member or the endpoints through which the cluster was examined.
    pub examined_from: String,
    /// The flag or variable that has selected the cluster, or `default`.
    pub selected_by: &'static str,
    /// The views of the members that run a node.
    pub views: Vec<View>,
    /// True if every member was asked for its view through the client port of another, so that a member without a view
    /// has failed to answer.
    pub was_relayed: bool,
    /// The client endpoints that gave no view, each with the reason.
    pub failed_endpoints: Vec<(String, String)>,
    /// The reports of all processes and of a stopped local member. Empty if the client port was used.
    pub survey: Survey,
    /// The member on whose behalf the peers were asked.
    pub local: Option<Local>,
    /// The spelling of suggested commands.
    pub invocation: Invocation,
    /// Set if the cluster has no leader, and its continuous backup could not be examined.
    pub backup_failure: Option<BackupFailure>,
    /// What could not be examined, and why.
    pub notes: Vec<String>,
}

/// The member on this machine.
pub struct Local {
    /// Its peers, certificates and continuous backup.
    pub client: LocalMember,
    /// Its name, address and data directory, for the operator.
    pub description: String,
    /// The error with which its service would fail to start it.
    pub restart_error: Option<String>,
    /// True if it has never joined, and may bootstrap a new cluster.
    pub awaits_bootstrap: bool,
    /// Its settings for the support bundle, without secrets.
    pub settings: serde_json::Value,
}

#[derive(Clone, Copy)]
pub enum BackupFailure {
    Error,
    Timeout,
}

impl Evidence {
    /// Puts the best informed view first.
    pub(super) fn sort_views(&mut self) {
        self.views.sort_by_key(|view| {
            (
                !view.accepts_writes(),
                !view.is_of_leader(),
                view.replication.is_empty(),
            )
        });
    }

    /// Fails if the views come from several clusters, in which case one's health says nothing about the others.
    pub(super) fn check_one_cluster(&self) -> anyhow::Result<()> {
        let clusters = BTreeSet::from_iter(self.views.iter().filter_map(|view| view.cluster_id.as_deref()));
        ensure!(
            clusters.len() <= 1,
            "the members that were reached from {} belong to different clusters ({}); pass the endpoints of one \
             cluster with --endpoints",
            self.examined_from,
            Vec::from_iter(clusters).join(", ")
        );
        Ok(())
    }
}

/// Asks the members through their peer ports, on behalf of `local`. In an outage, `check_client_ports` may add evidence
/// about the unreachable members until the given time.
pub async fn examine(
    mut local: Local,
    deadline: &mut Deadline,
    check_client_ports: impl AsyncFnOnce(&mut Survey, Instant),
) -> anyhow::Result<Evidence> {
    let (mut survey, mut views) = survey_and_query(&local.client, deadline).await?;
    if let Ok(first) = &survey
        && use_present_addresses(&mut local.client, first)
    {
        *deadline = Deadline::start();
        (survey, views) = survey_and_query(&local.client, deadline).await?;
    }
    let client = &local.client;
    let deadline = deadline.instant();

    let mut evidence = Evidence {
        examined_from: local.description.clone(),
        views,
        ..Evidence::default()
    };
    match survey {
        Ok(survey) => evidence.survey = survey,
        Err(error) if evidence.views.is_empty() => return Err(error),
        Err(error) => evidence
            .notes
            .push(format!("The members' data was not compared: {error:#}")),
    }

    // The settings of an unmanaged member do not list the members that were added later.
    let survey = &evidence.survey;
    let reached = survey
        .reports
        .keys()
        .filter_map(|name| Some(&survey.peers.get(name)?.address));
    let discovered = reached.filter(|address| client.peers.values().all(|peer| peer.address != **address));
    evidence.views.extend(query(client, discovered, deadline).await?);

    let is_serving = |report: &MemberReport| report.activity == Activity::Serving;
    let has_leader =
        survey.reports.values().any(is_serving) || evidence.views.iter().any(View::accepts_writes);
    if !has_leader {
        examine_outage(&mut evidence, client, deadline, check_client_ports).await;
    } else if let Some(backup) = client.backup.clone() {
        // The leader reports a backup that is inaccessible, so a failure needs no note.
        if let Ok(Some(survey)) = find_rollback(client, survey.clone(), backup, deadline).await {
            evidence.survey = survey;
        }
    }
    if let Some(backup) = &client.backup {
        evidence.survey.set_own_backup(&backup.url());
    }
    if !has_leader {
        // Without a complete answer, the diagnosis stays as it is.
        let _ = timeout_at(
            Deadline::start().instant(),
            client.survey_unlisted(&mut evidence.survey),
        )
        .await;
    }
    evidence.local = Some(local);
    Ok(evidence)
}

/// Looks for members that have not moved to their listed addresses yet, as during the last step of a migration. Returns
/// true if the local member's cluster has another address for a member that did not answer.
fn use_present_addresses(client: &mut LocalMember, survey: &Survey) -> bool {
    let own = survey.reports.get(&survey.local);
    let serving = own.filter(|report| report.is_managed && report.activity == Activity::Serving);
    let Some((_, members)) = serving.and_then(|report| report.current()?.membership.as_ref()) else {
        return false;
    };
    let mut has_changed = false;
    for (name, present) in Peer::recorded_in(members, |_| None) {
        if let Some(listed) = client.peers.get_mut(&name)
            && !survey.reports.contains_key(&name)
            && listed.address != present.address
        {
            listed.address = present.address;
            has_changed = true;
        }
    }
    has_changed
}

/// Returns the survey and the views of the listed members.
///
/// Unless the cluster accepts writes and includes the local member, this waits for the survey beyond `deadline`, and
/// then restarts `deadline`.
async fn survey_and_query(
    client: &LocalMember,
    deadline: &mut Deadline,
) -> anyhow::Result<(anyhow::Result<Survey>, Vec<View>)> {
    let listed = || client.peers.values().map(|peer| &peer.address);
    let mut pending_survey = pin!(async { anyhow::Ok(client.survey().await?) });
    let (survey, views) = tokio::join!(
        timeout_at(deadline.instant(), &mut pending_survey),
        query(client, listed(), deadline.instant())
    );
    let views = views?;
    let was_working = views.iter().any(View::accepts_writes);
    let lists_local = |view: &View| view.members.iter().any(|member| member.name == client.name);
    if survey.is_ok() || (was_working && views.iter().any(lists_local)) {
        return Ok((survey.context(SLOW_DISK).flatten(), views));
    }

    // The advice for an outage, or for a member outside the cluster, depends on the local data.
    let mut survey = wait_for_disk(pending_survey).await.flatten();
    // The outage may have ended during the wait, which makes the survey outdated.
    let views = query(client, listed(), Deadline::start().instant()).await?;
    if survey.is_ok() && !was_working && views.iter().any(View::accepts_writes) {
        survey = Err(anyhow!("it took so long to read that it may be outdated"));
    }
    *deadline = Deadline::start();
    Ok((survey, views))
}

/// Examines the backup and the client ports concurrently, because either can use up the remaining time.
async fn examine_outage(
    evidence: &mut Evidence,
    client: &LocalMember,
    deadline: Instant,
    check_client_ports: impl AsyncFnOnce(&mut Survey, Instant),
) {
    let client_ports = check_client_ports(&mut evidence.survey, deadline);
    let backup = async {
        let sources = read_backup(client.backup.clone()?, deadline).await;
        Some((sources, Instant::now()))
    };
    let ((), backup) = tokio::join!(client_ports, backup);
    match backup {
        None => {}
        Some((Ok(sources), _)) => evidence.survey.external = sources,
        Some((Err(error), failed_at)) => {
            let failure = if failed_at < deadline {
                BackupFailure::Error
            } else {
                BackupFailure::Timeout
            };
            evidence.backup_failure = Some(failure);
            evidence
                .notes
                .push(format!("The continuous backup could not be examined: {error}"));
        }
    }
}

async fn read_backup(backup: ArchiveConfig, deadline: Instant) -> anyhow::Result<Vec<Source>> {
    let remaining = deadline.saturating_duration_since(Instant::now());
    let listing = timeout_at(deadline, spawn_blocking(move || backup.sources(remaining)));
    let sources = listing.await.context("timed out")?;
    Ok(sources??)
}

/// Returns a survey that includes the backup, if that has entries which the serving members have lost.
async fn find_rollback(
    client: &LocalMember,
    mut earlier: Survey,
    backup: ArchiveConfig,
    deadline: Instant,
) -> anyhow::Result<Option<Survey>> {
    earlier.external = read_backup(backup, deadline).await?;
    if earlier.backup_ahead().is_none() {
        return Ok(None);
    }
    // The members may have written those entries since they reported.
    let mut survey = timeout_at(deadline, client.survey()).await??;
    survey.external = earlier.external;
    survey.was_backup_read_first = true;
    Ok(survey.backup_ahead().is_some().then_some(survey))
}

/// Returns the views of the members that answer. The survey explains why the others do not.
async fn query(
    client: &LocalMember,
    addresses: impl Iterator<Item = &String>,
    deadline: Instant,
) -> anyhow::Result<Vec<View>> {
    let views = addresses.map(async |address| {
        let answer = timeout_at(deadline, client.query(address, View::TOPIC, Bytes::new())).await;
        let view = serde_json::from_slice::<View>(&answer.ok()?.ok()?);
        Some(view.with_context(|| unparsable(address)))
    });
    join_all(views).await.into_iter().flatten().collect()
}

/// Returns the message for a report that has an unknown format.
pub fn unparsable(source: &str) -> String {
    format!(
        "cannot parse the status report from {source} (check that this command and the members have the same release)"
    )
}
