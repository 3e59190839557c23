//! Asks the members what they know, through the peer port or the client port.

use super::Options;
use super::view::View;
use crate::local_member::{self, InvalidClusterFile, LocalMember, UnknownSettings};
use anyhow::{Context, bail, ensure};
use bytes::Bytes;
use futures::future::join_all;
use quorate::archive::ArchiveConfig;
use quorate::recovery::{self, Activity, MemberReport, Source, Survey};
use quorate_ctl::ClusterFlags;
use quorate_wal::{Disk, OsDisk};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use tokio::task::spawn_blocking;
use tokio::time::{Instant, timeout_at};

/// Everything that was learned about the cluster.
#[derive(Default)]
pub(super) struct Evidence {
    /// The views of the members that run a node, the best informed one first.
    pub(super) views: Vec<View>,
    /// The reports of all processes and of a stopped local member. Empty if the client port was used.
    pub(super) survey: Survey,
    /// The member on whose behalf the peers were asked.
    pub(super) local: Option<LocalMember>,
    /// The flags that have selected it.
    pub(super) local_flags: local_member::Flags,
    /// True if the cluster has no leader, and its continuous backup could not be examined.
    pub(super) is_backup_unread: bool,
    /// What could not be examined, and why.
    pub(super) notes: Vec<String>,
}

pub(super) async fn collect(options: &Options) -> anyhow::Result<Evidence> {
    let deadline = Instant::now() + TIMEOUT;
    let flags = options.local.clone();
    let found = if options.has_endpoints {
        Ok(None)
    } else {
        read_disk(deadline, move || flags.search()).await
    };

    let mut evidence = match found {
        Ok(Some(member)) => through_peer_port(member, deadline).await?,
        Ok(None) => through_client_port(&options.cluster, deadline).await?,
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

/// Collects what is available although the search for the local member has failed with `error`.
async fn without_settings(
    error: anyhow::Error,
    options: &Options,
    deadline: Instant,
) -> anyhow::Result<Evidence> {
    if let Some(invalid) = error.downcast_ref::<InvalidClusterFile>()
        && let Some(evidence) = through_serving_member(invalid.clone(), deadline).await
    {
        return Ok(evidence);
    }
    if options.local.data_dir.is_some() || options.local.config_file.is_some() {
        let unknown: UnknownSettings = error.downcast()?;
        return read_disk(deadline, move || of_directory(unknown)).await;
    }

    // For example, this user may not read the member's directory.
    let remote = through_client_port(&options.cluster, deadline).await;
    let mut evidence = remote.with_context(|| format!("{error:#}. The client port failed too"))?;
    evidence
        .notes
        .push(format!("The client port was used: {error:#}"));
    Ok(evidence)
}

/// Uses the last valid member list, which the running local member reports. Returns `None` unless that member has a
/// leader, because recovery advice that ignores the backup in the cluster file could lose data.
async fn through_serving_member(invalid: InvalidClusterFile, deadline: Instant) -> Option<Evidence> {
    let note = format!("Correct the cluster file, because this member cannot restart with it: {invalid}");
    let member = read_disk(deadline, move || Ok(invalid.partial_member()))
        .await
        .ok()??;
    let mut evidence = through_peer_port(member, deadline).await.ok()?;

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

async fn through_peer_port(local: LocalMember, deadline: Instant) -> anyhow::Result<Evidence> {
    let client = read_disk(deadline, {
        let local = local.clone();
        move || Ok(local.recovery_client())
    });
    let client = client.await?;
    let listed = client.peers.values().map(|peer| &peer.address);
    let (survey, views) = tokio::join!(
        timeout_at(deadline, client.survey()),
        query(&client, listed, deadline)
    );

    let mut evidence = Evidence {
        views,
        ..Evidence::default()
    };
    match survey.context(SLOW_DISK).and_then(|survey| Ok(survey?)) {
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
    evidence.views.extend(query(&client, discovered, deadline).await);

    let has_leader = survey
        .reports
        .values()
        .any(|report| report.activity == Activity::Serving);
    match local.options.backup.clone() {
        None => {}
        // The leader reports a backup that is inaccessible, so a failure needs no note.
        Some(backup) if has_leader => {
            if let Ok(Some(survey)) = find_rollback(&client, survey.clone(), backup, deadline).await {
                evidence.survey = survey;
            }
        }
        Some(backup) => match read_backup(backup, deadline).await {
            Ok(sources) => evidence.survey.external = sources,
            Err(error) => {
                evidence.is_backup_unread = true;
                evidence
                    .notes
                    .push(format!("The continuous backup could not be examined: {error}"));
            }
        },
    }
    evidence.local = Some(local);
    Ok(evidence)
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
) -> Vec<View> {
    let views = addresses.map(async |address| {
        let answer = timeout_at(deadline, client.query(address, "diagnosis", Bytes::new())).await;
        serde_json::from_slice(&answer.ok()?.ok()?).ok()
    });
    join_all(views).await.into_iter().flatten().collect()
}

async fn through_client_port(flags: &ClusterFlags, deadline: Instant) -> anyhow::Result<Evidence> {
    let mut evidence = Evidence::default();
    let mut login_error = None;
    for answer in
        quorate_ctl::diagnosis::ask(flags, deadline.saturating_duration_since(Instant::now())).await?
    {
        match answer.error {
            Some(error) if answer.views.is_empty() => {
                evidence
                    .notes
                    .push(format!("No status from {}: {error}", answer.endpoint));
            }
            error => login_error = login_error.or(error),
        }
        evidence.views.extend(
            answer
                .views
                .into_iter()
                .filter_map(|view| serde_json::from_value(view).ok()),
        );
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

    let mut evidence = Evidence::default();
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

async fn read_disk<T: Send + 'static>(
    deadline: Instant,
    read: impl FnOnce() -> anyhow::Result<T> + Send + 'static,
) -> anyhow::Result<T> {
    timeout_at(deadline, spawn_blocking(read))
        .await
        .context(SLOW_DISK)??
}

/// Leaves time to start the process and print the result within 3 seconds.
const TIMEOUT: Duration = Duration::from_millis(2500);
const SLOW_DISK: &str = "timed out reading the local member's files; check its disk and CPU load, or run \
    `quorate recover --dry-run`, which waits longer";
