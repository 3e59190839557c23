//! Collects the facts about both clusters and the replicator.

use std::collections::BTreeSet;
use std::time::Duration;

use futures::future::join_all;
use quorate_etcd_api::etcdserverpb::{AuthStatusResponse, Member};
use quorate_migration::{Pairing, Side};
use quorate_proxy::control::Key;
use tokio::time::{sleep, timeout};

use super::facts::{ClusterFacts, Destination, Facts, Limits, MemberFacts, Outage, ProxyFacts, Replication};
use super::limits::{max_request_bytes, max_txn_ops};
use super::probe::{DEADLINE, Prober, observe};
use crate::error::BLOCKED;
use crate::{Cluster, Error, Pair, unix_time};

/// Observes everything except the replicator, which it assumes to be running.
pub(super) async fn facts(pair: &Pair, pairing: &Pairing, to: Side) -> Facts {
    let takeover = pairing.takeover.clone().unwrap_or_default();
    // No proxy accepts the default key, so a pairing without a secret fails the check.
    let key = Key::of(pairing).unwrap_or_default();
    let prober = Prober { pair, key, to };
    let (mut old, mut new, auth, proxies) = tokio::join!(
        cluster(&pair.old, to),
        cluster(&pair.new, to),
        // Both clusters have the same users, and this request would be a proposal in etcd.
        observe(pair.new.call::<AuthStatusResponse>("Auth/AuthStatus", &())),
        join_all(takeover.proxies.iter().map(|proxy| prober.proxy(proxy))),
    );

    let urls: BTreeSet<String> = match &old {
        Ok(etcd) => etcd
            .members
            .iter()
            .flat_map(|it| it.client_urls.clone())
            .collect(),
        // Without a quorum, etcd's remaining members may still be listening at the last known URLs.
        Err(_) => takeover
            .proxies
            .iter()
            .flat_map(|it| it.client_urls.clone())
            .chain(takeover.old_endpoints)
            .collect(),
    };
    let urls = urls.into_iter().map(async |url| -> (String, Destination) {
        let destination = prober.client_url(&url, &takeover.proxies).await;
        (url, destination)
    });
    let old_members = old.iter_mut().flat_map(|it| &mut it.members);
    let new_members = new.iter_mut().flat_map(|it| &mut it.members);
    let (urls, _, _) = tokio::join!(
        join_all(urls),
        join_all(old_members.map(|member| find_etcd_member(&prober, &proxies, member))),
        join_all(new_members.map(|member| find_quorate_member(&prober, &proxies, member))),
    );

    Facts {
        now: unix_time(),
        old,
        new,
        replication: Replication::Running,
        is_auth_enabled: auth.map(|status| status.enabled),
        proxies,
        urls,
    }
}

/// Waits for a heartbeat, and until the replicator has verified the source's current revision. Also returns the
/// replicator's problems at the end of that wait, which include any revision that it cannot replicate.
pub(super) async fn replication(pair: &Pair, first: &Pairing, to: Side) -> (Replication, Vec<String>) {
    let is_diverged = first.takeover.as_ref().is_some_and(|it| it.is_diverged);
    let (source, _) = pair.source_and_replica(to.other());
    let goal = if first.is_incomplete() || is_diverged {
        None
    } else {
        // An unreachable source has its own finding.
        let revision = observe(source.revision()).await.unwrap_or(first.equal_revision);
        Some(match to {
            Side::New => revision,
            Side::Old => revision.min(first.equal_revision + ROLLBACK_LOOKAHEAD),
        })
    };
    let mut latest = first.clone();
    let watch = async {
        // The cause of a reported problem may just have been removed.
        let is_blocked = |pairing: &Pairing| pairing.problems.iter().any(|it| it.starts_with(BLOCKED));
        while Replication::between(first, &latest, goal) != Replication::Running || is_blocked(&latest) {
            sleep(POLL_INTERVAL).await;
            if let Ok(pairing) = pair.new.pairing().await {
                latest = pairing;
            }
        }
    };
    // After a timeout, the last observation is the result.
    let _ = timeout(DEADLINE, watch).await;
    // A rollback throttles the clients until etcd has caught up, so it tolerates any lag.
    let goal = goal.filter(|_| to == Side::New);
    (Replication::between(first, &latest, goal), latest.problems)
}

/// Describes a lease because of which the replicator would abort the request. Other failures have their own findings.
pub(super) async fn lease_conflict(pair: &Pair, pairing: &Pairing) -> Option<String> {
    if pairing.is_incomplete() {
        return None;
    }
    match timeout(DEADLINE, pair.compare_leases()).await {
        Ok(Err(Error::Failed(conflict))) => Some(conflict),
        Ok(_) | Err(_) => None,
    }
}

async fn cluster(cluster: &Cluster, to: Side) -> Result<ClusterFacts, Outage> {
    // The first attempt can fail because of a single member. The second one then uses another.
    let read = async {
        match cluster.revision().await {
            Err(Error::Unreachable { .. }) => cluster.revision().await,
            outcome => outcome,
        }
    };
    match timeout(DEADLINE, read).await {
        Ok(Ok(_)) => {}
        Ok(Err(Error::Unreachable { reason, .. })) => return Err(Outage::Unreachable(reason)),
        Ok(Err(error)) => return Err(Outage::Rejected(error.to_string())),
        Err(_) => return Err(Outage::Unreachable("a linearizable read timed out".to_owned())),
    }

    let details = async {
        tokio::try_join!(
            cluster.status(),
            cluster.members(),
            cluster.quota(),
            cluster.version()
        )
    };
    let (status, members, quota_bytes, version) = observe(details).await.map_err(Outage::Rejected)?;
    Ok(ClusterFacts {
        version: format!("{version}.0"),
        // The status includes every member's alarms. Listing them directly would be a proposal in etcd.
        alarms: status
            .errors
            .into_iter()
            .filter(|it| it.contains("alarm:"))
            .collect(),
        used_bytes: status.db_size_in_use.unsigned_abs(),
        quota_bytes,
        members: members.into_iter().map(listed_member).collect(),
        limits: match to {
            Side::New => Some(limits(cluster).await),
            Side::Old => None,
        },
    })
}

async fn limits(cluster: &Cluster) -> Limits {
    let (request_bytes, txn_ops) =
        tokio::join!(observe(max_request_bytes(cluster)), observe(max_txn_ops(cluster)));
    Limits {
        request_bytes,
        txn_ops,
    }
}

fn listed_member(member: Member) -> MemberFacts {
    MemberFacts {
        id: member.id,
        name: if member.name.is_empty() {
            format!("{:x}", member.id)
        } else {
            member.name
        },
        client_urls: member.client_ur_ls,
        peer_urls: member.peer_ur_ls,
        is_running: false,
    }
}

async fn find_etcd_member(prober: &Prober<'_>, proxies: &[ProxyFacts], member: &mut MemberFacts) {
    let answers = proxies.iter().flat_map(|proxy| &proxy.answer);
    let has_answered = answers
        .filter(|it| it.etcd.is_ok())
        .any(|it| it.inspection.member_id == member.id);
    member.is_running = has_answered || prober.is_peer_port_open(member).await;
}

async fn find_quorate_member(prober: &Prober<'_>, proxies: &[ProxyFacts], member: &mut MemberFacts) {
    let endpoints = proxies
        .iter()
        .flat_map(|proxy| &proxy.answer)
        .flat_map(|it| &it.endpoints);
    let has_answered = endpoints
        .flat_map(|it| &it.identity)
        .any(|it| it.member_id == member.id);
    member.is_running = has_answered || prober.is_quorate_member_running(member).await;
}

const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// A rollback can be urgent, so its check waits for at most this many revisions of a large backlog.
const ROLLBACK_LOOKAHEAD: i64 = 1000;
