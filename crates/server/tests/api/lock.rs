//! The lock service: holders of locks, clients that wait, and clients that disconnect.

use std::time::Duration;

use quorate_etcd_api::EtcdError;
use quorate_etcd_api::etcdserverpb::*;
use quorate_etcd_api::v3lockpb::lock_client::LockClient;
use quorate_etcd_api::v3lockpb::*;
use tokio::task::JoinHandle;
use tonic::Status;
use tonic::transport::Channel;

use crate::exposition::metric;
use crate::harness::{Client, Cluster, check_error, check_text, eventually, keys, ok, range, text};

fn locks(cluster: &Cluster, member: usize) -> LockClient<Channel> {
    LockClient::new(cluster.client(member).channel)
}

fn request(name: &str, lease: i64) -> LockRequest {
    LockRequest {
        name: name.to_owned().into(),
        lease,
    }
}

/// Waits for a lock in a background task, which returns the key of the lock.
fn wait(cluster: &Cluster, member: usize, lease: i64) -> JoinHandle<Result<String, Status>> {
    let mut locks = locks(cluster, member);
    tokio::spawn(async move {
        let locked = locks.lock(request("l", lease)).await?.into_inner();
        Ok(text(&locked.key))
    })
}

async fn unlock(cluster: &Cluster, key: &str) {
    let key = key.to_owned().into();
    locks(cluster, 0).unlock(UnlockRequest { key }).await.unwrap();
}

/// Waits until the queue has these keys, in key order.
async fn queue(client: &mut Client, expected: &[&str]) {
    client.wait_for_keys(range("l/", "l0"), expected).await;
}

#[tokio::test]
async fn a_lock_is_a_key_of_the_lease_and_free_again_without_it() {
    let (cluster, mut client) = Cluster::start_with_leases(1, &[0xabc]).await;
    let mut service = locks(&cluster, 0);
    let mut lock = async || service.lock(request("l", 0xabc)).await.unwrap().into_inner();
    let locked = lock().await;
    assert_eq!(locked.key, "l/abc");
    let kv = client.get("l/abc").await.unwrap();
    assert_eq!((kv.lease, kv.value.len()), (0xabc, 0));
    assert_eq!(locked.header.unwrap().revision, kv.create_revision);

    let again = lock().await;
    assert_eq!(again.key, "l/abc");
    assert_eq!(
        client.get("l/abc").await.unwrap().version,
        1,
        "its holder has it already"
    );

    let unlocked = service.unlock(UnlockRequest { key: locked.key }).await.unwrap();
    assert_eq!(
        unlocked.into_inner().header.unwrap().revision,
        kv.create_revision + 1
    );
    assert!(client.get("l/abc").await.is_none());
}

#[tokio::test]
async fn those_who_wait_get_the_lock_in_turn() {
    let (cluster, mut client) = Cluster::start_with_client(3).await;
    let mut waiting = Vec::new();
    // The keys are chosen so that their order is the reverse of the order in the queue.
    let names = ["l/3", "l/2", "l/1"];
    for (position, lease) in [3, 2, 1].into_iter().enumerate() {
        client.grant(100, lease).await;
        waiting.push(wait(&cluster, position, lease));
        let mut expected = names[..=position].to_vec();
        expected.reverse();
        queue(&mut client, &expected).await;
    }
    for (position, waiter) in waiting.iter_mut().enumerate() {
        let key = waiter.await.unwrap().unwrap();
        assert_eq!(key, names[position]);
        let left = keys(&client.range(range("l/", "l0")).await);
        assert_eq!(
            left.len(),
            3 - position,
            "{key} is held by one and waited for by the others: {left:?}"
        );
        unlock(&cluster, &key).await;
    }
}

#[tokio::test]
async fn only_the_first_of_many_holds_a_lock() {
    let (cluster, mut client) = Cluster::start_with_client(3).await;
    let mut tasks = Vec::new();
    for (position, lease) in (1..=12).enumerate() {
        client.grant(100, lease).await;
        let mut locks = locks(&cluster, position % 3);
        let mut client = cluster.client(0);
        tasks.push(tokio::spawn(async move {
            let key = ok(locks.lock(request("l", lease)).await).key;
            // The lock protects this read and write. Without it, updates would be lost.
            let count: i64 = match client.get("count").await {
                Some(kv) => text(&kv.value).parse().unwrap(),
                None => 0,
            };
            client.put("count", &(count + 1).to_string()).await;
            locks.unlock(UnlockRequest { key }).await.unwrap();
        }));
    }
    for task in tasks {
        task.await.unwrap();
    }
    assert_eq!(client.get("count").await.unwrap().value, "12");
}

#[tokio::test]
async fn a_lock_whose_lease_ends_goes_to_the_next() {
    let (cluster, mut client) = Cluster::start_with_client(3).await;
    client.grant(100, 2).await;
    // This lease must last until both are in the queue.
    client.grant(10, 1).await;
    wait(&cluster, 0, 1).await.unwrap().unwrap();
    let waiter = wait(&cluster, 1, 2);
    queue(&mut client, &["l/1", "l/2"]).await;
    assert_eq!(waiter.await.unwrap().unwrap(), "l/2");
    assert!(client.get("l/1").await.is_none());
}

#[tokio::test]
async fn a_lock_without_a_lease_gets_one() {
    let (cluster, mut client) = Cluster::start_with_client(1).await;
    let key = wait(&cluster, 0, 0).await.unwrap().unwrap();
    let id = client.get(&key).await.unwrap().lease;
    assert_eq!(key, format!("l/{id:x}"));
    let lease = LeaseTimeToLiveRequest { id, keys: false };
    let lease = ok(client.lease.lease_time_to_live(lease).await);
    assert_eq!(lease.granted_ttl, 60);
}

#[tokio::test]
async fn a_waiter_that_goes_away_leaves_the_queue() {
    let (cluster, mut client) = Cluster::start_with_leases(3, &[1, 2, 3]).await;
    let first = wait(&cluster, 0, 1).await.unwrap().unwrap();
    let gone = wait(&cluster, 1, 2);
    queue(&mut client, &["l/1", "l/2"]).await;
    let last = wait(&cluster, 2, 3);
    queue(&mut client, &["l/1", "l/2", "l/3"]).await;
    gone.abort();
    queue(&mut client, &["l/1", "l/3"]).await;
    unlock(&cluster, &first).await;
    assert_eq!(last.await.unwrap().unwrap(), "l/3");
}

#[tokio::test]
async fn a_waiter_that_goes_away_at_once_leaves_nothing() {
    let (cluster, mut client) = Cluster::start_with_leases(1, &[1]).await;
    wait(&cluster, 0, 1).await.unwrap().unwrap();
    // The calls are cancelled at various points of their progress.
    for (lease, micros) in (2..32).zip((0..).step_by(300)) {
        client.grant(100, lease).await;
        let mut locks = locks(&cluster, 0);
        let call = locks.lock(request("l", lease));
        let timeout = Duration::from_micros(micros);
        assert!(tokio::time::timeout(timeout, call).await.is_err());
    }
    let calls = async |series| metric(&cluster, 0, series, &[("grpc_method", "Lock")]).await;
    eventually("the member has ended all calls", async || {
        let ended = calls("grpc_server_handled_total").await;
        // The first call is that of the holder.
        ended > 1.0 && ended == calls("grpc_server_started_total").await
    })
    .await;
    // This write is applied after those that the calls have proposed, so the check sees their keys.
    client.put("barrier", "").await;
    queue(&mut client, &["l/1"]).await;
}

#[tokio::test]
async fn canceled_call_does_not_release_the_lock_of_its_retry() {
    let (cluster, mut client) = Cluster::start_with_leases(1, &[1]).await;
    let calls = async |series| metric(&cluster, 0, series, &[("grpc_method", "Lock")]).await;
    // The first call is canceled at various points of its progress.
    for micros in (0..30).map(|step| step * 300) {
        let mut service = locks(&cluster, 0);
        let retry = wait(&cluster, 0, 1);
        let _ = tokio::time::timeout(Duration::from_micros(micros), service.lock(request("l", 1))).await;
        let key = retry.await.unwrap().unwrap();
        eventually("the member has ended all calls", async || {
            calls("grpc_server_handled_total").await == calls("grpc_server_started_total").await
        })
        .await;
        client.put("barrier", "").await;
        assert!(client.get(&key).await.is_some(), "after {micros} µs");
        unlock(&cluster, &key).await;
    }
}

#[tokio::test]
async fn a_waiter_whose_lease_has_ended_is_told() {
    let (cluster, mut client) = Cluster::start_with_leases(1, &[1, 2]).await;
    let first = wait(&cluster, 0, 1).await.unwrap().unwrap();
    let waiter = wait(&cluster, 0, 2);
    queue(&mut client, &["l/1", "l/2"]).await;
    client.revoke(2).await;
    unlock(&cluster, &first).await;
    check_text(waiter.await.unwrap(), "mutex: session is expired");
}

#[tokio::test]
async fn a_waiter_outlives_the_leader_and_compaction() {
    let mut cluster = Cluster::start(3).await;
    let leader = cluster.leader().await;
    let other = (leader + 1) % 3;
    let mut client = cluster.client(other);
    client.grant(1000, 1).await;
    client.grant(1000, 2).await;
    let first = wait(&cluster, other, 1).await.unwrap().unwrap();
    let waiter = wait(&cluster, other, 2);
    queue(&mut client, &["l/1", "l/2"]).await;
    cluster.stop(leader).await;
    client.put_again_and_again("a", "1").await;
    let revision = client.put("a", "2").await;
    client.compact(revision).await;
    client.delete(&first, "").await;
    assert_eq!(waiter.await.unwrap().unwrap(), "l/2");
}

#[tokio::test]
async fn bad_requests_get_etcds_errors() {
    let cluster = Cluster::start(1).await;
    let locked = locks(&cluster, 0).lock(request("l", 404)).await;
    check_error(locked, EtcdError::LeaseNotFound);
    let unlocked = locks(&cluster, 0).unlock(UnlockRequest::default()).await;
    check_error(unlocked, EtcdError::EmptyKey);
    // Unlocking a free lock succeeds.
    unlock(&cluster, "l/404").await;
}
