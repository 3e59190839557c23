//! Finds the cluster that the operator means, and asks its members through the peer port or the client port.

use super::Options;
use crate::local_member::{InvalidClusterFile, LocalMember, UnknownSettings};
use crate::privileges::write_as_operator;
use crate::selection::{self, OtherCluster};
use crate::start::awaits_bootstrap;
use anyhow::{Context, bail, ensure};
use quorate::health::view::View;
use quorate::recovery::{self, Activity, MemberReport, Survey};
use quorate_ctl::ClusterFlags;
use quorate_ctl::diagnosis::{self, Answer};
use quorate_operations::status::{Deadline, Evidence, Local, examine, unparsable};
use quorate_wal::{Disk, OsDisk};
use serde::Deserialize;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use tokio::runtime::Handle;
use tokio::task::spawn_blocking;
use tokio::time::Instant;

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
    evidence.invocation = options.local.invocation();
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

async fn through_peer_port(member: LocalMember, deadline: &mut Deadline) -> anyhow::Result<Evidence> {
    let describe = {
        let member = member.clone();
        move || {
            Ok(Local {
                client: member.recovery_client(),
                description: member.to_string(),
                restart_error: member.service_error.clone(),
                awaits_bootstrap: awaits_bootstrap(&member),
                settings: serde_json::to_value(&member.settings)?,
            })
        }
    };
    let local = deadline.read_disk(describe).await?;
    let check_client_ports = async |survey: &mut Survey, until: Instant| {
        member.check_client_ports(survey, until - FALLBACK_TIME).await
    };
    examine(local, deadline, check_client_ports).await
}

/// Parses the views that were fetched through one endpoint.
pub(crate) fn views_in(answer: &Answer) -> anyhow::Result<Vec<View>> {
    let views: Result<Vec<View>, _> = answer.views.iter().map(View::deserialize).collect();
    views.with_context(|| unparsable(&answer.endpoint))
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
                evidence.failed_endpoints.push((answer.endpoint, error));
            }
            Some(error) => login_error = login_error.or(Some(error)),
            None => evidence.was_relayed = true,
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
