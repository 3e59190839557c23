//! Leases: grant, keep-alive, expiry, revocation.

use std::time::{Duration, Instant};

use futures::StreamExt;
use quorate_etcd_api::EtcdError;
use quorate_etcd_api::etcdserverpb::*;
use tonic::Status;

use crate::harness::{Client, Cluster, check_error, eventually, leased_put, range, retry, text, until};

async fn put_leased(client: &mut Client, key: &str, lease: i64) {
    let request = leased_put(key, "leased", lease);
    client.kv.put(request).await.unwrap();
}

async fn keep_alive(client: &mut Client, id: i64) -> i64 {
    let response = client.keep_alive(&[id]).await.remove(0).unwrap();
    assert_eq!(response.id, id);
    assert!(response.header.is_some());
    response.ttl
}

/// Sends keep-alives until one adds no entry to the log.
pub(crate) async fn renew_in_memory(client: &mut Client, id: i64) {
    eventually("a renewal in memory", async || {
        // A linearizable read, so that the status includes all earlier entries.
        let ttl = client.time_to_live(id).await.granted_ttl;
        let before = client.status().await.raft_index;
        assert_eq!(keep_alive(client, id).await, ttl);
        client.status().await.raft_index == before
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn renewals_in_memory_respect_a_revocation_on_another_member() {
    let cluster = Cluster::start(3).await;
    let lease = cluster.client(0).grant(1000, 0).await;
    for member in 0..3 {
        renew_in_memory(&mut cluster.client(member), lease.id).await;
    }
    cluster.client(0).try_revoke(lease.id).await.unwrap();
    assert_eq!(keep_alive(&mut cluster.client(2), lease.id).await, 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn renewals_use_the_log_while_a_member_is_down() {
    let mut cluster = Cluster::start(3).await;
    let leader = cluster.leader().await;
    let mut client = cluster.client(leader);
    let lease = client.grant(1000, 0).await;
    renew_in_memory(&mut client, lease.id).await;
    cluster.stop((leader + 1) % 3).await;
    let before = client.status().await.raft_index;
    assert_eq!(keep_alive(&mut client, lease.id).await, 1000);
    assert!(client.status().await.raft_index > before);
}

#[tokio::test]
async fn a_lease_is_granted_listed_and_revoked_with_its_keys() {
    let cluster = Cluster::start(3).await;
    let mut client = cluster.client(2);
    let granted = client.grant(100, 0).await;
    assert!(granted.id > 0 && granted.ttl == 100 && granted.error.is_empty());
    put_leased(&mut client, "b", granted.id).await;
    put_leased(&mut client, "a", granted.id).await;

    let lease = client.time_to_live(granted.id).await;
    assert_eq!(lease.granted_ttl, 100);
    assert!((90..=100).contains(&lease.ttl), "{}", lease.ttl);
    let keys: Vec<String> = lease.keys.iter().map(|key| text(key)).collect();
    assert_eq!(keys, ["a", "b"]);
    let leases = client.lease.lease_leases(LeaseLeasesRequest {}).await.unwrap();
    let ids: Vec<i64> = leases.into_inner().leases.iter().map(|lease| lease.id).collect();
    assert_eq!(ids, [granted.id]);

    let before = client.range(range("a", "")).await.header.unwrap().revision;
    let revoked = client.try_revoke(granted.id).await.unwrap();
    assert_eq!(revoked.header.unwrap().revision, before + 1);
    assert_eq!(client.range(range("\0", "\0")).await.count, 0);
}

#[tokio::test]
async fn bad_lease_requests_get_etcds_errors() {
    let (_cluster, mut client) = Cluster::start_with_client(1).await;
    check_error(client.try_revoke(404).await, EtcdError::LeaseNotFound);
    client.grant(100, 7).await;
    check_error(client.try_grant(100, 7).await, EtcdError::LeaseExist);
    let endless = client.try_grant(9_000_000_001, 8).await;
    check_error(endless, EtcdError::LeaseTtlTooLarge);
}

#[tokio::test]
async fn an_unknown_lease_has_no_time_to_live() {
    let (_cluster, mut client) = Cluster::start_with_client(1).await;
    assert_eq!(keep_alive(&mut client, 404).await, 0);
    let lease = client.time_to_live(404).await;
    assert_eq!((lease.ttl, lease.granted_ttl), (-1, 0));
}

#[tokio::test]
async fn a_short_lease_is_made_to_outlast_an_election() {
    let cluster = Cluster::start(1).await;
    let min = cluster.config(0).min_lease_ttl();
    for ttl in [0, -5] {
        assert_eq!(cluster.client(0).grant(ttl, 0).await.ttl, min);
    }
}

#[tokio::test]
async fn an_expired_lease_takes_its_keys_along() {
    let (_cluster, mut client) = Cluster::start_with_client(3).await;
    // On a slow machine a lease can expire before it has its key.
    let has_expired = |refused: &Status| check_error::<()>(Err(refused.clone()), EtcdError::LeaseNotFound);
    let lease = retry(async || {
        let lease = client.grant(4, 0).await;
        let put = client.kv.put(leased_put("a", "leased", lease.id)).await;
        put.inspect_err(has_expired).map(|_| lease)
    })
    .await;
    eventually("the lease expires", async || client.get("a").await.is_none()).await;
    assert_eq!(client.time_to_live(lease.id).await.ttl, -1);
}

#[tokio::test]
async fn a_lease_that_is_kept_alive_lives() {
    let cluster = Cluster::start(3).await;
    let mut clients = [cluster.client(0), cluster.client(1), cluster.client(2)];
    let lease = clients[0].grant(10, 0).await;
    put_leased(&mut clients[0], "a", lease.id).await;
    let started = Instant::now();
    let mut turn = 0;
    while started.elapsed() < Duration::from_secs(13) {
        turn += 1;
        assert_eq!(keep_alive(&mut clients[turn % 3], lease.id).await, 10);
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    assert!(clients[1].get("a").await.is_some());
}

#[tokio::test]
async fn a_lease_outlives_the_leader() {
    let mut cluster = Cluster::start(3).await;
    let leader = cluster.leader().await;
    let mut client = cluster.client((leader + 1) % 3);
    let lease = client.grant(1000, 0).await;
    put_leased(&mut client, "a", lease.id).await;
    cluster.stop(leader).await;
    let left = client.time_to_live(lease.id).await;
    assert!((900..=1000).contains(&left.ttl), "{}", left.ttl);
    assert!(client.get("a").await.is_some());
}

#[tokio::test(flavor = "multi_thread")]
async fn the_time_left_survives_a_restart_of_all_members() {
    // With a snapshot after every few entries, and without any.
    tokio::join!(check_restart_of_all(3), check_restart_of_all(100_000));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restarted_follower_reports_no_more_time_than_the_leader() {
    let mut cluster = Cluster::start(3).await;
    let leader = cluster.leader().await;
    let mut client = cluster.client(leader);
    let id = client.grant(1000, 0).await.id;
    // The keep-alive leads to a renewal window, which adds 30 s to the recorded time.
    keep_alive(&mut client, id).await;
    eventually("lease time to pass", async || {
        client.time_to_live(id).await.ttl <= 995
    })
    .await;

    let follower = (leader + 1) % 3;
    cluster.stop(follower).await;
    cluster.restart_ready(follower).await;
    let honored = client.time_to_live(id).await.ttl;
    let reported = cluster.client(follower).time_to_live(id).await.ttl;
    assert!(
        (1..=honored).contains(&reported),
        "the follower reports {reported} s, and the leader {honored} s"
    );

    // An unreachable follower does not fail the request.
    cluster.stop((leader + 2) % 3).await;
    let reported = cluster.client(follower).time_to_live(id).await.ttl;
    assert!((1..=honored).contains(&reported), "{reported} s");
}

async fn check_restart_of_all(snapshot_count: u64) {
    let mut cluster = Cluster::start_with(3, |config| config.snapshot_count = snapshot_count).await;
    let mut client = cluster.client(0);
    let granted = Instant::now();
    let lease = client.grant(1000, 0).await;
    // Each entry is a checkpoint, and each after the first reports at least a second.
    let last = client.status().await.raft_index + 8;
    eventually("checkpoints", async || client.status().await.raft_index >= last).await;
    cluster.stop_all().await;
    cluster.restart_all().await;
    for member in 0..3 {
        let left = cluster.client(member).time_to_live(lease.id).await.ttl;
        let truth = 999 - i64::try_from(granted.elapsed().as_secs()).unwrap();
        assert!(
            (truth..=997).contains(&left),
            "{left} s left; the truth is {truth}"
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn many_leases_that_expire_together_end_with_a_revision_each() {
    const LEASES: i64 = 1500;
    let (_cluster, mut client) = Cluster::start_with_client(3).await;
    let grant = async |id: i64| {
        let mut client = client.clone();
        client.grant(5, id).await;
        let request = leased_put(&format!("key {id}"), "", id);
        // On a very slow machine the lease has expired already.
        i64::from(client.kv.put(request).await.is_ok())
    };
    let keys: Vec<i64> = futures::stream::iter(1..=LEASES)
        .map(grant)
        .buffer_unordered(100)
        .collect()
        .await;
    // Renewals that arrive together give all leases nearly the same deadline.
    let renewed = client.keep_alive(&Vec::from_iter(1..=LEASES)).await;
    let ids = Vec::from_iter(renewed.into_iter().map(|renewed| renewed.unwrap().id));
    assert_eq!(ids, Vec::from_iter(1..=LEASES));
    let count = RangeRequest {
        count_only: true,
        ..range("\0", "\0")
    };
    let all = until(async || client.range(count.clone()).await, |all| all.count == 0).await;
    assert_eq!(all.header.unwrap().revision, 1 + 2 * keys.iter().sum::<i64>());
}
