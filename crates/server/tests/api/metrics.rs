//! The metrics of members, and their list in docs/6-reference/metrics.md.

use std::collections::BTreeMap;
use std::time::Duration;

use prost::Message;
use quorate_etcd_api::etcdserverpb::*;

use crate::exposition::{Exposition, Sample, sample, until_metric};
use crate::harness::{Client, Cluster, ok, put, put_op, range, retry, txn_of, watch};
use crate::http::{fetch, get};
use crate::watch::Stream;

/// Makes calls of many kinds, one after the other.
async fn work(client: &mut Client) {
    client.put("a", "one").await;
    client.put("b", "three").await;
    client.get("a").await;
    client.delete("b", "").await;
    let two = txn_of(["c", "d"].map(|key| put_op(key, "x")).into());
    client.kv.txn(two).await.unwrap();
    client.grant(100, 7).await;
    client.revoke(7).await;
    let missing = client.try_revoke(8).await;
    assert_eq!(missing.unwrap_err().code(), tonic::Code::NotFound);
    client.compact(5).await;
    client.hash(0).await;
    watch_one_event(client).await;
}

async fn watch_one_event(client: &mut Client) {
    let mut stream = Stream::open(client).await;
    stream.create(watch("a", "")).await;
    client.put("a", "two").await;
    assert_eq!(stream.next().await.events.len(), 1);
}

#[tokio::test]
async fn what_is_done_is_counted() {
    let (cluster, mut client) = Cluster::single(|config| config.warn_after.apply = Duration::MAX).await;
    let before = Exposition::of(&cluster, 0).await;
    work(&mut client).await;
    get(&cluster, 0, "/health").await;
    get(&cluster, 0, "/readyz").await;
    let after = Exposition::of(&cluster, 0).await;

    for line in GROWN {
        let Sample { name, labels, value } = sample(line);
        let labels = Vec::from_iter(labels.iter().map(|(name, value)| (name.as_str(), value.as_str())));
        let grown = after.sum(&name, &labels) - before_or_zero(&before, &name, &labels);
        assert!((grown - value).abs() < 1e-9, "grew by {grown}: {line}");
    }
    for name in [
        "etcd_server_proposals_applied_total",
        "etcd_server_proposals_committed_total",
        "etcd_network_client_grpc_received_bytes_total",
        "etcd_network_client_grpc_sent_bytes_total",
        "etcd_disk_wal_fsync_duration_seconds_count",
        "etcd_disk_backend_commit_duration_seconds_count",
        "etcd_mvcc_db_total_size_in_bytes",
        "etcd_debugging_mvcc_db_compaction_last",
    ] {
        let (before, after) = (before.sum(name, &[]), after.sum(name, &[]));
        assert!(after > before, "{name}: {before} -> {after}");
    }
}

/// The series that these calls increase, with the amount, in the format of the page.
const GROWN: &[&str] = &[
    // Two single puts, two in a transaction, and one that was watched.
    "etcd_mvcc_put_total 5",
    "etcd_debugging_mvcc_put_total 5",
    "etcd_mvcc_delete_total 1",
    "etcd_mvcc_range_total 1",
    "etcd_mvcc_txn_total 1",
    "etcd_debugging_mvcc_total_put_size_in_bytes 18",
    "etcd_debugging_mvcc_events_total 1",
    "etcd_debugging_mvcc_keys_total 3",
    "etcd_debugging_mvcc_db_compaction_keys_total 2",
    "etcd_debugging_mvcc_db_compaction_total_duration_milliseconds_count 1",
    "etcd_debugging_lease_granted_total 1",
    "etcd_debugging_lease_revoked_total 1",
    "etcd_debugging_lease_ttl_total_sum 100",
    r#"etcd_debugging_lease_ttl_total_bucket{le="64"} 0"#,
    r#"etcd_debugging_lease_ttl_total_bucket{le="128"} 1"#,
    "etcd_mvcc_hash_rev_duration_seconds_count 1",
    r#"etcd_server_range_duration_seconds_count{success="true"} 1"#,
    r#"etcd_server_apply_duration_seconds_count{version="v3",op="Put",success="true"} 3"#,
    r#"etcd_server_apply_duration_seconds_count{op="LeaseRevoke",success="false"} 1"#,
    "etcd_server_health_success 1",
    r#"etcd_server_healthchecks_total{type="readyz",name="non_learner",status="success"} 1"#,
    r#"grpc_server_started_total{grpc_service="etcdserverpb.KV",grpc_method="Put"} 3"#,
    r#"grpc_server_handled_total{grpc_service="etcdserverpb.KV",grpc_method="Put"} 3"#,
    r#"grpc_server_handling_seconds_count{grpc_service="etcdserverpb.KV",grpc_method="Put"} 3"#,
    r#"grpc_server_handling_seconds_bucket{grpc_method="Put",le="+Inf"} 3"#,
    r#"grpc_server_msg_received_total{grpc_service="etcdserverpb.KV",grpc_method="Put"} 3"#,
    r#"grpc_server_msg_sent_total{grpc_service="etcdserverpb.KV",grpc_method="Put"} 3"#,
    r#"grpc_server_handled_total{grpc_method="LeaseRevoke",grpc_code="OK"} 1"#,
    r#"grpc_server_handled_total{grpc_method="LeaseRevoke",grpc_code="NotFound"} 1"#,
    r#"grpc_server_msg_sent_total{grpc_method="LeaseRevoke"} 1"#,
    r#"grpc_server_msg_received_total{grpc_method="Watch"} 1"#,
    r#"grpc_server_msg_sent_total{grpc_method="Watch"} 2"#,
    r#"etcd_server_client_requests_total{type="stream",client_api_version="unknown"} 1"#,
    "etcd_server_slow_apply_total 0",
];

/// Some series only appear once there is a value.
fn before_or_zero(before: &Exposition, name: &str, labels: &[(&str, &str)]) -> f64 {
    let is_there = before
        .families
        .keys()
        .any(|family| name.starts_with(family.as_str()));
    if is_there { before.sum(name, labels) } else { 0.0 }
}

#[tokio::test]
async fn the_bytes_of_messages_are_those_on_the_wire() {
    let (cluster, mut client) = Cluster::start_with_client(1).await;
    let before = Exposition::of(&cluster, 0).await;
    let request = put("key", &"v".repeat(100_000));
    let size = request.encoded_len();
    let response = ok(client.kv.put(request).await);
    let after = Exposition::of(&cluster, 0).await;
    for (way, size) in [("received", size), ("sent", response.encoded_len())] {
        let name = &format!("etcd_network_client_grpc_{way}_bytes_total");
        let grown = after.sum(name, &[]) - before.sum(name, &[]);
        assert!(
            (grown - size as f64).abs() < 0.5,
            "{name} grew by {grown}, not {size}"
        );
    }
}

#[tokio::test]
async fn what_alerts_ask_for_is_told_of_each_member() {
    let cluster = Cluster::start_led(3).await;
    let leader = cluster.leader().await;
    cluster.client(leader).put("a", "1").await;
    let mut leaders = 0.0;
    for member in 0..3 {
        let told = Exposition::of(&cluster, member).await;
        let id = format!("{:x}", cluster.id(member));
        assert_eq!(told.sum("etcd_server_has_leader", &[]), 1.0);
        assert_eq!(told.sum("etcd_server_is_learner", &[]), 0.0);
        assert_eq!(told.sum("etcd_server_id", &[("server_id", &id)]), 1.0);
        assert_eq!(
            told.sum("etcd_server_version", &[("server_version", "3.7.1")]),
            1.0
        );
        assert_eq!(told.sum("etcd_cluster_version", &[]), 1.0);
        assert_eq!(told.sum("etcd_network_known_peers", &[("Local", &id)]), 2.0);
        leaders += told.sum("etcd_server_is_leader", &[]);
        // The ratios behind etcd's alerts etcdDatabaseQuotaLowSpace and etcdDatabaseHighFragmentationRatio.
        let quota = told.sum("etcd_server_quota_backend_bytes", &[]);
        let total = told.sum("etcd_mvcc_db_total_size_in_bytes", &[]);
        assert!(total > 0.0 && total < quota, "{total} of {quota}");
        assert_eq!(told.sum("etcd_mvcc_db_total_size_in_use_in_bytes", &[]), total);
        let other = format!("{:x}", cluster.server((member + 1) % 3).identity().member_id);
        if member == leader {
            assert!(told.sum("etcd_network_peer_sent_bytes_total", &[("To", &other)]) > 0.0);
            assert!(told.sum("etcd_network_peer_received_bytes_total", &[("From", &other)]) > 0.0);
        }
    }
    assert_eq!(leaders, 1.0);
}

/// Without a leader writes usually fail because the client gives up, before the server does.
#[tokio::test]
async fn a_write_whose_client_waits_no_longer_has_failed() {
    let mut cluster = Cluster::start(3).await;
    for member in 1..3 {
        cluster.stop(member).await;
    }
    let before = Exposition::of(&cluster, 0).await;
    let mut client = cluster.client(0);
    let write = client.kv.put(put("a", "1"));
    let is_pending = until_metric(&cluster, 0, "etcd_server_proposals_pending", &[], |count| {
        count >= 1.0
    });
    tokio::select! {
        outcome = write => panic!("{outcome:?}"),
        _ = is_pending => {}
    }
    let name = "etcd_server_proposals_failed_total";
    let failed = before.sum(name, &[]) + 1.0;
    let after = retry(async || {
        let page = Exposition::of(&cluster, 0).await;
        (page.sum(name, &[]) == failed)
            .then_some(page)
            .ok_or("nobody counts it")
    })
    .await;
    assert_eq!(after.sum("etcd_server_proposals_pending", &[]), 0.0);
}

#[tokio::test]
async fn what_is_slow_is_counted() {
    let cluster = Cluster::start_with(1, |config| config.warn_after.apply = Duration::ZERO).await;
    let before = Exposition::of(&cluster, 0).await;
    cluster.client(0).put("a", "1").await;
    cluster.client(0).range(range("a", "")).await;
    let after = Exposition::of(&cluster, 0).await;
    let name = "etcd_server_slow_apply_total";
    assert_eq!(after.sum(name, &[]) - before.sum(name, &[]), 2.0);
}

#[tokio::test]
async fn open_metrics_is_given_to_those_who_take_nothing_else() {
    let cluster = Cluster::start(1).await;
    let page_for = async |accept: &str, expected: &str| {
        let page = fetch(&cluster, 0, "GET", "/metrics", accept).await;
        let content_type = page.header("content-type").unwrap();
        assert!(content_type.starts_with(expected), "{content_type}");
        page
    };
    // The request has the headers that Prometheus sends. etcd's dashboards and alerts expect the labels of
    // the text format.
    let accept = "Accept: application/openmetrics-text;version=1.0.0;q=0.5,text/plain;q=0.3\r\n";
    let page = page_for(accept, "text/plain; version=0.0.4").await;
    assert!(page.body.contains("_bucket{le=\"1\"}"), "{}", page.body);
    let accept = "Accept: application/openmetrics-text;version=1.0.0\r\n";
    let page = page_for(accept, "application/openmetrics-text; version=1.0.0").await;
    assert!(page.body.ends_with("\n# EOF\n"));
    for line in [
        "# TYPE etcd_mvcc_put counter",
        "etcd_mvcc_put_total 0",
        "# TYPE etcd_server_health_success unknown",
        "etcd_server_health_success 0",
    ] {
        assert!(
            page.body.lines().any(|l| l == line),
            "{line} is missing in:\n{}",
            page.body
        );
    }
}

/// A metric in docs/6-reference/metrics.md, with its type and labels.
type Listed = BTreeMap<String, (String, String)>;

fn listed(docs: &str) -> Listed {
    let mut listed = Listed::new();
    for line in docs.lines().filter(|line| line.starts_with("| `")) {
        let cells: Vec<&str> = line.split('|').map(str::trim).collect();
        let name = cells[1].trim_matches('`').to_owned();
        let about = (cells[2].to_owned(), cells[3].replace('`', ""));
        assert!(listed.insert(name, about).is_none(), "listed twice: {line}");
    }
    listed
}

#[tokio::test]
async fn the_docs_list_what_there_is() {
    let cluster = Cluster::start_led(3).await;
    let leader = cluster.leader().await;
    let mut client = cluster.client(leader);
    work(&mut client).await;
    assert!(client.promote(1).await.is_err());
    client.raise_alarm(1, AlarmType::Corrupt).await;
    get(&cluster, leader, "/readyz").await;
    let mut printed = Listed::new();
    for (name, family) in Exposition::of(&cluster, leader).await.families {
        let labels = family.labels().into_iter().collect::<Vec<_>>().join(", ");
        printed.insert(name, (family.kind, labels));
    }
    let docs = include_str!("../../../../docs/6-reference/metrics.md");
    let listed = listed(docs);
    for (name, about) in &printed {
        assert_eq!(
            listed.get(name),
            Some(about),
            "{name} in docs/6-reference/metrics.md"
        );
    }
    // This cluster has no continuous backup. `tests/backup` reads the metric of one that has.
    for name in listed.keys().filter(|name| *name != "quorate_backup_lag_seconds") {
        assert!(
            printed.contains_key(name),
            "{name} is in docs/6-reference/metrics.md, and not on the page"
        );
    }
}
