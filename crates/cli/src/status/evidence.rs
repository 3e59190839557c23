//! Asks the members what they know, through the peer port or the client port.

use super::Options;
use super::deadline::{Deadline, SLOW_DISK, wait_for_disk};
use super::view::View;
use crate::local_member::{self, InvalidClusterFile, LocalMember, UnknownSettings};
use crate::privileges::write_as_operator;
use crate::selection::{self, OtherCluster};
use anyhow::{Context, anyhow, bail, ensure};
use bytes::Bytes;
use futures::future::join_all;
use quorate::archive::ArchiveConfig;
use quorate::recovery::{self, Activity, MemberReport, Source, Survey};
use quorate_ctl::ClusterFlags;
use quorate_ctl::diagnosis::{self, Answer};
use quorate_wal::{Disk, OsDisk};
use serde::Deserialize;
use std::collections::BTreeSet;
use std::path::Path;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;
use tokio::runtime::Handle;
use tokio::task::spawn_blocking;
use tokio::time::{Instant, timeout_at};

/// Everything that was learned about the cluster.
#[derive(Default)]
pub(super) struct Evidence {
    /// The member or the endpoints through which the cluster was examined.
    pub(super) examined_from: String,
    /// The flag or variable that has selected the cluster, or `default`.
    pub(super) selected_by: &'static str,
    /// The views of the members that run a node, the best informed one first.
    pub(super) views: Vec<View>,
    /// The reports of all processes and of a stopped local member. Empty if the client port was used.
    pub(super) survey: Survey,
    /// The member on whose behalf the peers were asked.
    pub(super) local: Option<LocalMember>,
    /// The flags that have selected it.
    pub(super) local_flags: local_member::Flags,
    /// Set if the cluster has no leader, and its continuous backup could not be examined.
    pub(super) backup_failure: Option<BackupFailure>,
    /// What could not be examined, and why.
    pub(super) notes: Vec<String>,
}

#[derive(Clone, Copy)]
pub(super) enum BackupFailure {
    Error,
    Timeout,
}

impl Evidence {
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

pub(super) async fn collect(options: &Options) -> anyhow::Result<Evidence> {
    let deadline = &mut Deadline::start();
    let flags = options.local.clone();
    let found = if options.client_flag.is_some() {
        Ok(None)
    } else {
        deadline.read_disk(move || flags.search()).await
    };

    let mut evidence = match found {
        Ok(Some(member)) => through_found_member(member, options, deadline).await?,
        Ok(None) => through_client_port(options, deadline).await?,
        Err(error) => without_settings(error, options, deadline).await?,
    };
    evidence.local_flags = options.local.clone();
    evidence.views.sort_by_key(|view| {
        (
            !view.accepts_writes(),
            !view.is_of_leader(),
            view.replication.is_empty(),
        )
    });
    Ok(evidence)
}

/// Uses the member that was found on this machine, unless the operator has named another cluster.
async fn through_found_member(
    member: LocalMember,
    options: &Options,
    deadline: &mut Deadline,
) -> anyhow::Result<Evidence> {
    if let Err(other) = check_selected(&member, options, deadline).await? {
        let remote = through_client_port(options, deadline).await;
        let mut evidence = remote.with_context(|| format!("{other}, so the client port was used"))?;
        evidence
            .notes
            .push(format!("{other}. To examine that member, pass --data-dir"));
        return Ok(evidence);
    }

    let mut evidence = through_peer_port(member, deadline).await?;
    evidence.selected_by = options.local.selected_by();
    // The directory may be left over from an earlier cluster that had the named endpoints.
    let is_named = options.local.given().is_none() && selection::client_variable().is_some();
    let is_stopped = evidence
        .survey
        .reports
        .values()
        .all(|report| report.activity == Activity::Stopped);
    if is_named
        && is_stopped
        && evidence.views.is_empty()
        && let Ok(remote) = through_client_port(options, deadline).await
    {
        return Ok(remote);
    }
    Ok(evidence)
}

async fn check_selected(
    member: &LocalMember,
    options: &Options,
    deadline: &mut Deadline,
) -> anyhow::Result<Result<(), OtherCluster>> {
    let member = member.clone();
    let flags = options.local.clone();
    deadline
        .read_disk(move || Ok(flags.check_selected(&member)))
        .await
}

/// Collects what is available although the search for the local member has failed with `error`.
async fn without_settings(
    error: anyhow::Error,
    options: &Options,
    deadline: &mut Deadline,
) -> anyhow::Result<Evidence> {
    if let Some(invalid) = error.downcast_ref::<InvalidClusterFile>()
        && let Some(evidence) = through_serving_member(invalid.clone(), options, deadline).await
    {
        return Ok(evidence);
    }
    if let Some(flag) = options.local.given() {
        let unknown: UnknownSettings = error.downcast()?;
        let evidence = deadline.read_disk(move || of_directory(unknown)).await?;
        return Ok(Evidence {
            selected_by: flag,
            ..evidence
        });
    }

    // For example, this user may not read the member's directory.
    let remote = through_client_port(options, deadline).await;
    let mut evidence = remote.with_context(|| format!("{error:#}. The client port failed too"))?;
    evidence
        .notes
        .push(format!("The client port was used: {error:#}"));
    Ok(evidence)
}

/// Uses the last valid member list, which the running local member reports. Returns `None` unless that member has a
/// leader, because recovery advice that ignores the backup in the cluster file could lose data.
async fn through_serving_member(
    invalid: InvalidClusterFile,
    options: &Options,
    deadline: &mut Deadline,
) -> Option<Evidence> {
    let note = format!("Correct the cluster file, because this member cannot restart with it: {invalid}");
    let member = deadline
        .read_disk(move || Ok(invalid.partial_member()))
        .await
        .ok()??;
    check_selected(&member, options, deadline).await.ok()?.ok()?;
    let mut evidence = through_peer_port(member, deadline).await.ok()?;
    evidence.selected_by = options.local.selected_by();

    let survey = &mut evidence.survey;
    let report = survey.reports.get(&survey.local)?;
    if report.activity != Activity::Serving {
        return None;
    }
    // The partial settings do not say whether the member is a witness or a standby, or whether it has a backup.
    if let Some(peer) = report.peers.get(&survey.local) {
        survey.peers.insert(survey.local.clone(), peer.clone());
    }
    evidence.local = None;
    evidence.notes.push(note);
    Some(evidence)
}

async fn through_peer_port(local: LocalMember, deadline: &mut Deadline) -> anyhow::Result<Evidence> {
    let client = deadline.read_disk({
        let local = local.clone();
        move || Ok(local.recovery_client())
    });
    let client = client.await?;
    let (survey, views) = survey_and_query(&client, deadline).await?;
    let deadline = deadline.instant();

    let mut evidence = Evidence {
        examined_from: local.to_string(),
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
    evidence.views.extend(query(&client, discovered, deadline).await?);

    let is_serving = |report: &MemberReport| report.activity == Activity::Serving;
    let has_leader =
        survey.reports.values().any(is_serving) || evidence.views.iter().any(View::accepts_writes);
    if !has_leader {
        examine_outage(&mut evidence, &local, deadline).await;
    } else if let Some(backup) = local.options.backup.clone() {
        // The leader reports a backup that is inaccessible, so a failure needs no note.
        if let Ok(Some(survey)) = find_rollback(&client, survey.clone(), backup, deadline).await {
            evidence.survey = survey;
        }
    }
    evidence.local = Some(local);
    Ok(evidence)
}

/// Returns the survey and the views of the listed members.
///
/// Unless a member accepts writes, this waits for the survey beyond `deadline`, and then restarts `deadline`.
async fn survey_and_query(
    client: &recovery::LocalMember,
    deadline: &mut Deadline,
) -> anyhow::Result<(anyhow::Result<Survey>, Vec<View>)> {
    let listed = || client.peers.values().map(|peer| &peer.address);
    let mut pending_survey = pin!(async { anyhow::Ok(client.survey().await?) });
    let (survey, views) = tokio::join!(
        timeout_at(deadline.instant(), &mut pending_survey),
        query(client, listed(), deadline.instant())
    );
    let views = views?;
    if survey.is_ok() || views.iter().any(View::accepts_writes) {
        return Ok((survey.context(SLOW_DISK).flatten(), views));
    }

    // The advice for an outage depends on the local data.
    let mut survey = wait_for_disk(pending_survey).await.flatten();
    // The outage may have ended during the wait, which makes the survey outdated.
    let views = query(client, listed(), Deadline::start().instant()).await?;
    if survey.is_ok() && views.iter().any(View::accepts_writes) {
        survey = Err(anyhow!("it took so long to read that it may be outdated"));
    }
    *deadline = Deadline::start();
    Ok((survey, views))
}

/// Examines the backup and the client ports concurrently, because either can use up the remaining time.
async fn examine_outage(evidence: &mut Evidence, local: &LocalMember, deadline: Instant) {
    let client_ports = local.check_client_ports(&mut evidence.survey, deadline - FALLBACK_TIME);
    let backup = async {
        let sources = read_backup(local.options.backup.clone()?, deadline).await;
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
    client: &recovery::LocalMember,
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
    client: &recovery::LocalMember,
    addresses: impl Iterator<Item = &String>,
    deadline: Instant,
) -> anyhow::Result<Vec<View>> {
    let views = addresses.map(async |address| {
        let answer = timeout_at(deadline, client.query(address, "diagnosis", Bytes::new())).await;
        let view = serde_json::from_slice::<View>(&answer.ok()?.ok()?);
        Some(view.with_context(|| unparsable(address)))
    });
    join_all(views).await.into_iter().flatten().collect()
}

/// Parses the views that were fetched through one endpoint.
pub(crate) fn views_in(answer: &Answer) -> anyhow::Result<Vec<View>> {
    let views: Result<Vec<View>, _> = answer.views.iter().map(View::deserialize).collect();
    views.with_context(|| unparsable(&answer.endpoint))
}

fn unparsable(source: &str) -> String {
    format!(
        "cannot parse the status report from {source} (check that this command and the members have the same release)"
    )
}

async fn through_client_port(options: &Options, deadline: &mut Deadline) -> anyhow::Result<Evidence> {
    let (flags, selected_by) = client_flags(options, deadline).await?;
    let remaining = deadline.instant().saturating_duration_since(Instant::now());
    let runtime = Handle::current();
    // The search for a local member may have switched to its user, who cannot read the operator's credentials.
    let ask = move || write_as_operator(|| runtime.block_on(diagnosis::ask(&flags, remaining)));
    let answers = spawn_blocking(ask).await??;
    ensure!(!answers.is_empty(), "no endpoints specified; set --endpoints");

    let mut evidence = Evidence {
        examined_from: Vec::from_iter(answers.iter().map(|answer| answer.endpoint.as_str())).join(", "),
        selected_by,
        ..Evidence::default()
    };
    let mut login_error = None;
    for answer in answers {
        evidence.views.extend(views_in(&answer)?);
        match answer.error {
            Some(error) if answer.views.is_empty() => {
                evidence
                    .notes
                    .push(format!("No status from {}: {error}", answer.endpoint));
            }
            error => login_error = login_error.or(error),
        }
    }
    ensure!(
        !evidence.views.is_empty(),
        "no member answered. {}. Check --endpoints, or run `quorate status --data-dir DIR` on a member's machine, \
         which also works while members are stopped or waiting to join",
        evidence.notes.join(". ")
    );

    if let Some(error) = login_error.filter(|_| evidence.views.iter().all(|view| view.replication.is_empty()))
    {
        let has_quorum = evidence.views.iter().any(|view| view.has_quorum);
        let (reason, login) = if has_quorum {
            (error.as_str(), "log in with --credentials or --user, or ")
        } else {
            ("no quorum", "")
        };
        evidence.notes.push(format!(
            "Only public information is shown ({reason}). For more, {login}run `quorate status` on a member's machine"
        ));
    }
    Ok(evidence)
}

/// Returns the settings of the client, and the flag or variable that has supplied its endpoints.
async fn client_flags(
    options: &Options,
    deadline: &mut Deadline,
) -> anyhow::Result<(ClusterFlags, &'static str)> {
    let selected_by = match options.client_flag {
        Some("--credentials") if selection::named_endpoints().is_some() => Some(selection::ENDPOINTS),
        flag => flag.or_else(selection::client_variable),
    };
    if selected_by.is_none()
        && let Some(file) = selection::named_cluster_file()
    {
        let read = move || write_as_operator(|| ClusterFlags::with_cluster_file(&file));
        let flags = deadline.read_disk(read).await.context(selection::CLUSTER_FILE)?;
        return Ok((flags, selection::CLUSTER_FILE));
    }
    Ok((options.cluster.clone(), selected_by.unwrap_or("default")))
}

/// Describes a directory from an older release or a restore. Without its TLS settings, no peer can be asked.
fn of_directory(unknown: UnknownSettings) -> anyhow::Result<Evidence> {
    let UnknownSettings(path) = &unknown;
    if quorate::storage::owner(path)?.is_none() {
        bail!(unknown);
    }
    ensure!(
        quorate::storage::inspect(path).is_ok(),
        "{} has no recorded settings and cannot be locked; if its member runs an older release, use --endpoints",
        path.display()
    );
    let report = read_report(path)?;

    let mut evidence = Evidence {
        examined_from: path.display().to_string(),
        ..Evidence::default()
    };
    evidence.survey.reports.insert(report.name.clone(), report);
    evidence
        .notes
        .push(format!("The other members were not contacted: {unknown}"));
    Ok(evidence)
}

fn read_report(path: &Path) -> anyhow::Result<MemberReport> {
    let disk: Arc<dyn Disk> = Arc::new(OsDisk::open(path)?);
    let mut report = MemberReport::default();
    report.data = recovery::inspect::stopped(&disk)?;
    let membership = report.current().and_then(|data| data.membership.as_ref());
    let name = membership.map(|(node, members)| quorate::MemberContext::of(&members.info(*node)).name);
    report.name = name
        .filter(|name| !name.is_empty())
        .unwrap_or_else(|| path.display().to_string());
    Ok(report)
}

/// Reserved for asking the named endpoints, in case the local directory is left over from another cluster.
const FALLBACK_TIME: Duration = Duration::from_millis(500);
