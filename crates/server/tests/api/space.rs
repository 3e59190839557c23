//! Quotas: the requests that are refused when the quota is reached, and the end of that state.

use std::time::{Duration, Instant};

use quorate_etcd_api::EtcdError;
use quorate_etcd_api::etcdserverpb::alarm_request::AlarmAction;
use quorate_etcd_api::etcdserverpb::*;
use quorate_server::ServerConfig;

use crate::harness::{Client, Cluster, TIMEOUT, alarm, check_error, eventually, peer_url, put, until};
use crate::http::get;
use crate::restarts::left_behind;

const QUOTA: u64 = 1 << 20;

fn with_quota(config: &mut ServerConfig) {
    config.limits.quota_bytes = Some(QUOTA);
}

/// Starts three members, of which only this one has the small quota.
async fn with_quota_of(name: &str) -> Cluster {
    Cluster::start_with(3, |config| {
        if config.name == name {
            with_quota(config);
        }
    })
    .await
}

/// Puts keys until one is refused, and returns the number of successful puts.
async fn fill(client: &mut Client, prefix: &str) -> usize {
    let value = "x".repeat(20_000);
    for count in 0.. {
        let key = format!("{prefix}{count}");
        if let Err(status) = client.kv.put(put(&key, &value)).await {
            check_error::<()>(Err(status), EtcdError::NoSpace);
            return count;
        }
    }
    unreachable!("there is an end to every quota")
}

async fn wait_until_it_is_lifted(client: &mut Client) {
    until(async || client.alarms().await, Vec::is_empty).await;
}

async fn wait_until_it_is_raised(client: &mut Client) {
    eventually("an alarm", async || !client.alarms().await.is_empty()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_reported_size_leaves_out_the_deletions_of_the_compacted_revision() {
    let (_cluster, mut client) = Cluster::start_with_client(1).await;
    let empty = client.status().await.db_size;
    for number in 0..20 {
        client.put(&format!("{number:01000}"), "").await;
    }
    let deleted = client.delete("\0", "\0").await;
    assert!(client.status().await.db_size > empty + 40_000);
    client.compact(deleted.header.unwrap().revision).await;
    assert_eq!(client.status().await.db_size, empty);
}

#[tokio::test]
async fn a_quota_that_is_used_up_ends_growth_on_all_members_until_there_is_room() {
    let cluster = with_quota_of("m1").await;
    let mut client = cluster.client(0);
    client.grant(600, 7).await;
    let count = fill(&mut client, "a").await;
    assert!((40..=52).contains(&count), "{count} keys of 20 kB in 1 MiB");

    wait_until_it_is_raised(&mut client).await;
    let raised = client.alarms().await;
    assert_eq!(raised[0].member_id, cluster.id(0));
    assert_eq!((raised.len(), raised[0].alarm()), (1, AlarmType::Nospace));
    for member in 0..3 {
        let mut client = cluster.client(member);
        check_error(client.kv.put(put("b", "1")).await, EtcdError::NoSpace);
        check_error(client.try_grant(10, 0).await, EtcdError::NoSpace);
        assert!(client.get("a0").await.is_some());
    }
    assert_eq!(client.keep_alive(&[7]).await.remove(0).unwrap().ttl, 600);

    let deleted = client.delete("a", "b").await;
    assert_eq!(deleted.deleted, i64::try_from(count).unwrap());
    client.compact(deleted.header.unwrap().revision).await;
    wait_until_it_is_lifted(&mut client).await;
    for member in 0..3 {
        cluster.client(member).put("b", "1").await;
    }
    assert!(
        fill(&mut client, "c").await > 40,
        "all of the room is there again"
    );
}

#[tokio::test]
async fn a_member_that_holds_more_than_its_quota_starts_and_can_be_emptied() {
    let (mut cluster, mut client) = Cluster::start_with_client(1).await;
    let value = "x".repeat(20_000);
    for key in 0..100 {
        client.put(&format!("a{key:02}"), &value).await;
    }
    cluster.stop(0).await;
    cluster.change(0, with_quota);
    cluster.restart_ready(0).await;
    let mut client = cluster.client(0);
    assert_eq!(client.get("a99").await.unwrap().value.len(), 20_000);
    check_error(client.kv.put(put("b", "1")).await, EtcdError::NoSpace);
    let deleted = client.delete("a", "b").await;
    client.compact(deleted.header.unwrap().revision).await;
    wait_until_it_is_lifted(&mut client).await;
    client.put("b", "1").await;
}

#[tokio::test]
async fn what_the_memory_has_no_room_for_is_refused() {
    let (cluster, mut client) = Cluster::single(|config| config.limits.memory_bytes = Some(1 << 20)).await;
    let long = "x".repeat(20_000);
    // Values are on disk, so only the keys have to fit.
    for number in 0..100 {
        client.kv.put(put(&number.to_string(), &long)).await.unwrap();
    }
    let mut count = 0;
    while count < 52 && client.kv.put(put(&format!("{count}{long}"), "")).await.is_ok() {
        count += 1;
    }
    assert!((1..52).contains(&count), "{count} keys of 20 kB in 1 MiB");
    let disarm = alarm(AlarmAction::Deactivate, cluster.id(0), AlarmType::Nospace);
    // Deactivating the alarm by hand has no lasting effect while the quota is still reached.
    client.maintenance.alarm(disarm).await.unwrap();
    check_error(
        client.kv.put(put("b", &"x".repeat(20_000))).await,
        EtcdError::NoSpace,
    );
}

/// Waits until the first member knows that the member `name` has reached its memory limit.
async fn wait_until_memory_is_full(cluster: &Cluster, name: &str) {
    let labels = format!(r#"member="{name}",cause="memory_full""#);
    eventually("health names the member", async || {
        get(cluster, 0, "/metrics").await.1.contains(&labels)
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_newcomer_without_room_stops_no_writes_while_the_others_are_a_majority() {
    let mut cluster = Cluster::start(3).await;
    let mut client = cluster.client(0);
    let mut config = cluster.room("m4");
    for number in 0..52 {
        client.put(&format!("{number:x<20000}"), "").await;
    }
    config.limits.memory_bytes = Some(1 << 20);
    client.add_voter(peer_url(&config)).await.unwrap();
    cluster.join(config).await;
    wait_until_memory_is_full(&cluster, "m4").await;
    client.put("b", "1").await;
    assert_eq!(client.alarms().await, []);
    cluster.stop(1).await;
    wait_until_it_is_raised(&mut client).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn one_member_without_memory_stops_no_writes_on_the_others() {
    let cluster = Cluster::start_with(3, |config| {
        if config.name == "m3" {
            config.limits.memory_bytes = Some(1 << 20);
        }
    })
    .await;
    let mut client = cluster.client(0);
    // The leadership may move, so a put may need a retry.
    let mut write = async |key: String| {
        eventually("a put succeeds", async || {
            client.kv.put(put(&key, "")).await.is_ok()
        })
        .await;
    };
    for number in 0..52 {
        write(format!("{number:x<20000}")).await;
    }
    wait_until_memory_is_full(&cluster, "m3").await;
    write("b".to_owned()).await;
    eventually("the full member accepts puts too", async || {
        cluster.client(2).kv.put(put("b", "1")).await.is_ok()
    })
    .await;
    assert_eq!(client.alarms().await, []);
}

/// The alarm is in the part of the log that the member does not have yet when it begins to look for space.
#[tokio::test(flavor = "multi_thread")]
async fn a_member_that_was_left_behind_lifts_its_alarm() {
    let mut cluster = left_behind(async |cluster, member_id| {
        cluster.client(0).raise_alarm(member_id, AlarmType::Nospace).await;
    })
    .await;
    // It looks once a second, which leaves no trace. A slow machine can hide a bug here, but cannot fail the test.
    tokio::time::sleep(Duration::from_millis(1500)).await;
    cluster.restart(0).await;
    cluster.restart(1).await;
    wait_until_it_is_lifted(&mut cluster.client(0)).await;
}

/// A cluster of three whose third member has no room, and a client of the first.
async fn one_without_room() -> (Cluster, Client) {
    let cluster = with_quota_of("m3").await;
    fill(&mut cluster.client(2), "a").await;
    let mut client = cluster.client(0);
    wait_until_it_is_raised(&mut client).await;
    (cluster, client)
}

/// The time after which a put succeeds. It counts from the last election, because each leader begins to wait anew.
async fn time_until_writes(client: &mut Client) -> Duration {
    let begun = Instant::now();
    let (mut term, mut elected) = (0, begun);
    while let Err(status) = client.kv.put(put("b", "1")).await {
        assert!(begun.elapsed() < TIMEOUT, "writes have not resumed: {status}");
        let status = client.status().await;
        if status.raft_term != term {
            (term, elected) = (status.raft_term, Instant::now());
        }
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    elected.elapsed()
}

#[tokio::test(flavor = "multi_thread")]
async fn health_says_on_all_members_who_has_no_room_and_why() {
    let (cluster, _client) = one_without_room().await;
    let id = cluster.id(2);
    let cause = format!("\"m3\" ({id:016x}): storage quota exceeded");
    for member in 0..3 {
        // A probe tells the alarms that this member has applied.
        cluster.client(member).alarms().await;
        let (status, health) = get(&cluster, member, "/health").await;
        let health: serde_json::Value = serde_json::from_str(&health).unwrap();
        assert_eq!(
            (status, &health["reason"], &health["source"]),
            (503, &"ALARM NOSPACE".into(), &cause.as_str().into())
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_alarms_of_a_member_go_with_it() {
    let (cluster, mut client) = one_without_room().await;
    let gone = cluster.id(2);
    client.raise_alarm(gone, AlarmType::Corrupt).await;
    client.remove(gone).await.unwrap();
    let waited = time_until_writes(&mut client).await;
    assert!(waited < Duration::from_secs(10), "{waited:?}");
    assert_eq!(client.alarms().await, []);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_dead_member_without_room_holds_nobody_up_for_long() {
    let (mut cluster, mut client) = one_without_room().await;
    cluster.stop(2).await;
    let waited = time_until_writes(&mut client).await;
    assert!(waited < Duration::from_secs(20), "{waited:?}");
}

/// The tombstones of small keys take nearly as much as the keys did, and a compaction to the present keeps them.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "too slow for every change; `.ci/run long-tests` and `.ci/run full` run it"]
async fn one_deletion_and_one_compaction_end_the_alarm_of_small_keys() {
    let with_memory = |config: &mut ServerConfig| config.limits.memory_bytes = Some(4 << 20);
    let limits: [(_, fn(&mut ServerConfig), _, _); 3] = [
        (1, with_quota, 1000, "\0"),
        (3, with_quota, 1000, "\0"),
        // So little memory does not allow to delete all keys at once.
        (1, with_memory, 4000, "0110"),
    ];
    for (members, limit, key_bytes, end) in limits {
        let cluster = Cluster::start_with(members, limit).await;
        let mut client = cluster.client(0);
        let key = |number: usize| format!("{number:04}{}", "k".repeat(key_bytes));
        let mut count = 0;
        while client.kv.put(put(&key(count), "")).await.is_ok() {
            count += 1;
        }
        wait_until_it_is_raised(&mut client).await;
        let deleted = client.delete("\0", end).await;
        client.compact(deleted.header.unwrap().revision).await;
        wait_until_it_is_lifted(&mut client).await;
        for number in 0..deleted.prev_kvs.len() / 2 {
            client.kv.put(put(&key(number), "")).await.unwrap();
        }
    }
}
