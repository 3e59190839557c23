//! Finds out which cluster serves the clients after a recovery. The recovered cluster has no pairing, so the answer comes
//! from the notices that the proxies send to its members.

use super::request::POLL_INTERVAL;
use super::session;
use anyhow::bail;
use futures::future::join_all;
use quorate_ctl::ClusterFlags;
use quorate_migration::recovery::{Notice, Origin, Standing};
use quorate_migration::{Pairing, Side};
use quorate_operations::terminal::output;
use quorate_replicator::{Address, Cluster, Error};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// Sends a notice to a member, and returns the origin of its cluster. The default notice only asks.
pub(super) async fn exchange(member: &Cluster, notice: &Notice) -> Result<Origin, Error> {
    member.call("/quoratepb.Follow/Origin", notice).await
}

/// Returns the cluster with which a recovery has ended the migration, or `None` if there was no such recovery.
///
/// # Errors
/// If no proxy confirms either cluster, or one of them serves no clients.
pub(super) async fn kept_cluster(
    flags: &ClusterFlags,
    quorate: &Cluster,
    pairing: &Pairing,
) -> anyhow::Result<Option<Side>> {
    if pairing.takeover.is_some() {
        return Ok(None);
    }
    // A cluster that is still empty refuses the request.
    let Ok(origin) = exchange(quorate, &Notice::default()).await else {
        return Ok(None);
    };
    if !origin.is_recovered && origin.notices.is_empty() {
        return Ok(None);
    }

    let members = quorate.members().await.map_err(session::explain)?;
    let advertised = members.into_iter().flat_map(|member| member.client_ur_ls);
    let urls: BTreeSet<String> = advertised.chain(flags.endpoints()).collect();
    let members = Vec::from_iter(urls.iter().map(|url| quorate.member(Address::direct(url))));
    let started = Instant::now();
    loop {
        let notices = collect(&members, origin.cluster_id).await;
        let missing = missing_proxies(&notices);
        let outcome = conclude(&notices);
        let is_complete = outcome.is_ok() && missing.is_empty();
        if is_complete || started.elapsed() > TIMEOUT {
            if !missing.is_empty() {
                output::print_to_stderr(&format!(
                    "warning: the proxies of members {missing:?} have not contacted the recovered cluster; if clients \
                     still need them, restart them"
                ));
            }
            return outcome.map(Some);
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Returns one notice for each proxy. If its endpoints have different ones, the worst counts.
async fn collect(members: &[Cluster], cluster_id: u64) -> Vec<Notice> {
    let question = Notice::default();
    let answers = join_all(members.iter().map(|member| exchange(member, &question))).await;
    let origins = answers.into_iter().flatten();
    let mut notices: Vec<Notice> = origins
        .filter(|origin| origin.cluster_id == cluster_id)
        .flat_map(|origin| origin.notices)
        .collect();
    notices.sort_by_key(|notice| std::cmp::Reverse(notice.standing()));
    let by_name = BTreeMap::from_iter(notices.into_iter().map(|it| (it.name.clone(), it)));
    by_name.into_values().collect()
}

fn missing_proxies(notices: &[Notice]) -> BTreeSet<&str> {
    let listed = notices.iter().flat_map(|notice| &notice.proxies);
    listed
        .map(|proxy| proxy.name.as_str())
        .filter(|name| notices.iter().all(|notice| notice.name != *name))
        .collect()
}

fn conclude(notices: &[Notice]) -> anyhow::Result<Side> {
    let registered = Vec::from_iter(notices.iter().filter(|it| it.standing() != Standing::Abandoned));
    let all_have = |standing| registered.iter().all(|it| it.standing() == standing);
    if registered.is_empty() {
        bail!(
            "this cluster was recovered, and no registered proxy has contacted it. After a cutover, restart the \
             proxies, and check their logs. If they have lost their state too, follow \
             keep-quorate in `quorate docs migration manual-setup`. If there was no cutover, etcd serves the clients; \
             see `quorate docs migration canceling-a-live-migration`"
        )
    } else if all_have(Standing::Forwarding) {
        Ok(Side::New)
    } else if all_have(Standing::KeepsOld) {
        Ok(Side::Old)
    } else {
        let reasons = Vec::from_iter(registered.iter().map(|notice| notice.describe()));
        bail!("the migration has not ended:\n  {}", reasons.join("\n  "))
    }
}

/// The time that the proxies get to notice a recovery that has just completed.
const TIMEOUT: Duration = Duration::from_secs(5);
